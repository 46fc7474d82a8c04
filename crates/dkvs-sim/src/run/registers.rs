//! The end of a run for registers.
//!
//! The cure may empty a disk, which the invariants of quorum keys do not expect. So their history is closed first.

use super::{LOOK_PAUSE, Run, WIND_UP};
use crate::clock::SkewedClock;
use crate::history::registers::Held;
use crate::invariants;
use crate::shared::{Shared, Task};

impl Run {
    /// Cures the servers, lets them repair and collect by themselves, and then has every register read and changed.
    pub(super) fn audit_registers(&mut self) -> bool {
        self.shared.recorder.close_quorum_keys();
        let plan = &self.shared.plan;
        let (repairs, collects) = (plan.repair_interval.is_some(), plan.reap_interval.is_some());
        // With small limits, an owner may miss even the auditor's change.
        let reaches_all = plan.scarcity.is_none();
        self.have_done(Task::Cure, "all members vote")
            && (!repairs || self.register_census(true, collects))
            && self.have_done(Task::Sweep, "every register can be read and changed")
            && self.register_census(repairs || reaches_all, false)
    }

    fn have_done(&mut self, task: Task, what: &str) -> bool {
        *self.shared.register_task() = Some(task);
        self.wait(what, self.shared.plan.patience(WIND_UP), |shared: &Shared| {
            shared.register_task().is_none()
        })
    }

    /// Notes the registers on all disks as soon as the invariants accept them, or when the servers' time is up.
    fn register_census(&mut self, is_repaired: bool, is_collected: bool) -> bool {
        let longest = self.shared.plan.patience(WIND_UP) + self.scrub_takes() + self.collection_takes();
        let end = self.world.sim.elapsed() + longest;
        let collected_until =
            if is_collected { SkewedClock::default().state(0).wall_ms(self.world.now()) } else { 0 };
        loop {
            let mut census = self.shared.register_census();
            (census.is_repaired, census.collected_until) = (is_repaired, collected_until);
            // Without a scrub, a corrupt copy stays unnoticed while its server has the register in memory.
            for copies in census.registers.values_mut().filter(|_| self.shared.plan.scrub.0 == 0) {
                copies.owners.retain(|owner| copies.held.get(owner) != Some(&Held::Damaged));
                copies.held.retain(|_, held| *held != Held::Damaged);
            }
            let is_at_rest = invariants::are_registers_at_rest(&census);
            if is_at_rest || self.world.sim.elapsed() > end {
                self.shared.recorder.with(|history| history.registers.censuses.push(census));
                return is_at_rest;
            }
            if !self.steps(LOOK_PAUSE) {
                return false;
            }
        }
    }
}
