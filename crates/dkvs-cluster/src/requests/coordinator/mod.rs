//! The coordinator: runs a client's put or get against the owners of a key (DeCandia et al. 2007, §4.5).
//!
//! A key has N owners. A put succeeds once W of them have committed it, and a get once R of them hold the same record.
//! With R + W > N the two sets overlap, so a get sees every acknowledged put. A *sloppy* quorum gives up that overlap
//! for availability: a stand-in may count in place of an unreachable owner (§4.6).
//!
//! The state machines in [`dkvs_core::quorum`] decide each action. The tasks here send the messages and run the timers:
//! - [`put`] stores the write locally with a new dot, [`replicate`] sends the record to the owners, and [`put_answer`]
//!   replies to the client;
//! - [`get`] collects the owners' records, and does read repair;
//! - [`edit`] reads and then writes a key that merges;
//! - [`runs`] reads and then writes many keys at once, for a restore or `FLUSHDB`;
//! - [`forward`] sends a put to an owner when this server is not one;
//! - [`hints`] stores the record for owners that missed it.
//!
//! With datacenters, these modules deal only with the owners in a request's *scope*, the datacenters in which it waits
//! for a quorum. [`outbox`] sends the record to the other datacenters, where a [`relay`] passes it on to the remaining
//! owners.
//!
//! When the ring changes, a get is refused and the client retries. A put that has been applied locally continues on the
//! new ring, and counts its quorum again.
//!
//! A request times out shortly before its client does, so the client still learns which owners did not reply.

pub(crate) mod put;

mod active_put;

mod replicate;

mod put_answer;

pub(crate) mod get;

mod edit;

mod evict;

mod runs;

pub(crate) mod forward;

pub(crate) mod hints;

pub(crate) mod outbox;

pub(crate) mod relay;

mod timer;

use std::cell::RefCell;
use std::rc::Rc;
use std::sync::Arc;
use std::time::Duration;

use dkvs_core::quorum::scope::{Numbers, Quorums, Scoped};
use dkvs_core::quorum::slots::Slots;
use dkvs_core::quorum::{Answer, Quorum, QuorumError};
use dkvs_core::ring::servers::ServerIndex;
use dkvs_metrics::Budget;
use dkvs_metrics::memory::{self, Share};
use dkvs_proto::message::Refusal;
use dkvs_proto::message::client::{Failure, OwnerAnswer, QuorumMissed, StandIn};
use tokio::time::{Instant, sleep};
use tokio_util::sync::CancellationToken;
use tokio_util::task::TaskTracker;

use self::edit::batch::EditQueues;
use self::edit::tidy::UntidyKeys;
use self::outbox::Outbox;
use self::put::ArrivedPut;
use self::timer::Times;
use crate::config::ServerConfig;
use crate::shared::cluster_clock::ClusterClock;
use crate::shared::deadline::CallDeadline;
use crate::shared::millis::ms_u32;
use crate::shared::owners::Owners;

const RING_PAUSE: Duration = Duration::from_millis(10);

/// Edits of long records in flight may use `change_bytes_max` divided by this number: 4 MiB by default.
const EDIT_BYTES_SHARE: usize = 64;

/// Estimated memory of one RPC beyond its key and values: the task and its bookkeeping.
pub(crate) const CALL_LEN: usize = 1_024;

/// Records that are too long for a datagram share a TCP message of up to this many bytes.
pub(crate) const LONG_RECORDS_LEN_MAX: usize = 32 << 10;

/// Records up to this length bypass the budget for siblings, and may be replaced in runs.
const SHORT_RECORD_LEN: usize = 32 << 10;

/// Encoding overhead of an entry.
pub(crate) const ENTRY_LEN: usize = 6;

/// The bytes of an encoded digest.
const DIGEST_LEN: usize = 17;

