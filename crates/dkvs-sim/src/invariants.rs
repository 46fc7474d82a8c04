//! Invariants. Each file is named after the claim that it checks.
//!
//! The first comment of each file names the promise of docs/reference/guarantees.md behind the claim, and the cases
//! that it does not check. An invariant sees only the history. It must not depend on the inside of servers,
//! and must not fail where nothing was promised. [`examine`] also counts the checks of each claim, because a
//! claim that is never checked cannot fail.

mod acknowledged_writes_are_readable;
pub(crate) mod acknowledged_writes_reach_all_owners;
mod concurrent_writes_are_never_lost;
mod contexts_cover_what_was_seen;
mod expired_values_are_hidden;
mod forgotten_values_never_return;
mod gets_never_go_back;
mod no_dot_carries_two_values;
mod nothing_unwritten_appears;
mod operations_end_in_time;
mod owners_agree_after_healing;
mod queues_stay_under_their_limits;
mod replaced_values_never_return;
mod single_writers_are_linearizable;
mod sloppy_answers_are_what_they_say;
mod the_last_write_wins;

mod ranges_are_in_order;
mod ranges_miss_nothing;
mod ranges_never_go_back;

mod abandoned_writes_never_come_late;
mod acknowledged_edits_stay;
mod increments_count_once;
mod merging_keys_expire;
mod removed_elements_never_return;

mod expired_registers_are_hidden;
mod only_owners_keep_registers;
mod pages_never_change;
mod register_calls_end_in_time;
mod register_calls_succeed_after_healing;
mod register_owners_agree;
mod register_tombstones_are_collected;
mod registers_are_linearizable;
mod trees_are_whole;
mod undecided_states_are_never_copied;

mod redis_calls_get_proper_replies;
mod redis_journals_are_linearizable;
mod redis_locks_never_end_early;
mod redis_queues_are_linearizable;
mod redis_resends_count_at_most_twice;
mod redis_times_lie_within_their_calls;

mod blocked_moves_are_woken;
mod bundle_keys_never_expire_early;
mod bundle_steps_are_atomic;
mod bundle_steps_count_once;
mod bundle_watches_abort_only_for_writes;
mod bundle_watches_miss_no_write;
mod bundles_empty_exactly_at_flushes;
mod expired_bundle_keys_never_return;
mod expiries_are_told_at_most_once;
mod tracked_values_are_invalidated;

mod blocked_clients_are_served_in_order;
mod living_origins_lose_no_element;
mod silent_origins_are_passed_over;
mod terms_settle;

mod blocked_stream_readers_are_woken;
mod stream_entries_are_delivered_once;
mod stream_groups_skip_nothing;
mod stream_ids_grow;
mod stream_pending_lists_agree;
mod stream_readers_miss_nothing;

mod gets_are_no_older_than_their_context;
mod locks_have_one_holder;
mod watchers_end_on_the_final_state;
mod watchers_never_go_back;

use crate::checkers::evidence::Evidence;
use crate::checkers::memory::remembered;
use crate::history::registers::{Census, Copies};
use crate::history::{History, Violation};

/// The number of violations that one invariant reports for a run. More would not help.
pub const VIOLATIONS_MAX: usize = 20;

/// The name of an invariant and its check.
type Invariant = (&'static str, fn(&Evidence<'_>, &mut Findings));

