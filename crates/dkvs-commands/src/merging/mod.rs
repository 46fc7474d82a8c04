//! Commands on quorum keys that merge.
//!
//! A command runs on the value that the record shows, as it would on a register. That gives its reply. Then its
//! *intent*, such as "add 1", is written into the record's [parts](dkvs_core::merging): an increment stays an
//! increment, whatever sum it has seen.
//!
//! For example, server B runs `INCR` on a counter to which A has added 5 and B has added 2:
//!
//! ```text
//!   function       what it does
//!   shown          the shares A: 5, B: 2 show the string "7"
//!   reply_to       INCR makes "8" of a copy of that string, and replies 8
//!   write_intent   the shares become A: 5, B: 3
//! ```
//! Storing "8" would lose an increment that A makes at the same time. Changing only B's share does not.

use bytes::Bytes;
use dkvs_core::causal::hlc::WallMs;
use dkvs_core::causal::record::{Body, Record};
use dkvs_core::limits::EXPIRES_MAX;
use dkvs_core::merging::{Editor, MergedValue};
use dkvs_core::register::{Kind, Value};

use crate::collections::members;
use crate::command::Command;
use crate::error::CommandError;
use crate::expiry::Lifetime;
use crate::reply::{Class, Reply};
use crate::slot::Slot;
use crate::strings::StringCommand;

/// A counter is stored like a hash with one field, which has this name.
const COUNTER_NAME: &[u8] = &[];

/// Runs commands on one record.
pub struct MergingRunner<'a> {
    editor: Editor<'a>,
    /// The value that the record shows to commands.
    slot: Slot,
}

impl Command {
    /// Whether the command keeps its meaning without consensus. A command whose reply grants something exclusive, such
    /// as `SETNX` or a pop, does not.
    #[must_use]
    pub fn merges(&self) -> bool {
        match self {
            Self::Fetch | Self::FetchShort(_) | Self::Add { .. } | Self::Key(_) => true,
            Self::Store { value, .. } => value.as_ref().is_none_or(|value| {
                matches!(value.kind, Kind::STRING | Kind::HASH | Kind::SET | Kind::SORTED_SET)
            }),
            Self::String(StringCommand::Set { only_if: None, get: false, lifetime, .. }) => {
                *lifetime != Lifetime::Keep
            }
            Self::String(StringCommand::GetEx(_)) => true,
            Self::String(_) | Self::Bits(_) => self.class() == Class::Read,
            Self::Collection(command) => command.merges() && !command.has_long_arguments(),
            Self::Create(_)
            | Self::FetchTimed
            | Self::FetchStored
            | Self::FetchClocked
            | Self::FetchState(_)
            | Self::Lock(_) => false,
            Self::Replay { .. } | Self::Graft(_) => false,
        }
    }

    /// Whether a command that merges may need more disk space.
    #[must_use]
    pub fn may_grow(&self) -> bool {
        if let Self::Collection(command) = self {
            return command.adds();
        }
        self.stored_value().is_some()
            || matches!(self, Self::Add { .. } | Self::String(StringCommand::Set { .. }))
    }
}

impl<'a> MergingRunner<'a> {
    /// Reads the editor's record.
    #[must_use]
    pub fn new(editor: Editor<'a>) -> Self {
        let slot = Slot::new(shown(editor.record(), editor.now()), editor.now());
        Self { editor, slot }
    }

    /// Measures TTLs from `time`, which may be later than the time by which values are judged expired.
    #[must_use]
    pub fn with_ttls_from(mut self, time: WallMs) -> Self {
        self.slot.now = time.max(self.editor.now());
        self
    }

