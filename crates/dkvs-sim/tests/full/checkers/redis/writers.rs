//! The same for the writers of bundles.

use dkvs_sim::history::History;
use dkvs_sim::history::bank::{BankKey, Route, Step};
use dkvs_sim::history::redis::{KeyUse, OutagePop, Outcome, Request};
use dkvs_sim::history::writers::{Claim, ServedLine, Writers};

use super::{REPLIES, broken, done, history, unknown};

const BUNDLE: u8 = 16;

/// A healed run with a `WATCH` at 9 s, this outcome of its `EXEC` at 10 s, and claims at these milliseconds.
fn watching(exec: Outcome, claims: &[u64]) -> History {
    let watch = Request::Step(Step::Watch(BankKey::Unused));
    let transfer = Request::Step(Step::Transfer(5, Route { from: 0, to: 1 }));
    let mut history =
        history(KeyUse::Bank, &[(9_000, 9_050, watch, done()), (10_000, 10_050, transfer, exec)]);
    history.healed = Some(0);
    for call in &mut history.registers.redis {
        call.name.db = BUNDLE;
        call.connection = 0;
    }
    for (term, ms) in (0..).zip(claims) {
        history
            .registers
            .writers
            .claims
            .insert((BUNDLE, term), Claim { at: ms * 1_000, server: String::new() });
    }
    history
}

fn verdict(writers: Writers) -> Option<&'static str> {
    let mut history = History::default();
    history.registers.writers = writers;
    broken(&history)
}

#[test]
fn only_a_new_term_may_close_the_connection_of_a_watch() {
    assert_eq!(broken(&watching(unknown(), &[9_500])), None);
    assert_eq!(broken(&watching(unknown(), &[100])), Some(REPLIES));
    assert_eq!(broken(&watching(Outcome::Aborted, &[9_500])), Some("bundle_watches_abort_only_for_writes"));
}

#[test]
fn terms_are_few_after_healing_and_during_a_single_cut() {
    assert_eq!(broken(&watching(done(), &[9_500; 5])), None);
    assert_eq!(broken(&watching(done(), &[9_500; 6])), Some("terms_settle"));
    let mut early = watching(done(), &[100; 6]);
    assert_eq!(broken(&early), None);
    early.registers.writers.single_cut = Some(0..200_000);
    assert_eq!(broken(&early), Some("terms_settle"));
}

#[test]
fn a_relayed_pop_delivers_its_element_or_leaves_it() {
    let popped = |is_received, is_left| {
        verdict(Writers { relayed_pop: Some(OutagePop { is_received, is_left }), ..Writers::default() })
    };
    assert_eq!(popped(true, false), None);
    assert_eq!(popped(false, true), None);
    assert_eq!(popped(false, false), Some("living_origins_lose_no_element"));
}

#[test]
fn a_line_is_served_at_once_and_in_order() {
    let served =
        |received, left| verdict(Writers { line: Some(ServedLine { received, left }), ..Writers::default() });
    assert_eq!(served(vec![0, 1], 0), None);
    assert_eq!(served(vec![1, 0], 0), Some("blocked_clients_are_served_in_order"));
    assert_eq!(served(vec![0, 1], 2), Some("blocked_clients_are_served_in_order"));
}

#[test]
fn a_silent_origin_gets_nothing() {
    let kept = |is_kept| verdict(Writers { is_kept_from_silent_origin: Some(is_kept), ..Writers::default() });
    assert_eq!(kept(true), None);
    assert_eq!(kept(false), Some("silent_origins_are_passed_over"));
}
