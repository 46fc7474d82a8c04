//! The pages of one attempt at a client's transaction. It runs commands on values that may be trees, and
//! makes the commit of the new pages.
//!
//! The commit is a [page commit](super::page_commit). A *long attempt*, which is too large for one proposal, uploads
//! its new pages, and commits only their descriptor. The values themselves belong to the
//! [`WorkingCopy`](super::WorkingCopy).

use dkvs_core::causal::hlc::WallMs;
use dkvs_core::register::Value;
use dkvs_proto::message::register::Effect;
use dkvs_proto::page::{Child, Descriptor, Page, PageId, PageIds};
use xxhash_rust::xxh3::xxh3_64;

use super::attempt_pages::AttemptPages;
use super::attempt_source::{AttemptSource, Delivery};
use super::miss::{Miss, PREFETCH_COMMANDS_MAX, Prefetch, read_ahead};
use super::page_commit::PageCommit;
use super::runner::paginate_if_long;
use crate::command::Command;
use crate::error::CommandError;
use crate::events::Event;
use crate::items::Items;
use crate::reply::Reply;
use crate::slot::Slot;
use crate::tree::{CHANGE_LEN_MAX, Fault, PageLimits, PageMap, Pager, SizeLimits};

/// An attempt drops the new pages that later commands have replaced, once they may have this many bytes.
const SCRATCH_LEN_MAX: usize = 1 << 20;
const SCRATCH_LEN_PER_KEY: usize = 128;

/// One attempt at a transaction.
pub struct TreeTransaction<'a> {
    pager: Pager<'a>,
    pages: &'a AttemptPages,
    /// The bytes of new pages that were left when they were last pruned.
    pruned_len: usize,
    /// The commands that have missed a page.
    prefetch: Prefetch,
    has_last_missed: bool,
    /// After a page miss, the number of commands since the last one that missed a further page.
    since_miss: usize,
}

/// What a [`TreeTransaction`] keeps while it has no source of pages.
#[derive(Clone)]
pub struct SuspendedTree {
    made: PageMap,
    made_len: usize,
    pruned_len: usize,
    ids: PageIds,
    read: PageMap,
}

/// What an attempt has done to a large collection.
#[derive(Clone, Debug, Default)]
pub struct Changes {
    page_commit: Option<Box<PageCommit>>,
    /// Whether the owners have all pages already.
    is_uploaded: bool,
    /// How the attempt's transactions change the use of disk space, by which a nearly full disk admits the commit: the
    /// greatest of their effects. If it is `None`, the disk decides by the collection's size.
    pub effect: Option<Effect>,
}

impl<'a> TreeTransaction<'a> {
    pub(super) fn on(pages: &'a AttemptPages, is_bundle: bool) -> Self {
        let mut pager = Pager::new(pages.source(), pages.limits, pages.ids);
        pager.size_limits = pages.size_limits;
        pager.flat_string_len_max = pages.limits.flat_string_len_max(is_bundle);
        Self {
            pager,
            pages,
            pruned_len: 0,
            prefetch: Prefetch::new(None),
            has_last_missed: false,
            since_miss: 0,
        }
    }

    /// Continues on other pages. It has then missed none.
    pub(super) fn resume(suspended: SuspendedTree, pages: &'a AttemptPages, is_bundle: bool) -> Self {
        let SuspendedTree { made, made_len, pruned_len, ids, read } = suspended;
        let tree = Self { pruned_len, ..Self::on(pages, is_bundle) };
        tree.pager.made.replace(made);
        tree.pager.made_len.set(made_len);
        tree.pager.ids.set(ids);
        pages.read.replace(read);
        tree
    }

    pub(super) fn suspend(self) -> SuspendedTree {
        SuspendedTree {
            made: self.pager.made.take(),
            made_len: self.made_len(),
            pruned_len: self.pruned_len,
            ids: self.pager.ids.get(),
            read: self.pages.read.take(),
        }
    }

    /// Like [`Command::run`], for any collection. After a page miss it replies as if the key were absent.
    pub(super) fn run(&mut self, command: &Command, slot: &mut Slot) -> Reply {
        let missed_before = self.missed();
        let reply = self.apply(command, slot);
        self.note_misses(missed_before, || Some(Descriptor::of(slot.value.as_ref()?)?.root));
        if self.has_last_missed {
            self.prefetch.offer(command);
            return command.run(&mut Slot::new(None, slot.now));
        }
        reply
    }

    /// Whether the last command has missed a page. Its reply means nothing then.
    pub(super) fn has_last_missed(&self) -> bool {
        self.has_last_missed
    }

    /// Whether further transactions should wait for the next commit.
    pub(super) fn is_full(&self) -> bool {
        self.pager.is_full()
    }

