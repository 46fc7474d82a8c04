//! Bundles answer as separate values do, and their commits cost what they touch.

use std::collections::BTreeMap;
use std::sync::Arc;

use bytes::Bytes;
use dkvs_commands::transaction::{
    AttemptPages, FetchedPages, KeyRecord, LogCache, WorkingCopy, describe_bundle,
};
use dkvs_commands::tree::{PageLimits, TreeBuilder};
use dkvs_commands::{Command, CommandError, Reply, Slot};
use dkvs_core::register::state::{EXPIRY_GRACE_MS, Reading};
use dkvs_core::register::{Kind, Value};
use dkvs_proto::page::{Child, Descriptor, Page, PageIds, key_of};
use proptest::prelude::*;
use proptest::sample::select;

use super::collections::parse;
use super::pages::Owner;

/// A front end that begins each batch without pages. It logs nothing, unless a test sets the length of a lap.
pub(super) struct Database {
    pub(super) owner: Owner,
    pub(super) now: u64,
    timekeeper: u64,
    /// Of the last batch.
    pub(super) fetched: FetchedPages,
    pub(super) logs: LogCache,
}

impl Default for Database {
    fn default() -> Self {
        let owner = Owner { limits: PageLimits { lap_len: 0, ..PageLimits::default() }, ..Owner::default() };
        Self { owner, now: 0, timekeeper: 0, fetched: FetchedPages::default(), logs: LogCache::default() }
    }
}

impl Database {
    pub(super) fn clock(&self) -> Reading {
        Reading { now: self.now, earliest: self.now, timekeeper: self.timekeeper + 1 }
    }

