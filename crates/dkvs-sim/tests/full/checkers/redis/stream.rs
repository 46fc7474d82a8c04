//! The same for a stream and its consumer groups.

use dkvs_sim::history::History;
use dkvs_sim::history::redis::Request::Read;
use dkvs_sim::history::redis::{Answer, KeyUse, Outcome, Request, Token};
use dkvs_sim::history::stream::GroupStep::{Ack, AutoClaim, Await, Claim, Create, Deliver};
use dkvs_sim::history::stream::{Consumer, EntryId, GroupState, GroupStep, StreamEntry, StreamStep};

use super::{at_once, broken, done, granted, history, name, pipelined, refused, sequential, unknown};

const IDS: Option<&str> = Some("stream_ids_grow");
const MISSED: Option<&str> = Some("stream_readers_miss_nothing");
const ONCE: Option<&str> = Some("stream_entries_are_delivered_once");
const SKIPPED: Option<&str> = Some("stream_groups_skip_nothing");
const LISTS: Option<&str> = Some("stream_pending_lists_agree");
const SLEPT: Option<&str> = Some("blocked_stream_readers_are_woken");

const ANN: usize = 7;
const BOB: usize = 8;

type Exchange = (Request, Outcome);

/// Unless a test says otherwise, the id of an entry follows from its token.
fn id(token: Token) -> EntryId {
    EntryId(token, 0)
}

fn add(token: Token) -> Request {
    Request::Stream(StreamStep::Add(token))
}

fn tail(after: Token) -> Request {
    Request::Stream(StreamStep::Tail(id(after)))
}

fn by(number: usize, step: GroupStep) -> Request {
    Request::Stream(StreamStep::InGroup(Consumer { group: 0, number }, step))
}

fn answer(tokens: &[Token]) -> Answer {
    let entries = tokens.iter().map(|&token| StreamEntry { id: id(token), token }).collect();
    Answer { entries, ..Answer::default() }
}

fn gets(tokens: &[Token]) -> Outcome {
    Outcome::Done(answer(tokens))
}

fn group(last_delivered: Token, pending: &[(Token, usize)]) -> GroupState {
    let pending: Vec<_> = pending.iter().map(|&(token, holder)| (id(token), holder)).collect();
    GroupState { last_delivered: id(last_delivered), held: pending.clone(), pending }
}

fn snapshot(state: GroupState) -> Exchange {
    (Read, Outcome::Done(Answer { groups: [(0, state)].into(), ..answer(&[1, 2]) }))
}

/// These calls follow the additions of the entries 1 and 2.
fn after_two(calls: &[Exchange]) -> History {
    sequential(KeyUse::Stream, &[&[(add(1), gets(&[1])), (add(2), gets(&[2]))], calls].concat())
}

fn verdict(calls: &[Exchange]) -> Option<&'static str> {
    broken(&after_two(calls))
}

#[test]
fn only_concurrent_additions_get_their_ids_in_any_order() {
    let falling = || after_two(&[(add(4), gets(&[4])), (add(3), gets(&[3]))]);
    assert_eq!(broken(&at_once(falling())), None);
    assert_eq!(broken(&falling()), IDS);
    assert_eq!(broken(&pipelined(falling())), IDS);
}

#[test]
fn an_addition_makes_at_most_one_entry_with_an_id_of_its_own() {
    let entry = |id, token| Outcome::Done(Answer { entries: vec![StreamEntry { id, token }], ..answer(&[]) });
    assert_eq!(verdict(&[(add(3), unknown()), (tail(2), gets(&[])), (tail(2), gets(&[3]))]), None);
    assert_eq!(verdict(&[(add(3), refused()), (tail(2), gets(&[3]))]), IDS);
    assert_eq!(verdict(&[(tail(2), entry(id(3), 2))]), IDS);
    assert_eq!(broken(&at_once(after_two(&[(add(3), entry(id(2), 3))]))), IDS);
}

#[test]
fn a_reader_gets_all_entries_above_its_start_in_order() {
    assert_eq!(verdict(&[(tail(0), gets(&[1, 2])), (tail(1), gets(&[2])), (tail(2), gets(&[]))]), None);
    for wrong in [&[][..], &[1], &[2], &[2, 1], &[1, 1, 2]] {
        assert_eq!(verdict(&[(tail(0), gets(wrong))]), MISSED, "{wrong:?}");
        assert_eq!(verdict(&[(Read, gets(wrong))]), MISSED, "{wrong:?}");
    }
    assert_eq!(broken(&at_once(after_two(&[(tail(0), gets(&[1]))]))), None);
    assert_eq!(broken(&at_once(after_two(&[(tail(0), gets(&[2]))]))), MISSED);
}

#[test]
fn a_stream_that_may_have_gone_back_is_excused() {
    let mut history = after_two(&[(Read, gets(&[1]))]);
    history.registers.lost.insert(name(), 190_000);
    assert_eq!(broken(&history), None);
}