const ALL: [Invariant; 60] = [
    ("acknowledged_writes_reach_all_owners", acknowledged_writes_reach_all_owners::check),
    ("acknowledged_writes_are_readable", acknowledged_writes_are_readable::check),
    ("expired_values_are_hidden", expired_values_are_hidden::check),
    ("forgotten_values_never_return", forgotten_values_never_return::check),
    ("gets_never_go_back", gets_never_go_back::check),
    ("replaced_values_never_return", replaced_values_never_return::check),
    ("concurrent_writes_are_never_lost", concurrent_writes_are_never_lost::check),
    ("contexts_cover_what_was_seen", contexts_cover_what_was_seen::check),
    ("single_writers_are_linearizable", single_writers_are_linearizable::check),
    ("sloppy_answers_are_what_they_say", sloppy_answers_are_what_they_say::check),
    ("the_last_write_wins", the_last_write_wins::check),
    ("nothing_unwritten_appears", nothing_unwritten_appears::check),
    ("no_dot_carries_two_values", no_dot_carries_two_values::check),
    ("owners_agree_after_healing", owners_agree_after_healing::check),
    ("operations_end_in_time", operations_end_in_time::check),
    ("queues_stay_under_their_limits", queues_stay_under_their_limits::check),
    ("ranges_are_in_order", ranges_are_in_order::check),
    ("ranges_miss_nothing", ranges_miss_nothing::check),
    ("ranges_never_go_back", ranges_never_go_back::check),
    ("registers_are_linearizable", registers_are_linearizable::check),
    ("expired_registers_are_hidden", expired_registers_are_hidden::check),
    ("register_calls_end_in_time", register_calls_end_in_time::check),
    ("register_calls_succeed_after_healing", register_calls_succeed_after_healing::check),
    ("register_owners_agree", register_owners_agree::check),
    ("only_owners_keep_registers", only_owners_keep_registers::check),
    ("register_tombstones_are_collected", register_tombstones_are_collected::check),
    ("undecided_states_are_never_copied", undecided_states_are_never_copied::check),
    ("redis_journals_are_linearizable", redis_journals_are_linearizable::check),
    ("redis_queues_are_linearizable", redis_queues_are_linearizable::check),
    ("redis_locks_never_end_early", redis_locks_never_end_early::check),
    ("redis_times_lie_within_their_calls", redis_times_lie_within_their_calls::check),
    ("redis_calls_get_proper_replies", redis_calls_get_proper_replies::check),
    ("redis_resends_count_at_most_twice", redis_resends_count_at_most_twice::check),
    ("abandoned_writes_never_come_late", abandoned_writes_never_come_late::check),
    ("bundle_steps_are_atomic", bundle_steps_are_atomic::check),
    ("bundle_steps_count_once", bundle_steps_count_once::check),
    ("bundle_watches_miss_no_write", bundle_watches_miss_no_write::check),
    ("bundle_watches_abort_only_for_writes", bundle_watches_abort_only_for_writes::check),
    ("bundles_empty_exactly_at_flushes", bundles_empty_exactly_at_flushes::check),
    ("bundle_keys_never_expire_early", bundle_keys_never_expire_early::check),
    ("expired_bundle_keys_never_return", expired_bundle_keys_never_return::check),
    ("blocked_moves_are_woken", blocked_moves_are_woken::check),
    ("tracked_values_are_invalidated", tracked_values_are_invalidated::check),
    ("expiries_are_told_at_most_once", expiries_are_told_at_most_once::check),
    ("blocked_clients_are_served_in_order", blocked_clients_are_served_in_order::check),
    ("living_origins_lose_no_element", living_origins_lose_no_element::check),
    ("silent_origins_are_passed_over", silent_origins_are_passed_over::check),
    ("terms_settle", terms_settle::check),
    ("stream_ids_grow", stream_ids_grow::check),
    ("stream_readers_miss_nothing", stream_readers_miss_nothing::check),
    ("stream_entries_are_delivered_once", stream_entries_are_delivered_once::check),
    ("stream_groups_skip_nothing", stream_groups_skip_nothing::check),
    ("stream_pending_lists_agree", stream_pending_lists_agree::check),
    ("blocked_stream_readers_are_woken", blocked_stream_readers_are_woken::check),
    ("trees_are_whole", trees_are_whole::check),
    ("pages_never_change", pages_never_change::check),
    ("watchers_never_go_back", watchers_never_go_back::check),
    ("watchers_end_on_the_final_state", watchers_end_on_the_final_state::check),
    ("gets_are_no_older_than_their_context", gets_are_no_older_than_their_context::check),
    ("locks_have_one_holder", locks_have_one_holder::check),
];

/// These hold in place of the others if the keys merge, since edits have neither contexts nor siblings.
const OF_MERGING_KEYS: [Invariant; 7] = [
    ("increments_count_once", increments_count_once::check),
    ("acknowledged_edits_stay", acknowledged_edits_stay::check),
    ("removed_elements_never_return", removed_elements_never_return::check),
    ("merging_keys_expire", merging_keys_expire::check),
    ("owners_agree_after_healing", owners_agree_after_healing::check),
    ("operations_end_in_time", operations_end_in_time::check),
    ("queues_stay_under_their_limits", queues_stay_under_their_limits::check),
];

/// The result of one invariant in one run.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Findings {
    /// The name of the invariant.
    pub invariant: &'static str,
    /// The number of checks.
    pub tested: u64,
    /// The number of checks that reached their limit without a verdict.
    pub undecided: u64,
    /// The broken claims, at most [`VIOLATIONS_MAX`].
    pub violations: Vec<Violation>,
}

impl Findings {
    /// Counts a check of the claim. `what` describes the observation and the expected result.
    fn claim(&mut self, holds: bool, what: impl FnOnce() -> String) {
        self.tested += 1;
        if !holds && self.violations.len() < VIOLATIONS_MAX {
            self.violations.push(Violation { invariant: self.invariant, what: what() });
        }
    }

    /// Checks a claim about the copies of each register, in each census.
    fn claim_of_registers(&mut self, evidence: &Evidence<'_>, holds: fn(&Census, &Copies) -> bool) {
        for census in &evidence.history.registers.censuses {
            for (name, copies) in &census.registers {
                self.claim(holds(census, copies), || format!("register {name:?} stays so: {copies:?}"));
            }
        }
    }
}

/// Whether the invariants accept these disks, so that a run need not wait for the servers any longer.
pub(crate) fn are_registers_at_rest(census: &Census) -> bool {
    let claims = [
        register_owners_agree::holds,
        only_owners_keep_registers::holds,
        register_tombstones_are_collected::holds,
    ];
    census.registers.values().all(|copies| claims.iter().all(|holds| holds(census, copies)))
}

/// Returns all broken promises of a run.
#[must_use]
pub fn check(history: &History) -> Vec<Violation> {
    examine(history).into_iter().flat_map(|findings| findings.violations).collect()
}

/// Returns the results of all invariants.
#[must_use]
pub fn examine(history: &History) -> Vec<Findings> {
    let history = remembered(history);
    let evidence = Evidence::new(&history);
    let invariants = if history.merging.edits.is_empty() { &ALL[..] } else { &OF_MERGING_KEYS };
    let examined = invariants.iter().map(|&(invariant, check)| {
        let mut findings = Findings { invariant, tested: 0, undecided: 0, violations: Vec::new() };
        check(&evidence, &mut findings);
        findings
    });
    examined.collect()
}
