//! How the copies of the keys are spread over the servers.

use super::{PARTITIONS, Partition, Placed, Ring, ServerIndex};

impl Ring {
    /// For each server, the fraction of all keys of which it has a copy.
    #[must_use]
    pub fn shares(&self) -> Vec<f64> {
        let mut shares = vec![0.0; self.servers.len()];
        for range in self.ranges() {
            for owner in self.owners(Partition::new(*range.start()), self.copies()) {
                shares[owner.as_usize()] += range.len() as f64 / PARTITIONS as f64;
            }
        }
        shares
    }

    /// The most copies of any one key that are on the chosen servers, in the old layout. Servers that have lost their
    /// disks are included.
    pub fn most_copies_on(&self, is_chosen: impl Fn(ServerIndex) -> bool) -> usize {
        let Placed { table, copies, .. } = &self.layouts[0];
        let chosen =
            |end| table.first(Partition::new(end), *copies).iter().filter(|&&owner| is_chosen(owner)).count();
        table.ends().map(chosen).max().unwrap_or(0)
    }
}
