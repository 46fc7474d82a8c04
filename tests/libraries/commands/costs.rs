//! What commands on large collections read, hold, write and pay, and that limits refuse only what is too large.

use std::cell::Cell;
use std::collections::BTreeSet;
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};

use bytes::Bytes;
use dkvs_commands::transaction::{Runner, flatten, paginate};
use dkvs_commands::tree::{PageLimits, PageMap, PageSource};
use dkvs_commands::{Class, Collection, Command, CommandError, Item, Reply, Shape, Slot};
use dkvs_core::register::Value;
use dkvs_proto::page::{Descriptor, Page, PageId, PageIds, total_len};

use super::bulks;
use super::collections::parse;
use super::pages::{Owner, prepare};

/// The work that a server allows on its event loop, for a read and for a batch of changes.
const READ_BUDGET: usize = 96 << 10;
const BATCH_BUDGET: usize = 16 * READ_BUDGET;

/// A value with its pages.
#[derive(Clone)]
struct Stored {
    value: Value,
    pages: PageMap,
}

/// The replies of one proposal, and its costs in bytes.
struct Measured {
    replies: Vec<Reply>,
    read: usize,
    held_max: usize,
    written: usize,
}

/// A source that counts, and refuses work beyond its budget.
struct Meter<'a> {
    pages: &'a PageMap,
    budget: usize,
    spent: Cell<usize>,
    read: Cell<usize>,
    held: Arc<AtomicUsize>,
    held_max: Cell<usize>,
}

/// The bytes of a page, which count as held until they are dropped.
struct Lent(Bytes, Arc<AtomicUsize>);

impl Stored {
    fn flat(collection: &Collection) -> Self {
        let value =
            Value { kind: collection.kind(), bytes: collection.encode_large().unwrap(), expires: None };
        Self { value, pages: PageMap::new() }
    }

    fn paged(collection: &Collection) -> Self {
        let mut value = Self::flat(collection).value;
        let (_, pages) = paginate(&mut value, PageIds::new(0, 0)).unwrap();
        Self { value, pages }
    }

    fn run(&mut self, line: &str) -> Measured {
        self.run_within(&[line], usize::MAX)
    }

    fn run_within(&mut self, lines: &[impl AsRef<str>], budget: usize) -> Measured {
        let meter = Meter {
            pages: &self.pages,
            budget,
            spent: Cell::new(0),
            read: Cell::new(0),
            held: Arc::default(),
            held_max: Cell::new(0),
        };
        let ids = PageIds::new(self.pages.len() as u64, 1);
        let runner = Runner::new(&meter, PageLimits::default(), ids, Some(&self.value));
        let mut slot = Slot::new(Some(self.value.clone()), 0);
        let run = |command: Command| {
            if command.class() == Class::Read {
                runner.read(&command, &mut slot)
            } else {
                runner.change(&command, &mut slot)
            }
        };
        let replies = lines.iter().map(|line| parse(line.as_ref()).unwrap()).map(run).collect();
        self.value = slot.value.unwrap();
        let made = runner.finish(&mut self.value).unwrap_or_default().pages;
        let measured = Measured {
            replies,
            read: meter.read.get(),
            held_max: meter.held_max.get(),
            written: total_len(&made),
        };
        self.pages.extend(made.into_iter().map(|page| (page.id(), page)));
        measured
    }

    fn flattened(&self) -> Value {
        let mut value = self.value.clone();
        flatten(&mut value, &self.pages).unwrap();
        value
    }

    /// The names in each part of a whole scan.
    fn scan(&mut self, name: &str, count: usize) -> Vec<Vec<Bytes>> {
        let mut parts = Vec::new();
        let mut cursor = 0;
        loop {
            let scanned = self.run(&format!("{name} {cursor} COUNT {count}"));
            parts.push(scanned.words());
            let Reply::Items(Shape::Part, items) = &scanned.replies[0] else { return parts };
            let Some(Item::Integer(next)) = items.iter().next() else {
                panic!("a part begins with a cursor")
            };
            cursor = next;
        }
    }
}

