//! The same for the steps on several keys of a bundle.

use dkvs_sim::history::History;
use dkvs_sim::history::bank::{BankKey, INBOX, Route, Snapshot, Step, Token};
use dkvs_sim::history::redis::Request::Read;
use dkvs_sim::history::redis::{Answer, KeyUse, Outcome, Request};

use super::{broken, done, granted, history, refused, sequential, shows, unknown};

const ATOMIC: Option<&str> = Some("bundle_steps_are_atomic");
const ONCE: Option<&str> = Some("bundle_steps_count_once");

const ROUTE: Route = Route { from: 0, to: 1 };
const TRANSFER: Request = Request::Step(Step::Transfer(5, ROUTE));
const ADD: Request = Request::Step(Step::Add(7, INBOX));

fn verdict(calls: &[(Request, Outcome)]) -> Option<&'static str> {
    broken(&sequential(KeyUse::Bank, calls))
}

fn first_receipt() -> Outcome {
    Outcome::Done(Answer { len: Some(1), is_granted: true, ..Answer::default() })
}

fn finds(receipts: &[Token], snapshot: Snapshot) -> Outcome {
    Outcome::Done(Answer {
        tokens: Some(receipts.to_vec()),
        snapshot: Some(snapshot.into()),
        ..Answer::default()
    })
}

fn finds_element_in(lists: &[usize]) -> Outcome {
    let mut snapshot = Snapshot { sets: [vec![7], vec![], vec![]], ..Snapshot::default() };
    lists.iter().for_each(|list| snapshot.lists[*list].push(7));
    finds(&[7], snapshot)
}

#[test]
fn a_transfer_shows_whole_and_once() {
    let after = |outcome, receipts: &[Token], accounts| {
        verdict(&[(TRANSFER, outcome), (Read, finds(receipts, Snapshot { accounts, ..Snapshot::default() }))])
    };
    assert_eq!(after(first_receipt(), &[5], [-5, 5, 0]), None);
    assert_eq!(after(unknown(), &[5], [-5, 5, 0]), None);
    assert_eq!(after(unknown(), &[], [0, 0, 0]), None);
    assert_eq!(after(unknown(), &[5], [-5, 0, 0]), ATOMIC);
    assert_eq!(after(first_receipt(), &[], [0, 0, 0]), ONCE);
    assert_eq!(after(refused(), &[5], [-5, 5, 0]), ONCE);
}

#[test]
fn an_element_is_where_its_moves_have_led() {
    let moved = Outcome::Done(Answer { tokens: Some(vec![7]), is_granted: true, ..Answer::default() });
    let after = |outcome, lists: &[usize]| {
        let request = Request::Step(Step::MoveElement(ROUTE));
        verdict(&[(ADD, first_receipt()), (request, outcome), (Read, finds_element_in(lists))])
    };
    assert_eq!(after(moved.clone(), &[1]), None);
    assert_eq!(after(unknown(), &[0]), None);
    assert_eq!(after(unknown(), &[]), ATOMIC);
    assert_eq!(after(unknown(), &[0, 1]), ATOMIC);
    assert_eq!(after(moved, &[0]), ONCE);
    assert_eq!(after(refused(), &[1]), ONCE);
}

#[test]
fn exec_aborts_exactly_after_a_write_of_the_watched_key() {
    let watching = |key, swap, exec| {
        let calls = [
            (Request::Step(Step::Watch(key)), done()),
            (Request::Step(Step::Swap(ROUTE)), swap),
            (TRANSFER, exec),
        ];
        let mut history = sequential(KeyUse::Bank, &calls);
        history.registers.redis[2].connection = 0;
        broken(&history)
    };
    let causeless = Some("bundle_watches_abort_only_for_writes");
    assert_eq!(watching(BankKey::Spare, granted(), Outcome::Aborted), None);
    assert_eq!(watching(BankKey::Spare, unknown(), Outcome::Aborted), None);
    assert_eq!(watching(BankKey::Spare, unknown(), first_receipt()), None);
    assert_eq!(watching(BankKey::Spare, granted(), first_receipt()), Some("bundle_watches_miss_no_write"));
    assert_eq!(watching(BankKey::Spare, done(), Outcome::Aborted), causeless);
    assert_eq!(watching(BankKey::Set(2), granted(), Outcome::Aborted), causeless);
}

#[test]
fn a_lease_lasts_its_time_and_ends_for_good() {
    let read = |leases| (Read, finds(&[1], Snapshot { leases, ..Snapshot::default() }));
    let lease = |ttl_ms| (Request::Step(Step::Lease(1, ttl_ms)), first_receipt());
    let returned = Some("expired_bundle_keys_never_return");
    assert_eq!(verdict(&[lease(200), read(vec![1]), read(vec![])]), None);
    assert_eq!(verdict(&[lease(200), read(vec![])]), Some("bundle_keys_never_expire_early"));
    assert_eq!(verdict(&[lease(10), read(vec![]), read(vec![1])]), returned);
    let probe = |found| (Request::Step(Step::Probe(1)), shows(found));
    assert_eq!(verdict(&[lease(10), probe(&[1]), read(vec![1]), probe(&[]), read(vec![])]), None);
    assert_eq!(verdict(&[lease(10), probe(&[]), read(vec![1])]), returned);
    assert_eq!(verdict(&[lease(10), read(vec![]), probe(&[1])]), returned);
}

#[test]
fn the_receipts_go_with_a_flush_and_only_then() {
    let after = |flush, receipts: &[Token]| {
        let leased = Answer { len: Some(1), first_receipt: Some(1), is_granted: true, ..Answer::default() };
        verdict(&[
            (Request::Step(Step::Flush), granted()),
            (Request::Step(Step::Lease(1, 1)), Outcome::Done(leased)),
            (Request::Step(Step::Flush), flush),
            (Read, finds(receipts, Snapshot::default())),
        ])
    };
    let wrong = Some("bundles_empty_exactly_at_flushes");
    assert_eq!(after(granted(), &[]), None);
    assert_eq!(after(unknown(), &[]), None);
    assert_eq!(after(unknown(), &[1]), None);
    assert_eq!(after(granted(), &[1]), wrong);
    assert_eq!(after(refused(), &[]), wrong);
}

#[test]
fn a_blocked_move_may_miss_only_a_late_element() {
    let added_at = |ms| {
        let calls = [
            (0, 20_000, Request::Step(Step::Await), done()),
            (ms, ms + 50, ADD, first_receipt()),
            (21_000, 21_050, Read, finds_element_in(&[INBOX])),
        ];
        broken(&History { healed: Some(0), ..history(KeyUse::Bank, &calls) })
    };
    assert_eq!(added_at(19_000), None);
    assert_eq!(added_at(1_000), Some("blocked_moves_are_woken"));
}
