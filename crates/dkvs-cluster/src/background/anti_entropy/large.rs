//! Anti-entropy for a large partition, such as one that holds many [items](dkvs_core::item) with the same partition
//! key.
//!
//! One Merkle leaf covers the whole partition, so it cannot say where two copies differ. And under steady writes the
//! leaves always differ, by the writes in flight. Two things bound the cost:
//!
//! - The servers compare one XOR for each 1,024 entries, and single digests only where those differ.
//! - While writes continue, the partition then *rests*: passes skip it for a hundred times as long as the XORs took.
//!
//! A restart, a dropped hint and a membership change end the rest, because they are how an owner misses writes.

use std::cell::RefCell;
use std::collections::BTreeMap;
use std::time::Duration;

use bytes::Bytes;
use dkvs_core::merkle::{EntryHash, LEAF_LEVEL, Node};
use dkvs_core::ring::position::Partition;
use dkvs_proto::message::repair::{Compare, RepairAnswer};
use dkvs_replica::{HashSum, RecordKind, partition_at};
use tokio::time::Instant;

use super::{AntiEntropyPass, Halt, unexpected};

/// The length of a rest, as a multiple of the comparison's duration. A pair thus spends at most 1% of its time on a
/// partition that differs only by writes in flight.
const REST_PER_COMPARISON: u32 = 100;

/// The large partitions that passes with one peer currently skip.
#[derive(Default)]
pub(super) struct Rests(RefCell<BTreeMap<Partition, Rest>>);

struct Rest {
    until: Instant,
    /// The hash of this server's Merkle leaf at the last check. A new hash means that writes continue.
    leaf: Option<EntryHash>,
}

impl Rests {
    pub(super) fn end_all(&self) {
        self.0.borrow_mut().clear();
    }

    /// Returns whether the partition still rests, given its current leaf hash. The rest ends early if writes have
    /// stopped, because any difference is then a real one.
    fn continue_or_end(&self, partition: Partition, leaf: Option<EntryHash>) -> bool {
        let mut rests = self.0.borrow_mut();
        let Some(rest) = rests.get_mut(&partition) else { return false };
        let is_written = std::mem::replace(&mut rest.leaf, leaf) != leaf;
        let goes_on = is_written && Instant::now() < rest.until;
        if !goes_on {
            rests.remove(&partition);
        }
        goes_on
    }
}

impl AntiEntropyPass<'_> {
    /// Whether this kind of record supports comparing XOR sums of digests. [`Self::compare_large`] needs that.
    pub(super) fn has_sums(&self) -> bool {
        self.kind == RecordKind::QuorumKey
    }

    /// Returns whether a differing partition is resting, and if so marks the pass as incomplete.
    pub(super) fn skip_if_resting(&self, partition: Partition) -> bool {
        let is_resting = self.rests.continue_or_end(partition, self.leaf(partition));
        self.has_left_out.set(self.has_left_out.get() || is_resting);
        is_resting
    }

    /// Finds and repairs the differing keys from a storage key to the end of its partition.
    pub(super) async fn compare_large(&self, start: Bytes) -> Result<(), Halt> {
        let partition = partition_at(&start);
        let mut summing = Duration::ZERO;
        let mut next = Some(start);
        while let Some(after) = next {
            let began = Instant::now();
            let HashSum { sum, end } = self.owners.replica.hash_sum(self.kind, after.clone()).await?;
            let last = end.clone().unwrap_or_default();
            let answer = self.ask(Compare::Sum { after: after.clone(), last, sum }).await?;
            let RepairAnswer::Same(is_same) = answer else { return Err(unexpected(&answer)) };
            summing += began.elapsed();
            next = if is_same { end } else { self.compare_pages(after, end.as_ref()).await? };
        }
        let rest = Rest { until: Instant::now() + summing * REST_PER_COMPARISON, leaf: self.leaf(partition) };
        self.rests.0.borrow_mut().insert(partition, rest);
        Ok(())
    }

    /// Compares single digests up to at least `end`, or to the end of the partition if `end` is `None`. Returns the
    /// storage key to resume after, or `None` if the partition is finished.
    async fn compare_pages(&self, mut after: Bytes, end: Option<&Bytes>) -> Result<Option<Bytes>, Halt> {
        let partition = partition_at(&after);
        while end.is_none_or(|end| after < end) {
            let Some(last) = self.compare_page(&after, partition).await? else { return Ok(None) };
            after = last;
        }
        Ok(Some(after))
    }

    fn leaf(&self, partition: Partition) -> Option<EntryHash> {
        let node = Node::new(LEAF_LEVEL, partition.number())?;
        self.owners.replica.tree_sum(self.kind, node, &self.pair.shared)
    }
}
