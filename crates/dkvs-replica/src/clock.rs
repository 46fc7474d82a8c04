//! The time of quorum keys: when their values expire, and the hybrid logical clock that orders their siblings.
//!
//! A server may know the time only as a range, as when two clocks disagree and no third decides. A TTL then starts at
//! the range's end, and expiries are checked against its beginning. So doubt makes a value expire late, never early.

use std::cell::{Cell, RefCell};
use std::collections::BTreeSet;
use std::net::SocketAddr;
use std::sync::Arc;

use dkvs_core::causal::hlc::{Hlc, HybridClock, WallMs};
use dkvs_core::causal::record::Record;
use dkvs_metrics::{Gauge, Level};

/// Where wall time comes from: milliseconds since 1970.
pub type WallClock = Arc<dyn Fn() -> WallMs + Send + Sync>;

/// The most peers that are logged for clock skew.
const REPORTED_MAX: usize = 1_024;

/// Right clocks may put the hybrid clock this far beyond the allowed skew: by small corrections, or by its counter.
const LEAD_SLACK_MS: u64 = 1_000;

/// Makes timestamps for this server's events.
pub struct Clock {
    earliest: WallClock,
    latest: WallClock,
    skew_ms_max: u64,
    hybrid: RefCell<HybridClock>,
    skew_ms_seen: Cell<u64>,
    /// The last wall time that a peer reported. It confirms this server's clock before expired values are dropped.
    witnessed: Cell<WallMs>,
    /// The peers that were already logged. The set is bounded, because any sender that reaches the port can add to it.
    reported: RefCell<BTreeSet<SocketAddr>>,
    reported_gauge: Gauge,
}

impl Clock {
    /// A clock that ignores others that are further ahead than `skew_ms_max`.
    pub fn new(wall: WallClock, skew_ms_max: u64) -> Self {
        Self::between(wall.clone(), wall, skew_ms_max)
    }

    /// Like [`Clock::new`], for a time that lies between two readings.
    pub fn between(earliest: WallClock, latest: WallClock, skew_ms_max: u64) -> Self {
        Self {
            earliest,
            latest,
            skew_ms_max,
            hybrid: RefCell::new(HybridClock::new(skew_ms_max)),
            skew_ms_seen: Cell::new(0),
            witnessed: Cell::new(0),
            reported: RefCell::default(),
            reported_gauge: Gauge::new(REPORTED_MAX),
        }
    }

    pub(crate) fn tick(&self) -> Hlc {
        let now = self.latest();
        let mut hybrid = self.hybrid.borrow_mut();
        let timestamp = hybrid.tick(now);
        if timestamp.wall_ms().saturating_sub(now) <= self.skew_ms_max.saturating_add(LEAD_SLACK_MS) {
            return timestamp;
        }
        // The time was wrong before. Peers follow no such timestamp, so these writes would hide their later ones.
        *hybrid = HybridClock::new(self.skew_ms_max);
        hybrid.tick(now)
    }

    /// The time that decides whether readers see a value as expired.
    pub fn now(&self) -> WallMs {
        (self.earliest)()
    }

    /// The time at which a new TTL starts. It is not before [`Clock::now`].
    pub fn latest(&self) -> WallMs {
        (self.latest)()
    }

    /// How far clocks may differ, in milliseconds.
    pub fn skew_ms_max(&self) -> u64 {
        self.skew_ms_max
    }

    /// Now minus the allowed skew. A value that expired earlier has expired on every server within that skew.
    pub fn long_ago(&self) -> WallMs {
        self.now().saturating_sub(self.skew_ms_max)
    }

    /// Like [`Clock::long_ago`], but confirmed by a peer's clock. Values that expired earlier may be dropped.
    pub(crate) fn surely_long_ago(&self) -> WallMs {
        self.now().min(self.witnessed.get()).saturating_sub(self.skew_ms_max)
    }

    pub(crate) fn witness(&self, time: WallMs) {
        self.witnessed.set(time);
    }

    /// Advances the clock past a peer's timestamps, so that later local events sort after them.
    pub fn observe(&self, from: SocketAddr, record: &Record) {
        let Some(latest) = record.last_written() else { return };
        let Err(ahead) = self.hybrid.borrow_mut().observe(latest, self.latest()) else { return };
        self.skew_ms_seen.set(self.skew_ms_seen.get().max(ahead.skew_ms));
        let mut reported = self.reported.borrow_mut();
        if reported.len() >= REPORTED_MAX {
            self.reported_gauge.was_full();
        } else if reported.insert(from) {
            self.reported_gauge.set(reported.len());
            tracing::warn!(
                peer = %from, skew_ms = ahead.skew_ms,
                "the clock of another server is too far ahead and is ignored; check its time synchronisation"
            );
        }
    }

    /// The gauge of peers logged for clock skew.
    pub fn level(&self) -> Level {
        self.reported_gauge.level("reported_peers")
    }

    /// The largest skew that was rejected, in milliseconds.
    pub fn skew_ms_seen(&self) -> u64 {
        self.skew_ms_seen.get()
    }
}

#[cfg(test)]
mod tests {
    use bytes::Bytes;
    use dkvs_core::causal::record::{Body, OpId, Write};
    use dkvs_core::causal::version::{Actor, Dot, VersionVector};

    use super::*;

    fn written_at(hlc: Hlc) -> Record {
        let mut record = Record::new();
        let dot = Dot { actor: Actor { incarnation: 1, epoch: 1 }, counter: 1 };
        let op = OpId { client: 1, sequence: 1 };
        let write = Write { op, hlc, expires: None, body: Body::Value(Bytes::new()) };
        record.event(&VersionVector::new(), dot, write);
        record
    }

    #[test]
    fn a_peer_far_ahead_is_counted_and_not_followed() {
        let clock = Clock::new(Arc::new(|| 1_000_000), 60_000);
        let peer = "127.0.0.1:1".parse().unwrap();
        clock.observe(peer, &written_at(Hlc::from_bits(1_030_000 << 16)));
        assert_eq!(clock.skew_ms_seen(), 0);
        assert!(clock.tick().wall_ms() >= 1_030_000, "30 s ahead is followed");
        clock.observe(peer, &written_at(Hlc::from_bits(1_070_000 << 16)));
        assert_eq!(clock.skew_ms_seen(), 70_000);
        assert!(clock.tick().wall_ms() < 1_070_000);
    }
}
