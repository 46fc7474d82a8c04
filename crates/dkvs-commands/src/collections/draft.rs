//! A collection while a command runs on it. Only a command that succeeds reaches the [`Slot`].

use std::ops::Range;

use bytes::Bytes;
use dkvs_core::register::{Kind, VALUE_LEN_MAX, Value};

use super::edit::{TableEdit, one};
use super::flat::Element;
use super::paged::Paged;
use super::removal::remove_ranks;
use super::table::Table;
use crate::error::CommandError;
use crate::items::Items;
use crate::reply::Reply;
use crate::slot::Slot;
use crate::tree::Pager;
use crate::work::WorkBudget;

pub(crate) struct Draft<'a> {
    /// The collection before the command. It is empty if the key has no value.
    pub(crate) table: Table<'a>,
    pub(super) budget: WorkBudget<'a>,
    /// The new flat value, which has all elements, or the descriptor of the new tree. `Some(None)` if the last element
    /// is gone.
    written: Option<Option<Bytes>>,
    keeps_expiry: bool,
}

impl Draft<'_> {
    /// Runs `command` on the collection in `slot`, which must be of one of `kinds`, and stores what it has written.
    pub(crate) fn with(
        slot: &mut Slot,
        pager: Option<&Pager<'_>>,
        kinds: &[Kind],
        command: impl FnOnce(&mut Draft<'_>) -> Result<Reply, CommandError>,
    ) -> Result<Reply, CommandError> {
        let paged = Paged::of(slot.value.as_ref(), pager).filter(|paged| kinds.contains(&paged.kind));
        let table = match &paged {
            Some(paged) => Table::Paged(paged),
            None => Table::of(slot.value.as_ref(), kinds)?,
        };
        let kind = table.kind();
        let mut draft = Draft { table, budget: WorkBudget(pager), written: None, keeps_expiry: true };
        let reply = command(&mut draft)?;
        if let Some(bytes) = draft.written {
            let expires = if draft.keeps_expiry { slot.expires() } else { None };
            slot.replace_if_different(bytes.map(|bytes| Value { kind, bytes, expires }));
        }
        Ok(reply)
    }

    /// Charges the work for a list of arguments.
    pub(super) fn spend_on(&self, arguments: &Items) -> Result<(), CommandError> {
        self.budget.spend_elements(arguments.iter().count())
    }

    /// Applies an edit, unless it is empty. A command applies at most one.
    pub(super) fn apply(&mut self, edit: TableEdit<'_>) -> Result<(), CommandError> {
        if !edit.added.is_empty() || edit.removed.iter().any(|removed| !removed.is_empty()) {
            self.write(edit)?;
        }
        Ok(())
    }

    /// Replaces the entry at `position`, or else adds one at the end.
    pub(super) fn put(&mut self, position: Option<usize>, entry: Element<'_>) -> Result<(), CommandError> {
        let mut edit = TableEdit::default();
        edit.removed.extend(position.map(one));
        edit.added.push((position.unwrap_or(self.table.len()), entry));
        self.apply(edit)
    }

    pub(super) fn remove(
        &mut self,
        removed: impl IntoIterator<Item = Range<usize>>,
    ) -> Result<(), CommandError> {
        self.apply(TableEdit { removed: removed.into_iter().collect(), added: Vec::new() })
    }

    /// Removes all entries outside `kept`.
    pub(super) fn keep(&mut self, kept: Range<usize>) -> Result<(), CommandError> {
        self.remove([0..kept.start, kept.end..self.table.len()])
    }

    /// Like [`keep`](Self::keep), for a command that writes a new value, which has no expiry.
    pub(super) fn store(&mut self, kept: Range<usize>) -> Result<(), CommandError> {
        let removed = vec![0..kept.start, kept.end..self.table.len()];
        self.write(TableEdit { removed, added: Vec::new() })?;
        self.keeps_expiry = false;
        Ok(())
    }

    /// `HDEL`, `SREM` and `ZREM`.
    pub(super) fn remove_named(&mut self, names: &Items) -> Result<Reply, CommandError> {
        self.spend_on(names)?;
        let mut positions: Vec<_> = names.words().filter_map(|name| self.table.position(name)).collect();
        positions.sort_unstable();
        positions.dedup();
        self.remove(positions.iter().copied().map(one))?;
        Ok(Reply::length(positions.len()))
    }

    fn write(&mut self, edit: TableEdit<'_>) -> Result<(), CommandError> {
        let len_max = self.budget.element_len_max();
        // Streams are exempt: their stored records are longer than the entries that the limit applies to.
        let is_too_long =
            |(_, element): &(usize, Element<'_>)| element.name.len() + element.value.len() > len_max;
        if self.table.kind() != Kind::STREAM && edit.added.iter().any(is_too_long) {
            return Err(CommandError::ArgumentsTooLong);
        }
        let flat_len_max = self.budget.0.map(|pager| pager.size_limits.unpaged_len_max);
        let written = match self.table {
            Table::Paged(set) if set.kind == Kind::SORTED_SET && edit.added.is_empty() => {
                remove_ranks(set, edit.removed)
            }
            Table::Paged(paged) => paged.apply(edit),
            // A removal has no size limit, because merges may leave a quorum key beyond it, and that key must be able
            // to shrink.
            Table::Flat(flat) if edit.added.is_empty() => edit.apply(flat, usize::MAX),
            // With a pager, a flat result may exceed the limit of a stored value, because it becomes a tree before it
            // is stored.
            Table::Flat(flat) => match edit.apply(flat, flat_len_max.unwrap_or(VALUE_LEN_MAX)) {
                Err(CommandError::CollectionTooLong) if flat_len_max.is_some() => {
                    Err(CommandError::ChangeTooLarge)
                }
                written => written,
            },
        };
        self.written = Some(written?);
        Ok(())
    }
}
