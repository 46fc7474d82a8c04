//! Runs a command on a register's value, and checks the rules that hold for all commands.

use dkvs_commands::{Class, Command, Reply, Slot};
use dkvs_core::register::{ANSWER_LEN_MAX, VALUE_LEN_MAX, Value};

pub(super) const NOW: u64 = 1_700_000_000_000;

/// Returns the value afterwards.
pub(super) fn run(command: &Command, before: Option<Value>) -> Option<Value> {
    let mut slot = Slot::new(before.clone(), NOW);
    let reply = command.run(&mut slot);
    let encoded = reply.encode();
    assert_eq!(Reply::decode(&encoded).as_ref(), Some(&reply));
    assert!(slot.is_changed || slot.value == before, "a change is reported");
    assert!(slot.value.as_ref().is_none_or(|value| value.bytes.len() <= VALUE_LEN_MAX));
    assert!(!(slot.is_changed && matches!(reply, Reply::Error(_))), "an error changes nothing");
    match command.class() {
        Class::Read => assert!(!slot.is_changed, "a read changes nothing"),
        Class::Short => assert!(encoded.len() <= ANSWER_LEN_MAX, "the register can remember the reply"),
        Class::Long => {}
    }
    slot.value
}
