//! Runs commands in a server, and gives each collection the form that fits its size: *flat*, as a single value, or a
//! B-tree of pages. For a tree, the register holds only a *descriptor*, which names the root.
//!
//! An `HSET` in a large hash takes this path:
//! 1. [`Runner::change`] runs the command with a `Pager`, which reads stored pages and collects new ones.
//! 2. `set` in `collections/hashes.rs` looks up the field, and lists what to remove and to add, as for a small hash.
//! 3. `Paged::apply` in `collections/paged.rs` encodes that as entries of the tree.
//! 4. `Splice::apply` copies the leaf and the path to it. The new root goes into a new descriptor.
//! 5. [`Runner::finish`] returns the new pages, which the proposer sends to the owners along with the descriptor.

use std::cell::Cell;

use dkvs_core::register::{Kind, VALUE_LEN_MAX, Value};
use dkvs_proto::message::pages::Delta;
use dkvs_proto::page::{Descriptor, Page, PageId, PageIds, reachable, total_len};

use crate::collections::{Paged, whole};
use crate::command::Command;
use crate::error::{CommandError, LONG_REPLY_LEN_MAX};
use crate::items::ITEMS_LEN_MAX;
use crate::reply::Reply;
use crate::slot::Slot;
use crate::stored_string::{check_string_write, paginate_string};
use crate::tree::{CHANGE_LEN_MAX, PageLimits, PageMap, PageSource, Pager};

/// *Garbage* is the bytes of replaced pages. Owners sweep it once it exceeds both this many bytes and half of the
/// collection.
const GARBAGE_MIN: usize = 32 << 10;

/// Runs the commands of one read or proposal. If its source lacks a page, all results must be discarded.
pub struct Runner<'a> {
    pager: Pager<'a>,
    /// The stored tree on which the changes build.
    base: Cell<Option<Descriptor>>,
    is_crowded_out: Cell<bool>,
}

impl<'a> Runner<'a> {
    /// `value` is the register's value before the first command.
    pub fn new(source: &'a dyn PageSource, limits: PageLimits, ids: PageIds, value: Option<&Value>) -> Self {
        Self {
            pager: Pager::new(source, limits, ids),
            base: Cell::new(value.and_then(Descriptor::of)),
            is_crowded_out: Cell::new(false),
        }
    }

    /// Lowers the bytes of stored pages that a command may read, for a server with little memory.
    #[must_use]
    pub fn with_read_len_max(mut self, len_max: usize) -> Self {
        let limits = &mut self.pager.size_limits;
        limits.read_len_max = limits.read_len_max.min(len_max);
        self
    }

    /// A runner that makes no pages.
    pub fn for_reads(source: &'a dyn PageSource) -> Self {
        Self::new(source, PageLimits::default(), PageIds::default(), None)
    }

    /// Runs a command that changes nothing. A reply with more than 2 MiB of elements, or 8 MiB of a string, becomes an
    /// error, and the client then reads the pages itself.
    pub fn read(&self, command: &Command, slot: &mut Slot) -> Reply {
        let reply = self.pager.guard(slot, ITEMS_LEN_MAX, |slot| command.run_with(slot, Some(&self.pager)));
        // A front end expects a short reply to `HGET` and similar commands, and has reserved no memory for a long one.
        // The error makes it read the pages itself.
        let is_long_element = matches!(
            (command, &reply),
            (Command::Collection(_), Reply::Bulk(element)) if element.len() > ITEMS_LEN_MAX
        );
        if is_long_element { Reply::Error(CommandError::ReplyTooLong) } else { reply }
    }

    /// Runs a change. If the command stores a descriptor, the caller must have all pages of that descriptor's tree.
    pub fn change(&self, command: &Command, slot: &mut Slot) -> Reply {
        let pager = &self.pager;
        let others_len = pager.made_len.get();
        let reply = pager.guard(slot, LONG_REPLY_LEN_MAX, |slot| {
            let before = slot.value.clone();
            let reply = command.run_with(slot, Some(pager));
            if slot.is_changed
                && !pager.has_fault()
                && let Some(value) = &mut slot.value
            {
                let reshaped = self
                    .reshape(value)
                    .and_then(|()| pager.prune(before.as_ref(), Some(value), CHANGE_LEN_MAX));
                reshaped.unwrap_or_else(|error| pager.fail(error));
            }
            reply
        });
        if slot.is_changed
            && let Some(stored) = command.stored_value()
        {
            // The whole value was replaced, so later changes build on its tree.
            self.base.set(Descriptor::of(stored));
        }
        let made_len = pager.made_len.get();
        // The proposal has too many new pages, but this command's own would fit an empty one.
        let may_fit_alone = made_len > CHANGE_LEN_MAX && made_len <= others_len + CHANGE_LEN_MAX;
        self.is_crowded_out.set(may_fit_alone && reply == Reply::Error(CommandError::ChangeTooLarge));
        reply
    }

