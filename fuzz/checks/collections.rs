//! Redis commands on one value, one after the other.
//!
//! Each line of the input is a command. One with a single key leaves that out. `! OFFSET BYTES` overwrites a part of
//! the stored value, and `! OFFSET` cuts it there.

use bytes::Bytes;
use dkvs_commands::{Collection, Command, Reply, SeveralKeys, Slot, StreamRead, integer};
use dkvs_core::register::{Kind, Value};

use super::checked;

fn is_sound(value: Option<&Value>) -> bool {
    value.is_none_or(|value| match value.kind {
        Kind::STRING => true,
        Kind::STREAM => is_readable_stream(value),
        kind => Collection::decode(kind, &value.bytes).is_some(),
    })
}

/// `XINFO` reads all records, and finds each pending entry of a consumer in its group.
fn is_readable_stream(value: &Value) -> bool {
    let describe = Command::parse(b"xinfo", &["stream", "full", "count", "0"].map(Bytes::from)).unwrap();
    matches!(describe.run(&mut Slot::new(Some(value.clone()), checked::NOW)), Reply::Items(..))
}

fn corrupt(value: Value, arguments: &[Bytes]) -> Value {
    let offset = arguments.first().and_then(|offset| usize::try_from(integer(offset)?).ok()).unwrap_or(0);
    let mut bytes = value.bytes.to_vec();
    match arguments.get(1) {
        Some(others) => bytes.iter_mut().skip(offset).zip(others).for_each(|(byte, other)| *byte = *other),
        None => bytes.truncate(offset),
    }
    Value { bytes: bytes.into(), ..value }
}

/// Returns the value afterwards.
fn run(name: &[u8], arguments: &[Bytes], seed: u64, value: Option<Value>) -> Option<Value> {
    let command = match (Command::parse(name, arguments), SeveralKeys::parse(name, arguments)) {
        (Ok(command), _) | (_, Ok(SeveralKeys::Same(_, command))) => command.seeded(seed),
        (_, Ok(SeveralKeys::Combined(keys, combination))) => {
            let reply = combination.run(&vec![value.as_ref(); keys.len()]);
            assert_eq!(Reply::decode(&reply.encode()), Some(reply));
            return value;
        }
        (Err(_), Err(_)) => match StreamRead::parse(name, arguments).and_then(|read| read.step(0)) {
            Ok(command) => command,
            Err(_) => return value,
        },
    };
    assert_eq!(Command::decode(&command.encode()).as_ref(), Some(&command));
    checked::run(&command, value)
}

pub(super) fn check(bytes: &[u8]) {
    let mut value = None;
    // A corrupt stream may still be readable.
    let mut has_corrupted_stream = false;
    for (seed, line) in (0..).zip(bytes.split(|byte| *byte == b'\n')) {
        let words: Vec<_> = line.split(|byte| *byte == b' ').map(Bytes::copy_from_slice).collect();
        if words[0] == "!" {
            value = value.map(|value| corrupt(value, &words[1..]));
            has_corrupted_stream |= value.as_ref().is_some_and(|value| value.kind == Kind::STREAM);
            continue;
        }
        let was_sound = !has_corrupted_stream && is_sound(value.as_ref());
        value = run(&words[0], &words[1..], seed, value);
        assert!(!was_sound || is_sound(value.as_ref()), "a collection stays well-formed");
    }
}
