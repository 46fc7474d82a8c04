//! The pages of one attempt at some commands: those that it reads, makes and misses.
//!
//! Reading a tree returns no errors. A page miss or a limit is noted here as a *fault*, and the command that has caused
//! it is undone at its end. So the code of a command is the same for a value without pages and for a tree.

use std::cell::{Cell, RefCell};
use std::collections::BTreeSet;

use dkvs_core::register::{Kind, Value};
use dkvs_proto::limits::LIST_LEN_MAX;
use dkvs_proto::page::{Child, Descriptor, Page, PageId, PageIds, reachable};

use super::limits::{CHANGE_LEN_MAX, PageLimits, SizeLimits};
use super::source::{PageLookup, PageMap, PageSource};
use crate::error::{CommandError, LONG_REPLY_LEN_MAX};
use crate::events::Event;
use crate::reply::Reply;
use crate::slot::Slot;

/// A new page is charged at least this many bytes, so that the limit on a proposal's bytes also keeps its number of
/// pages within what a message can list.
const PAGE_LEN_MIN: usize = 256;

/// Why the result of a command must be discarded.
#[derive(Clone, Copy)]
pub(crate) enum Fault {
    /// A page was not available. The command can run again once it is fetched.
    PageMiss,
    /// The command has hit a limit, or a malformed page.
    Error(CommandError),
}

/// Lets a command return early with `?` after a fault. The pager keeps the fault itself, so a caller that can fetch
/// pages ignores this error after a miss. For any other caller, a tree that lacks a page is malformed.
impl From<Fault> for CommandError {
    fn from(fault: Fault) -> Self {
        match fault {
            Fault::PageMiss => Self::Malformed,
            Fault::Error(error) => error,
        }
    }
}

pub(crate) struct Pager<'a> {
    source: &'a dyn PageSource,
    pub(crate) limits: PageLimits,
    pub(crate) size_limits: SizeLimits,
    /// A string longer than this gets pages.
    pub(crate) flat_string_len_max: usize,
    pub(crate) ids: Cell<PageIds>,
    /// The new pages. None of them is stored yet.
    pub(crate) made: RefCell<PageMap>,
    pub(crate) made_len: Cell<usize>,
    pub(crate) missing: RefCell<BTreeSet<PageId>>,
    /// A position in the first leaf that was missing.
    pub(crate) first_missed_leaf: Cell<Option<usize>>,
    /// The event of the last stream command's side effect.
    pub(crate) stream_event: Cell<Option<Event>>,
    /// The first fault of the present command.
    fault: Cell<Option<Fault>>,
    /// Whether the command has hit a limit. Unlike a command that only lacks pages, it then has no reason to continue.
    is_stopped: Cell<bool>,
    /// The bytes of stored pages that the command may still read.
    pub(crate) read_len_left: Cell<usize>,
    reply_len_max: Cell<usize>,
}

impl<'a> Pager<'a> {
    pub(crate) fn new(source: &'a dyn PageSource, limits: PageLimits, ids: PageIds) -> Self {
        Self {
            source,
            limits,
            size_limits: SizeLimits::SHORT,
            flat_string_len_max: limits.flat_string_len_max(false),
            ids: Cell::new(ids),
            made: RefCell::default(),
            made_len: Cell::new(0),
            missing: RefCell::default(),
            first_missed_leaf: Cell::new(None),
            stream_event: Cell::new(None),
            fault: Cell::new(None),
            is_stopped: Cell::new(false),
            read_len_left: Cell::new(usize::MAX),
            reply_len_max: Cell::new(LONG_REPLY_LEN_MAX),
        }
    }

    /// Runs one command within the limits. If it fails, the slot stays as it was.
    pub(crate) fn guard(
        &self,
        slot: &mut Slot,
        reply_len_max: usize,
        command: impl FnOnce(&mut Slot) -> Reply,
    ) -> Reply {
        self.begin_command(reply_len_max);
        let before = slot.clone();
        let reply = command(slot);
        self.is_stopped.set(false);
        let (len_max, error) = if slot.value.as_ref().is_some_and(|value| value.kind == Kind::BUNDLE) {
            (self.limits.bundle_len_max(), CommandError::BundleFull)
        } else {
            (self.limits.collection_len_max, CommandError::CollectionFull)
        };
        // A collection that is already beyond the limit may still change, as long as it does not grow.
        if collection_len(slot) > len_max.max(collection_len(&before)) {
            self.fail(error);
        }
        let Err(fault) = self.check() else { return reply };
        *slot = before;
        Reply::Error(fault.into())
    }

    pub(crate) fn begin_command(&self, reply_len_max: usize) {
        self.fault.set(None);
        self.is_stopped.set(false);
        self.read_len_left.set(self.size_limits.read_len_max);
        self.reply_len_max.set(reply_len_max);
    }