impl Measured {
    fn words(&self) -> Vec<Bytes> {
        let [Reply::Items(_, items)] = &self.replies[..] else { panic!("{:?}", self.replies) };
        bulks(items).map(Bytes::copy_from_slice).collect()
    }

    fn has_error(&self) -> bool {
        self.replies.iter().any(|reply| matches!(reply, Reply::Error(_)))
    }
}

impl PageSource for Meter<'_> {
    fn page(&self, id: PageId) -> Option<Page> {
        let bytes = self.pages[&id].bytes().clone();
        self.read.update(|read| read + bytes.len());
        let held = self.held.fetch_add(bytes.len(), Ordering::Relaxed) + bytes.len();
        self.held_max.update(|most| most.max(held));
        Page::read(Bytes::from_owner(Lent(bytes, self.held.clone())))
    }

    fn try_spend(&self, len: usize) -> bool {
        self.spent.update(|spent| spent + len);
        self.spent.get() + self.read.get() <= self.budget
    }
}

impl AsRef<[u8]> for Lent {
    fn as_ref(&self) -> &[u8] {
        &self.0
    }
}

impl Drop for Lent {
    fn drop(&mut self) {
        self.1.fetch_sub(self.0.len(), Ordering::Relaxed);
    }
}

/// A number, filled up to `len` bytes.
fn name(number: usize, len: usize) -> String {
    format!("{number:06}{}", "x".repeat(len - 6))
}

fn names(count: usize, len: usize) -> impl Iterator<Item = Bytes> {
    (0..count).map(move |number| name(number, len).into())
}

fn sorted_set(count: usize, len: usize) -> Collection {
    Collection::SortedSet(names(count, len).zip((0..).map(f64::from)).collect())
}

/// Its values do not fit a server's reply.
fn fat_hash() -> Stored {
    Stored::paged(&Collection::Hash(names(100, 6).zip(names(100, 50_000)).collect()))
}

#[test]
fn only_what_a_reply_shows_counts_against_its_limit() {
    let mut hash = fat_hash();
    assert_eq!(hash.run("HKEYS").words(), Vec::from_iter(names(100, 6)));
    assert_eq!(hash.run("HRANDFIELD 100").words(), Vec::from_iter(names(100, 6)));
    for line in ["HVALS", "HGETALL", "HRANDFIELD 99 WITHVALUES"] {
        assert_eq!(hash.run(line).replies, [Reply::Error(CommandError::ReplyTooLong)], "{line}");
    }
    let mut long_names = Stored::paged(&Collection::Hash(names(100, 50_000).zip(names(100, 6)).collect()));
    assert_eq!(long_names.run("HVALS").words(), Vec::from_iter(names(100, 6)));
    let mut list = Stored::paged(&Collection::List(names(100, 50_000).collect()));
    for line in ["SORT ALPHA DESC LIMIT 2 2", "SORT BY nosort DESC LIMIT 2 2"] {
        assert!(list.run(line).words() == [name(97, 50_000), name(96, 50_000)], "{line}");
    }
}

#[test]
fn short_fields_neither_read_nor_copy_their_long_neighbors() {
    let mut hash = fat_hash();
    let notes = Vec::from_iter((0..200).map(|number| format!("note{number}")));
    for line in [format!("HSET {} 1", notes.join(" 1 ")), format!("HDEL {}", notes.join(" "))] {
        let changed = hash.run(&line);
        assert_eq!(changed.replies, [Reply::Integer(200)]);
        assert!(changed.read + changed.written < 50_000, "{line:.4}");
    }
    assert!(hash.flattened() == fat_hash().flattened());
}

