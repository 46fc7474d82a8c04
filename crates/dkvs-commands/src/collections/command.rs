//! All commands on collections in one type.

use bytes::Bytes;
use dkvs_core::register::{Kind, VALUE_LEN_MAX};
use serde::{Deserialize, Serialize};

use super::combine::Combination;
use super::draft::Draft;
use super::hashes::HashCommand;
use super::lists::ListCommand;
use super::sets::SetCommand;
use super::sort::Sort;
use super::sorted_sets::SortedSetCommand;
use super::streams::StreamCommand;
use super::table::Table;
use super::whole::whole;
use crate::command::Command;
use crate::error::{CommandError, LONG_STEP_LEN_MAX, ParseError};
use crate::reply::{Class, Reply};
use crate::slot::Slot;
use crate::tree::Pager;
use crate::words::cursor;
use crate::work::WorkBudget;

/// A Redis command for a hash, a list, a set, a sorted set or a stream.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct CollectionCommand {
    /// Boxed, so that the commands for strings stay small.
    pub(super) operation: Box<Operation>,
    /// The seed of a random command, or the cursor of a scan.
    seed: u64,
}

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) enum Operation {
    Hash(HashCommand),
    List(ListCommand),
    Set(SetCommand),
    SortedSet(SortedSetCommand),
    Sort(Sort),
    /// A command such as `SUNIONSTORE` whose destination and sources are all the same key, with the number of sources.
    Store(Combination, usize),
    Stream(StreamCommand),
}

impl CollectionCommand {
    pub(crate) fn parse(name: &str, arguments: &[Bytes]) -> Result<Command, ParseError> {
        let operation = match name.as_bytes() {
            b"sort" | b"sort_ro" => Operation::Sort(Sort::parse(name, arguments)?),
            [b'h', ..] => Operation::Hash(HashCommand::parse(name, arguments)?),
            [b'l' | b'r', ..] => Operation::List(ListCommand::parse(name, arguments)?),
            [b's', ..] => Operation::Set(SetCommand::parse(name, arguments)?),
            [b'x', ..] => Operation::Stream(StreamCommand::parse(name, arguments)?),
            [b'z', ..] => Operation::SortedSet(SortedSetCommand::parse(name, arguments)?),
            _ => return Err(ParseError::Unknown),
        };
        let mut command = operation.into_command()?;
        // A scan keeps its cursor, which is its first argument, in the field `seed`.
        if let (Command::Collection(scan), [from, ..]) = (&mut command, arguments)
            && name.ends_with("scan")
        {
            scan.seed = cursor(from).unwrap_or(0);
        }
        Ok(command)
    }

    /// Gives a random command its seed.
    pub(crate) fn seed(&mut self, seed: u64) {
        let is_random = matches!(
            *self.operation,
            Operation::Hash(HashCommand::Random(_))
                | Operation::Set(SetCommand::Random(_) | SetCommand::Pop(_))
                | Operation::SortedSet(SortedSetCommand::Random(_))
        );
        if is_random {
            self.seed = seed;
        }
    }

    /// Whether it is a read whose reply may well be as long as the value.
    #[must_use]
    pub fn reads_many(&self) -> bool {
        match &*self.operation {
            Operation::Hash(command) => command.reads_many(),
            Operation::List(command) => command.reads_many(),
            Operation::Set(command) => command.reads_many(),
            Operation::SortedSet(command) => command.reads_many(),
            Operation::Stream(command) => command.reads_many(),
            Operation::Sort(_) => true,
            Operation::Store(..) => false,
        }
    }

    pub(crate) fn for_stream(&self) -> Option<&StreamCommand> {
        if let Operation::Stream(command) = &*self.operation { Some(command) } else { None }
    }

    /// Whether it is `XADD`.
    pub(crate) fn adds_entry(&self) -> bool {
        matches!(self.for_stream(), Some(StreamCommand::Add(_)))
    }

    pub(crate) fn needs_time(&self) -> bool {
        self.for_stream().is_some_and(StreamCommand::needs_time)
    }

    /// Whether the arguments are too long for a message. Only a long step can then run the command.
    pub(crate) fn has_long_arguments(&self) -> bool {
        self.carried_len() > VALUE_LEN_MAX
    }

