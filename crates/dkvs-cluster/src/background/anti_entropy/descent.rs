//! The Merkle descent: from the root to the partitions that differ, and within those to the keys.
//!
//! This server sends its hashes, and the peer names those that differ from its own. A leaf covers a partition. Below it
//! there is no tree, so the two compare the digests of single records, a *page* at a time: as many consecutive digests
//! as one message carries.

use std::collections::BTreeSet;

use bytes::Bytes;
use dkvs_core::merkle::{EntryHash, LEAF_LEVEL, Node, PartitionSet};
use dkvs_core::ring::position::Partition;
use dkvs_proto::message::Refusal;
use dkvs_proto::message::client::OwnerAnswer;
use dkvs_proto::message::repair::{Compare, RepairAnswer};
use dkvs_replica::{HashPage, key_at, partition_at, start_of};
use futures::stream::{self, StreamExt, TryStreamExt};

use super::runs::Pushed;
use super::transfer::Differences;
use super::{AntiEntropyPass, DISTANT_AT_ONCE, Halt, partition_of, unexpected};
use crate::shared::kind::{Repair, repair_of};

/// Merkle node hashes per message.
const NODES_MAX: usize = 1_024;

impl AntiEntropyPass<'_> {
    /// Walks down the Merkle tree to the leaves that differ.
    pub(super) async fn descend(&self, within: &PartitionSet) -> Result<Vec<Node>, Halt> {
        let mut differing = vec![Node::ROOT];
        for level in 1..=LEAF_LEVEL {
            let is_wanted = |node: &Node| level < LEAF_LEVEL || within.contains(partition_of(node));
            let children: Vec<Node> =
                differing.into_iter().flat_map(Node::children).filter(is_wanted).collect();
            differing = self.differing(level, &children).await?;
        }
        Ok(differing)
    }

    /// Returns the `nodes` whose hashes differ at the peer.
    pub(super) async fn differing(&self, level: u8, nodes: &[Node]) -> Result<Vec<Node>, Halt> {
        let replica = &self.owners.replica;
        let compare = async |nodes: &[Node]| {
            let ours = nodes
                .iter()
                .map(|&node| Some((node.digits(), replica.tree_sum(self.kind, node, &self.pair.shared)?)));
            let Some(nodes) = ours.collect::<Option<Vec<_>>>() else { return Err(Halt::NotBuilt) };
            let answer = self.ask(Compare::Hashes { level, nodes }).await?;
            let RepairAnswer::Differing(digits) = answer else { return Err(unexpected(&answer)) };
            Ok(Vec::from_iter(digits.into_iter().filter_map(|digits| Node::new(level, digits))))
        };
        let at_once = if self.is_distant() && !self.exchanges.is_serial.get() { DISTANT_AT_ONCE } else { 1 };
        stream::iter(nodes.chunks(NODES_MAX)).map(&compare).buffered(at_once).try_concat().await
    }

    /// Finds and repairs the differing keys in a range of partitions. `range` lists the Merkle leaves that differ in
    /// it.
    pub(super) async fn compare_keys(&self, range: &[Node]) -> Result<(), Halt> {
        let (Some(first), Some(last)) = (range.first(), range.last()) else { return Ok(()) };
        let until = partition_of(last);
        let mut after = start_of(partition_of(first));
        while let Some(reached) = self.compare_page(&after, until).await? {
            let partition = partition_at(&reached);
            let has_filled_page = partition == partition_at(&after);
            after = reached;
            // A partition that fills a whole page is large, so XOR sums of digests compare its remainder faster.
            if has_filled_page && self.has_sums() {
                // A partition that `range` does not list is equal, or is skipped for now. It was only scanned because
                // it lies between two that differ.
                if range.iter().any(|leaf| partition_of(leaf) == partition) {
                    self.compare_large(after).await?;
                }
                let Some(next) = range.iter().map(partition_of).find(|next| *next > partition) else { break };
                after = start_of(next);
            }
        }
        Ok(())
    }

    /// Compares and repairs one page of keys, starting after the storage key `after`. Returns the last storage key of
    /// the page, or `None` if the page reaches the end of partition `until`.
    pub(super) async fn compare_page(&self, after: &Bytes, until: Partition) -> Result<Option<Bytes>, Halt> {
        let mut has_pushed = false;
        loop {
            // A failure in another part of the pass closes the permits.
            if self.exchanges.permits.is_closed() {
                return Err(Halt::Over);
            }
            let HashPage { hashes: ours, end } =
                self.owners.replica.hashes(self.kind, after.clone(), until).await?;
            let entries = ours.iter().map(|(_, hash)| *hash).collect();
            let compare =
                Compare::Keys { after: after.clone(), until, last: end.unwrap_or_default(), entries };
            let answer = self.ask(compare).await?;
            // The peer calls its own keys `theirs`, and names ours by their indices.
            let RepairAnswer::Keys { theirs, yours: indices, last } = answer else {
                return Err(unexpected(&answer));
            };
            let differences = Differences {
                here: keys_at(&ours, &indices, &last),
                at_peer: theirs.into_iter().collect(),
                held: &ours,
            };
            match self.push_runs(&differences, after.clone(), &last, until).await? {
                Pushed::Nothing => {}
                Pushed::Until(end) => return Ok(Some(end)),
                Pushed::All => return Ok(None),
            }
            // Another server is pushing runs to this one, so this pass would only fetch the same records.
            if self.is_being_filled() {
                return Err(Halt::Busy);
            }
            match repair_of(self.kind) {
                Repair::Repropose => {
                    let names = Vec::from_iter(differences.here.union(&differences.at_peer).cloned());
                    self.repropose_all(&names).await?;
                }
                Repair::Merge => {
                    let on_both = self.copy_missing(&differences).await?;
                    if self.is_ahead.get() == Some(true) && !has_pushed && !on_both.is_empty() {
                        // This server has lately had the newer records, so it pushes first. The page is then compared
                        // again, so that only the keys that still differ are pulled.
                        self.push_all(on_both).await?;
                        has_pushed = true;
                        continue;
                    }
                    self.exchange_both(on_both).await?;
                }
            }
            if last.is_empty() {
                return Ok(None);
            }
            // Without progress, the same page would be compared forever.
            if last <= after {
                let refusal = Refusal::invalid("nothing compared");
                return Err(Halt::NotAnswered(OwnerAnswer::Refused(refusal)));
            }
            return Ok(Some(last));
        }
    }
}

/// The keys at these indices of a page, as far as the peer has compared it: up to `last`, or all if that is empty.
fn keys_at(page: &[(Bytes, EntryHash)], indices: &[u32], last: &Bytes) -> BTreeSet<Bytes> {
    let entries = indices.iter().filter_map(|&index| page.get(usize::try_from(index).ok()?));
    let compared = entries.filter(|(storage_key, _)| last.is_empty() || storage_key <= last);
    compared.filter_map(|(storage_key, _)| key_at(storage_key)).collect()
}
