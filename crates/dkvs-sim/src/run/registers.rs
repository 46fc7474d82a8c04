//! The end of a run for registers.
//!
//! The cure may empty a disk, which the invariants of quorum keys do not expect. So their history is closed first.

use std::time::Duration;

use dkvs_core::ring::ServerIndex;

use super::{LOOK_PAUSE, Simulation, WIND_UP};
use crate::clock::SkewedClock;
use crate::history::registers::{Census, Held, Name};
use crate::invariants::are_registers_at_rest;
use crate::plan::REDIS_DB;
use crate::shared::{Shared, Task};

/// Time for a change to reach the owners that its quorum did not need.
const SPREADS: Duration = Duration::from_secs(2);

/// The time of two reads. A sweep of tiny pages has few marks, and reads all parents again for each few pages. The
/// story `a_sweep_reads_the_disk_seldom` keeps that below two reads for each page.
const PAGE_SWEEP: Duration = Duration::from_millis(20);

impl Simulation {
    /// Cures the servers, lets them repair and collect by themselves, and then has every register read and changed.
    pub(super) fn audit_registers(&mut self) -> bool {
        self.shared.recorder.close_quorum_keys();
        let shared = self.shared.clone();
        let repairs = shared.plan.repair_interval.is_some();
        let longest = shared.plan.wait_max(WIND_UP) + self.scrub_takes() + self.collection_takes();
        if !self.have_done(Task::Cure, "all members vote") || !self.audit_watches() {
            return false;
        }
        if repairs {
            let now = SkewedClock::default().state(0).wall_ms(self.world.now());
            let collected_until = shared.plan.reap_interval.map_or(0, |_| now);
            if !self.note_census(Census { is_repaired: true, collected_until, ..Census::default() }, longest)
            {
                return false;
            }
        }
        // With small limits, an owner may miss every change. Otherwise it misses only the first ones in a new view,
        // or after it has found a corrupt copy. The first sweep may be what finds it.
        let wanted = Census { is_repaired: repairs || shared.plan.scarcity.is_none(), ..Census::default() };
        let sweep = |run: &mut Self| run.have_done(Task::Sweep, "every register can be read and changed");
        let is_at_rest = |run: &mut Self| are_registers_at_rest(&run.await_census(wanted.clone(), SPREADS));
        sweep(self) && (0..2).all(|_| is_at_rest(self) || sweep(self)) && self.note_census(wanted, longest)
    }

    /// Waits until each member holds exactly the pages that its states reach. With anti-entropy, all owners must have
    /// caught up too.
    pub(super) fn audit_pages(&mut self) {
        let plan = &self.shared.plan;
        let is_scrubbed = plan.scrub.0 > 0;
        let is_repaired = plan.repair_interval.is_some() && plan.redis.page_limits.is_some();
        let longest = 2 * plan.wait_max(WIND_UP) + self.scrub_takes();
        let wrong_page = |shared: &Shared| {
            shared.members().find_map(|(server, parts)| {
                Some(format!("server {server}: {}", parts.disk.wrong_page(is_scrubbed)?))
            })
        };
        let lagging = |shared: &Shared| {
            let mut census = Census { is_repaired: true, ..shared.register_census() };
            census.registers.retain(|name, copies| {
                is_of_redis(name) && copies.held.values().all(|held| *held != Held::Damaged)
            });
            (!are_registers_at_rest(&census)).then(|| format!("{:?}", census.registers))
        };
        if !is_repaired || self.until_none("owners_catch_up", longest, lagging) {
            let count = self.shared.members().map(|(_, parts)| parts.disk.page_count()).max().unwrap_or(0);
            self.until_none("pages_are_swept", longest + PAGE_SWEEP * count, wrong_page);
        }
    }

    fn have_done(&mut self, task: Task, what: &str) -> bool {
        *self.shared.register_task() = Some(task);
        self.wait(what, self.shared.plan.wait_max(WIND_UP), |shared: &Shared| {
            shared.register_task().is_none()
        })
    }

    /// Puts a census into the history. Returns whether the invariants accept it.
    fn note_census(&mut self, wanted: Census, longest: Duration) -> bool {
        let census = self.await_census(wanted, longest);
        let is_at_rest = are_registers_at_rest(&census);
        self.shared.recorder.with(|history| history.registers.censuses.push(census));
        is_at_rest
    }

    /// Fills in the registers on all disks, as soon as the invariants accept them, or when the servers' time is up.
    fn await_census(&mut self, mut census: Census, longest: Duration) -> Census {
        let end = self.world.sim.elapsed() + longest;
        loop {
            census.registers = self.shared.register_census().registers;
            // The auditor does not change the registers of Redis clients.
            census.registers.retain(|name, _| !is_of_redis(name));
            // A register that only one owner has accepted was never decided. If that loses its name, nobody can repair
            // it.
            census.registers.retain(|name, copies| {
                let has_lost_name =
                    |owner: &ServerIndex| self.shared.servers[owner.as_usize()].disk.has_lost_name(name);
                !(copies.held.len() == 1 && copies.held.keys().all(has_lost_name))
            });
            // Without a scrub, a corrupt copy stays unnoticed while its server has the register in memory.
            for copies in census.registers.values_mut().filter(|_| self.shared.plan.scrub.0 == 0) {
                copies.owners.retain(|owner| copies.held.get(owner) != Some(&Held::Damaged));
                copies.held.retain(|_, held| *held != Held::Damaged);
            }
            if are_registers_at_rest(&census) || self.world.sim.elapsed() > end || !self.steps(LOOK_PAUSE) {
                return census;
            }
        }
    }
}

fn is_of_redis(name: &Name) -> bool {
    name.db == REDIS_DB || name.is_bundled()
}
