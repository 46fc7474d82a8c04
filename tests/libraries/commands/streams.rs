//! What no comparison with Redis shows of streams: clocks, rough trims, limits and costs.

use std::cell::Cell;

use dkvs_commands::transaction::Runner;
use dkvs_commands::tree::{PageMap, PageSource};
use dkvs_commands::{Item, Reply, Slot, StreamError};
use dkvs_proto::page::{Page, PageId, PageIds};

use super::collections::parse;
use super::pages::Owner;
use super::strings::shown;

/// Counts the bytes of the pages that are read.
struct CountedPages<'a>(&'a PageMap, Cell<usize>);

impl PageSource for CountedPages<'_> {
    fn page(&self, id: PageId) -> Option<Page> {
        self.0.page(id).inspect(|page| self.1.update(|len| len + page.bytes().len()))
    }
}

/// Rows of a time, a command and its reply.
fn story(rows: &[(u64, &str, &str)]) {
    let mut slot = Slot::new(None, 0);
    for &(now, line, expected) in rows {
        slot.now = now;
        assert_eq!(shown(parse(line).unwrap().run(&mut slot)), expected, "{line}");
    }
}

/// A stream with the group `g`. Each millisecond has 500 entries.
fn filled(count: usize, value: &str) -> Owner {
    let mut owner = Owner::default();
    owner.ask("XGROUP CREATE g 0 MKSTREAM");
    for number in 0..count {
        owner.ask(&format!("XADD {}-* f {value}", 1 + number / 500));
    }
    owner
}

fn entries_in(reply: &Reply) -> usize {
    let Reply::Items(_, items) = reply else { panic!("{reply:?}") };
    items.iter().filter(|item| *item == Item::Bulk(b"f")).count()
}

#[test]
fn ids_grow_although_the_clock_goes_back_and_all_entries_are_gone() {
    story(&[
        (900, "XADD * f v", "900-0"),
        (500, "XADD MAXLEN 0 * f v", "900-1"),
        (500, "XLEN", ":0"),
        (400, "XADD * f v", "900-2"),
        (901, "XADD * f v", "901-0"),
    ]);
}

#[test]
fn only_entries_that_have_been_idle_long_enough_are_claimed() {
    story(&[
        (1, "XADD * f v", "1-0"),
        (1, "XGROUP CREATE g 0", "OK"),
        (100, "XREADGROUP GROUP g ada STREAMS k >", "[*2 1-0 *2 f v]"),
        (20, "XPENDING g - + 9", "[*4 1-0 ada :0 :1]"),
        (20, "XCLAIM g bob 50 1-0", "[]"),
        (149, "XAUTOCLAIM g bob 50 0", "[0-0 *0 *0]"),
        (150, "XAUTOCLAIM g bob 50 0", "[0-0 *1 *2 1-0 *2 f v *0]"),
        (160, "XPENDING g IDLE 11 - + 9", "[]"),
        (160, "XPENDING g IDLE 10 - + 9 bob", "[*4 1-0 bob :10 :2]"),
        (160, "XREADGROUP GROUP g ada STREAMS k 0", "[]"),
    ]);
}

#[test]
fn a_rough_trim_removes_whole_hundreds_unless_entries_are_long() {
    let mut owner = filled(450, "v");
    for (options, count) in [("~ 351", 0), ("~ 10 LIMIT 199", 100), ("= 330", 20), ("~ 10", 280), ("~ 0", 50)]
    {
        assert_eq!(owner.ask(&format!("XTRIM MAXLEN {options}")), Reply::Integer(count), "{options}");
    }
    assert_eq!(filled(9, &"v".repeat(20_000)).ask("XTRIM MAXLEN ~ 2"), Reply::Integer(7));
}

#[test]
#[ignore = "second tier"]
fn consumers_whose_names_hash_to_one_section_keep_their_own_entries() {
    // Among so many, about eight pairs do.
    let mut owner = filled(4_000, "v");
    for number in 0..4_000 {
        owner.ask(&format!("XREADGROUP GROUP g c{number} COUNT 1 STREAMS k >"));
    }
    let Reply::Items(_, summary) = owner.ask("XPENDING g") else { panic!("no summary") };
    assert_eq!(summary.iter().filter(|item| *item == Item::Bulk(b"1")).count(), 4_000);
}

