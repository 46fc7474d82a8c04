//! The second rush of Redis clients, and the absence of a front end.
//!
//! In much of the chaos few commands succeed, so few can be wrong. This rush follows it, with short faults only.

use std::sync::atomic::Ordering;
use std::time::Duration;

use super::Simulation;
use crate::faults::{Fault, ProcessFault, Strike};
use crate::history::SETTLE;
use crate::nemesis;
use crate::trace::micros;

/// Time for servers to start and meet, and for clients to learn of the rush.
const RECOVERY: Duration = Duration::from_millis(1_500);

impl Simulation {
    pub(super) fn second_rush(&mut self) -> bool {
        let shared = self.shared.clone();
        if shared.plan.redis_workers() == 0 {
            return true;
        }
        let start = self.world.sim.elapsed() + RECOVERY;
        shared.second_rush.store(micros(start), Ordering::Relaxed);
        let lasts = shared.plan.redis.rush;
        let is_rush = |time| time < start + lasts;
        // Such a run promises that no local request fails.
        if shared.plan.datacenters.as_ref().is_some_and(|datacenters| datacenters.has_only_cuts) {
            return self.strike_while(Vec::new(), is_rush);
        }
        if let Some(bundle) = shared.plan.redis.bundle.as_ref().filter(|_| shared.plan.redis.strikes_writers)
        {
            return self.strike_writers(bundle.db, start);
        }
        let Some(timekeeper) = shared.plan.redis.slow_timekeeper else {
            return self.strike_while(nemesis::redis::plan(&shared.plan, start), is_rush);
        };
        // A random moment would seldom lie between a script's read and its commit.
        let awaits_script = |time| is_rush(time) && !shared.has_script_begun.load(Ordering::Relaxed);
        let kill = Strike { at: start, lasts, fault: Fault::Process(ProcessFault::Kill(vec![timekeeper])) };
        self.strike_while(Vec::new(), awaits_script) && self.strike_while(vec![kill], is_rush)
    }

    /// Lets the cluster recover, and then takes the first front end away for a while.
    pub(super) fn absence(&mut self) -> bool {
        let shared = self.shared.clone();
        let Some(absence) = shared.plan.absence() else { return true };
        self.nemesis.heal_but_clocks(&mut self.world);
        let at = self.world.sim.elapsed() + SETTLE;
        shared.absence_begins.store(micros(at), Ordering::Relaxed);
        let strike =
            Strike { at, lasts: absence.lasts, fault: nemesis::redis::absence(&shared.plan, absence.kind) };
        self.strike_while(vec![strike], |_| !shared.is_absence_judged.load(Ordering::Relaxed))
    }
}
