//! A bundle gets only a few new terms once the faults have healed, and while a single link is cut.
//!
//! Excused: scarce limits, changes of servers, a clock that was far ahead, and a bundle that has lost votes or has no
//! majority of sound voters. Each of these may fail a commit, after which its writer resigns.

use std::collections::BTreeSet;

use super::Findings;
use crate::checkers::cluster_time;
use crate::checkers::evidence::Evidence;
use crate::history::{Micros, SETTLE};
use crate::trace::micros;

/// A dead writer is replaced only at the next command, and a cut may fail the commits of a few writers in a row.
const TERMS_MAX: u64 = 5;

/// The writer may also follow the load once in each such period.
const LOAD_PERIOD: Micros = 10_000_000;

pub(super) fn check(evidence: &Evidence<'_>, findings: &mut Findings) {
    let history = evidence.history;
    let registers = &history.registers;
    let has_lost_votes = !registers.stuck.is_empty() || !registers.lost.is_empty();
    if registers.is_scarce || history.servers_change || has_lost_votes || cluster_time::was_far_ahead(history)
    {
        return;
    }
    // The front ends stop after the last call, and may then hand over.
    let end = registers.redis.iter().map(|call| call.returned).max().unwrap_or(0);
    let calm = history.healed.map(|healed| healed + micros(SETTLE)..end);
    let bundled = registers.redis.iter().filter(|call| call.name.is_bundled());
    for db in BTreeSet::from_iter(bundled.map(|call| call.name.db)) {
        for time in calm.iter().chain(&registers.writers.single_cut).filter(|time| !time.is_empty()) {
            let claims =
                Vec::from_iter(registers.writers.claims_of(db).filter(|claim| time.contains(&claim.at)));
            let count_max = TERMS_MAX + (time.end - time.start) / LOAD_PERIOD;
            findings.claim(claims.len() as u64 <= count_max, || {
                format!("in {time:?}, bundle {db} has {claims:?}")
            });
        }
    }
}