#[test]
#[ignore = "second tier"]
fn a_long_backlog_is_delivered_in_parts_and_commands_touch_little_of_it() {
    let mut owner = filled(15_000, "v");
    let counts =
        ["ada", "bob"].map(|name| entries_in(&owner.ask(&format!("XREADGROUP GROUP g {name} STREAMS k >"))));
    assert_eq!(counts, [10_000, 5_000]);
    let lines = "XADD * f v|XREADGROUP GROUP g eve STREAMS k >|XACK g 9-77|XCLAIM g eve 0 12-345|XPENDING g|\
        XREADGROUP GROUP g eve STREAMS k 0|XPENDING g - + 5 bob|XAUTOCLAIM g eve 0 25 COUNT 1|XINFO GROUPS|\
        XTRIM MAXLEN 999|XGROUP DESTROY g";
    for line in lines.split('|') {
        let command = parse(line).unwrap();
        let pages = CountedPages(&owner.pages, Cell::new(0));
        Runner::new(&pages, owner.limits, PageIds::new(0, 7), owner.value.as_ref())
            .change(&command, &mut Slot::new(owner.value.clone(), 0));
        assert!(pages.1.get() < 32 << 10, "{line} reads {}", pages.1.get());
        assert!(!matches!(owner.run(&command), Reply::Error(_)), "{line}");
        assert!(owner.written < 20 << 10, "{line} writes {}", owner.written);
    }
}

#[test]
fn a_full_stream_still_delivers_its_entries() {
    let mut owner = filled(1, "v");
    owner.limits.collection_len_max = 20_000;
    let refusal = (0..999).map(|_| owner.ask("XADD * f v")).find(|reply| matches!(reply, Reply::Error(_)));
    assert_eq!(refusal, Some(Reply::Error(StreamError::Full.into())));
    assert_eq!(entries_in(&owner.ask("XREADGROUP GROUP g ada COUNT 2 STREAMS k >")), 2);
    let replacement = |id, value| format!("XADD MINID 1-{id} 6-{id} f {value}");
    assert_eq!(shown(owner.ask(&replacement(1, "v"))), "6-1");
    assert_eq!(Some(owner.ask(&replacement(2, "a-longer-value"))), refusal);
    assert_eq!(shown(owner.ask("XADD MAXLEN 9 7 f v")), "7-0");
}

#[test]
fn trimmed_entries_do_not_count_as_lag() {
    let mut owner = filled(9, "v");
    owner.ask("XREADGROUP GROUP g ada COUNT 1 STREAMS k >");
    owner.ask("XTRIM MAXLEN 2");
    assert!(shown(owner.ask("XINFO GROUPS")).ends_with("lag :2]"));
    owner.ask("XREADGROUP GROUP g ada STREAMS k >");
    assert!(shown(owner.ask("XINFO GROUPS")).ends_with("entries-read :9 lag :0]"));
}

#[test]
fn a_consumer_with_a_long_name_gets_fewer_entries_at_once() {
    let mut owner = filled(400, "v");
    let name = "n".repeat(64 << 10);
    assert_eq!(entries_in(&owner.ask(&format!("XREADGROUP GROUP g {name} STREAMS k >"))), 32);
    owner.ask("XREADGROUP GROUP g ada STREAMS k >");
    assert_eq!(entries_in(&owner.ask(&format!("XAUTOCLAIM g {name} 0 1-32 COUNT 400"))), 32);
    assert_eq!(entries_in(&owner.ask(&format!("XREADGROUP GROUP g {name} STREAMS k 0"))), 32);
}

#[test]
fn long_pending_entries_are_read_in_parts() {
    let mut owner = filled(110, &"v".repeat(500_000));
    while owner.ask("XREADGROUP GROUP g ada STREAMS k >") != Reply::Nil {}
    assert_eq!(shown(owner.ask("XAUTOCLAIM g bob 9000 0")), "[1-17 *0 *0]");
    assert_eq!(shown(owner.ask("XAUTOCLAIM g bob 9000 1-100")), "[0-0 *0 *0]");
    assert_eq!(entries_in(&owner.ask("XREADGROUP GROUP g ada STREAMS k 0")), 17);
}

#[test]
fn a_delivery_by_a_clock_that_was_ahead_is_idle_from_the_first_claim_on() {
    story(&[
        (1, "XADD * f v", "1-0"),
        (2, "XADD * f v", "2-0"),
        (2, "XGROUP CREATE g 0", "OK"),
        (3_600_000, "XREADGROUP GROUP g ada STREAMS k >", "[*2 1-0 *2 f v *2 2-0 *2 f v]"),
        (100, "XCLAIM g bob 50 1-0", "[]"),
        (120, "XAUTOCLAIM g bob 50 0", "[0-0 *0 *0]"),
        (150, "XPENDING g - + 9", "[*4 1-0 ada :50 :1 *4 2-0 ada :30 :1]"),
    ]);
}
