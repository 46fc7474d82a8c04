//! Stories of commands with their replies, and the laws that all commands on collections obey.

use std::collections::BTreeSet;

use bytes::Bytes;
use dkvs_core::register::{ANSWER_LEN_MAX, Kind, VALUE_LEN_MAX, Value};
use proptest::prelude::*;
use proptest::sample::select;

use super::strings::{NOT_INTEGER, WRONG_TYPE, shown};
use dkvs_commands::{Class, Collection, Command, ParseError, Reply, SeveralKeys, Slot, StreamRead};

const TOO_LONG: &str = "ERR collection exceeds maximum allowed size (1 MiB)";

/// Only commands with several keys name them.
pub(crate) fn parse(line: &str) -> Result<Command, ParseError> {
    let words: Vec<Bytes> = line.split(' ').map(|word| word.replace("''", "").into()).collect();
    if line.starts_with("XREAD") {
        return StreamRead::parse(&words[0], &words[1..])?.step(0);
    }
    match SeveralKeys::parse(&words[0], &words[1..]) {
        Ok(SeveralKeys::Same(_, command)) => Ok(command),
        Ok(SeveralKeys::Combined(..)) | Err(ParseError::Unknown) => Command::parse(&words[0], &words[1..]),
        Err(error) => Err(error),
    }
}

/// Runs commands on one key. A reply that ends with ` !` comes with a change.
fn story(rows: &[(&str, &str)]) -> Option<Value> {
    let mut value = None;
    for &(line, expected) in rows {
        let mut slot = Slot::new(value, 1_000);
        let reply =
            parse(line).map_or_else(|error| error.to_string(), |command| shown(command.run(&mut slot)));
        assert_eq!(reply + if slot.is_changed { " !" } else { "" }, expected, "{line:.80}");
        value = slot.value;
    }
    value
}

#[test]
fn a_hash_keeps_the_order_of_insertion() {
    story(&[
        ("HSCAN 0 nonsense", "Page[]"),
        ("HSET b 0 a 2 b 1", ":2 !"),
        ("HMSET a 2", "OK"),
        ("HSETNX a 3", ":0"),
        ("HINCRBY b 9", ":10 !"),
        ("HINCRBYFLOAT c 0.1", "0.1 !"),
        ("HINCRBY c 1", "ERR hash value is not an integer"),
        ("HINCRBYFLOAT c inf", "ERR value is NaN or Infinity"),
        ("HGETALL", "Map[b 10 a 2 c 0.1]"),
        ("HMGET c d a", "[0.1 nil 2]"),
        ("HRANDFIELD 9 WITHVALUES", "Pairs[b 10 a 2 c 0.1]"),
        ("HSCAN 7 MATCH [ab] COUNT 1 NOVALUES", "Page[b a]"),
        ("HSCAN 0 COUNT 0", "ERR syntax error"),
        ("HSET a 1 b", "ERR wrong number of arguments for 'hset' command"),
        ("GET", WRONG_TYPE),
        ("LLEN", WRONG_TYPE),
        ("PEXPIRE 5", ":1 !"),
        ("HDEL a a d", ":1 !"),
        ("PTTL", ":5"),
        ("HDEL c b", ":2 !"),
        ("TYPE", "none"),
    ]);
}

#[test]
fn a_list_is_edited_at_any_place() {
    story(&[
        ("LPUSHX a", ":0"),
        ("LSET x a", "ERR no such key"),
        ("LPOP 0", "*nil"),
        ("LPUSH a b a", ":3 !"),
        ("RPUSH c a", ":5 !"),
        ("LINDEX x", NOT_INTEGER),
        ("LINSERT after c d", ":6 !"),
        ("LINSERT BEFORE e d", ":-1"),
        ("LPOS a RANK -2 COUNT 0", "[:2 :0]"),
        ("LREM -2 a", ":2 !"),
        ("LSET -5 e", "ERR index out of range"),
        ("LSET -4 e", "OK !"),
        ("RPOPLPUSH k k", "d !"),
        ("LMOVE k k LEFT LEFT", "d"),
        ("LTRIM -9 9", "OK"),
        ("LRANGE 0 -1", "[d e b c]"),
        ("SORT", "ERR One or more scores can't be converted into double"),
        ("SORT ALPHA DESC LIMIT 1 2", "[d c]"),
        ("LMPOP 2 k k RIGHT COUNT 2", "[c b] !"),
        ("LMOVE k j LEFT LEFT", &ParseError::SeveralKeys("LMOVE".into()).to_string()),
        ("LTRIM 1 0", "OK !"),
        ("EXISTS", ":0"),
    ]);
}