#[test]
fn a_pass_does_not_keep_the_pages_behind_it() {
    let list = Stored::paged(&Collection::List(names(100, 50_000).collect()));
    let table = [
        (list, "LREM 0 absent|LPOS absent RANK -1|LINSERT AFTER absent a|SORT ALPHA LIMIT 0 1"),
        (fat_hash(), "HKEYS|HRANDFIELD 99|HRANDFIELD -999"),
        (Stored::paged(&sorted_set(10_000, 400)), "ZREMRANGEBYRANK 0 3999"),
    ];
    for (mut stored, lines) in table {
        for line in lines.split('|') {
            let passed = stored.run(line);
            assert!(!passed.has_error() && passed.read > 4 << 20, "{line}: {}", passed.read);
            assert!(passed.held_max < 5 << 19, "{line}: {}", passed.held_max);
        }
    }
}

#[test]
fn a_range_removal_leaves_both_halves_right_and_costs_what_is_less() {
    let whole = Stored::paged(&sorted_set(10_000, 8));
    for (line, kept, cost_max) in [
        ("ZREMRANGEBYSCORE 0 9", 10..10_000, 60_000),
        ("ZREMRANGEBYSCORE 0 999", 1_000..10_000, 500_000),
        ("ZREMRANGEBYSCORE 100 inf", 0..100, 20_000),
        ("ZRANGESTORE k k 5000 5099", 5_000..5_100, 20_000),
    ] {
        let mut set = whole.clone();
        let removal = set.run(line);
        assert!(removal.read + removal.written < cost_max, "{line}: {} {}", removal.read, removal.written);
        let kept = Vec::from_iter(kept.map(|number| name(number, 8)));
        assert!(set.run("ZRANGE 0 -1").words() == kept, "{line}");
        let mut by_name = set.scan("ZSCAN", 500).concat();
        by_name.sort();
        assert!(by_name == kept, "{line}");
        assert_eq!(set.run(&format!("ZRANK {}", kept[77])).replies, [Reply::Integer(77)]);
    }
}

#[test]
fn a_range_removal_may_write_more_than_other_changes() {
    let mut set = Stored::paged(&sorted_set(68_000, 470));
    let removal = set.run("ZREMRANGEBYSCORE -inf (34000");
    assert_eq!(removal.replies, [Reply::Integer(34_000)]);
    assert!(removal.written > 16 << 20);
}

#[test]
fn a_pass_with_a_page_miss_names_many_pages_at_once() {
    let set = Stored::paged(&sorted_set(2_000, 100));
    let hash = Stored::paged(&Collection::Hash(names(2_000, 6).zip(names(2_000, 100)).collect()));
    for (stored, line) in [
        (&hash, "HKEYS"),
        (&hash, "HRANDFIELD 500"),
        (&hash, "HSCAN 0 COUNT 1000"),
        (&set, "SORT ALPHA LIMIT 0 1"),
        (&set, "ZREMRANGEBYSCORE 0 200"),
        (&set, "ZREMRANGEBYSCORE 0 1000"),
    ] {
        let owner =
            Owner { value: Some(stored.value.clone()), pages: stored.pages.clone(), ..Owner::default() };
        let fetched = prepare(&owner, |copy| copy.run(&Bytes::new(), &parse(line).unwrap())).fetched;
        assert!(fetched.missed_attempts < 14 && fetched.pages.len() > 100, "{line}");
    }
}

#[test]
fn a_scan_gives_count_elements_in_either_form() {
    let set = Collection::Set(names(300, 20).collect());
    let parts = Stored::paged(&set).scan("SSCAN", 70);
    assert_eq!(Vec::from_iter(parts.iter().map(Vec::len)), [70, 70, 70, 70, 20]);
    assert_eq!(BTreeSet::from_iter(parts.concat()), names(300, 20).collect());
    assert_eq!(Stored::flat(&set).scan("SSCAN", 70), parts);

    for (name_len, part_count) in [(64, 1), (65, 2)] {
        let few = Collection::Set(names(72, name_len).collect());
        assert_eq!(Stored::flat(&few).scan("SSCAN", 50).len(), part_count);
        assert_eq!(Stored::paged(&few).scan("SSCAN", 50).len(), part_count);
    }

    let fat_parts = fat_hash().scan("HSCAN", 1_000_000);
    assert_eq!(Vec::from_iter(fat_parts.iter().map(Vec::len)), [40; 5], "a part ends at 1 MiB");
}

