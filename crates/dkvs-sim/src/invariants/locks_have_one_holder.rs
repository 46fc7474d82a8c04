//! A holder releases its lock, or learns that it is lost, before the next one gets it. The next one has a higher token.
//!
//! Excused: as much of a lease as [`cluster_time::shortening_ms`] allows; and a register of which a majority of the
//! owners has lost votes, from that moment on.

use super::Findings;
use crate::checkers::cluster_time;
use crate::checkers::evidence::Evidence;

pub(super) fn check(evidence: &Evidence<'_>, findings: &mut Findings) {
    let history = evidence.history;
    let mut holds = Vec::from_iter(&history.watches.holds);
    holds.retain(|hold| history.registers.lost.get(&hold.name).is_none_or(|lost| hold.from < *lost));
    holds.sort_by_key(|hold| hold.token);
    for (first, second) in holds.iter().zip(holds.iter().skip(1)) {
        let excused = 1_000 * cluster_time::shortening_ms(history, second.from);
        let is_apart = first.token < second.token && first.until <= second.from + excused;
        findings.claim(is_apart, || format!("two holders: {first:?} and {second:?}"));
    }
}