#[test]
fn a_set_lists_integers_by_value() {
    story(&[
        ("SADD b 10 a -2 9 a", ":5 !"),
        ("SADD 9", ":0"),
        ("SMEMBERS", "Set[-2 9 10 a b]"),
        ("SMISMEMBER 10 010", "[:1 :0]"),
        ("SMOVE k k a", ":1"),
        ("SREM a b c", ":2 !"),
        ("ZUNIONSTORE k 2 k k WEIGHTS 1 2", ":3 !"),
        ("ZRANGE 0 -1 WITHSCORES", "Pairs[-2 ,3 10 ,3 9 ,3]"),
        ("SINTERSTORE k k", WRONG_TYPE),
        ("SET a", "OK !"),
        ("SPOP", WRONG_TYPE),
    ]);
}

#[test]
fn a_sorted_set_is_ordered_by_score_and_member() {
    story(&[
        ("ZADD XX 1 a", ":0"),
        ("ZADD CH 3 c 1 a 1 b 2 c", ":4 !"),
        ("ZADD GT INCR -1 a", "nil"),
        ("ZADD LT CH 0.5 b 9 c inf d", ":2 !"),
        ("ZINCRBY -inf d", "ERR resulting score is not a number (NaN)"),
        ("ZADD NX GT 1 a", "ERR GT, LT, and/or NX options at the same time are not compatible"),
        ("ZREVRANK a WITHSCORE", "[:2 ,1]"),
        ("ZRANK e WITHSCORE", "*nil"),
        ("ZRANGE (inf 0.5 BYSCORE REV LIMIT 1 5", "[a b]"),
        ("ZCOUNT (1 +inf", ":2"),
        ("ZPOPMAX", "[d ,inf] !"),
        ("ZADD 0 a 0 b -0 c", ":0 !"),
        ("ZREVRANGEBYLEX + (a", "[c b]"),
        ("ZREMRANGEBYLEX - [a", ":1 !"),
        ("PEXPIRE 5", ":1 !"),
        ("ZRANGESTORE k k 0 -1", ":2 !"),
        ("PTTL", ":-1"),
        ("ZPOPMIN 3", "Pairs[b ,0 c ,0] !"),
        ("ZPOPMIN", "[]"),
    ]);
}

#[test]
fn values_replies_and_work_have_limits() {
    let full = "a".repeat(VALUE_LEN_MAX - 8);
    story(&[
        (&format!("SADD {full}{full}"), &dkvs_commands::CommandError::ArgumentsTooLong.to_string()),
        (&format!("SADD {full}"), ":1 !"),
        ("SADD ''", TOO_LONG),
        ("SSCAN 0 MATCH *ab*", "Page[]"),
        (
            &format!("SSCAN 0 MATCH *{}b", &full[..500_000]),
            &dkvs_commands::CommandError::TooMuchWork.to_string(),
        ),
        ("SRANDMEMBER -9223372036854775807", "ERR reply exceeds maximum allowed size (2 MiB)"),
    ]);
    assert!(size_of::<Command>() <= 80 && size_of::<Reply>() <= 64);
}

#[test]
fn a_command_may_fill_a_collection_at_once() {
    let numbers = Vec::from_iter((0..40_000).rev().map(|number| number.to_string())).join(" ");
    for (add, remove, count) in [("HSET", "HDEL", 20_000), ("SADD", "SREM", 40_000), ("ZADD", "ZREM", 20_000)]
    {
        let changed = format!(":{count} !");
        let rows =
            [(&format!("{add} {numbers}")[..], &changed[..]), (&format!("{remove} {numbers}"), &changed)];
        assert_eq!(story(&rows), None);
    }
}

#[test]
fn the_seed_decides_and_every_sample_is_possible() {
    let set = story(&[("SADD a b c d", ":4 !")]);
    let draw = |line, seed| shown(parse(line).unwrap().seeded(seed).run(&mut Slot::new(set.clone(), 0)));
    for (line, samples) in [("SPOP", 4), ("SPOP 3", 24), ("SRANDMEMBER 2", 12), ("SRANDMEMBER -2", 16)] {
        assert_eq!(BTreeSet::from_iter((0..400).map(|seed| draw(line, seed))).len(), samples, "{line}");
        assert_eq!(draw(line, 7), draw(line, 7));
    }
}