    pub(crate) fn reply_len_max(&self) -> usize {
        self.reply_len_max.get()
    }

    /// Whether the present command has missed a page, or met an error.
    pub(crate) fn has_fault(&self) -> bool {
        self.fault.get().is_some()
    }

    /// Fails with the present command's first fault, if it has had one.
    pub(crate) fn check(&self) -> Result<(), Fault> {
        self.fault.get().map_or(Ok(()), Err)
    }

    /// Fails the current command. Only its first fault is kept.
    pub(crate) fn fail(&self, error: CommandError) {
        self.note(Fault::Error(error));
    }

    fn note(&self, fault: Fault) {
        self.fault.set(self.fault.get().or(Some(fault)));
    }

    /// Fails the present command, whose trees then read and make no more pages.
    pub(super) fn stop(&self, error: CommandError) {
        self.fail(error);
        self.is_stopped.set(true);
    }

    pub(crate) fn is_stopped(&self) -> bool {
        self.is_stopped.get()
    }

    /// See [`PageSource::try_spend`].
    pub(crate) fn spend(&self, len: usize) {
        if !self.source.try_spend(len) {
            self.stop(CommandError::TooMuchWork);
        }
    }

    pub(crate) fn read(&self, id: PageId) -> Option<Page> {
        self.read_below(None, id)
    }

    /// See [`PageSource::look_up`].
    pub(crate) fn read_below(&self, parent: Option<&Page>, id: PageId) -> Option<Page> {
        if let Some(page) = self.made.borrow().get(&id) {
            self.spend(page.bytes().len());
            return Some(page.clone());
        }
        if self.read_len_left.get() == 0 {
            self.stop(CommandError::ReadTooLarge);
            return None;
        }
        match self.source.look_up(id, parent) {
            PageLookup::Found(page) => {
                self.read_len_left.update(|left| left.saturating_sub(page.bytes().len()));
                return Some(page);
            }
            PageLookup::Missing => {
                self.missing.borrow_mut().insert(id);
                self.note(Fault::PageMiss);
            }
            PageLookup::Ended => self.stop(CommandError::TooMuchWork),
        }
        None
    }

    pub(crate) fn next_id(&self, level: u8) -> PageId {
        let mut ids = self.ids.get();
        let id = ids.next(level);
        self.ids.set(ids);
        id
    }

    pub(crate) fn make(&self, level: u8, entries: &[impl AsRef<[u8]>]) -> Child {
        let page = Page::new(self.next_id(level), entries);
        self.spend(charged_len(&page));
        let child = page.as_child();
        self.add(page);
        if self.source.take_new_pages(&mut self.made.borrow_mut(), self.made_len.get()) {
            self.made_len.set(0);
        }
        child
    }

    pub(crate) fn add(&self, page: Page) {
        self.made_len.update(|len| len + charged_len(&page));
        self.made.borrow_mut().insert(page.id(), page);
    }

    /// If the new pages have more than `slack` bytes, drops those that neither value reaches. Fails if the others are
    /// too many for a proposal.
    pub(crate) fn prune(
        &self,
        before: Option<&Value>,
        after: Option<&Value>,
        slack: usize,
    ) -> Result<(), CommandError> {
        if self.made_len.get() <= slack {
            return Ok(());
        }
        self.keep_only([before, after].into_iter().filter_map(Descriptor::root_of));
        if fits_proposal(self.made.borrow().values(), before, after) {
            Ok(())
        } else {
            Err(CommandError::ChangeTooLarge)
        }
    }

    /// Drops the new pages that none of these roots reaches.
    pub(crate) fn keep_only(&self, roots: impl Iterator<Item = PageId>) {
        let mut made = self.made.take();
        let kept: PageMap =
            roots.flat_map(|root| reachable(root, &mut made)).map(|page| (page.id(), page)).collect();
        self.made_len.set(kept.values().map(charged_len).sum());
        self.made.replace(kept);
    }

    /// Whether further commands should wait for the next proposal, so that each command finds most of the limit unused.
    pub(crate) fn is_full(&self) -> bool {
        self.made_len.get() > CHANGE_LEN_MAX / 4
    }
}

fn charged_len(page: &Page) -> usize {
    page.bytes().len().max(PAGE_LEN_MIN)
}

/// Whether one proposal may have these new pages, which lead from one value to another.
pub(crate) fn fits_proposal<'p>(
    pages: impl ExactSizeIterator<Item = &'p Page>,
    before: Option<&Value>,
    after: Option<&Value>,
) -> bool {
    pages.len() <= LIST_LEN_MAX
        && pages.map(charged_len).sum::<usize>() <= SizeLimits::SHORT.proposal_len_max(before, after)
}

fn collection_len(slot: &Slot) -> usize {
    slot.value.as_ref().filter(|value| value.kind.shown() != Kind::STRING).map_or(0, Descriptor::flat_len_of)
}
