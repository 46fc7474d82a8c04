//! Anti-entropy: pairs of servers compare Merkle trees, and exchange what differs (DeCandia et al. 2007, §4.7).
//!
//! Hinted handoff misses a write if the coordinator crashes, a disk is lost, or the hints exceed their budget.
//! Anti-entropy catches those. A round between equal servers costs one datagram each way. Otherwise the cost grows with
//! the difference, not with the data:
//!
//! ```text
//!   root hash ──equal──> done
//!     └──> descend into differing nodes, 16 children each ──> differing partitions
//!            └── pause ──> recheck them, as writes in flight have landed by now
//!                  └──> entry hashes ──┬──> key on one side only ──> copied in batches
//!                                      ├──> key on both sides ─────> merged on both
//!                                      └──> most keys missing ─────> sorted runs, pushed in bulk
//! ```
//! The server listed first in the ring starts a pair's periodic rounds, with a few peers in each interval. Either side
//! starts an extra round after it starts, when the peer comes back up, and when it had to drop a hint for the peer.
//! Transfers are rate-limited. They also [give way](dkvs_replica::throttle) to clients.
//!
//! Anti-entropy also moves the data in a [membership change](crate::membership). An old server confirms the change only
//! after a complete round with each new owner of its partitions that move: all records are on the peer's disk,
//! except a key whose two records are too large to merge, or whose record here is incomplete after corruption.
//!
//! Invariant: a hash mismatch only selects keys. Each record is then read afresh and merged, and merging is idempotent.
//! So a round may stop at any point, or run twice.
//!
//! A *far* peer is in another datacenter, and such pairs [take turns](crate::datacenters::turns). A *distant* peer is
//! far, or at least 20 ms away. Distant pairs keep more messages under way, as many as the window of their path allows.
//!
//! Each [kind of record](crate::kind) has a Merkle tree and rounds of its own. [`schedule`] starts the rounds, this
//! file and [`large`] find the keys that differ, and [`transfer`] and [`runs`] repair them.
//!
//! Not covered: extra copies written by requests with an N above the cluster's, and unreadable partitions.

mod exchanges;
mod large;
mod runs;
pub(crate) mod schedule;
mod transfer;

use std::cell::{Cell, RefCell};
use std::collections::{BTreeMap, BTreeSet};
use std::rc::Rc;
use std::time::Duration;

use bytes::Bytes;
use dkvs_core::merkle::{EntryHash, LEAF_LEVEL, Node, PartitionSet};
use dkvs_core::ring::position::{PARTITIONS, Partition};
use dkvs_core::ring::servers::ServerIndex;
use dkvs_proto::message::Refusal;
use dkvs_proto::message::client::OwnerAnswer;
use dkvs_proto::message::repair::{Compare, RepairAnswer};
use dkvs_proto::message::replica::ReplicaAnswer;
use dkvs_replica::anti_entropy::{AntiEntropy, Pair};
use dkvs_replica::{HashPage, key_at, partition_at, start_of};
use futures::stream::{self, StreamExt, TryStreamExt};
use tokio::sync::Mutex;
use tokio::time::{Instant, sleep};

use self::large::Rests;
use self::runs::Pushed;
use self::transfer::{Differences, RECORD_LEN};
use crate::anti_entropy::exchanges::{ExchangePermits, Halt};
use crate::datacenters::turns::{Turn, Turns};
use crate::kind::{RecordKind, Repair};
use crate::owners::Owners;
use crate::peers::{CAPACITY_PAUSE, Transfer, another_question};
use crate::register::Registers;

/// Merkle node hashes per message.
const NODES_MAX: usize = 1_024;

/// Delay before differing partitions are rechecked. Writes in flight land sooner. A server may have to wait for it
/// with each peer in a row, so it shrinks in a large cluster.
const CONFIRM_PAUSE: Duration = Duration::from_millis(500);

/// How long a near peer may work on a comparison.
const COMPARE_MAX: Duration = Duration::from_secs(1);

/// About the bytes that a comparison has for each hash.
const HASH_LEN: usize = 20;

/// Attempts while the peer is busy with a third server. Together they outlast most rounds. With fewer, servers on the
/// same schedule would collide every time.
const VISIT_TRIES: u32 = 10;

/// Nearby differing partitions are compared as one run of at most `RUN_MAX`. A run may bridge a gap of a few equal
/// partitions, which are often empty.
const RUN_MAX: usize = 256;
const GAP_MAX: u16 = 8;
const RUNS_AT_ONCE: usize = 4;

