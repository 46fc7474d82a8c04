//! Puts and gets, which ask several servers while a client waits.
//!
//! Each is a task that carries out the steps of a state machine in `dkvs_core`, side by side where it can:
//!
//! - [`put`] makes an event here, has the other owners merge the record, and answers when W copies are
//!   durable;
//! - [`together`] does the same for all puts of a turn, as long as nothing unusual happens;
//! - [`get`] asks the owners for their records, and answers when R of them hold the same;
//! - [`hints`] keeps the record of a put for owners that have missed it;
//! - [`forward`] gives a put to an owner, if this server is none.
//!
//! When servers come or go, gets are refused, and the client asks again on the new ring. A put that has made its event
//! goes on there, and counts the copies anew.
//!
//! A request ends a little before its client gives up. So the client still learns which servers did not
//! answer.

pub(crate) mod put;

mod put_batch;

pub(crate) mod get;

pub(crate) mod forward;

mod hints;

use std::cell::RefCell;
use std::rc::Rc;
use std::time::Duration;

use dkvs_core::quorum::slots::Slots;
use dkvs_core::quorum::{Answer, Quorum};
use dkvs_core::ring::placement;
use dkvs_core::ring::position::Partition;
use dkvs_core::ring::servers::ServerIndex;
use dkvs_metrics::Budget;
use dkvs_net::Socket;
use dkvs_proto::message::Refusal;
use dkvs_proto::message::client::{Failure, OwnerAnswer, QuorumMissed, StandIn};
use dkvs_storage::Store;
use tokio::time::{Instant, sleep};
use tokio_util::sync::CancellationToken;
use tokio_util::task::TaskTracker;

use self::put_batch::Arrived;
use crate::owners::Owners;

/// The part of a request's time that is kept for the report to the client.
const REPORT_SHARE: u32 = 10;
const REPORT_MAX: Duration = Duration::from_millis(100);

/// The part of a request's time that a silent owner has. Then another server may stand in for it, and a put
/// that was passed on goes to the next owner.
const SILENCE_SHARE: u32 = 4;
const SILENCE_MAX: Duration = Duration::from_millis(250);

/// The pause before a server on another ring is asked again.
const RING_PAUSE: Duration = Duration::from_millis(10);

/// Bytes of values that all gets together may hold. More gets are refused at once. Otherwise a hundred
/// readers of the longest value would fill the memory, and none would be answered in time.
const READ_BYTES_MAX: usize = 64 << 20;

/// State that all requests of a server share.
pub(crate) struct Coordinator<S: Socket, T> {
    pub(crate) owners: Rc<Owners<S, T>>,
    /// The quorum for requests that choose none.
    configured: Quorum,
    pub(crate) value_len_max: usize,
    pub(crate) timeout_max: Duration,
    /// Bytes of values that gets have at hand.
    pub(crate) read_bytes: Budget,
    /// Bytes held for owners that had not answered when the client was.
    pub(crate) background_bytes: Budget,
    /// Requests under way, also after their clients were answered. A stop waits for them.
    pub(crate) tasks: TaskTracker,
    /// Cancelled when the server stops. Puts then wait for no owner any more, and leave hints.
    pub(crate) stopping: CancellationToken,
    /// Puts that have arrived in this turn.
    arrived: RefCell<Vec<Arrived>>,
    /// The requests on the next ring, once the server is on it.
    next: RefCell<Option<Rc<Self>>>,
}

/// The times at which a request changes its course.
#[derive(Clone, Copy, Debug)]
struct Times {
    start: Instant,
    impatient: Instant,
    deadline: Instant,
}

impl<S: Socket, T: Store> Coordinator<S, T> {
    pub(crate) fn new(
        owners: Rc<Owners<S, T>>,
        configured: Quorum,
        value_len_max: usize,
        timeout_max: Duration,
        background_bytes_max: usize,
    ) -> Self {
        Self {
            owners,
            configured,
            value_len_max,
            timeout_max,
            read_bytes: Budget::new(READ_BYTES_MAX),
            background_bytes: Budget::new(background_bytes_max),
            tasks: TaskTracker::new(),
            stopping: CancellationToken::new(),
            arrived: RefCell::default(),
            next: RefCell::new(None),
        }
    }

    /// The same on another ring, with the same limits.
    pub(crate) fn follow(&self, owners: Rc<Owners<S, T>>) -> Self {
        Self {
            owners,
            configured: self.configured,
            value_len_max: self.value_len_max,
            timeout_max: self.timeout_max,
            read_bytes: self.read_bytes.clone(),
            background_bytes: self.background_bytes.clone(),
            tasks: self.tasks.clone(),
            stopping: self.stopping.clone(),
            arrived: RefCell::default(),
            next: RefCell::new(None),
        }
    }

