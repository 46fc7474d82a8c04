//! Runs the commands of a transaction in a client, and makes its commit.
//!
//! That is a [page commit](super::page_commit). Below protocol 12 it is a [replay](super::replay) of the commands.
//!
//! A command that lacks a page has a *page miss*. It answers as if its key were absent, and the run goes on, so that
//! one request can fetch the pages of many commands. Such a run ends in a [`Miss`], and none of its replies may be
//! used.

use std::cell::{Cell, RefCell};

use dkvs_core::causal::hlc::WallMs;
use dkvs_core::register::Value;
use dkvs_proto::message::register::Effect;
use dkvs_proto::page::{Child, Descriptor, PageId, PageIds};
use xxhash_rust::xxh3::xxh3_64;

use super::effect::EffectTally;
use super::miss::{Miss, PREFETCH_COMMANDS_MAX, Prefetch, read_ahead};
use super::page_commit::PageCommit;
use super::replay::ReplayLog;
use super::run_pages::RunPages;
use super::runner::paginate_if_long;
use crate::command::Command;
use crate::error::{CommandError, LONG_REPLY_LEN_MAX};
use crate::reply::Reply;
use crate::slot::Slot;
use crate::tree::{CHANGE_LEN_MAX, PageLimits, PageMap, Pager, SHRINKING_LEN_MAX};

/// A run drops the new pages that later commands have replaced, once they may have this many bytes.
const SCRATCH_LEN_MAX: usize = 1 << 20;

/// One run of a transaction.
#[derive(Default)]
pub struct TreeTransaction<'a> {
    /// `None` in a cluster without pages.
    pager: Option<Pager<'a>>,
    pages: Option<&'a RunPages>,
    /// The value after the last command, and at the last savepoint. `None` also before the first command.
    value: Option<Value>,
    saved: RefCell<Option<Value>>,
    /// The bytes of new pages that were left when they were last pruned.
    pruned_len: usize,
    /// Only without page commits.
    replay: ReplayLog,
    /// From the first command on.
    prefetch: Option<Prefetch>,
    has_last_missed: bool,
    /// After a page miss, the commands since the last one that has missed a further page.
    since_miss: usize,
    /// Since the last savepoint.
    has_run_xadd: Cell<bool>,
}

/// What a run has done to a large collection.
#[derive(Clone, Debug, Default)]
pub struct Changes {
    page_commit: Option<Box<PageCommit>>,
    replay: ReplayLog,
    /// The greatest effect of the run's transactions. Without it, a full disk goes by the collection's size.
    #[doc(hidden)]
    pub effect: Option<Effect>,
}

impl<'a> TreeTransaction<'a> {
    /// `pages` are those fetched so far. Without them, collections stay within 1 MiB. It commits commands.
    #[must_use]
    pub fn new(pages: Option<&'a PageMap>) -> Self {
        let pager = pages.map(|pages| Pager::new(pages, PageLimits::default(), PageIds::default()));
        Self { pager, ..Self::default() }
    }

    /// Like [`new`](Self::new), but with a cache and page commits. It can roll back only to its latest savepoint.
    #[doc(hidden)]
    #[must_use]
    pub fn on(pages: Option<&'a RunPages>) -> Self {
        let pager = pages.map(|pages| Pager::new(pages, pages.limits, pages.ids.unwrap_or_default()));
        Self { pager, pages, ..Self::default() }
    }

    /// Like [`Command::run`], for any collection.
    pub fn run(&mut self, command: &Command, slot: &mut Slot) -> Reply {
        self.has_last_missed = false;
        self.prefetch.get_or_insert_with(|| Prefetch::new(slot.value.clone()));
        if let Err(error) = self.drop_replaced_pages() {
            return Reply::Error(error);
        }
        let reply = self.run_on(command, slot);
        self.value = slot.value.clone();
        if self.has_last_missed
            && let Some(prefetch) = &mut self.prefetch
        {
            prefetch.offer(command);
        }
        reply
    }

    /// Whether any command has missed a page. The run then goes on only to find the others that it needs.
    #[doc(hidden)]
    #[must_use]
    pub fn has_missed(&self) -> bool {
        self.missed() > 0
    }

    /// Whether the last command has missed a page. Its reply means nothing then.
    #[must_use]
    pub fn has_last_missed(&self) -> bool {
        self.has_last_missed
    }

