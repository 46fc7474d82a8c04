//! Transactions that commit pages: what a proposer takes of them, and what their runs cost.

use std::sync::Arc;

use bytes::Bytes;
use dkvs_commands::transaction::{AttemptPages, FetchedPages, WorkingCopy};
use dkvs_commands::tree::PageLimits;
use dkvs_commands::{Collection, Command, CommandError, Reply, Slot};
use dkvs_proto::page::Descriptor;

use super::collections::parse;
use super::pages::{Owner, names, prepare};

fn run(copy: &mut WorkingCopy<'_>, line: &str) -> Reply {
    copy.run(&Bytes::new(), &parse(line).unwrap())
}

#[test]
fn a_page_commit_is_refused_on_any_other_tree_than_its_snapshot() {
    let snapshot = Owner::with(&Collection::List(names(5_000).collect()));
    for line in ["LSET 0 new", "PEXPIRE 9"] {
        let page_commit = prepare(&snapshot, |copy| run(copy, line)).commit;
        assert_eq!(snapshot.clone().run(&page_commit), Reply::Ok);
        for rival in ["RPUSH a", "DEL", "SET text"] {
            let mut owner = snapshot.clone();
            owner.ask(rival);
            let before = owner.value.clone();
            assert_eq!(
                owner.run(&page_commit),
                Reply::Error(CommandError::Malformed),
                "{line} after {rival}"
            );
            assert_eq!(owner.value, before);
        }
    }
}

#[test]
fn a_new_collection_gets_pages_during_its_transaction_and_a_rollback_keeps_them() {
    let mut owner = Owner::default();
    let prepared = prepare(&owner, |copy| {
        for number in 0..1_000 {
            run(copy, &format!("HSET {number} kept"));
        }
        let stored = copy.run(&Bytes::new(), &Command::FetchStored);
        assert!(matches!(stored, Reply::Timed(value, _) if Descriptor::root_of(value.as_ref()).is_some()));
        copy.savepoint();
        for number in 0..3_000 {
            run(copy, &format!("HSET {number} undone"));
        }
        copy.roll_back();
    });
    assert_eq!(owner.run(&prepared.commit), Reply::Ok);
    assert_eq!([owner.ask("HLEN"), owner.ask("HGET 7")], [Reply::Integer(1_000), Reply::Bulk("kept".into())]);
}

#[test]
fn lookups_fetch_little_more_than_they_touch_even_if_each_depends_on_the_last() {
    let value = Bytes::from(vec![0; 5_000]);
    let owner = Owner::with(&Collection::Hash(names(2_000).map(|name| (name, value.clone())).collect()));
    let lookups = || (0..30).map(|number| format!("HSTRLEN element:{number:012}"));
    let found = Reply::Integer(5_000);
    let independent = prepare(&owner, |copy| lookups().filter(|line| run(copy, line) == found).count());
    let chained = prepare(&owner, |copy| lookups().take_while(|line| run(copy, line) == found).count());
    assert!(independent.fetched.missed_attempts < 10, "{}", independent.fetched.missed_attempts);
    for prepared in [independent, chained] {
        assert_eq!(prepared.result, 30);
        assert!(prepared.fetched.len < 2 << 20, "{}", prepared.fetched.len);
    }
}

#[test]
fn lookups_that_stop_at_nil_soon_have_all_of_a_small_tree() {
    let value = Bytes::from(vec![0; 60]);
    let owner = Owner::with(&Collection::Hash(names(6_000).map(|name| (name, value.clone())).collect()));
    let prepared = prepare(&owner, |copy| {
        let lookups = (0..300).map(|number| format!("HGET element:{number:012}"));
        lookups.take_while(|line| run(copy, line) != Reply::Nil).count()
    });
    assert_eq!(prepared.result, 300);
    assert!(prepared.fetched.missed_attempts < 16, "{}", prepared.fetched.missed_attempts);
}

#[test]
fn many_scattered_lookups_that_stop_at_nil_do_not_need_a_run_each() {
    let value = Bytes::from(vec![0; 900]);
    let owner = Owner::with(&Collection::Hash(names(8_000).map(|name| (name, value.clone())).collect()));
    let prepared = prepare(&owner, |copy| {
        let lookups = (0..1_000).map(|number| format!("HGET element:{number:012}"));
        lookups.take_while(|line| run(copy, line) != Reply::Nil).count()
    });
    assert_eq!(prepared.result, 1_000);
    assert!(prepared.fetched.missed_attempts < 200, "{}", prepared.fetched.missed_attempts);
}

#[test]
fn a_loop_that_pops_until_nil_needs_far_fewer_runs_than_the_list_has_leaves() {
    let owner = Owner::with(&Collection::List(vec![Bytes::from(vec![0; 900]); 1_000]));
    for pop in ["LPOP", "RPOP"] {
        let prepared = prepare(&owner, |copy| (0..).take_while(|_| run(copy, pop) != Reply::Nil).count());
        assert_eq!(prepared.result, 1_000);
        assert!(prepared.fetched.missed_attempts < 30, "{pop}: {}", prepared.fetched.missed_attempts);
    }
}

#[test]
fn a_run_on_an_event_loop_gives_up_a_search_but_not_a_push() {
    let owner = Owner::with(&Collection::List(names(20_000).collect()));
    for (line, is_over_budget) in [("LPUSH a", false), ("LREM 0 a", true)] {
        let fetched = FetchedPages { pages: Arc::new(owner.pages.clone()), ..FetchedPages::default() };
        let pages =
            AttemptPages::new(fetched, None, dkvs_proto::page::PageIds::default(), PageLimits::default())
                .with_work_max(100_000);
        run(&mut WorkingCopy::of_register(Slot::new(owner.value.clone(), 0), &pages), line);
        assert_eq!(pages.work_left().is_none(), is_over_budget, "{line}");
    }
}