/// State shared by all requests on one ring.
pub(crate) struct Coordinator {
    pub(crate) owners: Rc<Owners>,
    cluster_clock: Arc<ClusterClock>,
    /// The default quorum.
    configured: Quorum,
    pub(crate) value_len_max: usize,
    pub(crate) timeout_max: Duration,
    /// Budget for the values held by all gets in flight; further gets are refused at once. Without it, a hundred
    /// readers of the largest value would exhaust memory and all time out. A get is charged by the length of this
    /// server's own copy, so it costs nothing if this server lacks the key.
    pub(crate) read_bytes: Budget,
    /// Budget for the long records that edits are writing.
    pub(crate) edit_bytes: Budget,
    /// Budget for the long siblings that puts replicate beside their own values.
    pub(crate) sibling_bytes: Budget,
    /// Budget for replication that continues after the client has its reply.
    pub(crate) background_bytes: Budget,
    /// Requests in flight, including answered ones that still replicate. Shutdown waits for them.
    pub(crate) tasks: TaskTracker,
    /// Cancelled at shutdown. Puts then stop waiting for owners, and store hints.
    pub(crate) stopping: CancellationToken,
    /// The puts of the current tick.
    arrived: RefCell<Vec<ArrivedPut>>,
    edits: EditQueues,
    /// The keys that merge whose records wait for a cleanup in the background.
    untidy: UntidyKeys,
    /// Caches the quorums of the last request, because the next request usually asks for the same.
    last_quorums: RefCell<Option<(AskedQuorums, Quorums)>>,
    pub(crate) outbox: Outbox,
    /// The coordinator of the next ring, once there is one.
    next: RefCell<Option<Rc<Self>>>,
}

/// N, R and W as a client has sent them, and its scope.
type AskedQuorums = ([u16; 3], Scoped);

impl Coordinator {
    pub(crate) fn new(owners: Rc<Owners>, cluster_clock: Arc<ClusterClock>, config: &ServerConfig) -> Self {
        Self {
            owners,
            cluster_clock,
            configured: config.quorum,
            value_len_max: config.value_len_max,
            timeout_max: config.timeout_max,
            outbox: Outbox::new(config.endpoint.calls_max),
            read_bytes: Budget::new(memory::share(Share::Gets)),
            edit_bytes: Budget::new(config.change_bytes_max.div_ceil(EDIT_BYTES_SHARE)),
            sibling_bytes: Budget::new(config.background_bytes_max),
            background_bytes: Budget::new(config.background_bytes_max),
            tasks: TaskTracker::new(),
            stopping: CancellationToken::new(),
            arrived: RefCell::default(),
            edits: EditQueues::default(),
            untidy: UntidyKeys::default(),
            last_quorums: RefCell::default(),
            next: RefCell::new(None),
        }
    }

    /// Takes over the budgets and tasks of the previous ring's coordinator, because they outlive a ring.
    pub(crate) fn inherit_from(&mut self, before: &Self) {
        self.read_bytes = before.read_bytes.clone();
        self.edit_bytes = before.edit_bytes.clone();
        self.sibling_bytes = before.sibling_bytes.clone();
        self.background_bytes = before.background_bytes.clone();
        self.outbox.calls = before.outbox.calls.clone();
        self.tasks = before.tasks.clone();
        self.stopping = before.stopping.clone();
    }

    /// Ends this ring. Puts in flight continue in `next`.
    pub(crate) fn hand_over_to(&self, next: &Rc<Self>) {
        self.next.replace(Some(next.clone()));
        self.owners.peers.end(next.owners.peers.ring.id());
    }

    /// Spawns a task of a put. Shutdown waits for the task instead of cancelling it, because it has to store its hints
    /// first.
    fn spawn(&self, task: impl Future<Output = ()> + 'static) {
        drop(self.tasks.spawn_local(task));
    }

    /// The quorums of a request in all active layouts. During a membership change or with datacenters, an N, R or W of
    /// 0 selects each layout's default. Otherwise a client must give all three, and 0 is refused.
    fn quorums(&self, n: u16, r: u16, w: u16, scoped: Scoped) -> Result<Quorums, Refusal> {
        let asked = ([n, r, w], scoped);
        let mut last = self.last_quorums.borrow_mut();
        if let Some((_, quorums)) = last.as_ref().filter(|(before, _)| *before == asked) {
            return Ok(quorums.clone());
        }
        let ring = &self.owners.peers.ring;
        let zero_means_default = ring.is_changing() || ring.has_datacenters();
        let number =
            |number: u16| if zero_means_default { unless_default(number) } else { Some(usize::from(number)) };
        let quorums = self.quorums_of(Numbers { n: number(n), r: number(r), w: number(w) }, scoped);
        let quorums = quorums.map_err(Refusal::invalid)?;
        *last = Some((asked, quorums.clone()));
        Ok(quorums)
    }