    /// Whether the last change may have failed only because of the pages of earlier changes. Its reply must then be
    /// discarded.
    #[must_use]
    pub fn is_crowded_out(&self) -> bool {
        self.is_crowded_out.get()
    }

    /// Whether further changes should wait for the next proposal.
    #[must_use]
    pub fn is_full(&self) -> bool {
        self.pager.is_full()
    }

    /// Returns the proposal's new pages, and updates the garbage count in `value`, the register's value after the last
    /// command. Returns `None` if `value` is flat.
    pub fn finish(self, value: &mut Value) -> Option<Delta> {
        let mut descriptor = Descriptor::of(value)?;
        // A later command may have replaced the pages of an earlier one.
        let pages = reachable(descriptor.root.id, &mut self.pager.made.take());
        // A tree has one page more than it has links. If the new pages have more links, the extra ones lead to stored
        // pages.
        let is_all_new = pages.iter().flat_map(Page::children).count() + 1 == pages.len();
        let base = if is_all_new { None } else { self.base.get() };
        if let Some(base) = base.filter(|base| base.root != descriptor.root) {
            // The new garbage is what was stored or is added, less what the new tree still uses.
            descriptor.garbage += (base.root.len + total_len(&pages)).saturating_sub(descriptor.root.len);
            if descriptor.garbage > GARBAGE_MIN.max(descriptor.root.len / 2)
                || self.pager.limits.sweeps_always
            {
                // Owners sweep when they see that the generation has changed.
                descriptor.garbage = 0;
                descriptor.generation = descriptor.generation.wrapping_add(1);
            }
            value.bytes = descriptor.encode();
        }
        Some(Delta { base: base.map(|base| base.root.id), pages })
    }

    /// Gives pages to a collection that has grown, and flattens one that has shrunk. The two limits lie apart, so that
    /// a collection near one of them does not change its form with each command.
    fn reshape(&self, value: &mut Value) -> Result<(), CommandError> {
        if Descriptor::flat_len_of(value) < self.pager.limits.flat_len_max / 4
            && let Some(paged) = Paged::of(Some(value), Some(&self.pager))
        {
            value.bytes = paged.to_flat()?;
        }
        paginate_if_long(value, &self.pager)
    }
}

/// Gives pages to a flat value that has grown beyond the limit.
pub(super) fn paginate_if_long(value: &mut Value, pager: &Pager<'_>) -> Result<(), CommandError> {
    let len = value.bytes.len();
    if value.kind == Kind::STRING {
        if len <= pager.flat_string_len_max {
            return Ok(());
        }
        check_string_write(len, len, Some(pager))?;
        return paginate_string(value, pager);
    }
    if len <= pager.limits.flat_len_max || Descriptor::of(value).is_some() {
        return Ok(());
    }
    match Paged::from_flat(value, pager) {
        Ok(descriptor) => value.bytes = descriptor,
        // A value that is no valid collection stays flat if it fits, because a register stores bytes of any kind.
        Err(_) if len <= VALUE_LEN_MAX => {}
        Err(error) => return Err(error),
    }
    Ok(())
}

/// Turns a flat collection of any size, or a string, into a descriptor. Returns its root and all its pages.
///
/// # Errors
/// If the value is malformed or empty, or a string that is too long.
pub fn paginate(value: &mut Value, ids: PageIds) -> Result<(PageId, PageMap), CommandError> {
    let source = PageMap::new();
    let pager = Pager::new(&source, PageLimits::default(), ids);
    if value.kind == Kind::STRING {
        paginate_string(value, &pager)?;
    } else {
        value.bytes = Paged::from_flat(value, &pager)?;
    }
    Ok((Descriptor::root_of(Some(value)).ok_or(CommandError::Malformed)?, pager.made.take()))
}

/// Undoes [`paginate`]. Any other value stays as it is.
///
/// # Errors
/// If `pages` lacks a part of the tree.
pub fn flatten(value: &mut Value, pages: &PageMap) -> Result<(), CommandError> {
    let pager = Pager::new(pages, PageLimits::default(), PageIds::default());
    if let Some(paged) = Paged::of(Some(value), Some(&pager)) {
        value.bytes = paged.to_flat()?;
    } else if let Some(flat) = whole(Some(value), Some(&pager))? {
        *value = flat;
    }
    Ok(())
}
