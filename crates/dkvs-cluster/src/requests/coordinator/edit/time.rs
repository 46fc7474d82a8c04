//! The time of edits.
//!
//! An edit acts on whether its key has expired, and its result lasts. So unlike a read, it does not trust this server's
//! clock alone, but the [median](crate::shared::cluster_clock) that registers use.

use std::time::Duration;

use dkvs_core::causal::hlc::WallMs;
use tokio::time::{Instant, sleep, timeout_at};

use crate::requests::coordinator::Coordinator;
use crate::shared::millis::ms;

/// So long after an expiry, no coordinator extends it any more, and earlier extensions have reached their quorums.
/// A lower `clock_skew_max_ms` takes its place, because that is when the bytes of expired values are due to go.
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

    /// The time from which a TTL counts. If two clocks disagree and no third decides, it is the later one: the other
    /// might end the key at once, and both would then agree to drop it.
    pub(super) fn ttl_start(&self) -> WallMs {
        let time = self.cluster_clock.confirmed_time(&self.owners.peers);
        time.map_or_else(|| self.owners.clock.now(), |time| time.now)
    }

    /// A read that began at `began` finds each extension of what has expired before this time. 0 if none is known.
    pub(super) fn extended_before(&self, began: Instant) -> WallMs {
        let Some(time) = self.cluster_clock.confirmed_time(&self.owners.peers) else { return 0 };
        let elapsed_ms = ms(began.elapsed());
        let margin_ms = EXTENSION_MS_MAX.min(self.owners.clock.skew_ms_max());
        time.earliest.saturating_sub(elapsed_ms).saturating_sub(margin_ms)
    }

    /// Whether the clock is about to be confirmed, as after a start or a jump.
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
        // The edit then goes by the own clock, and keeps all that it takes for expired.
        let _ = timeout_at(until, confirmed).await;
    }
}