    /// The editor, with the commands so far.
    #[must_use]
    pub fn editor(&self) -> &Editor<'a> {
        &self.editor
    }

    /// Whether one of these commands would find its collection full, if they ran now.
    #[must_use]
    pub fn would_overfill(&self, commands: &[Command]) -> bool {
        if !commands.iter().any(adds_elements) {
            return false;
        }
        let mut value = self.slot.value.clone();
        for command in commands {
            let mut slot = Slot::new(value.clone(), self.slot.now);
            match reply_to(command, &mut slot, self.editor.now()) {
                Ok(_) => value = slot.value,
                Err(CommandError::MergingFull) => return true,
                Err(_) => {}
            }
        }
        false
    }

    /// Runs a command. A command that does not [merge](Command::merges) is refused, except [`Command::Create`], which
    /// imports use so as to replace nothing. Its reply is not exclusive: concurrent creators may both succeed.
    pub fn run(&mut self, command: &Command) -> Reply {
        if let Command::Create(value) = command {
            return self.create(value.clone());
        }
        match self.try_run(command) {
            Ok(reply) => reply,
            Err(error @ (CommandError::NotInteger | CommandError::FieldNotInteger)) => {
                self.add_beyond_64_bits(command).unwrap_or(Reply::Error(error))
            }
            Err(error) => Reply::Error(error),
        }
    }

    fn try_run(&mut self, command: &Command) -> Result<Reply, CommandError> {
        // The command runs on a copy, so that a failure leaves nothing for the next command to see.
        let mut after = Slot::new(self.slot.value.clone(), self.slot.now);
        let reply = reply_to(command, &mut after, self.editor.now())?;
        self.write_intent(command, &after)?;
        self.slot = after;
        Ok(reply)
    }

    /// Runs an increment on a sum that concurrent increments have pushed beyond 64 bits. A register's commands reject
    /// such a sum as a non-number, but an increment may bring it back into range. `None` if the value really is not a
    /// number.
    fn add_beyond_64_bits(&mut self, command: &Command) -> Option<Reply> {
        let now = self.editor.now();
        let (name, by, ttl_ms) = if let Command::Add { by, ttl_ms } = command {
            (COUNTER_NAME, *by, *ttl_ms)
        } else if let Command::Collection(command) = command {
            command.increment().map(|(field, by)| (field, by, None))?
        } else {
            return None;
        };
        let reading = MergedValue::of(self.editor.record(), now)?;
        let kind = reading.kind();
        let Ok(sum) = i64::try_from(reading.sum_of(name)?.saturating_add(by.into())) else {
            return Some(Reply::Error(CommandError::Overflow));
        };
        self.editor.add(kind, name, by);
        if let Some(ttl_ms) = ttl_ms
            && self.slot.expires().is_none()
        {
            self.editor.expire(kind, Some(self.slot.after(ttl_ms).min(EXPIRES_MAX)));
        }
        self.slot = Slot::new(shown(self.editor.record(), now), self.slot.now);
        Some(Reply::Integer(sum))
    }

    fn create(&mut self, value: Option<Value>) -> Reply {
        if self.slot.value.is_some() {
            return Reply::Integer(0);
        }
        let stored = self.run(&Command::Store { value, ttl_ms: None });
        if matches!(stored, Reply::Error(_)) { stored } else { Reply::Integer(1) }
    }

    /// Makes the record show `after`, which is the command's result.
    fn write_intent(&mut self, command: &Command, after: &Slot) -> Result<(), CommandError> {
        let replaces = matches!(command, Command::Store { .. } | Command::String(StringCommand::Set { .. }));
        let expires = after.expires().map(|at| at.min(EXPIRES_MAX));
        if let Command::Collection(command) = command {
            command.remove_expired(&mut self.editor);
        }
        let Some(value) = &after.value else {
            if let (Command::Collection(_), Some(emptied)) = (command, &self.slot.value) {
                self.editor.remove(emptied.kind, |_| true);
            } else if replaces || after.is_changed {
                // Even an absent key gets a tombstone, since its value may be in flight from another datacenter.
                self.editor.replace(Body::Tombstone, None);
            }
            return Ok(());
        };
        if replaces {
            self.store(value, expires)?;
        } else if let Command::Collection(command) = command {
            command.write_intent(&mut self.editor, self.slot.value.as_ref(), value)?;
        } else if let Command::Add { by, .. } = command {
            // The record gets the amount, not the sum in `value`, so that concurrent increments add up.
            self.editor.add(Kind::STRING, COUNTER_NAME, *by);
            if after.expires() != self.slot.expires() {
                self.editor.expire(Kind::STRING, expires);
            }
        } else if after.is_changed {
            // All other commands that merge change only the expiry.
            self.editor.expire(value.kind, expires);
        }
        Ok(())
    }

    fn store(&mut self, value: &Value, expires: Option<WallMs>) -> Result<(), CommandError> {
        if value.kind == Kind::STRING {
            self.editor.replace(Body::Value(value.bytes.clone()), expires);
            return Ok(());
        }
        let members = members::decode(value)?;
        self.editor.replace(Body::Tombstone, None);
        self.editor.insert(value.kind, members);
        self.editor.expire(value.kind, expires);
        Ok(())
    }
}

/// The value of a counter or a collection. `None` if it has expired.
#[must_use]
pub fn merged_value(reading: &MergedValue<'_>) -> Option<Value> {
    let bytes = members::encode(reading.kind(), reading.members())?;
    Some(Value { kind: reading.kind(), bytes, expires: reading.expires() })
}

/// The value that a record shows. If it has plain siblings, commands see the last write.
fn shown(record: &Record, now: WallMs) -> Option<Value> {
    if let Some(reading) = MergedValue::of(record, now) {
        return merged_value(&reading);
    }
    let last = record.latest_first(now).first().copied().filter(|last| !last.is_expired(now))?;
    Some(Value { expires: last.write.expires, ..Value::string(last.write.body.value()?.clone()) })
}

/// Runs a command on `slot` as a register would, but within the limits of a key that merges.
fn reply_to(command: &Command, slot: &mut Slot, now: WallMs) -> Result<Reply, CommandError> {
    if !command.merges() {
        return Err(CommandError::NeedsAgreement);
    }
    let before = slot.value.clone();
    let reply = match without_value(command) {
        // A quorum key accepts longer values than a register does. So the command runs with an empty value, which
        // passes a register's length check, and the bytes are put back afterwards.
        Some((command, bytes)) => {
            let reply = command.run(slot);
            slot.value = slot.value.take().map(|value| Value { bytes, ..value });
            reply
        }
        None => command.run(slot),
    };
    // A register is still alive in the millisecond of its expiry, but a quorum key is not, so such a value is dropped
    // here.
    slot.value.take_if(|value| value.expires.is_some_and(|at| at <= now));
    if let Reply::Error(error) = reply {
        return Err(if error == CommandError::CollectionTooLong { CommandError::MergingFull } else { error });
    }
    if adds_elements(command) {
        members::check_growth(before.as_ref(), slot.value.as_ref())?;
    }
    Ok(reply)
}

fn adds_elements(command: &Command) -> bool {
    matches!(command, Command::Collection(command) if command.adds())
}

/// Takes the bytes out of a command that stores a whole value.
fn without_value(command: &Command) -> Option<(Command, Bytes)> {
    let mut command = command.clone();
    let (Command::String(StringCommand::Set { value: bytes, .. })
    | Command::Store { value: Some(Value { bytes, .. }), .. }) = &mut command
    else {
        return None;
    };
    let bytes = std::mem::take(bytes);
    Some((command, bytes))
}
