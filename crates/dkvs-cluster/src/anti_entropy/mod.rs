//! Compares this server's records with those of each other server, and makes them equal (DeCandia et al.
//! 2007, §4.7).
//!
//! Comparison finds the differences that no hint brings: the coordinator was killed, a disk was lost, or the
//! hints were over their budget. It runs all the time. A round between two equal servers costs one datagram
//! each way. Otherwise its cost grows with the difference:
//!
//! ```text
//!   root ──equal──> agreed                                                one comparison
//!     └──> children of differing nodes, level by level ──> partitions     16 hashes for each node
//!             └── pause ──> the same partitions again                     writes under way have ended by now
//!                   └──> hashes of entries ──> keys that only one has ──> many records in one message
//!                                         └──> keys that both have    ──> records, merged on both sides
//! ```
//! The server that is first in the ring's list begins the regular rounds of a pair. Either server begins an
//! extra round after its own start, when the other one is up again, and when it could not keep a hint for the
//! other one.
//!
//! Records move at a limited pace. While the servers are busy, each message with records is followed by a
//! pause that is longer than its own work, so that clients' requests find room between them.
//!
//! While servers come and go, an old server may leave only when it has compared all that it held with its new
//! owners. So each pair has to end a whole round: no record was left out, and the other server has all of them on
//! its disk.
//!
//! Invariant: the result of a comparison is only a reason to look again. Each record is read anew, sent and
//! merged. So an exchange may end at any point, or happen twice.
//!
//! It leaves out copies beyond the cluster's n, which requests with a larger N have made, and partitions that
//! cannot be read.

mod exchanges;
mod transfer;

use std::cell::{Cell, RefCell};
use std::collections::{BTreeMap, BTreeSet};
use std::rc::Rc;
use std::time::Duration;

use bytes::Bytes;
use dkvs_core::merkle::{EntryHash, LEAF_LEVEL, Node};
use dkvs_core::ring::position::Partition;
use dkvs_core::ring::servers::ServerIndex;
use dkvs_net::Socket;
use dkvs_proto::message::Refusal;
use dkvs_proto::message::client::OwnerAnswer;
use dkvs_proto::message::repair::{Compare, RepairAnswer};
use dkvs_proto::message::replica::{Ask, ReplicaAnswer};
use dkvs_replica::anti_entropy::{AntiEntropy, Pair};
use dkvs_replica::{HashPage, key_at, place_of, start_of};
use dkvs_storage::Store;
use futures::stream::{self, StreamExt};
use tokio::sync::Mutex;
use tokio::time::{Instant, sleep, timeout};

use self::transfer::{CAPACITY_PAUSE, RECORD_LEN};
use crate::anti_entropy::exchanges::{Halt, Records};
use crate::owners::Owners;
use crate::peers::another_question;

/// Nodes whose hashes travel in one message.
const NODES_MAX: usize = 1_024;

/// How long partitions that differ are left alone before they are compared again: a write that is under way
/// takes less.
const CONFIRM_PAUSE: Duration = Duration::from_millis(500);

/// How long a comparison may take to be answered, and how long a record may take to come or go.
const COMPARE_MAX: Duration = Duration::from_secs(1);
const RECORD_MAX: Duration = Duration::from_secs(5);

/// Pause before a round that could not be finished is begun again, and after one that changed something.
const RETRY: Duration = Duration::from_secs(1);
const AFTER_REPAIR: Duration = Duration::from_millis(100);

/// How often a busy server is asked again after that pause. All tries together take longer than most
/// comparisons. With fewer tries, servers that come in the same rhythm would meet the same visitor each time.
const VISIT_TRIES: u32 = 10;

/// Partitions whose keys are compared together, and how many such runs at the same time. A run may have a few
/// equal partitions, which are often empty, between two that differ.
const RUN_MAX: usize = 256;
const GAP_MAX: u16 = 8;
const RUNS_AT_ONCE: usize = 4;

/// Records that the other server refuses for good, remembered so that they are not sent again and again.
const UNWANTED_MAX: usize = 1_024;

/// How a round ended.
enum Ended {
    /// The two are equal.
    Agreed,
    /// Something differed, and so many records came or went. The next round checks the result.
    Repaired(u64),
    /// One of the two has to read its records first, or is comparing with another server.
    Later,
}

/// The longest time until two servers are equal, if all entries of this one differ. `None` when comparisons
/// are switched off.
pub(crate) fn takes_at_most(anti_entropy: &AntiEntropy, entries: u64, bytes: u64) -> Option<Duration> {
    let waits = CAPACITY_PAUSE * VISIT_TRIES + CONFIRM_PAUSE;
    let moves = anti_entropy.pace.takes(bytes.saturating_add(entries.saturating_mul(RECORD_LEN as u64)));
    let interval = anti_entropy.interval;
    (!interval.is_zero()).then(|| (interval + waits).saturating_add(moves))
}

