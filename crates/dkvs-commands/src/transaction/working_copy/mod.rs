//! The keys of one register, as a batch of transactions has changed them so far.
//!
//! A bundle has many keys, in a directory. Any other register is the case with one key, whose value is the register's
//! own. Both keep the keys that commands have touched in a map, and an undo log back to the last savepoint.
//!
//! Servers never run a bundle's commands, so the working copy also does their other work on keys: it expires, lists and
//! counts them.
//!
//! # Invariants in a bundle
//! - An attempt that finds a key expired deletes it, so no client sees it again. On a full disk a read succeeds without
//!   that deletion, unless the expiry is so [fresh](WorkingCopy::has_fresh_expiry) that another server may consider the
//!   key live.
//! - Each write gives its key a new *revision*, the random number that `WATCH` compares, and nothing else does.

mod draft;
mod finish;
mod lookup;

mod checkpoint;

mod expiry;

mod keys;

mod sessions;

mod seal;

mod listing;

mod capacity;

mod effect;

mod limits;

mod journal;

mod event_flags;

use std::collections::BTreeSet;

use bytes::Bytes;
use dkvs_core::causal::hlc::WallMs;
use dkvs_core::register::Value;
use dkvs_core::register::state::Reading;
use dkvs_proto::page::{Child, Descriptor};
use rustc_hash::FxHashMap;

use self::capacity::Growth;
use self::checkpoint::Pace;
pub use self::expiry::Evicted;
use self::expiry::PurgeDebt;
use self::journal::{Journal, JournalSize};
pub use self::journal::{KeyUse, Note};
pub use self::limits::ProcedureLimits;
use super::attempt_pages::AttemptPages;
use super::bundle_prefetch::BundlePrefetch;
use super::tree_transaction::{SuspendedTree, TreeTransaction};
use crate::collections::bundle::entry::KeyRecord;
use crate::collections::bundle::log::Log;
use crate::collections::bundle::writer::WriterPages;
use crate::command::Command;
use crate::error::CommandError;
use crate::events::{Event, EventFlags};
use crate::reply::Reply;
use crate::slot::Slot;
use crate::tree::{CHANGE_LEN_MAX, Fault, Pager};

/// The name under which the map holds the only key of a register that is not a bundle.
static ONLY_KEY: Bytes = Bytes::new();

/// A transaction that writes more keys, and does so around a listing or in a long step, does not tell which.
const LISTED_WRITES_MAX: usize = 1 << 16;

/// The keys on which a batch runs. A key whose pages are missing seems absent, and its transaction must then be rolled
/// back.
pub type WorkingCopy<'a> = Draft<TreeTransaction<'a>>;

/// A [`WorkingCopy`] that is [suspended](WorkingCopy::suspend). It borrows no pages, so it can wait for further
/// commands, or move to another thread.
#[derive(Clone)]
pub struct Draft<Tree = SuspendedTree> {
    /// The limits of scripts and of the front end's other work on this copy.
    pub procedure_limits: ProcedureLimits,
    is_bundle: bool,
    /// The register's value before the attempt.
    snapshot: Option<Value>,
    clock: Reading,
    /// Runs the commands of all keys, and has their new and their missing pages.
    tree: Tree,
    contents: Contents,
    writer_pages: WriterPages,
    /// Why the bundle's log could not be folded, which leaves all keys unknown.
    log_fault: Option<Fault>,
    pace: Pace,
    totals: Totals,
    /// Counts the savepoints.
    transaction_number: usize,
    undo: Undo,
    growth: Growth,
    purge_debt: PurgeDebt,
    journal: Journal,
    /// Whether an `XADD` has run since the last savepoint.
    has_run_xadd: bool,
    command_count: usize,
    prefetch: BundlePrefetch,
    has_fresh_expiry: bool,
}

/// A bundle's keys, in layers. Each overrides those before it.
#[derive(Clone, Default)]
struct Contents {
    /// The directory.
    root: Option<Child>,
    log: Option<Log>,
    /// The pending keys of the log that the attempt has written to the directory.
    marked: BTreeSet<Bytes>,
    /// The keys that the attempt has looked up.
    touched: FxHashMap<Bytes, TouchedKey>,
}

#[derive(Clone, Default)]
struct TouchedKey {
    /// The key's record, with the attempt's changes so far.
    record: Option<KeyRecord>,
    /// The number of the transaction that has written it last, if any has.
    written_in: Option<usize>,
    /// The tree key of its expiry's entry in the directory.
    stored_expiry: Option<u64>,
    source: Source,
    /// Whether the commit must bring the key to the directory, even if no transaction has written it.
    must_move: bool,
}

