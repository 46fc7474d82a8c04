//! Tables of commands with their replies, and the laws that all commands obey.

use bytes::Bytes;
use dkvs_core::register::state::Reading;
use dkvs_core::register::{ANSWER_LEN_MAX, Kind, VALUE_LEN_MAX, Value};
use proptest::prelude::*;
use proptest::sample::select;

use dkvs_commands::{Class, Command, CommandError, Item, ParseError, Reply, Shape, Slot, double_text};

const NOW: u64 = 1_000_000;
pub(crate) const WRONG_TYPE: &str = "WRONGTYPE Operation against a key holding the wrong kind of value";
pub(crate) const NOT_INTEGER: &str = "ERR value is not an integer or out of range";
const TOO_LONG: &str = "ERR string exceeds maximum allowed size (proto-max-bulk-len)";

/// Parses words between spaces. `''` is the empty word.
fn parse(line: &str) -> Result<Command, ParseError> {
    let words: Vec<Bytes> = line.split(' ').map(|word| word.replace("''", "").into()).collect();
    Command::parse(&words[0], &words[1..])
}

/// Reads `-` (no value), `list` (another kind), `text` or `text@expiry`.
fn value(state: &str) -> Option<Value> {
    let (text, expires) = state.split_once('@').map_or((state, None), |(text, at)| (text, at.parse().ok()));
    let kind = if text == "list" { Kind(3) } else { Kind::STRING };
    (state != "-").then(|| Value { kind, bytes: text.to_owned().into(), expires })
}

pub(crate) fn shown(reply: Reply) -> String {
    match reply {
        Reply::Ok => "OK".to_owned(),
        Reply::Nil => "nil".to_owned(),
        Reply::Integer(number) => format!(":{number}"),
        Reply::Bulk(bytes) => String::from_utf8_lossy(&bytes).into(),
        Reply::Error(error) => error.to_string(),
        Reply::Kind(kind) => kind.map_or("none".to_owned(), |kind| kind.name().to_string()),
        Reply::Whole(value) => format!("{value:?}"),
        Reply::Timed(value, now) => format!("{value:?} at {now}"),
        Reply::Clocked(read) => format!("{read:?}"),
        Reply::NilArray => "*nil".to_owned(),
        Reply::Double(number) => format!(",{}", double_text(number.into())),
        Reply::Items(shape, items) => {
            let item = |item| match item {
                Item::Nil => Reply::Nil,
                Item::NilArray => Reply::NilArray,
                Item::Array(count) => Reply::Bulk(format!("*{count}").into()),
                Item::Map(count) => Reply::Bulk(format!("%{count}").into()),
                Item::Integer(number) => Reply::Integer(number),
                Item::Double(number) => Reply::Double(number.into()),
                Item::Bulk(text) => Reply::Bulk(Bytes::copy_from_slice(text)),
            };
            let shape = if shape == Shape::Array { String::new() } else { format!("{shape:?}") };
            format!("{shape}[{}]", Vec::from_iter(items.iter().map(item).map(shown)).join(" "))
        }
    }
}

/// Rows of the state before, the command, its reply and the state after. `=` means that nothing was written.
fn check(table: &[(&str, &str, &str, &str)]) {
    for &(before, line, reply, after) in table {
        let mut slot = Slot::new(value(before), NOW);
        let got = parse(line).map_or_else(|error| error.to_string(), |command| shown(command.run(&mut slot)));
        let is_changed = after != "=";
        let expected = Slot { is_changed, ..Slot::new(value(if is_changed { after } else { before }), NOW) };
        assert_eq!((got.as_str(), slot), (reply, expected), "{line} on {before}");
    }
}