#[test]
fn encodings_stay_as_they_were_released() {
    assert_eq!(parse("HGET f").unwrap().encode(), [7, 0, 0, 1, b'f', 0][..]);
    assert_eq!(parse("SPOP 2").unwrap().seeded(9).encode(), [7, 2, 8, 1, 2, 9][..]);
    let reply = parse("HMGET f g").unwrap().run(&mut Slot::new(story(&[("HSET f v", ":1 !")]), 0));
    assert_eq!(reply.encode(), [9, 0, 7, 3, 1, 0, 0, 0, b'v', 0][..]);
}

/// For each kind, commands in which `_` is any word.
const PATTERNS: [&str; 4] = [
    "HSET _ _ _ _ _ _|HSETNX _ _|HDEL _ _|HINCRBY _ _|HINCRBYFLOAT _ _|HMGET _ _|HGETALL|HRANDFIELD _|HSCAN 0 MATCH _",
    "LPUSH _ _|RPUSH _ _ _|LINSERT AFTER _ _|LSET _ _|LREM _ _|LTRIM _ _|RPOP _|LPOP|RPOPLPUSH k k|LPOS _ RANK _|SORT",
    "SADD _ _ _|SADD _|SREM _ _|SPOP _|SPOP|SMISMEMBER _ _|SINTERSTORE k k k|SDIFFSTORE k k|SORT ALPHA LIMIT _ _",
    "ZADD _ _ _ _|ZADD GT _ _|ZINCRBY _ _|ZREM _ _|ZPOPMAX _|ZREVRANK _|ZREMRANGEBYSCORE _ _|ZREMRANGEBYLEX [a +|\
     ZRANGE _ _ BYSCORE REV LIMIT _ _|ZRANGESTORE k k _ _ REV|ZUNIONSTORE k 2 k k WEIGHTS _ _|ZINTERSTORE k 2 k k",
];

/// Commands for one kind of collection, some with a wrong byte in their encoding.
fn commands() -> impl Strategy<Value = Vec<Option<Command>>> {
    let words = "0 1 2 3 -1 -2 10 1.5 inf -inf a b '' 9223372036854775807 -9223372036854775808";
    select(&PATTERNS[..]).prop_flat_map(move |patterns| {
        let words = prop::collection::vec(select(Vec::from_iter(words.split(' '))), 6);
        let command = (select(Vec::from_iter(patterns.split('|'))), words, 0..200_usize, 0..14_u8);
        let command = command.prop_map(|(pattern, words, place, byte)| {
            let line = words.iter().fold(pattern.to_owned(), |line, word| line.replacen('_', word, 1));
            let mut bytes = parse(&line).ok()?.seeded(byte.into()).encode().to_vec();
            bytes.get_mut(place).into_iter().for_each(|wrong| *wrong = byte);
            Command::decode(&bytes).filter(|command| matches!(command, Command::Collection(_)))
        });
        prop::collection::vec(command, 40)
    })
}

/// Runs a command, and checks what holds for any value.
fn run_lawfully(command: &Command, value: Option<Value>) -> Option<Value> {
    let mut slot = Slot::new(value.clone(), 0);
    let reply = command.run(&mut slot);
    assert!(command.class() != Class::Short || reply.encode().len() <= ANSWER_LEN_MAX);
    assert!(!slot.is_changed || (command.class() != Class::Read && !matches!(reply, Reply::Error(_))));
    assert_eq!(slot.is_changed, slot.value != value);
    assert_eq!(Reply::decode(&reply.encode()), Some(reply));
    slot.value
}

proptest! {
    #![proptest_config(ProptestConfig::with_cases(500))]

    #[test]
    fn commands_keep_values_well_formed_and_survive_junk(
        commands in commands(),
        faults in prop::collection::vec((any::<prop::sample::Index>(), prop_oneof![0..20_u8, Just(255)]), 1..4),
        other in 2..6_u8,
    ) {
        let mut value: Option<Value> = None;
        for command in commands.into_iter().flatten() {
            if let Some(Value { kind, bytes, .. }) = &value {
                prop_assert!(Collection::decode(*kind, bytes).is_some(), "{:?}", value);
                let mut junk = bytes.to_vec();
                faults.iter().for_each(|(place, byte)| *place.get_mut(&mut junk) = *byte);
                for kind in [*kind, Kind(other)] {
                    let bytes = Bytes::from(junk.clone());
                    _ = Collection::decode(kind, &bytes);
                    run_lawfully(&command, Some(Value { kind, bytes, expires: None }));
                }
            }
            value = run_lawfully(&command, value);
        }
    }
}