/// Where an attempt has found a key.
#[derive(Clone, Copy, Default, PartialEq, Eq)]
enum Source {
    /// The directory has it without pages, or lacks it.
    #[default]
    Entry,
    /// The directory links to its pages.
    Tree,
    Log,
}

#[derive(Clone, Copy, Default)]
struct Totals {
    /// The number of keys, without [placeholders](KeyRecord::is_placeholder).
    key_count: u64,
    /// How many of them have an expiry, once that is known.
    expiring_count: Option<u64>,
    /// The bytes that the directory would have with all keys.
    len: usize,
    /// The bytes of the changed entries that are not written to the directory yet.
    written_len: usize,
    /// The keys that were deleted because they had expired.
    expired_count: u64,
    event_flags: EventFlags,
    is_sealed: bool,
    is_changed: bool,
}

/// The undo log, which leads back to the last savepoint.
#[derive(Clone, Default)]
struct Undo {
    totals: Totals,
    journal_size: JournalSize,
    purge_debt: PurgeDebt,
    /// The keys that were written since the savepoint, as they were before.
    keys: Vec<(Bytes, TouchedKey)>,
    /// The contents before they were first replaced as a whole. Later writes need no undo record.
    contents: Option<Contents>,
    /// The names of those later writes. Beyond [`LISTED_WRITES_MAX`], it is incomplete.
    later_names: Vec<Bytes>,
}

impl TouchedKey {
    fn value(&self) -> Option<&Value> {
        self.record.as_ref().map(|record| &record.value)
    }

    /// Whether the commit has to store the key.
    fn is_dirty(&self) -> bool {
        self.written_in.is_some() || self.must_move
    }
}

impl<'a> WorkingCopy<'a> {
    /// A working copy of a register with one key.
    #[must_use]
    pub fn of_register(slot: Slot, pages: &'a AttemptPages) -> Self {
        let record = slot.value.clone().map(|value| KeyRecord { value, revision: 0, timekeeper: 0 });
        let mut copy = Self::new(false, slot.value, Reading::anonymous(slot.now), pages);
        copy.contents.touched.insert(ONLY_KEY.clone(), TouchedKey { record, ..TouchedKey::default() });
        copy
    }

    /// `snapshot` is the value of the bundle's register.
    #[must_use]
    pub fn of_bundle(snapshot: Option<Value>, clock: Reading, pages: &'a AttemptPages) -> Self {
        let mut copy = Self::new(true, snapshot, clock, pages);
        copy.fold_log(pages);
        copy
    }

    fn new(is_bundle: bool, snapshot: Option<Value>, clock: Reading, pages: &'a AttemptPages) -> Self {
        let directory = snapshot.as_ref().filter(|_| is_bundle).and_then(Descriptor::of);
        let root = directory.map(|directory| directory.root);
        let totals = Totals {
            key_count: directory.map_or(0, |directory| directory.key_count()),
            len: directory.map_or(0, |directory| directory.flat_len),
            event_flags: EventFlags::from_bits(directory.map_or(0, |directory| directory.event_bits())),
            is_sealed: directory.is_some_and(|directory| directory.is_sealed()),
            ..Totals::default()
        };
        let limits = pages.limits;
        let len_max = limits.bundle_len_max();
        Self {
            procedure_limits: ProcedureLimits::NONE,
            is_bundle,
            snapshot,
            clock,
            tree: TreeTransaction::on(pages, is_bundle),
            contents: Contents { root, ..Contents::default() },
            writer_pages: WriterPages::default(),
            log_fault: None,
            pace: Pace::new(pages, totals),
            totals,
            transaction_number: 0,
            undo: Undo { totals, ..Undo::default() },
            growth: Growth::new(totals.len, len_max, is_bundle.then_some(limits.collection_len_max)),
            purge_debt: PurgeDebt::default(),
            journal: Journal::default(),
            has_run_xadd: false,
            command_count: 0,
            prefetch: BundlePrefetch::default(),

            has_fresh_expiry: false,
        }
    }

    /// Like [`Command::run`], on one key. Outside a bundle, the caller has checked that `name` is the register's.
    pub fn run(&mut self, name: &Bytes, command: &Command) -> Reply {
        self.try_run(name, command).unwrap_or_else(Reply::Error)
    }

    /// Begins a transaction.
    pub fn savepoint(&mut self) {
        self.transaction_number += 1;
        self.undo = Undo {
            totals: self.totals,
            journal_size: self.journal.size(),
            purge_debt: self.purge_debt,
            ..Undo::default()
        };
        self.growth.reset();
        self.has_run_xadd = false;
        self.command_count = 0;
        self.tree.renew_budget_after_miss();
    }

