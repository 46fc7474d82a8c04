//! Anti-entropy (DeCandia et al. 2007, §4.7): the state per peer, and the responder's side of a Merkle exchange.
//!
//! ```text
//!   REQUEST  ABOUT                            ANSWER            MEANING
//!   Hashes   root                         ──> Differing []      equal: the usual end
//!   Hashes   children of differing nodes  ──> Differing [...]   down to partitions
//!   Keys     entries of some partitions   ──> Keys              the keys that differ; then their records
//!   Sum      of the next 1,024 entries    ──> Same              skips the equal parts of a large partition
//!   Done                                  ──> Done              all is on disk; the next peer may begin
//! ```
//! Each server periodically begins such an exchange with each peer. Two peers that own a partition together with this
//! server never descend the tree at the same time, or both would send its records. Any peer may compare the root at any
//! time. Peers in other datacenters stagger their own exchanges.

use std::cell::{Cell, RefCell};
use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use bytes::Bytes;
use dkvs_core::merkle::{EntryHash, Node, PartitionSet};
use dkvs_core::ring::position::Partition;
use dkvs_core::ring::servers::ServerIndex;
use dkvs_core::ring::{Ring, placement};
use dkvs_proto::message::Refusal;
use dkvs_proto::message::repair::{Compare, RepairAnswer};
use tokio::time::Instant;

use crate::kind::RecordKind;
use crate::throttle::Pace;
use crate::{HashPage, HashSum, Replica, ReplicaError, key_at, partition_at};

/// A peer's exchange ends after it has been silent for this long.
const EXCHANGE_SILENCE_MAX: Duration = Duration::from_secs(10);

/// The most concurrent exchanges. Several are allowed, because a new server in a large cluster receives a little from
/// each of many peers.
const EXCHANGES_MAX: usize = 4;

/// The anti-entropy state for one peer.
#[derive(Debug)]
pub struct Pair {
    /// Partitions that both own.
    pub shared: PartitionSet,
    /// When the two Merkle trees last matched.
    agreed: Cell<Option<Instant>>,
    /// Partitions that are known to differ and await repair.
    pub differing: Cell<usize>,
    /// Records sent or received since startup.
    pub moved: Cell<u64>,
    /// Whether a full exchange has completed on this ring. If so, the peer has synced all earlier data of this server.
    pub is_settled: Cell<bool>,
    /// Whether the peer is in another datacenter, and records of this kind are sent to only one owner there, which
    /// forwards them. Always false for registers.
    pub is_far: bool,
}

impl Pair {
    /// Time since the trees last matched; zero if the servers share no partition.
    pub fn agreed_ago(&self) -> Option<Duration> {
        if self.shared.is_empty() { Some(Duration::ZERO) } else { Some(self.agreed.get()?.elapsed()) }
    }

    /// Whether both own all partitions from `first` to `last`.
    pub fn shares(&self, first: Partition, last: Partition) -> bool {
        (first.number()..=last.number()).all(|number| self.shared.contains(Partition::new(number)))
    }

    /// Records that the trees match now.
    pub fn agreed(&self) {
        self.agreed.set(Some(Instant::now()));
        self.differing.set(0);
    }
}

/// One server's anti-entropy state.
pub struct AntiEntropy {
    kind: RecordKind,
    /// The state for each server, in ring order. The entry for this server itself shares no partitions.
    pairs: Vec<Pair>,
    /// Time between exchanges with one peer; zero disables them.
    pub interval: Duration,
    /// The peers whose exchanges are in progress, and when each times out.
    exchanges: RefCell<BTreeMap<ServerIndex, Instant>>,
    /// The rate limit on repair traffic.
    pub pace: Pace,
}

impl AntiEntropy {
    /// Creates the state for server `me`.
    pub fn new(
        kind: RecordKind,
        ring: &Ring,
        me: ServerIndex,
        interval: Duration,
        bytes_per_s_max: u64,
    ) -> Self {
        let pair = |(server, shared)| Pair {
            shared,
            is_far: kind.schema().is_relayed() && ring.is_far(me, server),
            agreed: Cell::default(),
            differing: Cell::default(),
            moved: Cell::default(),
            is_settled: Cell::default(),
        };
        Self {
            kind,
            pairs: ring.servers().indices().zip(placement::shared_partitions(ring, me)).map(pair).collect(),
            interval,
            exchanges: RefCell::default(),
            pace: Pace::new(bytes_per_s_max),
        }
    }

