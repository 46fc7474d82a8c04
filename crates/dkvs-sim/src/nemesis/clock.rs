//! Wrong wall clocks, by a little or by an hour, ahead or behind. A clock that is hit twice jumps.
//!
//! Registers promise most while nearly all clocks are nearly right. So some runs have small errors that last, and in
//! some only one clock is ever far off.

use std::time::Duration;

use rand::RngExt;
use rand::rngs::StdRng;

use super::server;
use crate::faults::{ClockFault, Fault, Strike};
use crate::host::Host;
use crate::plan::Plan;
use crate::seed::{self, pick};
use crate::world::World;

/// Part of the runs in which all clocks have a small error, and the most by which two of them then differ.
const SMALL_ERRORS: f64 = 0.4;
const SPREAD_MS: i64 = 400;

/// Part of the runs in which the other faults hit one clock only.
const ONE_CLOCK: f64 = 0.6;

/// Adds the small errors of a run, and may turn its other faults against one clock.
pub(super) fn vary(plan: &Plan, strikes: &mut Vec<Strike>) {
    if let Some(server) = plan.redis.slow_timekeeper {
        // A jump of any clock would excuse a lock that ends early.
        strikes.retain(|strike| !matches!(strike.fault, Fault::Clock(_)));
        strikes.push(lasting_error(plan, server, -SPREAD_MS));
        return;
    }
    let random = &mut seed::random(plan.seed, "clock errors", 0);
    let victim = random.random_bool(ONE_CLOCK).then(|| server(plan, random));
    for strike in strikes.iter_mut() {
        if let Fault::Clock(ClockFault::Skew(server, _)) = &mut strike.fault {
            *server = victim.unwrap_or(*server);
        }
    }
    if random.random_bool(SMALL_ERRORS) {
        let least = random.random_range(-SPREAD_MS..=0);
        for server in 0..usize::from(plan.servers) {
            let ms = least + *pick(&[0, SPREAD_MS, random.random_range(0..=SPREAD_MS)], random);
            strikes.push(lasting_error(plan, server, ms));
        }
    }
}

/// An error from the start of the run. It ends with all other faults.
fn lasting_error(plan: &Plan, server: Host, ms: i64) -> Strike {
    let fault = Fault::Clock(ClockFault::Skew(server, ms));
    Strike { at: Duration::ZERO, lasts: 100 * plan.chaos_max(), fault }
}

pub(super) fn wrong(plan: &Plan, random: &mut StdRng) -> Option<Fault> {
    let most = *pick(&[100, 10_000, 3_600_000], random);
    Some(Fault::Clock(ClockFault::Skew(server(plan, random), random.random_range(-most..=most))))
}

impl ClockFault {
    pub(super) fn start(&self, world: &mut World) -> bool {
        let Self::Skew(server, ms) = *self;
        world.set_clock(server, |clock| clock.set_skew(ms));
        true
    }

    pub(super) fn end(&self, world: &mut World) {
        let Self::Skew(server, _) = *self;
        world.set_clock(server, |clock| clock.set_skew(0));
    }
}
