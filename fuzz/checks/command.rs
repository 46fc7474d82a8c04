//! A command for a register, as a client sends it, and a reply, as a server does. A command that can be read is run.
//!
//! The input is the length of the register's value in one byte, that value, and the encoding.

use bytes::Bytes;
use dkvs_commands::{Collection, Command, Reply};
use dkvs_core::register::{Kind, Value};

use super::checked::{NOW, run};

/// A collection of each kind, with the words of `value`.
fn collections(value: &Bytes) -> [Collection; 4] {
    let words = || value.split(|byte| *byte == b' ').map(|word| value.slice_ref(word));
    [
        Collection::Hash(words().zip(words().rev()).collect()),
        Collection::List(words().collect()),
        Collection::Set(words().collect()),
        Collection::SortedSet(words().zip([0.0, 1.5, 0.0, f64::INFINITY].into_iter().cycle()).collect()),
    ]
}

pub(super) fn check(bytes: &[u8]) {
    let Some((&len, rest)) = bytes.split_first() else { return };
    let Some((value, encoded)) = rest.split_at_checked(len.into()) else { return };
    if let Some(reply) = Reply::decode(encoded) {
        assert_eq!(Reply::decode(&reply.encode()), Some(reply));
    }
    let Some(command) = Command::decode(encoded) else { return };
    assert_eq!(Command::decode(&command.encode()).as_ref(), Some(&command));
    run(&command, None);
    // After a failover, a value may be there a little past its expiry.
    let expiries = [None, Some(NOW - 1), Some(u64::MAX)].map(|expires| (Kind::STRING, expires));
    let kinds = [Kind::HASH, Kind::LIST, Kind::SET, Kind::SORTED_SET, Kind(u8::MAX)];
    let value = Bytes::copy_from_slice(value);
    for (kind, expires) in expiries.into_iter().chain(kinds.map(|kind| (kind, None))) {
        _ = Collection::decode(kind, &value);
        run(&command, Some(Value { kind, bytes: value.clone(), expires }));
    }
    // Few bytes are a collection by chance.
    for collection in collections(&value) {
        let bytes = collection.encode().expect("it is short, and has an element");
        let after = run(&command, Some(Value { kind: collection.kind(), bytes, expires: None }));
        if let (Command::Collection(_), Some(Value { kind, bytes, .. })) = (&command, after) {
            assert!(Collection::decode(kind, &bytes).is_some(), "a collection stays well-formed");
        }
    }
}
