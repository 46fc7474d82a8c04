//! The faults of a run's [`Theme`], for keys that merge.

use rand::RngExt;

use super::{QUIET, process};
use crate::faults::{ClockFault, Fault, OwnerFault, Strike};
use crate::plan::{Plan, Theme};
use crate::seed;

const HOUR_MS: i64 = 3_600_000;

/// The strikes that a theme has within the usual time of faults.
const STRIKES: u32 = 10;

pub(super) fn add_theme(plan: &Plan, strikes: &mut Vec<Strike>) {
    let Some(merging) = &plan.merging else { return };
    let random = &mut seed::random(plan.seed, "merging faults", 0);
    let gap = plan.chaos / STRIKES;
    let times = (0..2 * STRIKES).map(|number| QUIET + gap * number);
    match merging.theme {
        Theme::Mixed | Theme::Persisted(_) => {}
        Theme::FastClock(server) => {
            strikes.retain(|strike| !matches!(strike.fault, Fault::Clock(_)));
            for at in times.filter(|_| random.random_bool(0.4)) {
                strikes.push(Strike {
                    at,
                    lasts: gap / 2,
                    fault: Fault::Clock(ClockFault::Skew(server, HOUR_MS)),
                });
            }
        }
        Theme::CrashLoop => {
            for at in times {
                strikes.extend(process::kill(plan, random).map(|fault| Strike {
                    at,
                    lasts: gap / 10,
                    fault,
                }));
            }
        }
        Theme::StaleOwners => {
            let client = usize::from(plan.servers);
            let keys = (0..plan.keys.len()).filter(|&key| plan.keys[key].n_max() >= 3);
            let faults = keys
                .take(1)
                .flat_map(|key| [OwnerFault::Estranged(key, 0, 1), OwnerFault::Shunned(key, 0, client)]);
            strikes.extend(faults.map(|fault| Strike {
                at: QUIET,
                lasts: plan.chaos_max(),
                fault: Fault::Owners(fault),
            }));
        }
    }
}
