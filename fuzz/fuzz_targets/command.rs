//! A command for a register, as a client sends it, and a reply, as a server does. A command that can be read is run.
//!
//! The input is the length of the register's value in one byte, that value, and the encoding.

#![no_main]

use bytes::Bytes;
use dkvs_commands::{Class, Command, Reply, Slot};
use dkvs_core::register::{ANSWER_LEN_MAX, Kind, VALUE_LEN_MAX, Value};
use libfuzzer_sys::fuzz_target;

const NOW: u64 = 1_700_000_000_000;

fn run(command: &Command, before: Option<Value>) {
    let mut slot = Slot::new(before.clone(), NOW);
    let reply = command.run(&mut slot);
    let encoded = reply.encode();
    assert_eq!(Reply::decode(&encoded).as_ref(), Some(&reply));
    assert!(slot.is_changed || slot.value == before, "a change is reported");
    assert!(slot.value.is_none_or(|value| value.bytes.len() <= VALUE_LEN_MAX));
    assert!(!(slot.is_changed && matches!(reply, Reply::Error(_))), "an error changes nothing");
    match command.class() {
        Class::Read => assert!(!slot.is_changed, "a read changes nothing"),
        Class::Short => assert!(encoded.len() <= ANSWER_LEN_MAX, "the register can remember the reply"),
        Class::Long => {}
    }
}

fuzz_target!(|bytes: &[u8]| {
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
    for (kind, expires) in expiries.into_iter().chain([(Kind(u8::MAX), None)]) {
        run(&command, Some(Value { kind, bytes: Bytes::copy_from_slice(value), expires }));
    }
});
