//! Times, in the units of Redis.

use std::time::{Duration, SystemTime, UNIX_EPOCH};

use dkvs_core::causal::hlc::WallMs;
use dkvs_core::limits::EXPIRES_MAX;
use dkvs_driver::Driver;

use crate::machine;

/// Time since 1970, by this machine's clock.
pub fn since_1970() -> Duration {
    match machine::simulated() {
        Some(machine) => Duration::from_millis(machine.wall_ms()),
        None => SystemTime::now().duration_since(UNIX_EPOCH).unwrap_or_default(),
    }
}

/// This machine's time in Unix milliseconds. Expiries go by [`of_cluster`] instead.
pub fn now() -> i64 {
    i64::try_from(since_1970().as_millis()).unwrap_or(i64::MAX)
}

/// The cluster's time in Unix milliseconds, as this process's server knows it.
pub fn of_cluster(cluster: &Driver) -> i64 {
    i64::try_from(cluster.wall_ms()).unwrap_or(i64::MAX)
}

/// Clamps a time in Unix milliseconds to the range of an expiry.
pub fn wall(time: i64) -> WallMs {
    u64::try_from(time).unwrap_or(0).min(EXPIRES_MAX)
}