    /// Undoes the present transaction.
    pub fn roll_back(&mut self) {
        let Undo { totals, journal_size, purge_debt, keys, contents, .. } = std::mem::take(&mut self.undo);
        if let Some(contents) = contents {
            self.contents = contents;
        }
        self.contents.touched.extend(keys);
        self.totals = totals;
        self.purge_debt = purge_debt;
        self.journal.roll_back(journal_size);
        self.savepoint();
    }

    /// The names of the keys that the present transaction has written or deleted, other than by a flush. `None` if they
    /// are too many.
    #[must_use]
    pub fn written_keys(&self) -> Option<impl Iterator<Item = &Bytes>> {
        let Undo { keys, later_names, .. } = &self.undo;
        (later_names.len() <= LISTED_WRITES_MAX).then(|| keys.iter().map(|(name, _)| name).chain(later_names))
    }

    /// Whether the present transaction may have flushed the bundle.
    #[must_use]
    pub fn may_have_flushed(&self) -> bool {
        self.undo.contents.is_some()
    }

    /// The time that commands see.
    #[must_use]
    pub fn now(&self) -> WallMs {
        self.clock.now
    }

    /// Sets the time for the following commands.
    pub fn set_clock(&mut self, clock: Reading) {
        self.clock = clock;
    }

    /// Whether commands may have any keys.
    #[must_use]
    pub fn is_bundle(&self) -> bool {
        self.is_bundle
    }

    /// Whether its commit is full, so that further transactions should wait for the next one. For a full bundle, see
    /// [`check_capacity`](Self::check_capacity).
    #[must_use]
    pub fn is_full(&self) -> bool {
        self.tree.is_full() || self.totals.written_len > CHANGE_LEN_MAX / 4
    }

    /// About how many bytes the attempt has changed so far.
    #[must_use]
    pub fn changed_len(&self) -> usize {
        self.tree.made_len() + self.totals.written_len
    }

    /// Whether any command has missed a page. The attempt then goes on only to find the others that it needs.
    #[must_use]
    pub fn has_missed(&self) -> bool {
        self.tree.has_missed()
    }

    /// Whether the transaction has run too long after a page miss without finding another. A script must then stop,
    /// because the dummy replies after a miss may keep it in a loop.
    #[must_use]
    pub fn is_over_budget_after_miss(&self) -> bool {
        self.tree.is_over_budget_after_miss()
    }

    /// Like [`run`](Self::run), but returns an error reply as `Err`.
    pub(super) fn try_run(&mut self, name: &Bytes, command: &Command) -> Result<Reply, CommandError> {
        self.has_run_xadd |= matches!(command, Command::Collection(it) if it.adds_entry());
        self.begin_command()?;
        let name = if self.is_bundle { name } else { &ONLY_KEY };
        let mut slot = Slot::at(self.value(name)?, self.clock);
        let reply = self.tree.run(command, &mut slot);
        if !self.totals.event_flags.is_empty() && slot.value.is_some() && !matches!(reply, Reply::Error(_)) {
            // Only a write has events, so a command that always has one is treated as a write.
            slot.is_changed |= matches!(command, Command::Collection(it) if it.always_has_event());
        }
        if self.tree.has_last_missed() || !self.contents.touched.contains_key(name) {
            // The command or the lookup of its key has missed a page, so the reply is a dummy.
            self.prefetch.offer_command(name, command);
        } else if slot.is_changed {
            self.growth.note_change(command, slot.value.as_ref());
            if self.totals.event_flags.is_empty() {
                self.set(name, slot.value)?;
            } else {
                let events = command.events(slot.value.as_ref(), self.tree.stream_event());
                self.set(name, slot.value)?;
                events.into_iter().flatten().for_each(|event| self.note_event(event, name));
            }
        }
        if let Reply::Error(error) = reply { Err(error) } else { Ok(reply) }
    }

    /// A key's value, or its descriptor if it has pages.
    pub fn value(&mut self, name: &Bytes) -> Result<Option<Value>, CommandError> {
        Ok(self.record(name)?.filter(|record| !record.is_placeholder()).map(|record| record.value))
    }