/// Compares with one server, again and again, until dropped. The rounds with all servers share `outgoing`. No message
/// may live longer than `message_max`.
pub(crate) async fn run<S: Socket, T: Store>(
    owners: Rc<Owners<S, T>>,
    anti_entropy: Rc<AntiEntropy>,
    outgoing: Rc<Mutex<()>>,
    server: ServerIndex,
    message_max: Duration,
) {
    let pair = anti_entropy.with(server);
    let peers = &owners.peers;
    let is_changing = peers.ring.is_changing();
    if anti_entropy.interval.is_zero() && !is_changing || pair.shared.is_empty() {
        return;
    }
    // Changes that were applied on the last ring are counted once they are committed.
    while let Err(error) = owners.replica.all_done(false).await {
        tracing::debug!(?server, %error, "cannot compare now");
        sleep(RETRY).await;
    }
    let is_first = peers.me < server;
    let unwanted = RefCell::new(Unwanted::default());
    let (mut has_reason, mut has_failed) = (true, false);
    loop {
        let mut pause = anti_entropy.interval.max(RETRY / 10);
        if (has_reason || is_first) && peers.is_up(server) {
            let round = Round {
                owners: &owners,
                anti_entropy: &anti_entropy,
                outgoing: &outgoing,
                server,
                pair,
                record_max: RECORD_MAX.min(message_max),
                records: Records::new(has_failed),
                unwanted: &unwanted,
                has_left_out: Cell::new(false),
            };
            let ended = round.run().await;
            has_failed = ended.is_err();
            if is_changing
                && !pair.is_settled.get()
                && matches!(ended, Ok(Ended::Agreed | Ended::Repaired(_)))
            {
                pair.is_settled.set(!round.has_left_out.get() && round.ask(Compare::Done).await.is_ok());
            }
            match ended {
                Ok(Ended::Agreed | Ended::Repaired(0)) => has_reason = false,
                Ok(Ended::Repaired(_)) => (has_reason, pause) = (true, AFTER_REPAIR),
                Ok(Ended::Later) => (has_reason, pause) = (true, RETRY),
                Err(halt) => {
                    tracing::debug!(?server, %halt, "a comparison could not be finished");
                    (has_reason, pause) = (true, RETRY);
                }
            }
        }
        if is_changing && !pair.is_settled.get() {
            (has_reason, pause) = (true, pause.min(RETRY));
        }
        has_reason |= timeout(pause, peers.work(server).compare.notified()).await.is_ok();
    }
}

/// Records that the other server has refused for good, by their fingerprints.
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

/// One round with one server.
struct Round<'a, S: Socket, T> {
    owners: &'a Rc<Owners<S, T>>,
    anti_entropy: &'a AntiEntropy,
    outgoing: &'a Mutex<()>,
    server: ServerIndex,
    pair: &'a Pair,
    record_max: Duration,
    records: Records,
    unwanted: &'a RefCell<Unwanted>,
    /// Whether one of the two servers cannot send or take a record now.
    has_left_out: Cell<bool>,
}

