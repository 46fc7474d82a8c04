//! What a bundle does with whole keys: it watches, renames, copies, stores and flushes them.

use bytes::Bytes;
use dkvs_core::register::Value;
use dkvs_proto::page::Descriptor;

use super::{Contents, WorkingCopy};
use crate::collections::bundle::entry::KeyRecord;
use crate::collections::describe_tree;
use crate::error::CommandError;
use crate::events::Event;
use crate::transaction::runner::paginate_if_long;
use crate::tree::{Pager, build, copy};

impl WorkingCopy<'_> {
    /// A key's *revision*, the number that it keeps until its next write. `None` if the key is absent.
    pub fn revision(&mut self, name: &Bytes) -> Result<Option<u64>, CommandError> {
        Ok(self.record(name)?.filter(|record| !record.is_placeholder()).map(|record| record.revision))
    }

    /// Whether a key has a value.
    pub fn has(&mut self, name: &Bytes) -> Result<bool, CommandError> {
        Ok(self.value(name)?.is_some())
    }

    /// Moves a key's value to another key, if it has one. A large collection keeps its pages.
    pub fn rename(&mut self, from: &Bytes, to: &Bytes) -> Result<(), CommandError> {
        self.begin_command()?;
        // Only a key that has been looked up can be written.
        self.record(to)?;
        let Some(record) = self.record(from)?.filter(|record| !record.is_placeholder()) else {
            return Ok(());
        };
        self.totals.is_sealed = false;
        self.write(from, None)?;
        self.write(to, Some(KeyRecord { revision: self.tree.unique_number(), ..record }))?;
        self.note_event(Event::NEW, to);
        self.note_event(Event::of('g', "rename_from"), from);
        self.note_event(Event::of('g', "rename_to"), to);
        Ok(())
    }

    /// Copies a key's value to another key, if it has one.
    pub fn copy(&mut self, from: &Bytes, to: &Bytes) -> Result<(), CommandError> {
        self.begin_command()?;
        let source = self.record(from)?;
        let Some((copy, source)) = self.inspect(from, with_new_pages)?.zip(source) else { return Ok(()) };
        if self.has(to)? {
            // Redis deletes the old value first, without an event, and so reports the key as new.
            self.note_event(Event::NEW, to);
        }
        self.store(to, Some(copy), Event::of('g', "copy_to"))?;
        if let Some(record) = self.contents.touched.get_mut(to).and_then(|key| key.record.as_mut()) {
            // The copy has the source's expiry, and so keeps the server whose clock has set it.
            record.timekeeper = source.timekeeper;
        }
        Ok(())
    }

    /// Replaces or deletes a key's value. A collection without pages may have any length, and gets them here if it is
    /// long. `event` is published for a replacement.
    pub fn store(
        &mut self,
        name: &Bytes,
        mut value: Option<Value>,
        event: Event,
    ) -> Result<(), CommandError> {
        if !self.has(name)? && value.is_none() {
            return Ok(());
        }
        if let Some(value) = &mut value {
            self.tree.attempt(None, |pager| paginate_if_long(value, pager))?;
        }
        let event = if value.is_some() { event } else { Event::DELETED };
        self.set(name, value)?;
        self.note_event(event, name);
        self.drop_replaced_pages()
    }

    /// Replaces a key by a collection of any size. `entries` are those of its tree, in their order, and have about
    /// `len` bytes.
    pub fn store_tree(
        &mut self,
        name: &Bytes,
        mut value: Value,
        entries: impl Iterator<Item = Vec<u8>>,
        len: usize,
    ) -> Result<(), CommandError> {
        if len > self.limits().change_len_max {
            return Err(CommandError::ChangeTooLarge);
        }
        self.record(name)?;
        if self.has_missed() {
            return Ok(());
        }
        let root = self.tree.attempt(None, |pager| Ok(build(entries, pager)))?;
        value.bytes = describe_tree(value.kind, root.flatten().ok_or(CommandError::Malformed)?).encode();
        self.store(name, Some(value), Event::SET)
    }

    /// Deletes all keys.
    pub fn flush(&mut self) {
        if self.totals.key_count > 0 {
            self.growth.note_flush(self.totals.len);
            self.note_flush();
            self.replace_contents(Contents::default());
            self.totals.len = 0;
            self.totals.key_count = 0;
            self.totals.expiring_count = Some(0);
            self.totals.is_changed = true;
        }
    }
}

/// Copies a value's tree, if it has one, because no page may belong to two keys.
fn with_new_pages(value: Value, pager: &Pager<'_>) -> Result<Value, CommandError> {
    let Some(descriptor) = Descriptor::of(&value) else { return Ok(value) };
    if descriptor.root.len > pager.size_limits.change_len_max {
        return Err(CommandError::ChangeTooLarge);
    }
    let root = copy(descriptor.root.id, None, pager).ok_or(CommandError::Malformed)?;
    Ok(Value { bytes: Descriptor { root, ..descriptor }.encode(), ..value })
}
