//! The second rush of Redis clients.
//!
//! In much of the chaos few commands succeed, so few can be wrong. This rush follows it, with short faults only.

use std::sync::atomic::Ordering;
use std::time::Duration;

use super::Run;
use crate::nemesis;
use crate::trace::micros;

/// Time for servers to start and meet, and for clients to learn of the rush.
const RECOVERY: Duration = Duration::from_millis(1_500);

impl Run {
    pub(super) fn second_rush(&mut self) -> bool {
        let shared = self.shared.clone();
        if shared.plan.redis_workers() == 0 {
            return true;
        }
        let start = self.world.sim.elapsed() + RECOVERY;
        shared.second_rush.store(micros(start), Ordering::Relaxed);
        let strikes = nemesis::redis::plan(&shared.plan, start);
        self.strike_while(strikes, |time| time < start + shared.plan.redis.rush)
    }
}