/// To a distant peer a round trip costs more than the digests of so many keys, so a gap may have them.
const DISTANT_GAP_KEYS: u64 = 64;
const DISTANT_GAP_MAX: u16 = 256;

/// Runs, and messages with hashes, that are under way to a distant peer.
const DISTANT_AT_ONCE: usize = 16;

const UNWANTED_MAX: usize = 1_024;

enum Ended {
    /// The root hashes match.
    Agreed,
    /// This many records were transferred. The next round verifies the result.
    Repaired(u64),
    /// One side is still building its Merkle tree, or is busy with a third server.
    Later,
}

/// Worst-case time for a pair to converge, if every entry differs. `None` if anti-entropy is disabled.
pub(crate) fn takes_at_most(
    anti_entropy: &AntiEntropy,
    turns: u32,
    entries: u64,
    bytes: u64,
) -> Option<Duration> {
    let waits = CAPACITY_PAUSE * VISIT_TRIES + CONFIRM_PAUSE;
    let moves = anti_entropy.pace.takes(bytes.saturating_add(entries.saturating_mul(RECORD_LEN as u64)));
    let interval = anti_entropy.interval;
    (!interval.is_zero()).then(|| ((interval + waits) * turns).saturating_add(moves))
}

/// Digests of records that the peer refused permanently, so that they are not sent in every round.
#[derive(Default)]
struct Unwanted(BTreeMap<Bytes, EntryHash>);

impl Unwanted {
    fn has(&self, key: &Bytes, fingerprint: EntryHash) -> bool {
        self.0.get(key) == Some(&fingerprint)
    }

    fn add(&mut self, key: Bytes, fingerprint: EntryHash) {
        if self.0.len() >= UNWANTED_MAX {
            self.0.pop_first();
        }
        self.0.insert(key, fingerprint);
    }
}

struct Round<'a> {
    kind: RecordKind,
    owners: &'a Rc<Owners>,
    anti_entropy: &'a AntiEntropy,
    registers: &'a Rc<Registers>,
    exchange_lock: &'a Mutex<()>,
    server: ServerIndex,
    pair: &'a Pair,
    turns: &'a Turns,
    exchanges: ExchangePermits,
    unwanted: &'a RefCell<Unwanted>,
    rests: &'a Rests,
    /// Whether a record was skipped because one side could not send or accept it, or because its partition rests.
    has_left_out: Cell<bool>,
    /// Whether this server had the newer record of most keys that it has last pulled from a distant peer. Hashes do not
    /// tell which of two records is newer, and a wrong guess sends a value across twice.
    is_ahead: Cell<Option<bool>>,
}

