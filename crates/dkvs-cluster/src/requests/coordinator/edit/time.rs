//! Chooses the wall-clock time that an edit uses.
//!
//! An edit's effect depends on whether its key has expired, and that effect is permanent. So unlike a read, an edit
//! does not trust this server's clock alone. It uses the same [median](crate::shared::cluster_clock) of several clocks
//! as registers do. The peers whose clocks it polls are its *witnesses*.

use std::time::Duration;

use dkvs_core::causal::hlc::WallMs;
use tokio::time::{Instant, sleep, timeout_at};

use crate::requests::coordinator::Coordinator;
use crate::shared::millis::ms;

/// An *extension* is an edit that postpones an expiry. This long after an expiry, no coordinator can still extend it,
/// and earlier extensions have reached their quorums. If `clock_skew_max_ms` is lower, it applies instead, because that
/// is when the bytes of expired values are dropped.
const EXTENSION_MS_MAX: u64 = 2_000;

const WITNESS_POLL: Duration = Duration::from_millis(5);

impl Coordinator {
    /// This server's clock, unless most of its witnesses contradict it.
    pub(in crate::requests::coordinator) fn edit_time(&self) -> WallMs {
        let own = self.owners.clock.now();
        match self.cluster_clock.confirmed_time(&self.owners.peers) {
            Some(time) if !time.is_own() => own.max(time.earliest).min(time.now),
            Some(_) | None => own,
        }
    }

    /// The time at which a new TTL starts. If two clocks disagree and no third decides, the later one is used: with the
    /// earlier one the key might expire at once, and both servers would then agree to drop it.
    pub(super) fn ttl_start(&self) -> WallMs {
        let time = self.cluster_clock.confirmed_time(&self.owners.peers);
        time.map_or_else(|| self.owners.clock.now(), |time| time.now)
    }

    /// Returns a cutoff time. If an expiry lies before it, a read that began at `began` sees every extension of that
    /// expiry. Returns 0 if the clock is not confirmed.
    pub(super) fn extended_before(&self, began: Instant) -> WallMs {
        let Some(time) = self.cluster_clock.confirmed_time(&self.owners.peers) else { return 0 };
        let elapsed_ms = ms(began.elapsed());
        let margin_ms = EXTENSION_MS_MAX.min(self.owners.clock.skew_ms_max());
        time.earliest.saturating_sub(elapsed_ms).saturating_sub(margin_ms)
    }

    /// Whether the clock is unconfirmed but a peer is up to confirm it soon, as after a start or a clock jump.
    pub(super) fn expects_witnesses(&self) -> bool {
        let peers = &self.owners.peers;
        self.cluster_clock.confirmed_time(peers).is_none() && peers.others().any(|other| peers.is_up(other))
    }

    pub(super) async fn await_witnesses(&self, until: Instant) {
        let confirmed = async {
            while self.expects_witnesses() {
                sleep(WITNESS_POLL).await;
            }
        };
        // After a timeout the edit uses the local clock, and removes nothing that it considers expired.
        let _ = timeout_at(until, confirmed).await;
    }
}