#[test]
fn a_scan_with_a_wrong_count_has_the_released_encoding() {
    assert_eq!(parse("HSCAN 7 COUNT 0").unwrap().encode(), [7, 0, 9, 1, 11, 7][..]);
}

#[test]
fn a_count_that_no_reply_can_hold_is_refused_before_any_work() {
    let refused = Stored::paged(&sorted_set(500, 8)).run_within(&["ZRANDMEMBER -2000000000"], 1_000);
    assert_eq!((refused.replies, refused.read), (vec![Reply::Error(CommandError::ReplyTooLong)], 0));
}

#[test]
fn work_that_no_pages_show_is_refused_beyond_the_budget() {
    let many = " 1".repeat(2_000);
    let hash = Collection::Hash(names(1, 6).zip(names(1, 30_000)).collect());
    let set = Collection::Set(names(4, 900).collect());
    let list = Collection::List(names(1_000, 6).collect());
    let sorted = sorted_set(4, 8);
    for (collection, line) in [
        (&hash, format!("HMGET{many}")),
        (&hash, format!("HMGET{}", " 000000".repeat(60))),
        (&hash, format!("HSET{many}")),
        (&hash, format!("HDEL{many}")),
        (&hash, "HRANDFIELD -100000".into()),
        (&hash, "HRANDFIELD -60 WITHVALUES".into()),
        (&set, format!("SMISMEMBER{many}")),
        (&set, format!("SADD{many}")),
        (&set, format!("SSCAN 0 MATCH *{}y", "x".repeat(400))),
        (&set, format!("SUNIONSTORE{}", " k".repeat(100))),
        (&list, format!("RPUSH{many}")),
        (&list, "SORT LIMIT 0 1".into()),
        (&sorted, format!("ZMSCORE{many}")),
        (&sorted, format!("ZADD{many}")),
    ] {
        for mut stored in [Stored::flat(collection), Stored::paged(collection)] {
            let refused = stored.run_within(&[&line], READ_BUDGET);
            assert!(refused.replies == [Reply::Error(CommandError::TooMuchWork)], "{line:.30}");
        }
    }
    let mut bits = Stored { value: Value::string(Bytes::from(vec![0; 1 << 20])), pages: PageMap::new() };
    let counted = bits.run_within(&["BITCOUNT 0 9", "BITCOUNT"], READ_BUDGET);
    assert_eq!(counted.replies, [Reply::Integer(0), Reply::Error(CommandError::TooMuchWork)]);
}

#[test]
fn ordinary_commands_stay_well_within_the_budget() {
    let mut set = Stored::paged(&sorted_set(20_000, 20));
    let batch = Vec::from_iter((0..32).map(|number| format!("ZINCRBY 7777 {}", name(number * 601, 20))));
    assert!(!set.run_within(&batch, BATCH_BUDGET / 2).has_error());
    for line in ["ZRANGE 0 599 WITHSCORES", "ZSCAN 0 MATCH *7* COUNT 100", "ZRANDMEMBER 10"] {
        assert!(!set.run_within(&[line], READ_BUDGET / 2).has_error(), "{line}");
    }
}

#[test]
fn a_sample_of_too_many_leaves_is_refused_before_it_reads_one() {
    // A tree of 500 MB, whose leaves are all the same page.
    let mut hash = Stored::paged(&Collection::Hash(vec![("field".into(), vec![b'v'; 1_000_000].into())]));
    let one_leaf = Descriptor::of(&hash.value).unwrap();
    let root = Page::new(PageIds::new(1, 1).next(1), &vec![one_leaf.root.encode(); 500]);
    hash.value.bytes = Descriptor { root: root.as_child(), ..one_leaf }.encode();
    hash.pages.insert(root.id(), root);

    assert!(!hash.run("HRANDFIELD 10").has_error());
    let refused = hash.run("HRANDFIELD 400");
    assert_eq!(refused.replies, [Reply::Error(CommandError::ReadTooLarge)]);
    assert!(refused.read < 100_000, "it has read {} bytes", refused.read);
}
