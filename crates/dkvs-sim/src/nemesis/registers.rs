//! Damaged copies of registers. `registers::losses` has the limits.

use std::time::Duration;

use rand::RngExt;

use super::{QUIET, server};
use crate::faults::{DiskFault, Fault, ProcessFault, Spoil, Strike};
use crate::plan::Plan;
use crate::seed::{self, pick};

/// Part of the runs in which copies are damaged.
const RUNS: f64 = 0.3;

/// Part of the damage that hits pages, in runs with collections.
const PAGES: f64 = 0.8;

/// The longest time for which a server is down after the damage.
const DOWN_MAX: Duration = Duration::from_millis(200);

/// Draws the damage of a run. Half of it is followed by a restart, since a server reads no copy that it has in memory.
pub(super) fn plan(plan: &Plan) -> Vec<Strike> {
    let random = &mut seed::random(plan.seed, "damaged registers", 0);
    // One damaged copy and one lost disk would be a majority.
    if plan.servers < 3 || plan.loses_disks || plan.has_disaster || !random.random_bool(RUNS) {
        return Vec::new();
    }
    let mut strikes = Vec::new();
    for _ in 0..random.random_range(1..=12) {
        let (at, server) = (QUIET + plan.chaos.mul_f64(random.random_range(0.0..1.0)), server(plan, random));
        let hits_page = plan.redis.page_limits.is_some() && random.random_bool(PAGES);
        let fault = if hits_page { DiskFault::SpoilPage } else { DiskFault::SpoilRegister };
        let spoil = fault(
            server,
            *pick(&[Spoil::Flipped, Spoil::Lost, Spoil::Unreadable, Spoil::Unreadable], random),
        );
        strikes.push(Strike { at, lasts: Duration::ZERO, fault: Fault::Disk(spoil) });
        if random.random_bool(0.5) {
            let lasts = DOWN_MAX.mul_f64(random.random_range(0.0..1.0));
            strikes.push(Strike { at, lasts, fault: Fault::Process(ProcessFault::Kill(vec![server])) });
        }
    }
    strikes
}