    /// The former name of [`has_last_missed`](Self::has_last_missed).
    #[deprecated(note = "use `has_last_missed`")]
    #[must_use]
    pub fn is_last_void(&self) -> bool {
        self.has_last_missed
    }

    /// Whether the run has gone on too long after a page miss without finding a further one. A script must then stop:
    /// false replies may keep it in a loop.
    #[doc(hidden)]
    #[must_use]
    pub fn is_over_budget_after_miss(&self) -> bool {
        self.since_miss >= PREFETCH_COMMANDS_MAX
    }

    /// Whether further transactions should wait for the next commit.
    #[must_use]
    pub fn is_full(&self) -> bool {
        self.replay.is_full() || self.pager.as_ref().is_some_and(Pager::is_full)
    }

    /// A point to [roll back](Self::roll_back) to.
    #[must_use]
    pub fn savepoint(&self) -> usize {
        self.saved.replace(self.value.clone());
        self.has_run_xadd.set(false);
        self.replay.count()
    }

    /// The effect of the commands since the last savepoint, which have led from `before` to `after`. `None` if those
    /// are equal.
    #[doc(hidden)]
    #[must_use]
    pub fn effect(&self, before: Option<&Value>, after: Option<&Value>) -> Option<Effect> {
        // The time matters only to locks.
        let mut tally = self.effect_tally(0);
        tally.note(&[], before, after);
        match tally.effect() {
            _ if before == after => None,
            // Only in a bundle does a lock belong to a job.
            Effect::Lock => Some(Effect::Put),
            effect @ (Effect::Removal | Effect::Job | Effect::Put) => Some(effect),
        }
    }

    /// Forgets the changes since a savepoint. The caller goes back to its slot of that time.
    pub fn roll_back(&mut self, savepoint: usize) {
        self.value = self.saved.borrow().clone();
        self.replay.truncate(savepoint);
    }

    /// Ends the run.
    ///
    /// # Errors
    /// If it has missed a page.
    pub fn finish(mut self) -> Result<Changes, Miss> {
        let Some(prefetch) = self.prefetch.take() else { return Ok(Changes::default()) };
        if self.has_missed() {
            return Err(prefetch.into_miss(self.into_missing()));
        }
        let value = self.value.take();
        Ok(self.into_changes(prefetch.snapshot.as_ref(), value))
    }
}

/// The steps of a run, for one value or for the many of a bundle.
impl<'a> TreeTransaction<'a> {
    pub(super) fn run_on(&mut self, command: &Command, slot: &mut Slot) -> Reply {
        *self.has_run_xadd.get_mut() |= matches!(command, Command::Collection(it) if it.adds_entry());
        let missed_before = self.missed();
        let reply = self.apply(command, slot);
        self.note_misses(missed_before, || Some(Descriptor::of(slot.value.as_ref()?)?.root));
        if self.has_last_missed { command.run(&mut Slot::new(None, slot.now)) } else { reply }
    }

