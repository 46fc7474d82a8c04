//! Anti-entropy: pairs of servers compare Merkle trees, and exchange what differs (DeCandia et al. 2007, §4.7).
//!
//! Hinted handoff misses a write if the coordinator crashes, a disk is lost, or the hints exceed their budget.
//! Anti-entropy catches those. A *pass* is one comparison with one peer. Between servers with equal data it costs one
//! datagram each way. Otherwise the cost grows with the difference, not with the data:
//!
//! ```text
//!   root hash ──equal──> done
//!     └──> descend into differing nodes, 16 children each ──> differing partitions
//!            └── pause ──> recheck them, as writes in flight have landed by now
//!                  └──> entry hashes ──┬──> key on one side only ──> copied in batches
//!                                      ├──> key on both sides ─────> merged on both
//!                                      └──> most keys missing ─────> sorted runs, pushed in bulk
//! ```
//! The server listed first in the ring starts a pair's periodic passes, with a few peers in each interval. Either side
//! starts an extra pass after it starts, when the peer comes back up, and when it had to drop a hint for the peer.
//! Transfers are rate-limited. They also [give way](dkvs_replica::throttle) to clients.
//!
//! Anti-entropy also moves the data in a [membership change](crate::membership). An old server confirms the change only
//! after a complete pass with each new owner of its partitions that move: all records are on the peer's disk,
//! except a key whose two records are too large to merge, or whose record here is incomplete after corruption.
//!
//! Invariant: a hash mismatch only selects keys. Each record is then read afresh and merged, and merging is idempotent.
//! So a pass may stop at any point, or run twice.
//!
//! Each [kind of record](crate::shared::kind) has a Merkle tree and passes of its own. Read [`descent`] first: it finds
//! the keys that differ, and [`transfer`] repairs them. [`schedule`] starts the passes, and [`pass`] paces one.
//! [`large`] and [`runs`] are shortcuts for a large partition, and for a peer that lacks most keys. This file has a
//! pass's state.
//!
//! Not covered: extra copies written by requests with an N above the cluster's, and unreadable partitions.

mod descent;
mod exchanges;
mod large;
mod pass;
mod runs;
pub(crate) mod schedule;
mod transfer;

use std::cell::{Cell, RefCell};
use std::collections::BTreeMap;
use std::rc::Rc;
use std::time::Duration;

use bytes::Bytes;
use dkvs_core::merkle::{EntryHash, Node};
use dkvs_core::ring::position::Partition;
use dkvs_core::ring::servers::ServerIndex;
use dkvs_proto::message::Refusal;
use dkvs_proto::message::client::OwnerAnswer;
use dkvs_proto::message::repair::{Compare, RepairAnswer};
use dkvs_proto::message::replica::ReplicaAnswer;
use dkvs_replica::RecordKind;
use dkvs_replica::anti_entropy::{AntiEntropy, Pair};
use tokio::sync::Mutex;
use tokio::time::sleep;

use self::exchanges::{ExchangePermits, Halt};
use self::large::Rests;
use self::transfer::RECORD_LEN;
use crate::requests::register::Registers;
use crate::shared::datacenters::stagger::Stagger;
use crate::shared::kind::comparison;
use crate::shared::owners::Owners;
use crate::shared::peers::{CAPACITY_PAUSE, Transfer, another_question};

/// Delay before differing partitions are rechecked, so that writes in flight can land. A server may pay this delay for
/// each peer in sequence, so it is shortened in a large cluster.
const CONFIRM_PAUSE: Duration = Duration::from_millis(500);

/// The processing time that a peer in the same datacenter is allowed for one comparison.
const COMPARE_MAX: Duration = Duration::from_secs(1);

/// The approximate size of one hash in a comparison message, in bytes.
const HASH_LEN: usize = 20;

/// The most attempts at one comparison while the peer is busy with a third server. Together the attempts outlast most
/// passes. With fewer, servers on the same schedule would collide every time.
const VISIT_TRIES: u32 = 10;

/// How many ranges of partitions, or messages of hashes, are compared concurrently with a *distant* peer: one that is
/// in another datacenter, or at least 20 ms away.
const DISTANT_AT_ONCE: usize = 16;

/// The approximate top speed of repairing keys one by one, however high the rate limit is.
const SINGLE_KEYS_BYTES_PER_S: u64 = 16 << 20;

const UNWANTED_MAX: usize = 1_024;

/// Worst-case time for a pair to converge, if every entry differs. `None` if anti-entropy is disabled.
pub(crate) fn takes_at_most(
    anti_entropy: &AntiEntropy,
    intervals_per_lap: u32,
    entries: u64,
    bytes: u64,
) -> Option<Duration> {
    let waits = CAPACITY_PAUSE * VISIT_TRIES + CONFIRM_PAUSE;
    let bytes = bytes.saturating_add(entries.saturating_mul(RECORD_LEN as u64));
    let moves = anti_entropy.pace.takes(bytes).max(Duration::from_secs(bytes / SINGLE_KEYS_BYTES_PER_S));
    let interval = anti_entropy.interval;
    if interval.is_zero() {
        return None;
    }
    Some(((interval + waits) * intervals_per_lap).saturating_add(moves))
}

/// Digests of records that the peer refused permanently, so that they are not sent in every pass.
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

struct AntiEntropyPass<'a> {
    kind: RecordKind,
    owners: &'a Rc<Owners>,
    anti_entropy: &'a AntiEntropy,
    registers: &'a Rc<Registers>,
    exchange_lock: &'a Mutex<()>,
    server: ServerIndex,
    pair: &'a Pair,
    stagger: &'a Stagger,
    exchanges: ExchangePermits,
    unwanted: &'a RefCell<Unwanted>,
    rests: &'a Rests,
    /// Whether a record was skipped, because one side could not send or accept it or because its partition is
    /// [resting](large), which means that passes skip it for a while.
    has_left_out: Cell<bool>,
    /// Whether runs were pushed. They skip the records that only the peer has.
    has_pushed_runs: Cell<bool>,
    /// Whether this server had the newer record for most keys of its last pull from a distant peer. Hashes do not show
    /// which of two records is newer, and a wrong guess about the direction transfers a value twice.
    is_ahead: Cell<Option<bool>>,
}

impl AntiEntropyPass<'_> {
    fn is_distant(&self) -> bool {
        self.owners.peers.is_distant(self.server)
    }

    fn count_moved(&self, entries: usize) {
        self.pair.moved.update(|moved| moved + entries as u64);
    }

    /// Sends a comparison to the peer. Retries for a while if the peer is overloaded or busy with a third server.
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
            let ask = comparison(self.kind, compare.clone());
            let call = async |deadline| self.owners.peers.ask(self.server, ask, deadline).await;
            let answer = self.owners.peers.transfer(transfer, call).await?;
            let ReplicaAnswer::Repair(answer) = answer else { return Err(another_question()) };
            Ok(answer)
        };
        for _ in 0..VISIT_TRIES {
            match self.with_retries(asked).await? {
                Some(RepairAnswer::Busy) => {
                    sleep(CAPACITY_PAUSE).await;
                    self.owners.peers.pace(self.server).await;
                }
                Some(answer) => return Ok(answer),
                None => {
                    let refusal = Refusal::invalid("refused to compare");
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
        | RepairAnswer::Done => {
            Halt::NotAnswered(OwnerAnswer::Refused(Refusal::invalid("answered another anti-entropy request")))
        }
    }
}