#[test]
fn set_obeys_its_options() {
    check(&[
        ("list@2000000", "SET v", "OK", "v"),
        ("a@2000000", "set v keepttl", "OK", "v@2000000"),
        ("-", "SET v NX NX EX x EX 2", "OK", "v@1002000"),
        ("list", "SET v NX", "nil", "="),
        ("-", "SET v XX", "nil", "="),
        ("a", "SET v XX GET PX 5", "a", "v@1000005"),
        ("a", "SET v NX GET", "a", "="),
        ("-", "SET v NX GET EXAT 2000", "nil", "v@2000000"),
        ("a", "SET v PXAT 1000000", "OK", "-"),
        ("list", "SET v GET", WRONG_TYPE, "="),
        ("list", "SET v GET PX 9223372036854775807", "ERR invalid expire time in 'set' command", "="),
        ("a", "SET v EX 0", "ERR invalid expire time in 'set' command", "="),
        ("a", "SET v EX 1.5", NOT_INTEGER, "="),
        ("a", "SETEX 3 v", "OK", "v@1003000"),
        ("a", "PSETEX -1 v", "ERR invalid expire time in 'psetex' command", "="),
        ("a", "SETNX v", ":0", "="),
        ("-", "SETNX v", ":1", "v"),
        ("a@2000000", "GETSET v", "a", "v"),
    ]);
    let set = [
        "GET NX XX",
        "XX NX",
        "KEEPTTL EX 1",
        "NX KEEPTTL EX 1",
        "EX x KEEPTTL",
        "EX 1 PX 1",
        "EX",
        "PERSIST",
    ];
    let getex = ["PERSIST EX 1", "EX 1 PERSIST", "EXAT 1 PXAT 1", "NX", "GET", "KEEPTTL", "PXAT"];
    let lines =
        set.iter().map(|text| format!("SET v {text}")).chain(getex.map(|text| format!("GETEX {text}")));
    for line in lines {
        assert_eq!(parse(&line), Err(ParseError::Syntax), "{line}");
    }
}

#[test]
fn strings_are_read_and_edited() {
    check(&[
        ("list", "GET", WRONG_TYPE, "="),
        ("a", "GET x", "ERR wrong number of arguments for 'get' command", "="),
        ("a", "GETS", "ERR unknown command", "="),
        ("a", "DELIFEQ a", ":1", "-"),
        ("a", "DELIFEQ b", ":0", "="),
        ("a", "GETDEL", "a", "-"),
        ("-", "GETDEL", "nil", "="),
        ("list", "GETDEL", WRONG_TYPE, "="),
        ("a@2000000", "GETEX", "a", "="),
        ("a@2000000", "GETEX PERSIST", "a", "a"),
        ("a", "GETEX PERSIST", "a", "="),
        ("a", "GETEX EXAT 1", "a", "-"),
        ("-", "GETEX EX 0", "nil", "="),
        ("a", "GETEX EX 0", "ERR invalid expire time in 'getex' command", "="),
        ("a@2000000", "APPEND bc", ":3", "abc@2000000"),
        ("-", "APPEND ''", ":0", ""),
        ("abc", "STRLEN", ":3", "="),
        ("abc", "SETRANGE 1 x", ":3", "axc"),
        ("-", "SETRANGE 2 x", ":3", "\0\0x"),
        ("-", "SETRANGE 9999999999 ''", ":0", "="),
        ("list", "SETRANGE -1 x", "ERR offset is out of range", "="),
        ("list", "SETRANGE 9999999999 x", WRONG_TYPE, "="),
        ("a", "SETRANGE 1048576 x", TOO_LONG, "="),
        ("Hello", "GETRANGE -4 -2", "ell", "="),
        ("Hello", "SUBSTR 3 1", "", "="),
        ("Hello", "GETRANGE -1 -5", "", "="),
        ("Hello", "GETRANGE 0 -5000", "H", "="),
        ("Hello", "GETRANGE -9223372036854775808 9223372036854775807", "Hello", "="),
        ("", "GETRANGE 0 -1", "", "="),
    ]);
    let full = "x".repeat(VALUE_LEN_MAX);
    let (set_full, set_more) = (format!("SET {full}"), format!("SET {full}x"));
    check(&[
        ("a", &set_full, "OK", &full),
        ("a", &set_more, TOO_LONG, "="),
        (&full, "APPEND x", TOO_LONG, "="),
    ]);
}

#[test]
fn strings_have_bits() {
    check(&[
        ("a@2000000", "SETBIT 6 1", ":0", "c@2000000"),
        ("a", "SETBIT 7 1", ":1", "="),
        ("-", "SETBIT 9 0", ":0", "\0\0"),
        ("a", "SETBIT 8388608 1", TOO_LONG, "="),
        ("a", "GETBIT 4294967295", ":0", "="),
        ("list", "GETBIT 4294967296", "ERR bit offset is not an integer or out of range", "="),
        ("foobar", "BITCOUNT 5 30 BIT", ":17", "="),
        ("-", "BITCOUNT x", ":0", "="),
        ("a", "BITCOUNT 0", "ERR syntax error", "="),
        ("\0a", "BITPOS 1", ":9", "="),
        ("a", "BITPOS 0 1 2 BIT", ":-1", "="),
        ("a", "BITFIELD INCRBY u8 0 257 GET i2 1 OVERFLOW FAIL SET u1 0 2", "[:98 :-1 nil]", "b"),
        ("a", "BITFIELD OVERFLOW SAT INCRBY i8 #0 100", "[:127]", "\x7f"),
        ("a", "BITFIELD_RO SET u1 0 1", "ERR BITFIELD_RO only supports the GET subcommand", "="),
    ]);
}

