//! Commands that read some keys of a bundle and change others, as short sequences of operations on single keys.
//!
//! Each checks the kinds of all its keys before its first change, so that an error changes nothing.

mod sort;

mod sources;

use bytes::Bytes;
use dkvs_core::register::{Kind, Value};

pub use self::sort::SortAcross;
use crate::collections::BlockingPop;
use crate::collections::command::Operation;
use crate::collections::draft::Draft;
use crate::collections::flat::Flat;
use crate::collections::lists::{End, ListCommand};
use crate::collections::ranges::Selection;
use crate::collections::sets::SetCommand;
use crate::collections::several_keys::KeysCommand;
use crate::collections::sorted_sets::SortedSetCommand;
use crate::error::{CommandError, ParseError};
use crate::events::Event;
use crate::items::{Item, Items};
use crate::reply::Reply;
use crate::slot::Slot;
use crate::transaction::WorkingCopy;

impl WorkingCopy<'_> {
    /// Runs a command that [`SeveralKeys`](crate::SeveralKeys) knows. `LMPOP` and `ZMPOP` also return their key.
    ///
    /// # Errors
    /// The errors of Redis, and [`ParseError::Unknown`] for any other command.
    pub fn run_across<'k>(
        &mut self,
        name: &[u8],
        arguments: &'k [Bytes],
    ) -> Result<(Reply, Option<&'k Bytes>), ParseError> {
        let (key, others, operation) = match KeysCommand::parse(name, arguments)? {
            KeysCommand::Change { key, others, operation } => (key, others, operation),
            KeysCommand::Read(keys, mut combination) => {
                let values = self.sources(&mut combination, keys)?;
                return Ok((
                    combination.reply(values.iter().map(Option::as_ref), self.limits().reply_len_max),
                    None,
                ));
            }
        };
        let reply = match operation {
            Operation::List(ListCommand::Move { from, to }) => {
                self.move_element(key, from, &others[0], to)?
            }
            // `SMOVE` is parsed as `Has`, which is what it does within one key.
            Operation::Set(SetCommand::Has(member)) => self.move_member(key, &others[0], &member)?,
            Operation::SortedSet(SortedSetCommand::KeepRange(range)) => {
                self.store_range(key, &others[0], &range)?
            }
            Operation::Store(mut combination, _) => {
                let values = self.sources(&mut combination, others)?;
                let combined =
                    combination.value(values.iter().map(Option::as_ref), self.limits().result_len_max);
                let (value, count) = combined.map_err(beyond_change)?;
                self.store(key, value, combination.event())?;
                Reply::length(count)
            }
            pop @ (Operation::List(_)
            | Operation::SortedSet(_)
            | Operation::Set(_)
            | Operation::Hash(_)
            | Operation::Stream(_)
            | Operation::Sort(_)) => return self.pop_first(others, pop),
        };
        Ok((reply, None))
    }

    /// Takes the elements of a blocking pop from one key. A move replies with its element alone.
    ///
    /// # Errors
    /// The errors of Redis, or a limit of DKVS.
    pub fn run_pop(&mut self, pop: &BlockingPop, key: &Bytes) -> Result<Reply, ParseError> {
        match &pop.target {
            Some((target, to)) => self.move_element(key, pop.end, target, *to),
            None => Ok(self.try_run(key, &pop.pop())?),
        }
    }

    /// `LMOVE`
    fn move_element(
        &mut self,
        source: &Bytes,
        from: End,
        target: &Bytes,
        to: End,
    ) -> Result<Reply, ParseError> {
        if source == target {
            return self.operate(source, Operation::List(ListCommand::Move { from, to }));
        }
        // As in Redis, a target of the wrong kind is an error only if the source exists.
        let target_check = self.operate(target, Operation::List(ListCommand::Len));
        if self.has(source)? {
            target_check?;
        }
        let pop = |copy: &mut Self| copy.operate(source, Operation::List(ListCommand::Pop(from, None)));
        let push = |copy: &mut Self, popped: &Reply| {
            let Reply::Bulk(element) = popped else { return Ok(()) };
            let elements = Items::arguments([Item::Bulk(element)])?;
            copy.operate(target, Operation::List(ListCommand::Push { end: to, elements, needs_list: false }))
                .map(drop)
        };
        // Redis publishes the event of the push first.
        self.noting_in_reverse(pop, push)
    }

    fn move_member(&mut self, source: &Bytes, target: &Bytes, member: &[u8]) -> Result<Reply, ParseError> {
        let members = Items::arguments([Item::Bulk(member)])?;
        let target_check =
            self.operate(target, Operation::Set(SetCommand::Has((&Bytes::copy_from_slice(member)).into())));
        if source == target {
            return target_check;
        } else if self.has(source)? {
            target_check?;
        }
        let removed = self.operate(source, Operation::Set(SetCommand::Remove(members.clone())))?;
        if removed == Reply::Integer(1) {
            self.operate(target, Operation::Set(SetCommand::Add(members)))?;
        }
        Ok(removed)
    }

    fn store_range(
        &mut self,
        target: &Bytes,
        source: &Bytes,
        range: &Selection,
    ) -> Result<Reply, CommandError> {
        let kind = Kind::SORTED_SET;
        let len_max = self.limits().result_len_max;
        let mut bytes = None;
        let count = self.inspect(source, |value, pager| {
            Draft::with(&mut Slot::new(Some(value), 0), Some(pager), &[kind], |draft| {
                let positions = range.positions(draft.table);
                let members = draft.table.range(positions.clone(), false)?;
                bytes = Flat::encode(kind, members, len_max).map_err(beyond_change)?;
                Ok(Reply::length(positions.len()))
            })
        })?;
        let value = bytes.map(|bytes| Value { kind, bytes, expires: None });
        self.store(target, value, Event::of('z', "zrangestore"))?;
        Ok(count.unwrap_or(Reply::Integer(0)))
    }

    fn pop_first<'k>(
        &mut self,
        keys: &'k [Bytes],
        pop: Operation,
    ) -> Result<(Reply, Option<&'k Bytes>), ParseError> {
        for key in keys {
            if self.has(key)? {
                return Ok((self.operate(key, pop)?, Some(key)));
            }
        }
        Ok((Reply::NilArray, None))
    }

    fn operate(&mut self, key: &Bytes, operation: Operation) -> Result<Reply, ParseError> {
        Ok(self.try_run(key, &operation.into_command()?)?)
    }
}

/// Changes the error for a result that is too long. The result will get pages, so it has exceeded the limit of a
/// commit, and not that of a single value.
fn beyond_change(error: CommandError) -> CommandError {
    if error == CommandError::CollectionTooLong { CommandError::ChangeTooLarge } else { error }
}