    /// The state for one peer.
    pub fn with(&self, server: ServerIndex) -> &Pair {
        &self.pairs[server.as_usize()]
    }

    /// Grants or renews an exchange, unless another peer is exchanging one of the same partitions.
    fn admit(&self, from: ServerIndex) -> bool {
        // Peers in other datacenters stagger their exchanges themselves, so they need no grant.
        if self.with(from).is_far {
            return true;
        }
        let now = Instant::now();
        let mut exchanges = self.exchanges.borrow_mut();
        exchanges.retain(|_, until| now < *until);
        let collides = |&other: &ServerIndex| self.with(other).shared.overlaps(&self.with(from).shared);
        let is_free = exchanges.contains_key(&from)
            || exchanges.len() < EXCHANGES_MAX && !exchanges.keys().any(collides);
        if is_free {
            exchanges.insert(from, now + EXCHANGE_SILENCE_MAX);
        }
        is_free
    }

    /// Answers one request of a peer's Merkle exchange.
    pub async fn answer(
        &self,
        replica: &Replica,
        from: ServerIndex,
        compare: Compare,
    ) -> Result<RepairAnswer, ReplicaError> {
        let invalid = |reason: &str| Err(ReplicaError::Refused(Refusal::Invalid(reason.into())));
        let pair = self.with(from);
        match compare {
            Compare::Hashes { level, nodes } => {
                if level > 0 && !self.admit(from) {
                    return Ok(RepairAnswer::Busy);
                }
                let in_order = nodes.windows(2).all(|pair| matches!(pair, [(a, _), (b, _)] if a < b));
                if !in_order {
                    return invalid("the nodes to compare are not in order");
                }
                let mut differing = Vec::new();
                for (digits, theirs) in nodes {
                    let Some(node) = Node::new(level, digits) else {
                        return invalid("there is no such node in a hash tree");
                    };
                    match replica.tree_sum(self.kind, node, &pair.shared) {
                        None => return Ok(RepairAnswer::NotBuilt),
                        Some(ours) if ours == theirs => {}
                        Some(_) => differing.push(digits),
                    }
                }
                if level == 0 && differing.is_empty() {
                    pair.agreed();
                }
                Ok(RepairAnswer::Differing(differing))
            }
            Compare::Keys { after, until, .. } if !pair.shares(partition_at(&after), until) => {
                invalid("a partition to compare is not owned by both")
            }
            Compare::Sum { after, .. } if !pair.shared.contains(partition_at(&after)) => {
                invalid("the partition to compare is not owned by both")
            }
            Compare::Keys { .. } | Compare::Sum { .. } if !self.admit(from) => Ok(RepairAnswer::Busy),
            Compare::Sum { after, last, sum } => {
                let theirs = HashSum { sum, end: Some(last).filter(|last| !last.is_empty()) };
                Ok(RepairAnswer::Same(replica.hash_sum(self.kind, after).await? == theirs))
            }
            Compare::Keys { after, until, last, entries } => {
                let HashPage { hashes: ours, end, .. } = replica.hashes(self.kind, after, until).await?;
                // Compare only as far as both servers' pages reach. An empty `last` means the end of the range.
                let last = match end {
                    Some(end) if last.is_empty() || end < last => end,
                    _ => last,
                };
                let is_compared = |storage_key: &Bytes| last.is_empty() || *storage_key <= last;
                // The answer is worded for the peer: `theirs` has the keys whose digests it has not sent, and `yours`
                // the indices of its digests that this server lacks.
                let known: BTreeSet<EntryHash> = entries.iter().copied().collect();
                let mut held = BTreeSet::new();
                let mut theirs = Vec::new();
                for (storage_key, hash) in
                    ours.into_iter().filter(|(storage_key, _)| is_compared(storage_key))
                {
                    held.insert(hash);
                    if !known.contains(&hash) {
                        theirs.extend(key_at(&storage_key));
                    }
                }
                let numbered = (0..).zip(&entries);
                let yours =
                    numbered.filter(|(_, hash)| !held.contains(hash)).map(|(index, _)| index).collect();
                Ok(RepairAnswer::Keys { theirs, yours, last })
            }
            Compare::Done => {
                self.exchanges.borrow_mut().remove(&from);
                // Sync first, because the peer may rely on these copies and leave the cluster.
                replica.all_done(true).await?;
                Ok(RepairAnswer::Done)
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use dkvs_core::causal::record::Record;
    use dkvs_core::ring::servers;
    use dkvs_fake_disk::Disk;
    use dkvs_net::Lease;
    use tokio::task::LocalSet;
    use tokio::time::sleep;

    use super::*;
    use crate::replica::tests::open;
    use crate::{WriteOptions, start_of, storage_key_of};

    /// The first of three servers that own all keys.
    fn anti_entropy() -> AntiEntropy {
        let ring = Ring::new(servers::parse("a 1 1\nb 1 1\nc 1 1", "servers.txt").unwrap());
        AntiEntropy::new(RecordKind::QuorumKey, &ring, ServerIndex::new(0), Duration::from_secs(10), 0)
    }

    #[tokio::test(start_paused = true)]
    async fn one_server_compares_at_a_time_until_it_is_done_or_silent_for_long() {
        let story = async {
            let (replica, anti_entropy) = (open(&Disk::new(1)).await, anti_entropy());
            let [b, c] = [1, 2].map(ServerIndex::new);
            let ask = async |from, compare| anti_entropy.answer(&replica, from, compare).await.unwrap();
            let root = || Compare::Hashes { level: 0, nodes: vec![(0, EntryHash::ZERO)] };
            let below = || Compare::Hashes { level: 1, nodes: vec![(0, EntryHash::ZERO)] };
            let equal = RepairAnswer::Differing(Vec::new());
            assert_eq!(ask(b, below()).await, equal);
            assert_eq!(ask(c, below()).await, RepairAnswer::Busy);
            assert_eq!(ask(c, root()).await, equal, "that is no work");
            ask(c, Compare::Done).await;
            assert_eq!(ask(c, below()).await, RepairAnswer::Busy, "only the visitor itself can leave");
            ask(b, Compare::Done).await;
            assert_eq!(ask(c, below()).await, equal);
            sleep(EXCHANGE_SILENCE_MAX).await;
            assert_eq!(ask(b, below()).await, equal);
        };
        LocalSet::new().run_until(story).await;
    }

    #[tokio::test(start_paused = true)]
    async fn a_few_servers_compare_at_once_if_they_share_no_partition_with_each_other() {
        let list: Vec<_> = (1..=7).map(|port| format!("a {port} 64")).collect();
        // With two copies, this server shares each partition with one peer.
        let ring = Ring::new(servers::parse(&list.join("\n"), "servers.txt").unwrap()).with_copies(2);
        let anti_entropy =
            AntiEntropy::new(RecordKind::QuorumKey, &ring, ServerIndex::new(0), EXCHANGE_SILENCE_MAX, 0);
        let admitted = [1, 2, 3, 4, 5, 1].map(|peer| anti_entropy.admit(ServerIndex::new(peer)));
        assert_eq!(admitted, [true, true, true, true, false, true]);
    }

    #[tokio::test(start_paused = true)]
    async fn keys_that_differ_are_named_whichever_server_has_them() {
        let story = async {
            let (replica, anti_entropy) = (open(&Disk::new(1)).await, anti_entropy());
            let (key, value) = (Bytes::from_static(b"k"), Bytes::from_static(b"v"));
            let record = Record::initial(&key, value);
            let merged = replica.merge(&key, &record, WriteOptions::BACKGROUND, &Lease::unlimited()).unwrap();
            replica.done(merged.commit).await.unwrap();
            let ours = EntryHash::of(&key, &record);
            let other = EntryHash::from_bytes([1; 16]);
            for (entries, theirs, yours) in [
                (vec![], vec![key.clone()], vec![]),
                (vec![ours], vec![], vec![]),
                (vec![other], vec![key.clone()], vec![0]),
                (vec![ours, other], vec![], vec![1]),
            ] {
                let (until, last) = (Partition::of_key(&key), storage_key_of(&key));
                let compare = Compare::Keys { after: start_of(until), until, last: last.clone(), entries };
                let answer = anti_entropy.answer(&replica, ServerIndex::new(1), compare).await;
                assert_eq!(answer.unwrap(), RepairAnswer::Keys { theirs, yours, last });
            }
        };
        LocalSet::new().run_until(story).await;
    }
}