#[test]
fn an_entry_is_new_to_one_consumer_of_each_group() {
    let first = || (by(ANN, Deliver), gets(&[1]));
    let in_other_group = Request::Stream(StreamStep::InGroup(Consumer { group: 1, number: BOB }, Deliver));
    assert_eq!(verdict(&[first(), (by(BOB, Deliver), gets(&[2]))]), None);
    assert_eq!(verdict(&[first(), (by(BOB, AutoClaim), gets(&[1]))]), None);
    assert_eq!(verdict(&[first(), (in_other_group, gets(&[1]))]), None);
    assert_eq!(broken(&at_once(after_two(&[first(), (by(BOB, Await), gets(&[1]))]))), ONCE);
    assert_eq!(verdict(&[(by(BOB, Deliver), gets(&[2])), first()]), ONCE);
    assert_eq!(verdict(&[(by(BOB, Deliver), unknown()), snapshot(group(1, &[(1, BOB)])), first()]), ONCE);
    assert_eq!(verdict(&[first(), snapshot(group(0, &[]))]), ONCE);
}

#[test]
fn an_acknowledged_entry_never_returns() {
    let after = |ack, next| verdict(&[(by(ANN, Deliver), gets(&[1])), (by(ANN, Ack(id(1))), ack), next]);
    let returns =
        [snapshot(group(1, &[(1, ANN)])), (by(BOB, AutoClaim), gets(&[1])), (by(ANN, Ack(id(1))), granted())];
    for next in returns {
        assert_eq!(after(unknown(), next.clone()), None);
        assert_eq!(after(granted(), next), ONCE);
    }
}

#[test]
fn a_delivered_entry_stays_pending_until_it_is_acknowledged() {
    let gone_after =
        |ack| verdict(&[(by(ANN, Deliver), gets(&[1])), (by(ANN, Ack(id(1))), ack), snapshot(group(1, &[]))]);
    assert_eq!(gone_after(granted()), None);
    assert_eq!(gone_after(unknown()), None);
    assert_eq!(gone_after(refused()), SKIPPED);
    assert_eq!(gone_after(done()), SKIPPED);

    let after_lost_reply = |state| verdict(&[(by(ANN, Deliver), unknown()), snapshot(state)]);
    assert_eq!(after_lost_reply(group(0, &[])), None);
    assert_eq!(after_lost_reply(group(2, &[(1, ANN), (2, ANN)])), None);
    assert_eq!(after_lost_reply(group(2, &[(2, ANN)])), SKIPPED);
}

#[test]
fn a_created_group_stays() {
    let missed_after = |create| verdict(&[(by(ANN, Create), create), (by(BOB, Deliver), Outcome::Aborted)]);
    assert_eq!(missed_after(unknown()), None);
    assert_eq!(missed_after(done()), SKIPPED);
}

#[test]
fn both_pending_lists_name_the_consumer_that_took_an_entry_last() {
    let after = |claim, state| {
        verdict(&[(by(ANN, Deliver), gets(&[1])), (by(BOB, Claim(id(1))), claim), snapshot(state)])
    };
    let held_by = |holder| group(1, &[(1, holder)]);
    assert_eq!(after(gets(&[1]), held_by(BOB)), None);
    assert_eq!(after(unknown(), held_by(BOB)), None);
    assert_eq!(after(unknown(), held_by(ANN)), None);
    assert_eq!(after(gets(&[1]), held_by(ANN)), LISTS);
    assert_eq!(after(gets(&[]), held_by(BOB)), LISTS);
    assert_eq!(after(refused(), held_by(BOB)), LISTS);
    assert_eq!(after(unknown(), group(1, &[(1, ANN), (1, BOB)])), LISTS);
    for held in [vec![], vec![(id(1), ANN)], vec![(id(1), ANN), (id(1), BOB)]] {
        assert_eq!(after(gets(&[1]), GroupState { held, ..held_by(BOB) }), LISTS);
    }
    assert_eq!(verdict(&[(by(ANN, Deliver), unknown()), snapshot(group(0, &[(1, ANN)]))]), LISTS);
}

#[test]
fn a_blocked_reader_may_miss_only_an_entry_that_is_late_or_taken() {
    let timed_out = |wait, added_ms, (next_ms, next)| {
        let calls = [
            (0, 20_000, wait, done()),
            (added_ms, added_ms + 50, add(1), gets(&[1])),
            (next_ms, next_ms + 50, next, gets(&[1])),
        ];
        broken(&History { healed: Some(0), ..history(KeyUse::Stream, &calls) })
    };
    for wait in [tail(0), by(ANN, Await)] {
        assert_eq!(timed_out(wait, 19_000, (21_000, Read)), None);
        assert_eq!(timed_out(wait, 1_000, (21_000, Read)), SLEPT);
        assert_eq!(timed_out(wait, 1_000, (21_000, by(BOB, Deliver))), SLEPT);
    }
    assert_eq!(timed_out(by(ANN, Await), 1_000, (1_100, by(BOB, Deliver))), None);
}