    /// The server has left this ring. Puts go on in `next`.
    pub(crate) fn go_on_in(&self, next: &Rc<Self>) {
        self.next.replace(Some(next.clone()));
        self.owners.peers.end(next.owners.peers.ring.id());
    }

    fn times(&self, timeout_ms: u32) -> Times {
        let start = Instant::now();
        let timeout = Duration::from_millis(timeout_ms.into()).min(self.timeout_max);
        let left = timeout - (timeout / REPORT_SHARE).min(REPORT_MAX);
        Times { start, impatient: start + (left / SILENCE_SHARE).min(SILENCE_MAX), deadline: start + left }
    }

    /// The quorums that a request asks for, one for each layout in force. 0 stands for the layout's own number.
    fn quorums(&self, n: u16, r: u16, w: u16) -> Result<Vec<Quorum>, Refusal> {
        let ring = &self.owners.peers.ring;
        let number = |number: u16| (number > 0 || !ring.is_changing()).then_some(usize::from(number));
        let quorums = placement::quorums(ring, number(n), number(r), number(w));
        Ok(self.at_least_configured(quorums.map_err(|error| Refusal::Invalid(error.to_string()))?, r, w))
    }

    /// Where a request has left R or W open, it gets a majority, or the configured number if that is more. The
    /// configured numbers alone would do only if both layouts had the configured N.
    fn at_least_configured(&self, quorums: Vec<Quorum>, r: u16, w: u16) -> Vec<Quorum> {
        let configured = self.configured;
        let raised = |quorum: Quorum| {
            let r = if r == 0 { quorum.r().max(configured.r()) } else { quorum.r() };
            let w = if w == 0 { quorum.w().max(configured.w()) } else { quorum.w() };
            Quorum::new(quorum.n(), r, w).ok().filter(|_| quorum.n() == configured.n()).unwrap_or(quorum)
        };
        quorums.into_iter().map(raised).collect()
    }

    /// The quorums of a put that goes on after a change of servers. Numbers that the new ring has no room for give
    /// way to its own.
    fn quorums_again(&self, (n, w): (u16, u16)) -> Vec<Quorum> {
        let ring = &self.owners.peers.ring;
        let number = |number: u16| (number > 0).then_some(usize::from(number));
        let quorums = placement::quorums(ring, number(n), Some(1), number(w));
        let own = || placement::quorums(ring, None, None, None).expect("a ring allows its own numbers");
        match quorums {
            Ok(quorums) => self.at_least_configured(quorums, 1, w),
            Err(_) => self.at_least_configured(own(), 1, 0),
        }
    }

    /// The slots of a request: its owners, and in a sloppy one the servers that may stand in for them.
    fn slots(&self, key: &[u8], quorums: &[Quorum], is_sloppy: bool) -> Slots {
        let peers = &self.owners.peers;
        Slots::on(&peers.ring, Partition::of_key(key), quorums, is_sloppy.then_some(peers.me))
    }
}

/// Repeats a question while the other server is on another ring. One of the two has not heard of a change of servers,
/// and hears of it within milliseconds.
async fn on_one_ring<A, F: Future<Output = Result<A, OwnerAnswer>>>(
    deadline: Instant,
    ask: impl Fn() -> F,
) -> Result<A, OwnerAnswer> {
    loop {
        match ask().await {
            Err(OwnerAnswer::Refused(Refusal::WrongRing { .. }))
                if Instant::now() + RING_PAUSE < deadline =>
            {
                sleep(RING_PAUSE).await;
            }
            answer => return answer,
        }
    }
}

/// The report of a request that missed its quorum. It leaves out owners that still had time to answer when
/// the failures of others settled the outcome: clients would take them for silent.
fn missed<'a>(
    needed: u16,
    owners: impl Iterator<Item = (ServerIndex, Answer<&'a OwnerAnswer>)>,
    stand_ins: Vec<StandIn>,
    times: Times,
) -> Failure {
    let is_over = Instant::now() >= times.deadline;
    let part = |(server, answer)| match answer {
        Answer::Waiting => is_over.then_some((server, OwnerAnswer::TimedOut)),
        Answer::Ok => Some((server, OwnerAnswer::Ok)),
        Answer::Failed(reason) => Some((server, OwnerAnswer::clone(reason))),
    };
    let owners = owners.filter_map(part).collect();
    let waited_ms = u32::try_from(times.start.elapsed().as_millis()).unwrap_or(u32::MAX);
    Failure::Quorum(QuorumMissed { needed, owners, waited_ms, stand_ins })
}

/// A number of servers in a message.
fn number(servers: usize) -> u16 {
    u16::try_from(servers).unwrap_or(u16::MAX)
}

/// The servers that counted in the place of owners, as clients are told of them.
fn stand_ins(slots: impl Iterator<Item = (ServerIndex, ServerIndex)>) -> Vec<StandIn> {
    slots.map(|(owner, server)| StandIn { server, owner }).collect()
}
