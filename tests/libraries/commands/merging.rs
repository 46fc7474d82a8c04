//! Laws of keys that merge, under random commands.

use bytes::Bytes;
use dkvs_commands::{Command, CommandError, MergingRunner, Reply, Slot};
use dkvs_core::causal::hlc::{Hlc, WallMs};
use dkvs_core::causal::record::Record;
use dkvs_core::causal::version::{Actor, Dot, VersionVector};
use dkvs_core::merging::Editor;
use dkvs_core::register::{Kind, Value};
use proptest::collection::vec;
use proptest::prelude::*;
use proptest::sample::select;

/// Commands are 10 ms apart, so none runs in the last millisecond of these TTLs.
const LINES: &str = "GET; SET 10; SET text; SET 7 PX 25; DEL; TYPE; INCR; DECRBY 5; INCRBY 9223372036854775800; \
    PEXPIRE 15; PEXPIRE 95; PEXPIRE 45 NX; PEXPIRE 55 GT; PEXPIRE 0; PERSIST; PTTL; GETEX PX 35; STRLEN; \
    HSET b 1 a x; HSET c 2 c 3; HINCRBY b 2; HINCRBY a 1; HINCRBY d -1; HDEL b; HDEL a c d; HGETALL; \
    SADD b a; SADD 10 9; SADD a a; SREM a; SREM b 9 10; SMEMBERS; \
    ZADD 2 a 1 b; ZADD CH -0.5 a; ZREM b; ZREMRANGEBYSCORE 0 1; ZREMRANGEBYRANK 0 0; ZRANGE 0 -1 WITHSCORES";

#[derive(Clone, Default)]
struct Coordinator {
    number: u64,
    events: u64,
    record: Record,
}

impl Coordinator {
    fn run(&mut self, line: &str, now: WallMs) -> Reply {
        self.run_command(&command(line), now)
    }

    fn run_command(&mut self, command: &Command, now: WallMs) -> Reply {
        let mut next_dot = |_: &VersionVector| {
            self.events += 1;
            Dot { actor: Actor { incarnation: self.number, epoch: 1 }, counter: self.events }
        };
        MergingRunner::new(Editor::new(&mut self.record, now, Hlc::from_bits(now), &mut next_dot))
            .run(command)
    }
}

fn command(line: &str) -> Command {
    let words = Vec::from_iter(line.split(' ').map(|word| Bytes::from(word.to_owned())));
    Command::parse(&words[0], &words[1..]).unwrap()
}

fn line() -> impl Strategy<Value = &'static str> {
    select(Vec::from_iter(LINES.split("; ")))
}

/// Like a register, except that merges may have taken a sum beyond 64 bits.
fn run_on_sum(command: &Command, slot: &mut Slot) -> Reply {
    let string = slot.value.as_ref().filter(|value| value.kind == Kind::STRING);
    let digits = string.and_then(|string| std::str::from_utf8(&string.bytes).ok());
    let (Command::Add { by, .. }, Some(Ok(sum))) = (command, digits.map(str::parse::<i128>)) else {
        return command.run(slot);
    };
    let Ok(sum) = i64::try_from(sum + i128::from(*by)) else { return Reply::Error(CommandError::Overflow) };
    slot.value.as_mut().unwrap().bytes = sum.to_string().into();
    Reply::Integer(sum)
}

fn shown(record: &Record, now: WallMs) -> Option<Value> {
    let mut reader = Coordinator { record: record.clone(), ..Coordinator::default() };
    let Reply::Whole(value) = reader.run_command(&Command::Fetch, now) else { panic!("{record:?}") };
    value
}

fn merged(one: &Record, other: &Record) -> Record {
    let mut both = one.clone();
    both.merge(other);
    both
}

#[test]
fn an_import_creates_a_collection_but_replaces_none() {
    let mut saved = Slot::new(None, 1_000);
    command("SADD old").run(&mut saved);
    let create = Command::Create(saved.value.clone());
    let mut coordinator = Coordinator::default();
    assert_eq!(coordinator.run_command(&create, 1_000), Reply::Integer(1));
    assert_eq!(shown(&coordinator.record, 1_000), saved.value);

    coordinator.run("SADD new", 1_010);
    assert_eq!(coordinator.run_command(&create, 1_020), Reply::Integer(0));
    assert_eq!(coordinator.run("SCARD", 1_030), Reply::Integer(2));
}

#[test]
fn a_new_counter_does_not_bring_back_a_string_that_an_expired_set_has_hidden() {
    let [mut with_string, mut with_set] =
        [1, 2].map(|number| Coordinator { number, ..Coordinator::default() });
    with_string.run("SET text PX 500", 1_000);
    with_set.run("SADD a", 1_010);
    with_set.run("PEXPIRE 15", 1_020);
    with_string.record.merge(&with_set.record);
    assert_eq!(with_string.run("INCR", 1_100), Reply::Integer(1));
    assert_eq!(shown(&with_string.record, 1_100), Some(Value::string("1")));
}

proptest! {
    #![proptest_config(ProptestConfig::with_cases(1_000))]

    #[test]
    fn with_one_coordinator_replies_and_values_are_those_of_a_register(lines in vec(line(), 1..40)) {
        let mut coordinator = Coordinator::default();
        let mut value = None;
        for (line, now) in lines.into_iter().zip((1_000..).step_by(10)) {
            let mut slot = Slot::new(value.filter(|value: &Value| value.expires.is_none_or(|at| now < at)), now);
            prop_assert_eq!(coordinator.run(line, now), command(line).run(&mut slot));
            value = slot.value;
            prop_assert_eq!(&shown(&coordinator.record, now), &value);
        }
    }

    #[test]
    fn edits_after_any_merges_do_what_they_reply_and_the_order_of_merges_is_free(
        steps in vec((0..3_usize, 0..6_usize, line()), 1..40),
    ) {
        let mut all = [1, 2, 3].map(|number| Coordinator { number, ..Coordinator::default() });
        for ((at, from, line), now) in steps.into_iter().zip((1_000..).step_by(10)) {
            let heard = all.get(from).map(|other| other.record.clone()).unwrap_or_default();
            all[at].record.merge(&heard);
            let mut slot = Slot::new(shown(&all[at].record, now), now);
            prop_assert_eq!(all[at].run(line, now), run_on_sum(&command(line), &mut slot));
            // Concurrent creators expire separately, so a removal may shorten the TTL.
            let contents = |value: Value| (value.kind, value.bytes);
            prop_assert_eq!(shown(&all[at].record, now).map(contents), slot.value.map(contents));
        }
        let [a, b, c] = all.map(|coordinator| coordinator.record);
        let whole = merged(&merged(&a, &b), &c);
        prop_assert_eq!(&whole, &merged(&merged(&c, &b), &a));
        prop_assert_eq!(&whole, &merged(&b, &whole));
    }
}