impl<S: Socket, T: Store> Round<'_, S, T> {
    async fn run(&self) -> Result<Ended, Halt> {
        let moved_before = self.pair.moved.get();
        if self.differing(0, &[Node::ROOT]).await?.is_empty() {
            self.pair.agreed();
            return Ok(Ended::Agreed);
        }
        let _only_one = self.outgoing.lock().await;
        let exchanged = self.exchange_all().await;
        // Always tell the other server that the exchange is over. If this message is lost, it stops waiting
        // after a while.
        let _ = self.ask(Compare::Done).await;
        match exchanged {
            Ok(()) => Ok(Ended::Repaired(self.pair.moved.get() - moved_before)),
            Err(Halt::Busy | Halt::NotBuilt) => Ok(Ended::Later),
            Err(halt) => Err(halt),
        }
    }

    async fn exchange_all(&self) -> Result<(), Halt> {
        let differing = self.descend().await?;
        if differing.is_empty() {
            return Ok(());
        }
        sleep(CONFIRM_PAUSE).await;
        let differing = self.differing(LEAF_LEVEL, &differing).await?;
        self.pair.differing.set(differing.len());
        // The other server has named them, so they may come in any order.
        let is_run = |a: &Node, b: &Node| {
            let gap = b.digits().checked_sub(a.digits());
            gap.is_some_and(|gap| gap <= GAP_MAX) && self.pair.shares(partition_of(a), partition_of(b))
        };
        let runs = differing.chunk_by(is_run).flat_map(|run| run.chunks(RUN_MAX));
        let compared = runs.map(|run| async move {
            if let (Some(first), Some(last)) = (run.first(), run.last()) {
                self.compare_keys(partition_of(first), partition_of(last)).await?;
            }
            self.pair.differing.set(self.pair.differing.get().saturating_sub(run.len()));
            Ok(())
        });
        self.records.finish(stream::iter(compared).buffer_unordered(RUNS_AT_ONCE)).await
    }

    /// The partitions that differ, found level by level.
    async fn descend(&self) -> Result<Vec<Node>, Halt> {
        let mut differing = vec![Node::ROOT];
        for level in 1..=LEAF_LEVEL {
            let children: Vec<Node> = differing.into_iter().flat_map(Node::children).collect();
            differing = self.differing(level, &children).await?;
        }
        Ok(differing)
    }

    /// The nodes of a level that differ, among these.
    async fn differing(&self, level: u8, nodes: &[Node]) -> Result<Vec<Node>, Halt> {
        let replica = &self.owners.replica;
        let mut found = Vec::new();
        for nodes in nodes.chunks(NODES_MAX) {
            let ours =
                nodes.iter().map(|&node| Some((node.digits(), replica.tree_sum(node, &self.pair.shared)?)));
            let Some(nodes) = ours.collect::<Option<Vec<_>>>() else { return Err(Halt::NotBuilt) };
            let answer = self.ask(Compare::Hashes { level, nodes }).await?;
            let RepairAnswer::Differing(digits) = answer else { return Err(unexpected(&answer)) };
            found.extend(digits.into_iter().filter_map(|digits| Node::new(level, digits)));
        }
        Ok(found)
    }

    /// Finds the keys of some partitions whose records differ, and makes them equal.
    async fn compare_keys(&self, first: Partition, until: Partition) -> Result<(), Halt> {
        let mut after = start_of(first);
        loop {
            if self.records.places.is_closed() {
                return Err(Halt::Over);
            }
            let HashPage { hashes: ours, end } = self.owners.replica.hashes(after.clone(), until).await?;
            let entries = ours.iter().map(|(_, hash)| *hash).collect();
            let compare =
                Compare::Keys { after: after.clone(), until, last: end.unwrap_or_default(), entries };
            let answer = self.ask(compare).await?;
            let RepairAnswer::Keys { theirs, yours, last } = answer else { return Err(unexpected(&answer)) };
            let is_compared = |place: &Bytes| last.is_empty() || *place <= last;
            let has = |key: &Bytes| ours.binary_search_by(|(held, _)| held.cmp(&place_of(key))).is_ok();
            let yours = yours.into_iter().filter_map(|at| ours.get(usize::try_from(at).ok()?));
            let yours = yours.filter(|(place, _)| is_compared(place)).filter_map(|(place, _)| key_at(place));
            let (yours, theirs): (BTreeSet<Bytes>, BTreeSet<Bytes>) =
                (yours.collect(), theirs.into_iter().collect());
            let (both, only_theirs): (Vec<Bytes>, Vec<Bytes>) = theirs.iter().cloned().partition(has);
            self.send_all(yours.difference(&theirs).cloned().collect()).await?;
            self.bring_all(only_theirs).await?;
            self.exchange_each(&both).await?;
            if last.is_empty() {
                return Ok(());
            }
            if last <= after {
                let refusal = Refusal::Invalid("nothing compared".into());
                return Err(Halt::NotAnswered(OwnerAnswer::Refused(refusal)));
            }
            after = last;
        }
    }

    /// Asks the other server. Repeats the question while it has no room, and for a while when it compares
    /// with a third one.
    async fn ask(&self, compare: Compare) -> Result<RepairAnswer, Halt> {
        let asked = || async {
            let deadline = Instant::now() + COMPARE_MAX;
            let answer = self.owners.peers.ask(self.server, Ask::Repair(compare.clone()), deadline).await?;
            let ReplicaAnswer::Repair(answer) = answer else { return Err(another_question()) };
            Ok(answer)
        };
        for _ in 0..VISIT_TRIES {
            match self.patiently(asked).await? {
                Some(RepairAnswer::Busy) => sleep(CAPACITY_PAUSE).await,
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

/// The partition of a leaf.
fn partition_of(leaf: &Node) -> Partition {
    Partition::new(leaf.digits())
}

fn unexpected(answer: &RepairAnswer) -> Halt {
    match answer {
        RepairAnswer::NotBuilt => Halt::NotBuilt,
        RepairAnswer::Busy => Halt::Busy,
        RepairAnswer::Differing(_) | RepairAnswer::Keys { .. } | RepairAnswer::Done => {
            Halt::NotAnswered(OwnerAnswer::Refused(Refusal::Invalid("answered another comparison".into())))
        }
    }
}