    /// Does other work than a command, within the same limits. `None` if it misses a page of the tree below `root`.
    pub(super) fn attempt<A>(
        &mut self,
        root: Option<Child>,
        work: impl FnOnce(&Pager<'_>) -> Result<A, CommandError>,
    ) -> Result<Option<A>, CommandError> {
        let missed_before = self.missed();
        let pager = self.pager.as_ref().ok_or(CommandError::Malformed)?;
        pager.begin_command(LONG_REPLY_LEN_MAX);
        let result = work(pager);
        let result = pager.check().and(result);
        self.note_misses(missed_before, || root);
        if self.has_last_missed { Ok(None) } else { result.map(Some) }
    }

    /// Begins a transaction in a bundle. After a page miss, it gets a new budget to find its own missing pages.
    pub(super) fn begin_transaction(&mut self) {
        self.since_miss = 0;
        self.has_run_xadd.set(false);
    }

    /// An empty tally for the present transaction.
    pub(super) fn effect_tally(&self, now: WallMs) -> EffectTally {
        EffectTally::new(self.has_run_xadd.get(), now)
    }

    /// A number that no other run makes, with all but certainty.
    pub(super) fn unique_number(&self) -> u64 {
        self.pager.as_ref().map_or(0, |pager| xxh3_64(&pager.next_id(0).to_bytes()))
    }

    /// Now and then drops the new pages that none of `roots` reaches. Fails if the others fit no commit.
    pub(super) fn keep_only(&mut self, roots: impl Iterator<Item = PageId>) -> Result<(), CommandError> {
        if let Some(pager) = &self.pager
            && pager.made_len.get() > self.slack()
        {
            pager.keep_only(roots);
            if pager.made_len.get() > SHRINKING_LEN_MAX {
                return Err(CommandError::ChangeTooLarge);
            }
            self.pruned_len = pager.made_len.get();
        }
        Ok(())
    }

    pub(super) fn into_missing(self) -> Vec<PageId> {
        self.pager.into_iter().flat_map(|pager| pager.missing.take()).collect()
    }

    pub(super) fn into_changes(self, snapshot: Option<&Value>, value: Option<Value>) -> Changes {
        let (Some(pages), Some(pager), Some(value)) = (self.pages_for_commit(), self.pager, value) else {
            return Changes { page_commit: None, replay: self.replay, effect: None };
        };
        let page_commit = PageCommit::of(snapshot, value, pager.made.take(), &pages.read.borrow());
        Changes { page_commit: page_commit.map(Box::new), ..Changes::default() }
    }

    /// Runs a command, and prepares the commit of its change. After an error the slot is as it was.
    fn apply(&mut self, command: &Command, slot: &mut Slot) -> Reply {
        let has_page_commits = self.pages_for_commit().is_some();
        let Some(pager) = &self.pager else { return command.run_with(slot, None) };
        let was_paged = Descriptor::root_of(slot.value.as_ref()).is_some();
        let was_changed = std::mem::take(&mut slot.is_changed);
        let reply = pager.guard(slot, LONG_REPLY_LEN_MAX, |slot| {
            let reply = command.run_with(slot, Some(pager));
            if slot.is_changed && !pager.has_fault() {
                let prepared = match &mut slot.value {
                    // Each further command would copy all of a flat collection.
                    Some(value) if has_page_commits => paginate_if_long(value, pager),
                    Some(_) if was_paged => self.replay.push(command, pager),
                    Some(_) | None => Ok(()),
                };
                prepared.unwrap_or_else(|error| pager.fail(error));
            }
            reply
        });
        slot.is_changed |= was_changed;
        reply
    }

    /// Fails if the other new pages are too many for a commit.
    fn drop_replaced_pages(&mut self) -> Result<(), CommandError> {
        let slack = self.slack();
        if let Some(pager) = &self.pager
            && self.pages_for_commit().is_some()
            && pager.made_len.get() > slack
        {
            let snapshot = self.prefetch.as_ref().and_then(|prefetch| prefetch.snapshot.as_ref());
            pager.prune(self.saved.borrow().as_ref().or(snapshot), self.value.as_ref(), slack)?;
            self.pruned_len = pager.made_len.get();
        }
        Ok(())
    }

    /// New pages are pruned beyond so many bytes. The doubling keeps that work in proportion to that of the commands.
    fn slack(&self) -> usize {
        SCRATCH_LEN_MAX + (2 * self.pruned_len).min(CHANGE_LEN_MAX.max(self.pruned_len))
    }

    /// Follows each step. After the run's first miss, it reads ahead in the tree below `root`.
    fn note_misses(&mut self, missed_before: usize, root: impl FnOnce() -> Option<Child>) {
        if !self.has_missed() {
            return;
        }
        self.since_miss = if self.missed() > missed_before { 0 } else { self.since_miss + 1 };
        // After a miss, commands work on made-up replies, so their errors mean nothing either.
        self.has_last_missed = self.pager.as_ref().is_some_and(Pager::has_fault);
        if missed_before == 0
            && let Some((pager, pages)) = self.pager.as_ref().zip(self.pages)
            && let Some(root) = root()
        {
            read_ahead(pager, root, pages.read_ahead_len(root.len));
        }
    }

    /// `None` unless the commit is a page commit.
    fn pages_for_commit(&self) -> Option<&'a RunPages> {
        self.pages.filter(|pages| pages.ids.is_some())
    }

    /// How many pages the run has missed.
    fn missed(&self) -> usize {
        self.pager.as_ref().map_or(0, |pager| pager.missing.borrow().len())
    }
}

impl Changes {
    /// The command that commits a run which has ended with this slot.
    #[must_use]
    pub fn into_commit(self, slot: &Slot) -> Command {
        if Descriptor::root_of(slot.value.as_ref()).is_none() {
            return Command::Store { value: slot.value.clone(), ttl_ms: None };
        }
        match self.page_commit {
            Some(page_commit) => Command::Graft(page_commit),
            None => self.replay.into_commit(slot.now),
        }
    }
}