impl Round<'_> {
    async fn run(&self) -> Result<Ended, Halt> {
        if self.kind == RecordKind::QuorumKey && self.is_being_filled() {
            return Ok(Ended::Later);
        }
        // With many peers, even the roots are compared one at a time.
        let first = if self.owners.peers.is_large() { Some(self.exchange_lock.lock().await) } else { None };
        // Only now, so that pings never queue behind a round for each peer.
        self.owners.peers.pace(self.server).await;
        let moved_before = self.pair.moved.get();
        if self.differing(0, &[Node::ROOT]).await?.is_empty() {
            self.pair.agreed();
            return Ok(Ended::Agreed);
        }
        let mut turn = self.turn().await?;
        if matches!(turn, Turn::Nothing) {
            return Ok(Ended::Later);
        }
        let _only_one = if let Some(held) = first { held } else { self.exchange_lock.lock().await };
        if matches!(turn, Turn::All) {
            // The round that has held the lock may have begun to move records.
            turn = self.turn().await?;
        }
        let exchanged = match turn {
            Turn::Nothing => return Ok(Ended::Later),
            Turn::Led(led) => {
                self.exchange_all(&led).await?;
                self.turns.has_led.set(true);
                return Ok(Ended::Later);
            }
            Turn::All => self.exchange_all(&self.pair.shared).await,
        };
        // Always release the peer. If this message is lost, the peer times out.
        let _ = self.ask(Compare::Done).await;
        match exchanged {
            Ok(()) => Ok(Ended::Repaired(self.pair.moved.get() - moved_before)),
            Err(Halt::Busy | Halt::NotBuilt) => Ok(Ended::Later),
            Err(halt) => Err(halt),
        }
    }

    async fn turn(&self) -> Result<Turn, Halt> {
        Ok(if self.pair.is_far { self.turns.next(&self.owners.peers, self.server).await? } else { Turn::All })
    }

    /// Tells the lag of a datacenter that the peer has all that this server had when the round `began`.
    fn note_compared(&self, datacenter: &str, began: Instant) {
        let peers = &self.owners.peers;
        let there = peers.others().filter(|&other| !peers.ring.is_far(other, self.server));
        let all: Vec<_> = there.map(|other| &self.anti_entropy.with(other).shared).collect();
        if !self.has_left_out.get() {
            self.owners.lags.compared(datacenter, began, &self.pair.shared, &all);
        }
    }

    fn is_distant(&self) -> bool {
        self.owners.peers.is_distant(self.server)
    }

    /// The most equal partitions between two that differ in one run.
    fn gap_max(&self) -> u16 {
        let ring = &self.owners.peers.ring;
        let totals = self.kind.totals(&self.owners.replica);
        let owned = (PARTITIONS * ring.copies() / ring.servers().len()) as u64;
        let gap = u16::try_from(DISTANT_GAP_KEYS * owned / (totals.keys + totals.tombstones + 1))
            .unwrap_or(u16::MAX);
        if self.is_distant() { gap.clamp(GAP_MAX, DISTANT_GAP_MAX) } else { GAP_MAX }
    }

    /// Repairs the differences within some of the shared partitions.
    async fn exchange_all(&self, within: &PartitionSet) -> Result<(), Halt> {
        let mut differing = if within.is_empty() { Vec::new() } else { self.descend(within).await? };
        differing.retain(|leaf| !self.lets_rest(partition_of(leaf)));
        if differing.is_empty() {
            return Ok(());
        }
        sleep(CONFIRM_PAUSE / if self.pair.is_far { 1 } else { self.owners.peers.intervals_per_cycle() })
            .await;
        let differing = self.differing(LEAF_LEVEL, &differing).await?;
        self.pair.differing.set(differing.len());
        let gap_max = self.gap_max();
        // The peer supplied this list, so it may be unsorted.
        let is_run = |a: &Node, b: &Node| {
            let gap = b.digits().checked_sub(a.digits());
            gap.is_some_and(|gap| gap <= gap_max)
                && (a.digits()..=b.digits()).all(|it| within.contains(Partition::new(it)))
        };
        let runs = differing.chunk_by(is_run).flat_map(|run| run.chunks(RUN_MAX));
        let compared = runs.map(|run| async move {
            self.compare_keys(run).await?;
            self.pair.differing.set(self.pair.differing.get().saturating_sub(run.len()));
            Ok(())
        });
        let at_once = if self.is_distant() { DISTANT_AT_ONCE } else { RUNS_AT_ONCE };
        self.exchanges.finish(stream::iter(compared).buffer_unordered(at_once)).await
    }

    /// Walks down the Merkle tree to the leaves that differ.
    async fn descend(&self, within: &PartitionSet) -> Result<Vec<Node>, Halt> {
        let mut differing = vec![Node::ROOT];
        for level in 1..=LEAF_LEVEL {
            let is_wanted = |node: &Node| level < LEAF_LEVEL || within.contains(partition_of(node));
            let children: Vec<Node> =
                differing.into_iter().flat_map(Node::children).filter(is_wanted).collect();
            differing = self.differing(level, &children).await?;
        }
        Ok(differing)
    }

    /// Those of `nodes` whose hashes differ at the peer.
    async fn differing(&self, level: u8, nodes: &[Node]) -> Result<Vec<Node>, Halt> {
        let replica = &self.owners.replica;
        let compare = async |nodes: &[Node]| {
            let ours = nodes.iter().map(|&node| {
                Some((node.digits(), replica.tree_sum(self.anti_entropy.keyspace, node, &self.pair.shared)?))
            });
            let Some(nodes) = ours.collect::<Option<Vec<_>>>() else { return Err(Halt::NotBuilt) };
            let answer = self.ask(Compare::Hashes { level, nodes }).await?;
            let RepairAnswer::Differing(digits) = answer else { return Err(unexpected(&answer)) };
            Ok(Vec::from_iter(digits.into_iter().filter_map(|digits| Node::new(level, digits))))
        };
        let at_once = if self.is_distant() && !self.exchanges.is_serial.get() { DISTANT_AT_ONCE } else { 1 };
        stream::iter(nodes.chunks(NODES_MAX)).map(&compare).buffered(at_once).try_concat().await
    }

    /// Finds and repairs the differing keys in a run of partitions.
    async fn compare_keys(&self, run: &[Node]) -> Result<(), Halt> {
        let (Some(first), Some(last)) = (run.first(), run.last()) else { return Ok(()) };
        let until = partition_of(last);
        let mut after = start_of(partition_of(first));
        while let Some(reached) = self.compare_page(&after, until).await? {
            let partition = partition_at(&reached);
            let has_filled_page = partition == partition_at(&after);
            after = reached;
            if has_filled_page && self.has_sums() {
                // Otherwise it is equal or rests, and only lies between two that differ.
                if run.iter().any(|leaf| partition_of(leaf) == partition) {
                    self.compare_large(after).await?;
                }
                let Some(next) = run.iter().map(partition_of).find(|next| *next > partition) else { break };
                after = start_of(next);
            }
        }
        Ok(())
    }

    /// Repairs a page of keys after a storage key. Returns where it ends, unless that is with partition `until`.
    async fn compare_page(&self, after: &Bytes, until: Partition) -> Result<Option<Bytes>, Halt> {
        let mut has_pushed = false;
        loop {
            if self.exchanges.permits.is_closed() {
                return Err(Halt::Over);
            }
            let HashPage { hashes: ours, end } =
                self.owners.replica.hashes(self.anti_entropy.keyspace, after.clone(), until).await?;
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
            match self.kind.repair() {
                Repair::Repropose => self.repropose_all(&differences).await?,
                Repair::Merge => {
                    match self.push_runs(&differences, after.clone(), &last, until).await? {
                        Pushed::Nothing => {}
                        Pushed::Until(end) => return Ok(Some(end)),
                        Pushed::All => return Ok(None),
                    }
                    if self.is_being_filled() {
                        return Err(Halt::Busy);
                    }
                    let on_both = self.copy_missing(&differences).await?;
                    if self.is_ahead.get() == Some(true) && !has_pushed && !on_both.is_empty() {
                        // The same keys are compared again, so that only those are pulled which still differ.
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
            if last <= after {
                let refusal = Refusal::Invalid("nothing compared".into());
                return Err(Halt::NotAnswered(OwnerAnswer::Refused(refusal)));
            }
            return Ok(Some(last));
        }
    }

    /// Asks the peer. Retries for a while if it is overloaded or busy with a third server.
    async fn ask(&self, compare: Compare) -> Result<RepairAnswer, Halt> {
        let hashes = match &compare {
            Compare::Hashes { nodes, .. } => nodes.len(),
            Compare::Keys { entries, .. } => entries.len(),
            Compare::Sum { .. } => 1,
            Compare::Done => 0,
        };
        let work_max = if self.pair.is_far { self.owners.call_max } else { COMPARE_MAX };
        let transfer = Transfer { to: self.server, len: hashes * HASH_LEN, work_max };
        let asked = || async {
            let ask = self.kind.comparison(compare.clone());
            let call = async |deadline| self.owners.peers.ask(self.server, ask, deadline).await;
            let answer = self.owners.peers.transfer(transfer, call).await?;
            let ReplicaAnswer::Repair(answer) = answer else { return Err(another_question()) };
            Ok(answer)
        };
        for _ in 0..VISIT_TRIES {
            match self.patiently(asked).await? {
                Some(RepairAnswer::Busy) => {
                    sleep(CAPACITY_PAUSE).await;
                    self.owners.peers.pace(self.server).await;
                }
                Some(answer) => return Ok(answer),
                None => {
                    let refusal = Refusal::Invalid("refused to compare".into());
                    return Err(Halt::NotAnswered(OwnerAnswer::Refused(refusal)));
                }
            }
        }
        Err(Halt::Busy)
    }
}

impl From<OwnerAnswer> for Halt {
    fn from(part: OwnerAnswer) -> Self {
        Self::NotAnswered(part)
    }
}

/// The keys at these indices of a page, as far as the peer has compared it: up to `last`, or all if that is empty.
fn keys_at(page: &[(Bytes, EntryHash)], indices: &[u32], last: &Bytes) -> BTreeSet<Bytes> {
    let entries = indices.iter().filter_map(|&index| page.get(usize::try_from(index).ok()?));
    let compared = entries.filter(|(storage_key, _)| last.is_empty() || storage_key <= last);
    compared.filter_map(|(storage_key, _)| key_at(storage_key)).collect()
}

fn partition_of(leaf: &Node) -> Partition {
    Partition::new(leaf.digits())
}

fn unexpected(answer: &RepairAnswer) -> Halt {
    match answer {
        RepairAnswer::NotBuilt => Halt::NotBuilt,
        RepairAnswer::Busy => Halt::Busy,
        RepairAnswer::Differing(_)
        | RepairAnswer::Keys { .. }
        | RepairAnswer::Same(_)
        | RepairAnswer::Done => Halt::NotAnswered(OwnerAnswer::Refused(Refusal::Invalid(
            "answered another anti-entropy request".into(),
        ))),
    }
}