#[test]
fn counters_neither_wrap_nor_lose_their_expiry() {
    check(&[
        ("-", "INCR", ":1", "1"),
        ("5@2000000", "DECRBY 7", ":-2", "-2@2000000"),
        ("9223372036854775807", "INCR", "ERR increment or decrement would overflow", "="),
        ("0", "DECRBY -9223372036854775808", "ERR decrement would overflow", "="),
        ("01", "DECR", NOT_INTEGER, "="),
        ("list", "INCRBY x", NOT_INTEGER, "="),
        ("list", "INCRBY 1", WRONG_TYPE, "="),
        ("1@2000000", "INCRBYFLOAT 0.5", "1.5", "1.5@2000000"),
        ("list", "INCRBYFLOAT x", WRONG_TYPE, "="),
        ("-", "INCRBYFLOAT inf", "ERR increment would produce NaN or Infinity", "="),
    ]);
}

#[test]
fn any_kind_of_value_expires() {
    check(&[
        ("list", "DEL", ":1", "-"),
        ("-", "DEL", ":0", "="),
        ("list", "EXISTS", ":1", "="),
        ("a", "TYPE", "string", "="),
        ("-", "TTL", ":-2", "="),
        ("a", "PEXPIRETIME", ":-1", "="),
        ("a@1001500", "TTL", ":2", "="),
        ("a@1001499", "EXPIRETIME", ":1001", "="),
        ("a@999900", "PTTL", ":0", "="),
        ("list", "EXPIRE 2 NX", ":1", "list@1002000"),
        ("-", "EXPIRE 2", ":0", "="),
        ("a", "PEXPIRE -1", ":1", "-"),
        ("a@1000010", "PEXPIRE 5 NX", ":0", "="),
        ("a", "PEXPIRE 5 GT", ":0", "="),
        ("a", "PEXPIRE 5 XX LT", ":0", "="),
        ("a", "PEXPIRE 5 LT", ":1", "a@1000005"),
        ("a@1000010", "PEXPIREAT 1000010 GT", ":0", "="),
        ("a@1000010", "PEXPIREAT 1000010 LT", ":0", "="),
        ("a@1000010", "EXPIREAT 1001 xx gt", ":1", "a@1001000"),
        ("-", "PEXPIRE 9223372036854775807", "ERR invalid expire time in 'pexpire' command", "="),
        ("a", "EXPIRE x AB", "ERR Unsupported option AB", "="),
        ("a", "EXPIRE 1 LT NX", "ERR NX and XX, GT or LT options at the same time are not compatible", "="),
        ("a", "EXPIRE 1 LT GT", "ERR GT and LT options at the same time are not compatible", "="),
        ("a@2000000", "PERSIST", ":1", "a"),
        ("a", "PERSIST", ":0", "="),
    ]);
}

#[test]
fn commands_on_whole_values_carry_kind_and_expiry() {
    let table = [
        ("list", Command::Store { value: value("v@7"), ttl_ms: Some(5) }, Reply::Integer(1), "v@1000005"),
        (
            "-",
            Command::Store { value: value("list@2000000"), ttl_ms: None },
            Reply::Integer(0),
            "list@2000000",
        ),
        ("-", Command::Add { by: 2, ttl_ms: Some(5) }, Reply::Integer(2), "2@1000005"),
        ("2@1000001", Command::Add { by: 2, ttl_ms: Some(5) }, Reply::Integer(4), "4@1000001"),
        ("-", Command::Create(value("list@7")), Reply::Integer(1), "list@7"),
        ("a", Command::Create(value("list")), Reply::Integer(0), "a"),
        ("ab", Command::FetchShort(1), Reply::Integer(2), "ab"),
        ("ab", Command::FetchShort(2), Reply::Whole(value("ab")), "ab"),
        ("a@7", Command::Fetch, Reply::Whole(value("a@7")), "a@7"),
    ];
    for (before, command, reply, after) in table {
        let mut slot = Slot::new(value(before), NOW);
        assert_eq!((command.run(&mut slot), slot.value), (reply, value(after)), "{command:?}");
    }
}

