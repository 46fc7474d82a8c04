//! Paged collections answer as flat ones do, and their changes cost what they touch.

use std::collections::BTreeSet;
use std::sync::Arc;

use dkvs_commands::transaction::{AttemptPages, FetchedPages, WorkingCopy};
use dkvs_commands::transaction::{Runner, flatten, paginate};
use dkvs_commands::tree::{PageLimits, PageMap};
use dkvs_commands::{Class, Collection, Command, CommandError, Item, Reply, Shape, Slot};
use dkvs_core::register::Value;
use dkvs_proto::page::{Descriptor, Page, PageIds, reachable, total_len};
use proptest::prelude::*;
use proptest::sample::select;

use super::bulks;
use super::collections::parse;

/// A register with all pages that it has ever had.
#[derive(Clone, Default)]
pub(super) struct Owner {
    pub(super) value: Option<Value>,
    pub(super) pages: PageMap,
    pub(super) limits: PageLimits,
    pub(super) proposals: u64,
    /// The bytes of the last proposal's pages.
    pub(super) written: usize,
}

impl Owner {
    pub(super) fn with(collection: &Collection) -> Self {
        let mut value =
            Value { kind: collection.kind(), bytes: collection.encode_large().unwrap(), expires: None };
        let (_, pages) = paginate(&mut value, PageIds::new(1, u64::MAX)).unwrap();
        Self { value: Some(value), pages, ..Self::default() }
    }

    pub(super) fn run(&mut self, command: &Command) -> Reply {
        self.proposals += 1;
        let runner =
            Runner::new(&self.pages, self.limits, PageIds::new(self.proposals, 0), self.value.as_ref());
        let mut slot = Slot::new(self.value.take(), 0);
        let reply = if command.class() == Class::Read {
            runner.read(command, &mut slot)
        } else {
            runner.change(command, &mut slot)
        };
        let delta = slot.value.as_mut().and_then(|value| runner.finish(value)).unwrap_or_default();
        self.written = total_len(&delta.pages);
        for page in delta.pages {
            assert!(
                page.children().all(|child| self.pages[&child.id].as_child() == child),
                "children come first"
            );
            assert!(self.pages.insert(page.id(), Page::read(page.bytes().clone()).unwrap()).is_none());
        }
        self.value = slot.value;
        reply
    }

    pub(super) fn ask(&mut self, line: &str) -> Reply {
        self.run(&parse(line).unwrap())
    }

    fn flat(&self) -> Option<Value> {
        let mut value = self.value.clone()?;
        flatten(&mut value, &self.pages).unwrap();
        assert_eq!(self.value.as_ref().map(Descriptor::flat_len_of), Some(value.bytes.len()));
        Some(value)
    }
}

/// The end of a transaction whose client began without pages.
pub(super) struct Prepared<T> {
    pub(super) result: T,
    pub(super) commit: Command,
    pub(super) fetched: FetchedPages,
}