    /// Runs `work` on the pages of a key's value. `None` if it has no value.
    pub(super) fn inspect<A>(
        &mut self,
        name: &Bytes,
        work: impl FnOnce(Value, &Pager<'_>) -> Result<A, CommandError>,
    ) -> Result<Option<A>, CommandError> {
        let Some(value) = self.value(name)? else { return Ok(None) };
        self.tree.attempt(None, |pager| work(value, pager))
    }

    /// Gives a touched key a new value, and so a new revision.
    fn set(&mut self, name: &Bytes, value: Option<Value>) -> Result<(), CommandError> {
        let before = self.contents.touched.get(name).and_then(|key| key.record.as_ref());
        let before = before.filter(|record| !record.is_placeholder());
        self.growth.note(before.map(|record| &record.value), value.as_ref());
        let is_new = before.is_none() && value.is_some();
        let record = value.map(|value| {
            let kept = before.filter(|before| before.value.expires == value.expires);
            let timekeeper = kept.map_or(self.clock.timekeeper, |before| before.timekeeper);
            KeyRecord { value, revision: self.tree.unique_number(), timekeeper }
        });
        if is_new {
            self.note_event(Event::NEW, name);
        }
        self.totals.is_sealed = false;
        self.write(name, record)
    }

    fn write(&mut self, name: &Bytes, record: Option<KeyRecord>) -> Result<(), CommandError> {
        self.note_write(name, record.as_ref());
        // Only an attempt with a page miss writes a key that it could not look up.
        let Some(key) = self.contents.touched.get_mut(name) else { return Ok(()) };
        let len = |record: &Option<KeyRecord>| record.as_ref().map_or(0, |record| record.len_max(name));
        let count =
            |record: &Option<KeyRecord>| record.iter().filter(|it| !it.is_placeholder()).count() as u64;
        let replaced_len = if key.written_in.is_some() { len(&key.record) } else { 0 };
        let written_len = self.totals.written_len + len(&record) - replaced_len;
        if written_len > self.tree.limits().change_len_max {
            return Err(CommandError::ChangeTooLarge);
        }
        if key.written_in != Some(self.transaction_number) {
            match self.undo.contents {
                None => self.undo.keys.push((name.clone(), key.clone())),
                Some(_) if self.undo.later_names.len() <= LISTED_WRITES_MAX => {
                    self.undo.later_names.push(name.clone());
                }
                Some(_) => {}
            }
        }
        if let Some(count) = &mut self.totals.expiring_count {
            let expires =
                |record: &Option<KeyRecord>| u64::from(record.as_ref().is_some_and(KeyRecord::is_expiring));
            *count = (*count + expires(&record)).saturating_sub(expires(&key.record));
        }
        let key_count = (self.totals.key_count + count(&record)).saturating_sub(count(&key.record));
        let stored_len =
            |record: &Option<KeyRecord>| record.as_ref().map_or(0, |record| record.stored_len(name));
        let len = (self.totals.len + stored_len(&record)).saturating_sub(stored_len(&key.record));
        self.totals = Totals { key_count, len, written_len, is_changed: true, ..self.totals };
        self.purge_debt.note(key.record.as_ref(), record.as_ref());
        key.record = record;
        key.written_in = Some(self.transaction_number);
        Ok(())
    }

    fn replace_contents(&mut self, contents: Contents) {
        let replaced = std::mem::replace(&mut self.contents, contents);
        self.undo.contents.get_or_insert(replaced);
        self.totals.written_len = 0;
    }

    /// Drops the new pages that no key has now, or had at the savepoint. Fails if too many remain.
    fn drop_replaced_pages(&mut self) -> Result<(), CommandError> {
        if !self.tree.has_many_new_pages(self.contents.touched.len()) {
            return Ok(());
        }
        let kept_len = self.keep_used_pages();
        let len_max = match self.undo.keys.first() {
            Some((name, saved)) if !self.is_bundle => {
                self.limits().proposal_len_max(saved.value(), self.contents.touched[name].value())
            }
            // Whether a bundle shrinks is known only from its new directory, so it gets the higher limit for now.
            Some(_) | None => self.limits().shrinking_len_max,
        };
        if kept_len > len_max { Err(CommandError::ChangeTooLarge) } else { Ok(()) }
    }

    /// Returns the bytes of the new pages that stay.
    fn keep_used_pages(&mut self) -> usize {
        let contents = self.undo.contents.iter().chain([&self.contents]);
        let keys = contents.clone().flat_map(|contents| contents.touched.values());
        let keys = keys.chain(self.undo.keys.iter().map(|(_, key)| key));
        let collections = keys.filter_map(|key| Descriptor::root_of(key.value()));
        self.tree.keep_only(collections.chain(contents.filter_map(|contents| Some(contents.root?.id))))
    }
}