    fn quorums_of(&self, asked: Numbers, scoped: Scoped) -> Result<Quorums, QuorumError> {
        Quorums::of(&self.owners.peers.ring, scoped, asked, Some(self.configured))
    }

    /// The quorums of a put that continues on a new ring. Falls back to the defaults if N or W no longer fit.
    fn quorums_again(&self, n: u16, w: u16, scoped: Scoped) -> Quorums {
        let asked = Numbers { n: unless_default(n), r: Some(1), w: unless_default(w) };
        let own = || self.quorums_of(Numbers::default(), scoped).expect("a ring allows its own numbers");
        self.quorums_of(asked, scoped).unwrap_or_else(|_| own())
    }

    /// The owners of a key in a request's scope, plus the candidate stand-ins if the request is sloppy.
    fn slots(&self, key: &[u8], quorums: &Quorums, is_sloppy: bool) -> Slots {
        let ring = &self.owners.peers.ring;
        let me = self.owners.peers.me;
        Slots::of(ring, self.owners.replica.partition_of(key), quorums, is_sloppy.then_some(me))
            .relayed_from(ring.datacenter_of(me))
    }
}

/// Calls an owner, and retries after a transient refusal.
async fn ask_owner<A, F: Future<Output = Result<A, OwnerAnswer>>>(
    deadline: CallDeadline,
    ask: impl Fn() -> F,
) -> Result<A, OwnerAnswer> {
    let mut is_renewed = false;
    loop {
        match ask().await {
            // Gossip brings the stale side up to date within milliseconds.
            Err(OwnerAnswer::Refused(Refusal::WrongRing { .. }))
                if Instant::now() + RING_PAUSE < deadline.at =>
            {
                sleep(RING_PAUSE).await;
            }
            // An owner also replies `Overloaded` if the lease ended after the call arrived, for example because its
            // machine paused. So a late refusal is retried once, with a new lease.
            Err(OwnerAnswer::Refused(Refusal::Overloaded)) if !is_renewed && deadline.is_near() => {
                is_renewed = true;
            }
            answer => return answer,
        }
    }
}

/// Reports a missed quorum. If failures made the quorum impossible before the deadline, owners still pending are
/// omitted: the client would mistake them for unresponsive.
fn quorum_missed<'a>(
    needed: u16,
    owners: impl Iterator<Item = (ServerIndex, Answer<&'a OwnerAnswer>)>,
    stand_ins: Vec<StandIn>,
    times: Times,
) -> Failure {
    let is_over = Instant::now() >= times.deadline.regular;
    let part = |(server, answer)| match answer {
        Answer::Waiting if is_over => Some((server, OwnerAnswer::TimedOut)),
        Answer::Waiting => None,
        Answer::Ok => Some((server, OwnerAnswer::Ok)),
        Answer::Failed(reason) => Some((server, OwnerAnswer::clone(reason))),
    };
    let owners = owners.filter_map(part).collect();
    let waited_ms = ms_u32(times.start.elapsed());
    Failure::Quorum(QuorumMissed { needed, owners, waited_ms, stand_ins })
}

/// In a message, an N, R or W of 0 asks for the default.
fn unless_default(number: u16) -> Option<usize> {
    if number == 0 { None } else { Some(usize::from(number)) }
}

fn number(servers: usize) -> u16 {
    u16::try_from(servers).unwrap_or(u16::MAX)
}

fn stand_ins(slots: impl Iterator<Item = (ServerIndex, ServerIndex)>) -> Vec<StandIn> {
    slots.map(|(owner, server)| StandIn { server, owner }).collect()
}

#[cfg(test)]
mod tests {
    use std::cell::Cell;

    use super::*;

    #[tokio::test(start_paused = true)]
    async fn only_a_late_refusal_for_overload_is_followed_by_one_more_call() {
        for (delay_ms, expected_calls) in [(1, 1), (1_500, 2)] {
            let lease = dkvs_net::Lease::unlimited();
            let times = Times::new(1_000, Duration::from_secs(60), &lease);
            let calls = Cell::new(0);
            let refuse = async || {
                calls.set(calls.get() + 1);
                sleep(Duration::from_millis(delay_ms)).await;
                Err::<(), _>(OwnerAnswer::Refused(Refusal::Overloaded))
            };
            assert!(ask_owner(times.deadline.of_call(&lease), refuse).await.is_err());
            assert_eq!(calls.get(), expected_calls);
        }
    }
}