#[test]
fn encodings_stay_as_they_were_released() {
    assert_eq!(parse("INCR").unwrap().encode(), [2, 2, 0][..]);
    assert_eq!(parse("SET v NX PX 5").unwrap().encode(), [4, 1, 1, b'v', 1, 0, 2, 1, 10, 0, 0][..]);
    assert_eq!(Reply::Whole(value("v@7")).encode(), [4, 1, 1, 1, b'v', 1, 7][..]);
    assert_eq!(Command::FetchTimed.encode(), [9][..]);
    assert_eq!(Reply::Timed(None, 7).encode(), [10, 0, 7][..]);
    assert_eq!(Command::FetchClocked.encode(), [15][..]);
    let clock = Reading { now: 9, earliest: 8, timekeeper: 3 };
    assert_eq!(Reply::clocked(value("v@7"), clock).encode(), [11, 1, 1, 1, b'v', 1, 7, 9, 8, 3][..]);
    assert_eq!(Reply::Error(CommandError::TooLong).encode(), [5, 3][..]);
    assert_eq!(Reply::decode(&[4, 1, 0, 1, b'v', 0]), None, "0 is no kind");
}

/// Only reads of streams travel between servers. Their changes travel as values or pages.
#[test]
fn encodings_of_stream_reads_stay_as_they_were_released() {
    let table: [(&str, &[u8]); 4] = [
        ("XLEN", &[7, 6, 0, 0, 0, 0]),
        ("XREVRANGE 3-4 1-2 COUNT 5", &[7, 6, 3, 1, 2, 3, 4, 5, 1, 0]),
        ("XINFO CONSUMERS g", &[7, 6, 4, 3, 1, b'g', 0]),
        ("XPENDING g IDLE 9 1-2 3-4 5 c", &[7, 6, 5, 1, b'g', 1, 1, 2, 3, 4, 5, 9, 1, 1, b'c', 0]),
    ];
    for (line, bytes) in table {
        assert_eq!(parse(line).unwrap().encode(), bytes, "{line}");
    }
}

/// Commands from plausible words, and from bytes that are mostly small enough to be variants.
fn commands() -> impl Strategy<Value = Option<Command>> {
    let names = "get set setnx setex psetex getset getdel getex append strlen setrange getrange incr decrby \
                 incrbyfloat del exists type expire pexpire expireat pexpireat ttl expiretime persist \
                 setbit getbit bitcount bitpos";
    let words = "0 1 -1 7 1.5 1e4932 0x.8p-16444 9223372036854775807 -9223372036854775808 '' nx xx gt get keepttl \
                 persist ex pxat";
    let one_of = |text: &'static str| select(text.split(' ').collect::<Vec<_>>());
    let parsed = (one_of(names), prop::collection::vec(one_of(words), 0..4))
        .prop_map(|(name, words)| parse(&[&[name][..], &words].concat().join(" ")).ok());
    let decoded = prop::collection::vec(prop_oneof![9 => 0..9_u8, 1 => any::<u8>()], 0..9)
        .prop_map(|bytes| Command::decode(&bytes));
    prop_oneof![parsed, decoded]
}

proptest! {
    #![proptest_config(ProptestConfig::with_cases(1_000))]

    #[test]
    fn commands_survive_encoding_and_keep_to_their_class(
        commands in prop::collection::vec(commands(), 40),
        state in select(&["-", "list", "9223372036854775807@18446744073709551615", "1.5@0"][..]),
        now in select(&[0, NOW, u64::MAX][..]),
    ) {
        let mut value = value(state);
        for command in commands.into_iter().flatten() {
            prop_assert_eq!(Command::decode(&command.encode()), Some(command.clone()));
            let mut slot = Slot::new(value.clone(), now);
            let reply = command.run(&mut slot);
            prop_assert!(command.class() != Class::Short || reply.encode().len() <= ANSWER_LEN_MAX);
            prop_assert!(!slot.is_changed || (command.class() != Class::Read && !matches!(reply, Reply::Error(_))));
            prop_assert!(slot.is_changed || slot.value == value);
            if !command.needs_time() {
                let mut later = Slot::new(value.clone(), now ^ 0xffff);
                prop_assert_eq!((&command.run(&mut later), &later.value), (&reply, &slot.value), "{:?}", command);
            }
            prop_assert_eq!(Reply::decode(&reply.encode()), Some(reply));
            value = slot.value;
        }
    }

    #[test]
    fn any_text_is_a_float_or_refused(text in "[+-]?(0x)?[0-9a-f]{0,30}\\.?[0-9]{0,30}([ep][+-]?[0-9]{0,6})?") {
        // A sum must be a number that can be added to again.
        let mut slot = Slot::new(None, 0);
        let mut add = |by: Bytes| Command::parse(b"INCRBYFLOAT", &[by]).map(|command| command.run(&mut slot));
        if let Ok(Reply::Bulk(sum)) = add(text.clone().into()) {
            prop_assert!(matches!(add("0".into()), Ok(Reply::Bulk(_))), "{} gave {:?}", text, sum);
        }
    }
}