    fn try_batch<T>(&mut self, code: impl Fn(&mut WorkingCopy<'_>) -> T) -> Result<T, CommandError> {
        let clock = self.clock();
        let Self { owner, fetched, logs, .. } = self;
        *fetched = FetchedPages::default();
        loop {
            let ids = PageIds::new(clock.now, owner.proposals + 1);
            let pages =
                AttemptPages::new(fetched.clone(), None, ids, owner.limits).with_logs(logs.clone(), 0);
            let mut bundle = WorkingCopy::of_bundle(owner.value.clone(), clock, &pages);
            bundle.purge()?;
            bundle.savepoint();
            let result = code(&mut bundle);
            let capacity = bundle.check_capacity();
            match bundle.finish() {
                Ok(Err(error)) => return Err(error),
                Ok(Ok((slot, _))) if !slot.is_changed => return Ok(result),
                Ok(Ok((slot, changes))) => {
                    capacity?;
                    let reply = owner.run(&Command::decode(&changes.into_commit(&slot).encode()).unwrap());
                    return if let Reply::Error(error) = reply { Err(error) } else { Ok(result) };
                }
                Err(miss) => {
                    fetched.missed_attempts += 1;
                    for id in miss.ids {
                        fetched.len += owner.pages[&id].bytes().len();
                        Arc::make_mut(&mut fetched.pages).insert(id, owner.pages[&id].clone());
                    }
                }
            }
        }
    }

    pub(super) fn batch<T>(&mut self, code: impl Fn(&mut WorkingCopy<'_>) -> T) -> T {
        self.try_batch(code).unwrap()
    }

    pub(super) fn ask(&mut self, key: &str, line: &str) -> Reply {
        self.batch(|bundle| run(bundle, key, line))
    }

    pub(super) fn fill(&mut self, count: usize, line: &str) {
        self.batch(|bundle| (0..count).for_each(|number| _ = run(bundle, &format!("job:{number}"), line)));
    }

    fn entries(&self) -> usize {
        self.owner.value.as_ref().and_then(Descriptor::of).map_or(0, |descriptor| descriptor.root.count)
    }
}

fn name(key: &str) -> Bytes {
    key.to_owned().into()
}

pub(super) fn run(bundle: &mut WorkingCopy<'_>, key: &str, line: &str) -> Reply {
    bundle.run(&name(key), &parse(line).unwrap())
}

pub(super) fn list(bundle: &mut WorkingCopy<'_>) -> Vec<Bytes> {
    let mut names = Vec::new();
    let mut cursor = 0;
    loop {
        let visit = |name: &[u8], _| {
            names.push(Bytes::copy_from_slice(name));
            true
        };
        cursor = bundle.scan(cursor, 3, visit).unwrap();
        if cursor == 0 {
            names.sort();
            return names;
        }
    }
}

/// A line, its key, and a second key.
pub(super) type Step = (&'static str, usize, usize);

/// Lower case is for what is no command on one key.
const LINES: &str = "RPUSH a b c d e f|RPUSH g h i|LPOP 2|LRANGE 0 -1|LRANGE 0 -1|SET v|SET v PX 3|PEXPIRE 2|\
    PERSIST|PTTL|DEL|SETRANGE 99 x|GET|ZADD 1 a 2 b 3 c|ZPOPMIN|rename|copy|list|watch|flush";

pub(super) fn step_in_bundle(bundle: &mut WorkingCopy<'_>, &(line, key, other): &Step) -> String {
    let [from, to] = [key, other].map(|number| name(&format!("k{number}")));
    match line {
        "list" => return format!("{:?}", list(bundle)),
        "rename" => bundle.rename(&from, &to).unwrap(),
        "copy" => bundle.copy(&from, &to).unwrap(),
        "watch" => _ = bundle.revision(&from).unwrap(),
        "flush" if key == 0 => bundle.flush(),
        "flush" => {}
        _ => return format!("{:?}", bundle.run(&from, &parse(line).unwrap())),
    }
    String::new()
}

fn step_in_model(model: &mut BTreeMap<Bytes, Value>, &(line, key, other): &Step, now: u64) -> String {
    let [from, to] = [key, other].map(|number| name(&format!("k{number}")));
    match line {
        "list" => return format!("{:?}", model.keys()),
        "rename" => _ = model.remove(&from).map(|value| model.insert(to, value)),
        "copy" => _ = model.get(&from).cloned().map(|value| model.insert(to, value)),
        "flush" if key == 0 => model.clear(),
        "flush" | "watch" => {}
        _ => {
            let mut slot = Slot::new(model.remove(&from), now);
            let reply = parse(line).unwrap().run(&mut slot);
            model.extend(slot.value.map(|value| (from, value)));
            return format!("{reply:?}");
        }
    }
    String::new()
}

/// Batches of transactions, each with whether it is rolled back.
pub(super) fn batches() -> impl Strategy<Value = Vec<Vec<(Vec<Step>, bool)>>> {
    let step = (select(Vec::from_iter(LINES.split('|'))), 0..16_usize, 0..16_usize);
    let transaction = (prop::collection::vec(step, 1..6), prop::bool::weighted(0.2));
    prop::collection::vec(prop::collection::vec(transaction, 1..4), 30)
}

proptest! {
    #![proptest_config(ProptestConfig::with_cases(32))]

    #[test]
    fn a_bundle_answers_like_a_map_of_values(
        batches in batches(), entries_max in 2..6_usize, lap_len in select(vec![0, 300, 2_000, 20_000]),
    ) {
        let mut database = Database::default();
        database.owner.limits = PageLimits { flat_len_max: 30, entries_max, lap_len, ..PageLimits::default() };
        let mut model = BTreeMap::<Bytes, Value>::new();
        for batch in batches {
            database.now += 1;
            model.retain(|_, value| value.expires.is_none_or(|expires| expires >= database.now));
            let mut expected = Vec::new();
            for (steps, is_undone) in &batch {
                let mut after = model.clone();
                expected.extend(steps.iter().map(|step| step_in_model(&mut after, step, database.now)));
                if !is_undone {
                    model = after;
                }
            }
            let replies = database.batch(|bundle| {
                let mut replies = Vec::new();
                for (steps, is_undone) in &batch {
                    bundle.savepoint();
                    replies.extend(steps.iter().map(|step| step_in_bundle(bundle, step)));
                    if *is_undone {
                        bundle.roll_back();
                    }
                }
                replies
            });
            prop_assert_eq!(replies, expected);
            prop_assert_eq!(database.batch(|bundle| bundle.count().unwrap()), model.len() as u64);
        }
    }
}

#[test]
fn a_change_among_many_keys_reads_and_writes_one_path() {
    let mut database = Database::default();
    database.fill(10_000, "SET value");
    let before = database.owner.pages.len();
    assert_eq!(database.ask("job:7777", "APPEND s"), Reply::Integer(6));
    assert!(database.owner.pages.len() - before <= 6);
    assert!(database.fetched.missed_attempts <= 5, "{}", database.fetched.missed_attempts);
}

#[test]
fn expired_keys_go_in_chunks_and_leave_nothing() {
    let mut database = Database::default();
    database.fill(600, "SET value PX 5");
    database.now = 1_000;
    assert_eq!(database.batch(|bundle| (bundle.count(), list(bundle))), (Ok(0), Vec::new()));
    assert_eq!(database.entries(), 2 * (600 - 256));
    database.batch(|_| ());
    database.batch(|_| ());
    assert_eq!(database.owner.value, None);
}

#[test]
fn another_clock_gives_an_expiry_its_grace_and_an_expired_key_never_returns() {
    let mut database = Database::default();
    database.ask("lock", "SET me PX 10");
    database.timekeeper += 1;
    for (now, exists) in [(10 + EXPIRY_GRACE_MS, 1), (11 + EXPIRY_GRACE_MS, 0), (0, 0)] {
        database.now = now;
        assert_eq!(database.ask("lock", "EXISTS"), Reply::Integer(exists), "at {now}");
    }
}

#[test]
fn only_a_write_changes_a_revision_and_asking_for_one_writes_nothing() {
    let mut database = Database::default();
    let revision = |database: &mut Database| database.batch(|bundle| bundle.revision(&name("k")).unwrap());
    assert_eq!(revision(&mut database), None);
    assert_eq!(database.owner.value, None);

    database.ask("k", "SET v");
    let first = revision(&mut database).unwrap();
    database.ask("k", "GET");
    database.ask("other", "SET v");
    assert_eq!(revision(&mut database), Some(first));
    database.ask("k", "SET v");
    assert_ne!(revision(&mut database).unwrap(), first);
    database.ask("k", "DEL");
    assert_eq!(revision(&mut database), None);
}

#[test]
fn a_full_bundle_takes_no_new_work_but_lets_jobs_finish() {
    let mut database = Database::default();
    database.owner.limits.collection_len_max = 20_000;
    database.ask("job", "HSET data x");
    let mut attempt = |lines: &[(&str, &str)]| {
        database.try_batch(|bundle| lines.iter().for_each(|(key, line)| _ = run(bundle, key, line)))
    };
    let push = format!("RPUSH {}", "x".repeat(200));
    assert_eq!((0..200).try_for_each(|_| attempt(&[("wait", &push)])), Err(CommandError::BundleFull));
    assert_eq!(attempt(&[("wait", "LPOP"), ("active", &push)]), Ok(()));
    assert_eq!(attempt(&[("lock", "SET me PX 99"), ("job", "HSET started 1")]), Ok(()));
    assert_eq!(attempt(&[("unacked", "ZADD 1 job")]), Ok(()));
    let beyond_reserve = format!("HSET result {}", "x".repeat(2_000));
    assert_eq!(attempt(&[("job", &beyond_reserve)]), Err(CommandError::BundleFull));
    assert_eq!(attempt(&[("wait", "LPOP 9"), ("job", "DEL")]), Ok(()));
    assert_eq!(attempt(&[("wait", &push)]), Ok(()));
}

/// A bundle of lists with 512 MiB each. Only their roots exist, and no test reads further.
fn with_huge_lists(count: usize) -> Database {
    let mut ids = PageIds::new(1, u64::MAX);
    let mut pages = Vec::new();
    let mut entries = Vec::from_iter((0..count).map(|number| {
        let leaf = Child { key: 0, id: ids.next(0), count: 1, len: 512 << 20 };
        pages.push(Page::new(ids.next(1), &[leaf.encode()]));
        let root = pages[number].as_child();
        let bytes =
            Descriptor { root, flat_len: root.len, insertions: 0, garbage: 0, generation: 0 }.encode();
        let value = Value { kind: Kind::LIST, bytes, expires: None };
        KeyRecord { value, revision: 1, timekeeper: 0 }.encode(format!("list:{number}").as_bytes())
    }));
    entries.sort_by_key(|entry| key_of(entry));
    let mut directory = TreeBuilder::for_directory(ids, 1 << 20);
    pages.extend(entries.into_iter().flat_map(|entry| directory.push(entry)).flatten());
    let (root, batches) = directory.into_root().unwrap();
    let pages =
        pages.into_iter().chain(batches.into_iter().flatten()).map(|page| (page.id(), page)).collect();
    let value = Some(describe_bundle(root, count as u64, dkvs_commands::EventFlags::default()));
    let mut database = Database::default();
    (database.owner.value, database.owner.pages) = (value, pages);
    database
}

#[test]
fn a_bundle_keeps_its_exact_size_from_32_gib_down_to_nothing() {
    let mut database = with_huge_lists(64);
    for left in (1..64).rev() {
        assert_eq!(database.ask(&format!("list:{left}"), "DEL"), Reply::Integer(1));
        assert_eq!(database.ask("list:0", "LLEN"), Reply::Integer(1));
        let len = Descriptor::flat_len_of(database.owner.value.as_ref().unwrap());
        assert_eq!((len >> 20, database.entries()), (left * 512, left));
    }
}

#[test]
fn a_nearly_full_bundle_keeps_a_reserve_for_jobs_and_locks() {
    let attempt = |lists, line| with_huge_lists(lists).try_batch(|bundle| run(bundle, "key", line)).is_ok();
    let lines = ["RPUSH job", "ZADD 1 job", "SET lock PX 9"];
    for (lists, taken) in
        [(59, [true; 3]), (60, [false, true, true]), (62, [false, false, true]), (64, [false; 3])]
    {
        assert_eq!(lines.map(|line| attempt(lists, line)), taken, "{lists} lists");
    }
}

#[test]
fn a_long_transaction_keeps_the_pages_that_its_rollback_needs() {
    let mut database = Database::default();
    database.batch(|bundle| {
        for value in ["kept", "undone"] {
            bundle.savepoint();
            for number in 0..1_200 {
                run(bundle, "h", &format!("HSET {number} {value}"));
            }
        }
        bundle.roll_back();
    });
    assert_eq!(database.ask("h", "HGET 7"), Reply::Bulk("kept".into()));
}

#[test]
fn an_intersection_or_difference_reads_little_of_a_much_larger_set() {
    let mut database = Database::default();
    let members = String::from_iter((0..5_000).map(|number| format!(" {number} m{number}")));
    database.ask("large", &format!("ZADD{members}"));
    database.ask("small", "SADD m7 m4000 other");
    for (command, keys, member, score) in
        [("zinterstore", "large small", "m4000", 4_001.0), ("zdiffstore", "small large", "other", 1.0)]
    {
        let arguments = Vec::from_iter(format!("result 2 {keys}").split(' ').map(name));
        let count = database.batch(|bundle| bundle.run_across(command.as_bytes(), &arguments).unwrap().0);
        assert_eq!(count, Reply::Integer(if member == "other" { 1 } else { 2 }));
        assert!(database.fetched.len < 100 << 10, "{}", database.fetched.len);
        assert_eq!(database.ask("result", &format!("ZSCORE {member}")), Reply::Double(f64::into(score)));
    }
}

#[test]
fn scores_are_added_in_the_order_of_the_full_sets() {
    let mut database = Database::default();
    let members = String::from_iter((0..500).map(|number| format!(" {number} m{number}")));
    database.ask("large", &format!("ZADD{members}"));
    database.ask("one", "ZADD inf m5");
    database.ask("two", "ZADD -inf m5 1 other");
    let arguments = ["result", "3", "one", "large", "two"].map(name);
    database.batch(|bundle| bundle.run_across(b"zinterstore", &arguments).unwrap().0);
    assert_eq!(database.ask("result", "ZSCORE m5"), Reply::Double(5.0.into()));
}

#[test]
fn a_full_bundle_refuses_the_producers_of_a_stream_but_not_its_consumers() {
    let mut database = Database::default();
    database.owner.limits.collection_len_max = 20_000;
    database.ask("other", &format!("SET {}", "x".repeat(10_000)));
    database.ask("s", "XGROUP CREATE g 0 MKSTREAM");
    let mut attempt = |line| database.try_batch(|bundle| _ = run(bundle, "s", line));
    assert_eq!((0..999).try_for_each(|_| attempt("XADD * f v")), Err(CommandError::BundleFull));
    assert_eq!(attempt("XREADGROUP GROUP g c COUNT 2 STREAMS s >"), Ok(()));
    assert_eq!(attempt("XADD MAXLEN 9 * f v"), Ok(()));
}

#[test]
fn commands_on_names_neither_read_nor_write_long_strings() {
    let mut database = Database::default();
    database.fill(20, "SETRANGE 99999 x");
    let works: [fn(&mut WorkingCopy<'_>); 6] = [
        |bundle| assert!(list(bundle).len() == 20 || bundle.has_missed()),
        |bundle| _ = run(bundle, "job:1", "PEXPIRE 9"),
        |bundle| _ = run(bundle, "job:2", "STRLEN"),
        |bundle| _ = run(bundle, "job:3", "DEL"),
        |bundle| _ = run(bundle, "job:4", "SET short"),
        |bundle| bundle.rename(&name("job:5"), &name("other")).unwrap(),
    ];
    for work in works {
        database.owner.written = 0;
        database.batch(work);
        assert!(database.fetched.len < 4_000 && database.owner.written < 4_000);
    }
    assert_eq!(database.ask("other", "GETRANGE -2 -1"), Reply::Bulk("\0x".into()));
}
