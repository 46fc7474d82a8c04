//! What a server knows about its peers in other [datacenters](crate::shared::datacenters). Those peers are called
//! *far*.

use std::cell::Cell;
use std::time::Duration;

use dkvs_core::ring::servers::ServerIndex;
use dkvs_proto::message::replica::Ask;
use tokio::time::Instant;

use super::Peers;
use super::latch::Latch;

/// A server is *catching up* while hints and anti-entropy move at least this many records, or bytes, within a second.
/// Anything less is normal background noise.
const CATCH_UP_RECORDS: usize = 64;
const CATCH_UP_BYTES: usize = 64 << 10;
const CATCH_UP_WINDOW: Duration = Duration::from_secs(1);

/// A peer with at least this round-trip time is *distant*: saving round trips to it is worth sending more bytes.
const DISTANT: Duration = Duration::from_millis(20);

/// The datacenters of a new cluster may start this far apart before the wait for their views counts as overdue.
const VIEWS_TIME: Duration = Duration::from_secs(3);

/// Why a server refuses requests while the other datacenters' views are overdue.
pub(crate) const AWAITS_VIEWS: &str =
    "its disk is empty, and it serves nobody until a server of each other datacenter has answered";

/// How long other owners are preferred as the *relay*, which passes records on within its datacenter, after one has
/// failed at that.
const SHUNNED: Duration = Duration::from_secs(5);

pub(crate) struct Far {
    /// Set once a far server has [confirmed](crate::membership::rollback_detection::far) that this disk was not rolled
    /// back.
    pub(crate) confirmed: Latch,
    /// Since when this empty server has been [waiting](crate::membership::rollback_detection::far) for the other
    /// datacenters' views.
    pub(crate) views_awaited_since: Cell<Option<Instant>>,
    /// When this server was last catching up, or entered the ring.
    busy: Cell<Instant>,
    window: Cell<CatchUpWindow>,
}

/// What hints and anti-entropy have moved since `start`.
#[derive(Clone, Copy)]
struct CatchUpWindow {
    start: Instant,
    records: usize,
    bytes: usize,
}

impl CatchUpWindow {
    fn new(start: Instant) -> Self {
        Self { start, records: 0, bytes: 0 }
    }
}

impl Far {
    pub(super) fn new(confirmed: Latch) -> Self {
        let now = Instant::now();
        Self {
            confirmed,
            views_awaited_since: Cell::new(None),
            busy: Cell::new(now),
            window: Cell::new(CatchUpWindow::new(now)),
        }
    }

    /// Counts a record that has arrived by hinted handoff or anti-entropy, or that a hint has delivered to another
    /// datacenter.
    pub(crate) fn caught_up(&self, len: usize) {
        let now = Instant::now();
        let mut window = self.window.get();
        if now >= window.start + CATCH_UP_WINDOW {
            window = CatchUpWindow::new(now);
        }
        window.records += 1;
        window.bytes += len;
        self.window.set(window);
        if window.records >= CATCH_UP_RECORDS || window.bytes >= CATCH_UP_BYTES {
            self.busy.set(now);
        }
    }

    /// Whether this empty server has waited longer for the other datacenters than starting them together would explain.
    pub(crate) fn are_views_overdue(&self) -> bool {
        self.views_awaited_since.get().is_some_and(|since| since.elapsed() > VIEWS_TIME)
    }

    pub(super) fn note_busy(&self) {
        self.busy.set(Instant::now());
    }

    pub(crate) fn quiet_for(&self) -> Duration {
        self.busy.get().elapsed()
    }
}

impl Peers {
    /// Whether a server is in another datacenter.
    pub(crate) fn is_far(&self, server: ServerIndex) -> bool {
        self.ring.is_far(self.me, server)
    }

    /// Whether a round trip to a server is long, even if the ring names no datacenters.
    pub(crate) fn is_distant(&self, server: ServerIndex) -> bool {
        self.is_far(server) || self.distance(server) >= DISTANT
    }

    /// The name of a far server's datacenter.
    pub(crate) fn far_datacenter(&self, server: ServerIndex) -> Option<&str> {
        if self.is_far(server) { self.ring.servers()[server].datacenter() } else { None }
    }

    /// Whether records must not be sent to `server` yet, because it is in another datacenter and none there has
    /// confirmed this disk.
    pub(crate) fn is_barred(&self, server: ServerIndex) -> bool {
        self.is_far(server) && !self.far.confirmed.is_set()
    }

    /// Chooses a relay among `owners`. Prefers this server, then owners that are up, then those that have not failed as
    /// a relay lately.
    pub(crate) fn best_relay(&self, owners: &[ServerIndex]) -> Option<ServerIndex> {
        let has_failed =
            |owner| self.work(owner).failed_as_relay.get().is_some_and(|at| at.elapsed() < SHUNNED);
        owners.iter().copied().min_by_key(|&owner| (owner != self.me, !self.is_up(owner), has_failed(owner)))
    }
}

/// Whether a request may carry one of its sender's records, or act on them.
pub(super) fn sends_records(ask: &Ask) -> bool {
    matches!(
        ask,
        Ask::Merge { .. }
            | Ask::MergeHint { .. }
            | Ask::MergeRun(_)
            | Ask::ReplicateRun { .. }
            | Ask::Relay { .. }
            | Ask::Repair(_)
            | Ask::Reap { .. }
    )
}

/// Whether a request may be answered with one of its receiver's records.
pub(crate) fn fetches_records(ask: &Ask) -> bool {
    matches!(ask, Ask::Fetch { .. } | Ask::FetchHints { .. } | Ask::FetchMany(_) | Ask::Repair(_))
}
