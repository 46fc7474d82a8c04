//! Slots for inbound TCP connections, most of which are idle.
//!
//! Callers pool their connections, and an attacker can open any number and send nothing. So when all slots are taken, a
//! new connection evicts the one that has been silent longest, whose caller reconnects when it needs to. A connection
//! is protected from eviction while its request is being executed, and briefly after it has shown a credential.
//! Otherwise a crowd of callers would evict each other before any has sent a request.

use std::cell::RefCell;
use std::collections::BTreeMap;
use std::io;
use std::rc::Rc;
use std::time::Duration;

use dkvs_metrics::Gauge;
use tokio::time::{Instant, timeout};
use tokio_util::sync::CancellationToken;

/// A connection that stalls this long within a request or an answer is closed if others need its memory.
const PAUSE_MAX: Duration = Duration::from_secs(5);

/// How long a [shield](StreamPermit::shield), the protection of a new connection from eviction, lasts at most: longer
/// than any round trip.
pub(crate) const SHIELD_MAX: Duration = Duration::from_secs(1);

/// All slots. The gauge counts how often none was free.
pub(crate) struct StreamPermits {
    pub(crate) gauge: Gauge,
    idle_max: Duration,
    served: RefCell<ServedConnections>,
}

#[derive(Default)]
struct ServedConnections {
    connections: BTreeMap<u64, Connection>,
    accepted: u64,
}

struct Connection {
    /// Since when the server has been waiting for the caller, and for what.
    silent: Option<(Instant, Awaited)>,
    shielded_until: Option<Instant>,
    closed: CancellationToken,
}

#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) enum Awaited {
    /// The server waits for the next request.
    Request,
    /// The server waits for the rest of a request, or for the caller to read an answer.
    Rest,
}

/// One connection's slot, released on drop.
pub(crate) struct StreamPermit {
    permits: Rc<StreamPermits>,
    number: u64,
    closed: CancellationToken,
}

impl StreamPermits {
    /// Creates `max` slots, with an idle timeout of `idle_max`.
    pub(crate) fn new(max: usize, idle_max: Duration) -> Rc<Self> {
        Rc::new(Self { gauge: Gauge::new(max), idle_max, served: RefCell::default() })
    }

    /// Takes a free slot, or evicts the connection that has been silent longest. `None` if all connections are
    /// protected.
    pub(crate) fn take(self: &Rc<Self>) -> Option<StreamPermit> {
        let max = usize::try_from(self.gauge.limit()).unwrap_or(usize::MAX);
        if self.served.borrow().connections.len() >= max {
            self.gauge.was_full();
            let longest = self.served.borrow().silent().min_by_key(|&(number, since, _)| (since, number));
            self.close(longest?.0);
        }
        let mut served = self.served.borrow_mut();
        served.accepted += 1;
        let number = served.accepted;
        let closed = CancellationToken::new();
        served
            .connections
            .insert(number, Connection { silent: None, shielded_until: None, closed: closed.clone() });
        self.gauge.set(served.connections.len());
        Some(StreamPermit { permits: self.clone(), number, closed })
    }

    /// Closes connections that have stalled within a request or an answer, to reclaim their memory.
    pub(crate) fn close_stalled(&self) {
        let stalled = |&(_, since, awaited): &(u64, Instant, Awaited)| {
            awaited == Awaited::Rest && since.elapsed() > PAUSE_MAX
        };
        let stalled: Vec<u64> =
            self.served.borrow().silent().filter(stalled).map(|(number, ..)| number).collect();
        for number in stalled {
            self.close(number);
        }
        self.gauge.set(self.served.borrow().connections.len());
    }

    /// Closes a connection. Its task is woken only after the borrow of `served` has ended.
    fn close(&self, number: u64) {
        let connection = self.served.borrow_mut().connections.remove(&number);
        if let Some(connection) = connection {
            connection.closed.cancel();
        }
    }
}

impl ServedConnections {
    fn silent(&self) -> impl Iterator<Item = (u64, Instant, Awaited)> {
        let now = Instant::now();
        let silent = move |(&number, connection): (&u64, &Connection)| {
            if connection.shielded_until.is_some_and(|until| now < until) {
                return None;
            }
            connection.silent.map(|(since, awaited)| (number, since, awaited))
        };
        self.connections.iter().filter_map(silent)
    }
}

impl StreamPermit {
    /// Awaits a read or a write, during which the connection counts as silent.
    ///
    /// # Errors
    /// When `next` fails, the idle timeout passes, or the connection is evicted.
    pub(crate) async fn wait<T>(
        &self,
        awaited: Awaited,
        next: impl Future<Output = io::Result<T>>,
    ) -> io::Result<T> {
        let _silent = Silence::begin(self, awaited);
        tokio::select! {
            biased;
            () = self.closed.cancelled() => Err(io::Error::other("gave way to another connection")),
            next = timeout(self.permits.idle_max, next) => next?,
        }
    }

