//! Computes the partition of a key whose cache entry does not store it yet, and memoizes the last result.

use dkvs_core::ring::position::Partition;

use super::table::Key;

/// A write needs its key's partition for the owners, for the read of the old entry and for the commit. Each time would
/// cost a SHA-1, so the last result is kept until the key has an entry.
#[derive(Debug)]
pub(super) struct Partitions {
    compute: fn(&[u8]) -> Partition,
    last: Option<(Key, Partition)>,
}

impl Partitions {
    pub(super) fn new(compute: fn(&[u8]) -> Partition) -> Self {
        Self { compute, last: None }
    }

    pub(super) fn of(&mut self, key: &[u8]) -> Partition {
        let partition = self.known(key).unwrap_or_else(|| (self.compute)(key));
        self.last = Some((Key::from_slice(key), partition));
        partition
    }

    /// The partition, if that needs no hash.
    pub(super) fn known(&self, key: &[u8]) -> Option<Partition> {
        self.last.as_ref().filter(|(last, _)| last[..] == *key).map(|&(_, partition)| partition)
    }
}
