//! The faults of a run that depend on which front end is the writer of its bundle.

use std::sync::atomic::Ordering;
use std::time::Duration;

use rand::RngExt;

use super::Simulation;
use crate::faults::{DiskFault, Fault, Strike};
use crate::history::SETTLE;
use crate::nemesis::writers;
use crate::seed;
use crate::shared::Shared;

/// Long enough for two front ends to take the bundle from each other many times.
const SINGLE_CUT: Duration = Duration::from_secs(20);

impl Simulation {
    /// Strikes the writer and its origins, one fault at a time, in a rush that begins at `start`.
    pub(super) fn strike_writers(&mut self, db: u8, start: Duration) -> bool {
        let shared = self.shared.clone();
        let plan = &shared.plan;
        let random = &mut seed::random(plan.seed, "faults of writers", 0);
        let mut at = start;
        while at < start + plan.redis.rush {
            // The clients need time to find the new writer, and to come back.
            at += plan.redis.think.mul_f64(random.random_range(1.0..3.0));
            if !self.strike_while(Vec::new(), |time| time < at) {
                return false;
            }
            let writer = shared.writer_of(db).unwrap_or(plan.redis.front_ends[0]);
            let (strike, only_reads) = writers::draw(plan, writer, at, random);
            at += strike.lasts;
            shared.only_read_at.store(if only_reads { writer } else { usize::MAX }, Ordering::Relaxed);
            if !self.strike_while(vec![strike], |time| time < at) {
                return false;
            }
            shared.only_read_at.store(usize::MAX, Ordering::Relaxed);
        }
        true
    }

    /// Lets the cluster recover, and then cuts only the link between the writer and one origin.
    pub(super) fn cut_single_link(&mut self) -> bool {
        let shared = self.shared.clone();
        let plan = &shared.plan;
        let Some(bundle) = plan.redis.bundle.as_ref().filter(|_| plan.redis.has_single_cut) else {
            return true;
        };
        // The writer needs a majority without the origin's server, and the origin needs an owner for its detour.
        if may_lack_voter(&shared) || shared.register_owners(bundle).len() < 3 {
            return true;
        }
        self.nemesis.heal(&mut self.world);
        if !self.steps(SETTLE) {
            return false;
        }
        let Some(writer) = shared.writer_of(bundle.db) else { return true };
        let origin = writers::origin(plan, writer, &mut seed::random(plan.seed, "single cut", 0));
        let at = self.world.sim.elapsed();
        let began = self.world.now();
        let strike = Strike { at, lasts: SINGLE_CUT, fault: writers::single_cut(writer, origin) };
        let goes_on = self.strike_while(vec![strike], |time| time < at + SINGLE_CUT);
        let lasted = began..self.world.now();
        shared.recorder.with(|history| history.registers.writers.single_cut = Some(lasted));
        goes_on
    }
}

fn may_lack_voter(shared: &Shared) -> bool {
    let spoils = |strike: &Strike| {
        matches!(strike.fault, Fault::Disk(DiskFault::SpoilRegister(..) | DiskFault::SpoilPage(..)))
    };
    shared.plan.strikes.iter().any(spoils)
        || shared.servers.iter().any(|parts| parts.votes_put_back().is_some())
}