    /// Turns the protection from eviction on or off. It covers the wait for a connection's first request.
    pub(crate) fn shield(&self, is_on: bool) {
        if let Some(connection) = self.permits.served.borrow_mut().connections.get_mut(&self.number) {
            connection.shielded_until = is_on.then(|| Instant::now() + SHIELD_MAX);
        }
    }

    fn set_silent(&self, silent: Option<(Instant, Awaited)>) {
        if let Some(connection) = self.permits.served.borrow_mut().connections.get_mut(&self.number) {
            connection.silent = silent;
        }
    }
}

impl Drop for StreamPermit {
    fn drop(&mut self) {
        let mut served = self.permits.served.borrow_mut();
        served.connections.remove(&self.number);
        self.permits.gauge.set(served.connections.len());
    }
}

/// Marks a connection as silent until dropped, so that cancellation is safe.
struct Silence<'a>(&'a StreamPermit);

impl<'a> Silence<'a> {
    fn begin(permit: &'a StreamPermit, awaited: Awaited) -> Self {
        permit.set_silent(Some((Instant::now(), awaited)));
        Self(permit)
    }
}

impl Drop for Silence<'_> {
    fn drop(&mut self) {
        self.0.set_silent(None);
    }
}

#[cfg(test)]
mod tests {
    use std::future::{pending, ready};

    use futures::FutureExt;

    use super::*;

    fn permits(max: usize) -> Rc<StreamPermits> {
        StreamPermits::new(max, Duration::from_secs(30))
    }

    #[tokio::test(start_paused = true)]
    async fn the_connection_that_has_been_silent_longest_gives_its_place_to_a_new_one() {
        let permits = permits(3);
        let [Some(first), Some(second), Some(third)] = [(); 3].map(|()| permits.take()) else {
            panic!("three are free")
        };
        assert!(permits.take().is_none(), "all have a request that is being executed");

        let mut waits_longest = Box::pin(second.wait(Awaited::Rest, pending::<io::Result<()>>()));
        assert!((&mut waits_longest).now_or_never().is_none());
        tokio::time::advance(Duration::from_millis(1)).await;
        let mut waits_too = Box::pin(first.wait(Awaited::Request, pending::<io::Result<()>>()));
        assert!((&mut waits_too).now_or_never().is_none());
        let fourth = permits.take();
        assert!(fourth.is_some());
        assert!(waits_longest.now_or_never().is_some_and(|next| next.is_err()), "closed");
        assert!((&mut waits_too).now_or_never().is_none(), "goes on waiting");

        let heard = third.wait(Awaited::Request, ready(Ok(7))).now_or_never();
        assert!(heard.is_some_and(|next| next.is_ok_and(|request| request == 7)));
        assert_eq!(permits.gauge.level("of a test").peak, 3);
    }

    #[tokio::test(start_paused = true)]
    async fn only_connections_that_stopped_in_the_middle_are_closed_for_their_memory() {
        let permits = permits(3);
        let [Some(between), Some(within)] = [(); 2].map(|()| permits.take()) else { panic!("two are free") };
        let mut between = Box::pin(between.wait(Awaited::Request, pending::<io::Result<()>>()));
        let mut within = Box::pin(within.wait(Awaited::Rest, pending::<io::Result<()>>()));
        assert!((&mut between).now_or_never().is_none() && (&mut within).now_or_never().is_none());
        permits.close_stalled();
        assert!((&mut within).now_or_never().is_none(), "it may be slow");
        tokio::time::advance(2 * PAUSE_MAX).await;
        permits.close_stalled();
        assert!((&mut between).now_or_never().is_none());
        assert!(within.now_or_never().is_some_and(|next| next.is_err()));
    }

    #[tokio::test(start_paused = true)]
    async fn a_shielded_connection_is_evicted_only_once_it_has_had_its_time() {
        let permits = permits(1);
        let permit = permits.take().unwrap();
        permit.shield(true);
        let mut waits = Box::pin(permit.wait(Awaited::Request, pending::<io::Result<()>>()));
        assert!((&mut waits).now_or_never().is_none());
        assert!(permits.take().is_none());
        tokio::time::advance(SHIELD_MAX).await;
        assert!(permits.take().is_some());
    }

    #[tokio::test]
    async fn a_connection_that_ends_gives_its_place_back() {
        let permits = permits(1);
        let permit = permits.take();
        assert!(permit.is_some() && permits.take().is_none());
        drop(permit);
        assert_eq!(permits.gauge.level("of a test").now, 0);
        assert!(permits.take().is_some());
    }
}
