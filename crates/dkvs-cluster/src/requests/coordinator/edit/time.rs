//! What a write needs to know about the [cluster's time](crate::shared::cluster_clock).
//!
//! An edit's effect depends on whether its key has expired, and a put turns its TTL into an expiry. Both effects are
//! permanent. So these writes wait until the peers whose clocks this server polls confirm the time.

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
    /// Returns a cutoff time. If an expiry lies before it, a read that began at `began` sees every extension of that
    /// expiry. Returns 0 if the clock is not confirmed.
    pub(super) fn extended_before(&self, began: Instant) -> WallMs {
        let Some(time) = self.cluster_clock.confirmed_time(&self.owners.peers) else { return 0 };
        let elapsed_ms = ms(began.elapsed());
        let margin_ms = EXTENSION_MS_MAX.min(self.owners.clock.skew_ms_max());
        time.earliest.saturating_sub(elapsed_ms).saturating_sub(margin_ms)
    }

    /// Whether the clock is unconfirmed but a peer is up to confirm it soon, as after a start or a clock jump.
    pub(in crate::requests::coordinator) fn expects_witnesses(&self) -> bool {
        let peers = &self.owners.peers;
        self.cluster_clock.confirmed_time(peers).is_none() && peers.others().any(|other| peers.is_up(other))
    }

    pub(in crate::requests::coordinator) async fn await_witnesses(&self, until: Instant) {
        let confirmed = async {
            while self.expects_witnesses() {
                sleep(WITNESS_POLL).await;
            }
        };
        // After a timeout the write uses the best estimate, and an edit removes nothing that it considers expired.
        let _ = timeout_at(until, confirmed).await;
    }
}