    /// Whether an argument is longer than an element may be. The names of a stream's groups and consumers are limited
    /// to 1 MiB in any case.
    pub(crate) fn is_too_long(&self, element_len_max: usize) -> bool {
        let len = self.carried_len();
        match &*self.operation {
            _ if len <= VALUE_LEN_MAX => false,
            Operation::Hash(
                HashCommand::GetMany(items)
                | HashCommand::Set { pairs: items, .. }
                | HashCommand::Delete(items),
            )
            | Operation::List(ListCommand::Push { elements: items, .. })
            | Operation::Set(
                SetCommand::HasMany(items) | SetCommand::Add(items) | SetCommand::Remove(items),
            )
            | Operation::SortedSet(
                SortedSetCommand::Scores(items)
                | SortedSetCommand::Add(items, _)
                | SortedSetCommand::Remove(items),
            ) => len > LONG_STEP_LEN_MAX || items.words().any(|word| word.len() > element_len_max),
            Operation::List(ListCommand::Insert { pivot, element, .. }) => {
                pivot.len().max(element.len()) > element_len_max
            }
            // A range has a member at each end.
            Operation::SortedSet(
                SortedSetCommand::Count(_)
                | SortedSetCommand::Range(_)
                | SortedSetCommand::RemoveRange(_)
                | SortedSetCommand::KeepRange(_),
            ) => len > 2 * element_len_max,
            Operation::Hash(_) | Operation::List(_) | Operation::Set(_) | Operation::SortedSet(_) => {
                len > element_len_max
            }
            Operation::Stream(StreamCommand::Add(addition)) => addition.entry_len() > element_len_max,
            Operation::Stream(StreamCommand::Delete(_) | StreamCommand::Acknowledge(..)) => {
                len > LONG_STEP_LEN_MAX
            }
            Operation::Stream(_) | Operation::Sort(_) | Operation::Store(..) => true,
        }
    }

    pub(crate) fn class(&self) -> Class {
        match &*self.operation {
            _ if self.has_long_arguments() => Class::Long,
            Operation::Hash(command) => command.class(),
            Operation::List(command) => command.class(),
            Operation::Set(command) => command.class(),
            Operation::SortedSet(command) => command.class(),
            Operation::Stream(command) => command.class(),
            Operation::Sort(_) => Class::Read,
            // The reply is short, but the work is too much for a server's thread.
            Operation::Store(..) => Class::Long,
        }
    }

    pub(crate) fn carried_len(&self) -> usize {
        match &*self.operation {
            Operation::Hash(command) => command.carried_len(),
            Operation::List(command) => command.carried_len(),
            Operation::Set(command) => command.carried_len(),
            Operation::SortedSet(command) => command.carried_len(),
            Operation::Stream(command) => command.carried_len(),
            Operation::Sort(_) => 0,
            Operation::Store(combination, _) => combination.carried_len(),
        }
    }

    pub(crate) fn run(&self, slot: &mut Slot, pager: Option<&Pager<'_>>) -> Result<Reply, CommandError> {
        let seed = self.seed;
        let budget = WorkBudget(pager);
        let carried_len = self.carried_len();
        if self.is_too_long(budget.element_len_max()) {
            return Err(CommandError::ArgumentsTooLong);
        } else if carried_len > budget.size_limits().arguments_len_max {
            return Err(CommandError::ChangeTooLarge);
        }
        budget.spend_bytes(carried_len)?;
        if let Some(value) = &slot.value
            && self.passes_flat_value()
        {
            budget.spend_bytes(value.bytes.len())?;
        }
        match &*self.operation {
            Operation::Hash(command) => {
                Draft::with(slot, pager, &[Kind::HASH], |draft| command.run(draft, seed))
            }
            Operation::List(command) => Draft::with(slot, pager, &[Kind::LIST], |draft| command.run(draft)),
            Operation::Set(command) => {
                Draft::with(slot, pager, &[Kind::SET], |draft| command.run(draft, seed))
            }
            Operation::SortedSet(command) => {
                Draft::with(slot, pager, &[Kind::SORTED_SET], |draft| command.run(draft, seed))
            }
            Operation::Stream(command) => {
                let now = slot.now;
                Draft::with(slot, pager, &[Kind::STREAM], |draft| command.run(draft, now))
            }
            Operation::Sort(sort) => {
                Draft::with(slot, pager, &[Kind::LIST, Kind::SET, Kind::SORTED_SET], |draft| sort.run(draft))
            }
            Operation::Store(combination, copies) => {
                let mut flat = Slot::new(whole(slot.value.as_ref(), pager)?, slot.now);
                let source = Table::of(flat.value.as_ref(), &[Kind::SET, Kind::SORTED_SET]);
                budget.spend_elements(source.map_or(0, Table::len).saturating_mul(*copies))?;
                budget.spend_bytes(source.map_or(0, Table::flat_len).saturating_mul(*copies))?;
                let reply = combination.store(&mut flat, *copies)?;
                if flat.is_changed {
                    slot.replace(flat.value);
                }
                Ok(reply)
            }
        }
    }

    /// Whether the command may scan all of a flat value, as every change does.
    fn passes_flat_value(&self) -> bool {
        self.class() != Class::Read
            || self.reads_many()
            || matches!(*self.operation, Operation::List(ListCommand::Find(..)))
    }
}

impl Operation {
    pub(crate) fn into_command(self) -> Result<Command, ParseError> {
        let command = Command::Collection(CollectionCommand { operation: Box::new(self), seed: 0 });
        if command.is_too_long() { Err(CommandError::ArgumentsTooLong.into()) } else { Ok(command) }
    }
}