    pub(super) fn source(&self) -> &'a dyn AttemptSource {
        self.pages.source()
    }

    pub(super) fn stream_event(&self) -> Option<Event> {
        self.pager.stream_event.get()
    }

    pub(super) fn page_limits(&self) -> PageLimits {
        self.pages.limits
    }

    pub(super) fn limits(&self) -> &'a SizeLimits {
        &self.pages.size_limits
    }

    /// Runs `work`, which is not a command, within the limits of a command. `None` if it misses a page of the tree
    /// below `root`.
    pub(super) fn attempt<A>(
        &mut self,
        root: Option<Child>,
        work: impl FnOnce(&Pager<'_>) -> Result<A, CommandError>,
    ) -> Result<Option<A>, CommandError> {
        let missed_before = self.missed();
        let pager = &self.pager;
        pager.begin_command(pager.size_limits.reply_len_max);
        let result = work(pager);
        let checked = pager.check();
        self.note_misses(missed_before, || root);
        match checked {
            Ok(()) => result.map(Some),
            Err(Fault::PageMiss) => Ok(None),
            // The error means nothing: the work has built on the dummy replies that follow an earlier miss.
            Err(Fault::Error(_)) if self.has_missed() => Ok(None),
            Err(Fault::Error(error)) => Err(error),
        }
    }

    /// Beyond its budget of work, an attempt gets no more pages, so that counts too.
    pub(super) fn has_missed(&self) -> bool {
        self.missed() > 0 || self.pages.work_left().is_none()
    }

    pub(super) fn is_over_budget_after_miss(&self) -> bool {
        self.since_miss >= PREFETCH_COMMANDS_MAX
    }

    /// Lets the next transaction of the batch find its own missing pages.
    pub(super) fn renew_budget_after_miss(&mut self) {
        self.since_miss = 0;
    }

    /// A number that, with near certainty, no other attempt generates.
    pub(super) fn unique_number(&self) -> u64 {
        xxh3_64(&self.pager.next_id(0).to_bytes())
    }

    /// The time that the ids of the attempt's pages carry.
    pub(super) fn began_at(&self) -> WallMs {
        self.pager.next_id(0).made_at()
    }

    /// Whether [`keep_only`](Self::keep_only) is due. It has to scan `key_count` keys, so more keys make it due later.
    pub(super) fn has_many_new_pages(&self, key_count: usize) -> bool {
        self.made_len() > self.slack() + key_count * SCRATCH_LEN_PER_KEY
    }

    /// The bytes of the new pages.
    pub(super) fn made_len(&self) -> usize {
        self.pager.made_len.get()
    }

    /// Drops the new pages that none of `roots` reaches. Returns the bytes of the others.
    pub(super) fn keep_only(&mut self, roots: impl Iterator<Item = PageId>) -> usize {
        self.pager.keep_only(roots);
        self.pruned_len = self.made_len();
        self.pruned_len
    }

    /// The missing pages of a register whose stored value is `snapshot`.
    pub(super) fn take_miss(&mut self, snapshot: Option<Value>) -> Miss {
        Prefetch { snapshot, commands: std::mem::take(&mut self.prefetch.commands) }
            .into_miss(self.take_missing())
    }

    pub(super) fn take_missing(&self) -> Vec<PageId> {
        self.pager.missing.take().into_iter().collect()
    }

    /// Fails if the source cannot [deliver](AttemptSource::deliver) the new pages.
    pub(super) fn into_changes(
        self,
        snapshot: Option<&Value>,
        value: Option<Value>,
    ) -> Result<Changes, CommandError> {
        let Some(value) = value else { return Ok(Changes::default()) };
        let Some(root) = Descriptor::root_of(Some(&value)) else { return Ok(Changes::default()) };
        Ok(match self.source().deliver(root, &self.pager)? {
            Delivery::InCommit { read } => {
                let page_commit = PageCommit::of(snapshot, value, self.pager.made.take(), &read);
                Changes { page_commit: page_commit.map(Box::new), ..Changes::default() }
            }
            Delivery::Uploaded => Changes::uploaded(),
        })
    }

    /// Runs a command, and prepares the commit of its change. After an error the slot is as it was.
    fn apply(&self, command: &Command, slot: &mut Slot) -> Reply {
        let pager = &self.pager;
        let was_changed = std::mem::take(&mut slot.is_changed);
        let reply = pager.guard(slot, pager.size_limits.reply_len_max, |slot| {
            let reply = command.run_with(slot, Some(pager));
            // The value gets pages now, because each further command would otherwise copy the whole collection.
            if slot.is_changed
                && !pager.has_fault()
                && let Some(value) = &mut slot.value
            {
                paginate_if_long(value, pager).unwrap_or_else(|error| pager.fail(error));
            }
            reply
        });
        slot.is_changed |= was_changed;
        reply
    }

    /// The bytes of new pages beyond which they are pruned. The doubling keeps that work in proportion to the work of
    /// the commands.
    fn slack(&self) -> usize {
        SCRATCH_LEN_MAX + (2 * self.pruned_len).min(CHANGE_LEN_MAX.max(self.pruned_len))
    }

    /// Records the misses of a command or other work. After the attempt's first miss, it reads ahead in the tree below
    /// `root`.
    fn note_misses(&mut self, missed_before: usize, root: impl FnOnce() -> Option<Child>) {
        if !self.has_missed() {
            return;
        }
        self.since_miss = if self.missed() > missed_before { 0 } else { self.since_miss + 1 };
        // After a miss, commands work on dummy replies, so their errors mean nothing either.
        self.has_last_missed = self.pager.has_fault();
        if missed_before == 0
            && let Some(root) = root()
        {
            read_ahead(&self.pager, root, self.pages.read_ahead_len(root.len));
        }
    }

    /// How many pages the attempt has missed.
    fn missed(&self) -> usize {
        self.pager.missing.borrow().len()
    }
}

impl Changes {
    /// The changes of an attempt whose caller has uploaded the whole new tree.
    #[must_use]
    pub fn uploaded() -> Self {
        Self { is_uploaded: true, ..Self::default() }
    }

    /// The pages that the commit carries.
    #[must_use]
    pub fn new_pages(&self) -> &[Page] {
        self.page_commit.as_deref().map_or(&[], PageCommit::pages)
    }

    /// The command that commits an attempt which has ended with this slot.
    #[must_use]
    pub fn into_commit(self, slot: &Slot) -> Command {
        if self.is_uploaded || Descriptor::root_of(slot.value.as_ref()).is_none() {
            return Command::Store { value: slot.value.clone(), ttl_ms: None };
        }
        match self.page_commit {
            Some(page_commit) => Command::Graft(page_commit),
            None => Command::Replay { changes: Items::default(), now: slot.now },
        }
    }
}