pub(super) fn prepare<T>(owner: &Owner, code: impl Fn(&mut WorkingCopy<'_>) -> T) -> Prepared<T> {
    let mut fetched = FetchedPages::default();
    loop {
        let pages = AttemptPages::new(fetched.clone(), None, PageIds::new(owner.proposals, 1), owner.limits);
        let mut copy = WorkingCopy::of_register(Slot::new(owner.value.clone(), 0), &pages);
        let result = code(&mut copy);
        let miss = match copy.finish() {
            Ok(finished) => {
                let (slot, changes) = finished.unwrap();
                let commit = Command::decode(&changes.into_commit(&slot).encode()).unwrap();
                return Prepared { result, commit, fetched };
            }
            Err(miss) => miss,
        };
        fetched.missed_attempts += 1;
        for id in miss.ids {
            fetched.len += owner.pages[&id].bytes().len();
            Arc::make_mut(&mut fetched.pages).insert(id, owner.pages[&id].clone());
        }
    }
}

pub(super) fn names(count: u32) -> impl Iterator<Item = bytes::Bytes> {
    (0..count).map(|number| format!("element:{number:012}").into())
}

/// For each kind, commands in which `_` is a number and `$` a name.
const PATTERNS: [&str; 5] = [
    "HSET $ _ $ _ $ _ $ $|HSET $ _|HSETNX $ _|HDEL $ $ $|HINCRBY $ _|HMGET $ $|HGETALL|HVALS|HRANDFIELD 99|\
     HSCAN 5 MATCH *1*",
    "LPUSH $ $ $ $|RPUSH $ $ $ $ $|LINSERT AFTER $ $|LSET _ $|LREM _ $|LTRIM _ -2|RPOP _|LPOP|RPOPLPUSH k k|LRANGE _ _|\
     LPOS $ RANK _ COUNT 0 MAXLEN 9|LINDEX _|SORT ALPHA|PEXPIRE 9",
    "SADD $ $ $ $ $|SADD $ $|SREM $ $ $|SMISMEMBER $ $|SINTERSTORE k k k|SMEMBERS|SORT BY nosort|SCARD|GET|LLEN",
    "ZADD _ $ _ $ _ $ 0 $ -0 $|ZADD GT _ $ inf $|ZINCRBY _ $|ZREM $ $|ZPOPMAX|ZREVRANK $|ZREMRANGEBYSCORE _ (0|\
     ZSCORE $|ZRANGE _ _ BYSCORE REV WITHSCORES|ZRANGESTORE k k 1 -1|ZCOUNT (_ inf|ZRANGEBYLEX [$ +|ZSCAN 0",
    "XADD * $ $|XADD * f _|XADD _-* f v|XADD MAXLEN 12 * f v|XDEL _-_ _|XREVRANGE _ _ COUNT 3|XGROUP CREATE g _|\
     XGROUP CREATE h_ 0|XGROUP DESTROY h_|XGROUP SETID g _|XGROUP DELCONSUMER g c_|XACK g _-_ 6-_|XTRIM MINID _|\
     XREADGROUP GROUP g c_ COUNT _ STREAMS k >|XREADGROUP GROUP g c_ STREAMS k _|XAUTOCLAIM g c_ 0 _ COUNT 2|\
     XCLAIM g $ 0 _-_ FORCE|XPENDING g|XPENDING g - + 9 c_|XINFO STREAM FULL",
];

fn commands() -> impl Strategy<Value = Vec<Command>> {
    select(&PATTERNS[..]).prop_flat_map(|patterns| {
        let command = (select(Vec::from_iter(patterns.split('|'))), prop::collection::vec((-6..7, 0..40), 5));
        let command = command.prop_filter_map("it parses", |(pattern, words)| {
            let name = |number| match number {
                0 => "''".to_owned(),
                1 => "long".repeat(300),
                ..20 => number.to_string(),
                _ => format!("n{number}"),
            };
            let fill = |line: String, (number, named): (i32, i32)| {
                line.replacen('_', &number.to_string(), 1).replacen('$', &name(named), 1)
            };
            parse(&words.into_iter().fold(pattern.to_owned(), fill)).ok()
        });
        prop::collection::vec(command, 120)
    })
}

proptest! {
    #![proptest_config(ProptestConfig::with_cases(150))]

    #[test]
    #[ignore = "second tier"]
    fn servers_and_transactions_answer_as_on_a_flat_value(commands in commands(), entries_max in 2..6_usize) {
        let limits = PageLimits { flat_len_max: 60, entries_max, ..PageLimits::default() };
        let mut server = Owner { limits, ..Owner::default() };
        let mut committer = server.clone();
        let mut flat = Slot::new(None, 0);
        for commands in commands.chunks(3) {
            let replies: Vec<_> = commands.iter().map(|command| command.run(&mut flat)).collect();
            prop_assert_eq!(&Vec::from_iter(commands.iter().map(|command| server.run(command))), &replies);
            prop_assert_eq!(&server.flat(), &flat.value);

            let prepared = prepare(&committer, |copy| {
                Vec::from_iter(commands.iter().map(|command| copy.run(&bytes::Bytes::new(), command)))
            });
            prop_assert!(!matches!(committer.run(&prepared.commit), Reply::Error(_)));
            prop_assert_eq!(&prepared.result, &replies);
            prop_assert_eq!(&committer.flat(), &flat.value);
        }
    }

    #[test]
    fn a_descriptor_that_does_not_fit_its_pages_causes_no_panic(
        commands in commands(),
        kind in select(vec![2, 3, 4, 5, 7]),
        count in 0..99_usize,
    ) {
        let mut owner = Owner::with(&Collection::SortedSet(names(40).zip((0..).map(f64::from)).collect()));
        let value = owner.value.as_mut().unwrap();
        let mut descriptor = Descriptor::of(value).unwrap();
        descriptor.root.count = count;
        value.bytes = descriptor.encode();
        value.kind.0 = kind;
        for command in &commands {
            let mut owner = owner.clone();
            let before = owner.value.clone();
            prop_assert!(!matches!(owner.run(command), Reply::Error(_)) || owner.value == before);
        }
    }
}

#[test]
fn a_change_writes_only_the_paths_that_it_touches() {
    let list = Collection::List(names(50_000).collect());
    let hash = Collection::Hash(names(50_000).zip(names(50_000)).collect());
    let sorted = Collection::SortedSet(names(50_000).zip((0..).map(f64::from)).collect());
    for (collection, line, paths) in [
        (&list, "LPUSH a", 1),
        (&list, "LTRIM 9999 39999", 2),
        (&hash, "HSET a b", 1),
        (&sorted, "ZADD 7 a", 2),
    ] {
        let mut owner = Owner::with(collection);
        owner.ask(line);
        assert!((1..paths * 4_500).contains(&owner.written), "{line}: {}", owner.written);
    }
    let mut owner = Owner::with(&hash);
    let before = owner.value.clone();
    owner.ask("HSET element:000000000007 element:000000000007");
    assert_eq!(owner.value, before);
}

#[test]
fn a_shrinking_set_gives_up_its_pages_and_ends_flat() {
    let mut owner = Owner::with(&Collection::Set(names(5_000).collect()));
    let mut popped = BTreeSet::new();
    for seed in 0..499 {
        let reply = owner.run(&parse("SPOP 10").unwrap().seeded(seed));
        let Reply::Items(_, members) = &reply else { panic!("{reply:?}") };
        assert!(bulks(members).all(|member| popped.insert(member.to_vec())), "no member is popped twice");
        if seed == 470 {
            let root = Descriptor::root_of(owner.value.as_ref()).unwrap();
            assert!(reachable(root, &mut owner.pages.clone()).len() < 40);
        }
    }
    assert_eq!(owner.value, owner.flat());
    assert_eq!(owner.ask("SCARD"), Reply::Integer(10));
}

#[test]
fn a_scan_in_parts_returns_each_lasting_member_once() {
    let mut owner = Owner::with(&Collection::Set(names(50_000).collect()));
    let mut found = Vec::new();
    let mut cursor = 0;
    for part in 0.. {
        let Reply::Items(shape, items) = owner.ask(&format!("SSCAN {cursor} MATCH element*")) else {
            panic!()
        };
        found.extend(bulks(&items).map(<[u8]>::to_vec));
        owner.ask(&format!("SADD new{part}"));
        let (Shape::Part, Some(Item::Integer(next))) = (shape, items.iter().next()) else { break };
        cursor = next;
    }
    found.sort();
    assert!(cursor > 0 && names(50_000).eq(found));
}

#[test]
fn limits_refuse_a_command_and_change_nothing() {
    let long = bytes::Bytes::from(vec![b'x'; 900]);
    let mut owner =
        Owner::with(&Collection::List([long, "a".into()].into_iter().cycle().take(40_000).collect()));
    owner.limits.collection_len_max = 1 << 20;
    let before = owner.value.clone();
    assert_eq!(owner.ask("LPUSH a"), Reply::Error(CommandError::CollectionFull));
    assert_eq!(owner.ask("LREM 0 a"), Reply::Error(CommandError::ChangeTooLarge));
    assert_eq!(owner.ask("LRANGE 0 -1"), Reply::Error(CommandError::ReplyTooLong));
    assert_eq!(owner.run(&Command::Fetch), Reply::Error(CommandError::TooLongToFetch));
    assert_eq!(owner.value, before);
    let all = prepare(&owner, |copy| copy.run(&bytes::Bytes::new(), &parse("LRANGE 0 -1").unwrap())).result;
    assert!(all.carried_len() > 18_000_000);
    assert_eq!(owner.ask("LREM 1 a"), Reply::Integer(1), "a full collection may shrink");
}
