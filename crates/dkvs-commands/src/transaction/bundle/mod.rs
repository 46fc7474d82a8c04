//! Bundles: all keys of a Redis database in one register, so that one step can change several of them.
//!
//! ```text
//!   descriptor ──> directory ──┬──> key: name, revision, expiry, flat value
//!                              ├──> key: name, revision, descriptor ──> a large collection's tree
//!                              └──> expiries, the earliest first
//! ```
//! A front end runs a batch of transactions on a map of the keys that they touch. Each key holds an ordinary value, and
//! its commands run in the same [`TreeTransaction`] as those of any register. At the end, one splice writes the changed
//! keys to the directory, and a page commit carries the new pages. Servers never run a bundle's commands.
//!
//! # Invariants
//! - A run that finds a key expired deletes it, so no client sees it again. On a full disk a read counts without that,
//!   unless the expiry is [fresh](Bundle::has_fresh_expiry).
//! - Touching a key with an expiry counts as using the time.
//! - Each write gives its key a new revision, and nothing else does.
//! - No two keys share a page.

mod entry;

mod directory;

mod expiry;

mod keys;

mod listing;

mod capacity;

mod prefetch;

use bytes::Bytes;
use dkvs_core::limits::KEY_LEN_MAX;
use dkvs_core::register::state::Reading;
use dkvs_core::register::{Kind, Value};
use dkvs_proto::page::{Child, Descriptor};

use self::capacity::Growth;
use self::directory::{Directory, TouchedKey, TouchedKeys};
pub use self::entry::KeyRecord;
use self::prefetch::BundlePrefetch;
pub(super) use self::prefetch::prefetch_bundle;
pub use self::prefetch::younger_pages;
use super::miss::Miss;
use super::run_pages::RunPages;
use super::tree_transaction::{Changes, TreeTransaction};
use crate::command::Command;
use crate::error::CommandError;
use crate::reply::Reply;
use crate::slot::Slot;
use crate::tree::{CHANGE_LEN_MAX, Pager};

/// One run of a batch on a bundle. As in a [`TreeTransaction`], a key whose pages are missing seems absent, and the run
/// then ends in a [`Miss`].
pub struct Bundle<'a> {
    tree_transaction: TreeTransaction<'a>,
    snapshot: Option<Value>,
    clock: Reading,
    contents: Contents,
    totals: Totals,
    /// Counts the savepoints.
    transaction_number: usize,
    undo: Undo,
    growth: Growth,
    prefetch: BundlePrefetch,
    uses_time: bool,
    has_fresh_expiry: bool,
}

/// A directory, and the keys that override it.
#[derive(Default)]
struct Contents {
    root: Option<Child>,
    touched: TouchedKeys,
}

#[derive(Clone, Copy, Default)]
struct Totals {
    /// Without placeholders.
    key_count: u64,
    /// The bytes of the entries that wait for the splice.
    written_len: usize,
    is_changed: bool,
}

/// The way back to the last savepoint.
#[derive(Default)]
struct Undo {
    totals: Totals,
    /// The keys that were written since, as they were before.
    keys: Vec<(Bytes, TouchedKey)>,
    /// The first contents that were replaced as a whole. Later writes need no record.
    contents: Option<Contents>,
}

impl<'a> Bundle<'a> {
    /// `snapshot` is the value of the bundle's register.
    #[must_use]
    pub fn new(snapshot: Option<Value>, clock: Reading, pages: &'a RunPages) -> Self {
        let descriptor = snapshot.as_ref().and_then(Descriptor::of);
        let root = descriptor.map(|descriptor| descriptor.root);
        let totals = Totals { key_count: descriptor.map_or(0, |it| it.key_count()), ..Totals::default() };
        Self {
            tree_transaction: TreeTransaction::on(Some(pages)),
            snapshot,
            clock,
            contents: Contents { root, touched: TouchedKeys::new() },
            totals,
            transaction_number: 0,
            undo: Undo { totals, ..Undo::default() },
            growth: Growth::new(root.map_or(0, |root| root.len), pages.limits),
            prefetch: BundlePrefetch::default(),
            uses_time: false,
            has_fresh_expiry: false,
        }
    }

    /// The value of a bundle's register, whose directory has this root and so many keys.
    #[must_use]
    pub fn describe(root: Child, key_count: u64) -> Value {
        Value { kind: Kind::BUNDLE, bytes: Descriptor::for_bundle(root, key_count).encode(), expires: None }
    }

    /// Like [`Command::run`], on one key.
    pub fn run(&mut self, name: &Bytes, command: &Command) -> Reply {
        self.try_run(name, command).unwrap_or_else(Reply::Error)
    }

    /// Begins a transaction.
    pub fn savepoint(&mut self) {
        self.transaction_number += 1;
        self.undo = Undo { totals: self.totals, ..Undo::default() };
        self.growth.reset();
        self.tree_transaction.begin_transaction();
    }

    /// Undoes the present transaction.
    pub fn roll_back(&mut self) {
        let Undo { totals, keys, contents } = std::mem::take(&mut self.undo);
        if let Some(contents) = contents {
            self.contents = contents;
        }
        self.contents.touched.extend(keys);
        self.totals = totals;
        self.savepoint();
    }

    /// Whether a result since the last call has depended on the time.
    pub fn take_time_use(&mut self) -> bool {
        std::mem::take(&mut self.uses_time)
    }

    /// Whether the run needs a commit.
    #[must_use]
    pub fn is_changed(&self) -> bool {
        self.totals.is_changed
    }

    /// Whether further transactions should wait for the next commit.
    #[must_use]
    pub fn is_full(&self) -> bool {
        self.tree_transaction.is_full() || self.totals.written_len > CHANGE_LEN_MAX / 4
    }

    /// Runs the commands of all keys, and so knows whether a page was missed.
    #[must_use]
    pub fn tree_transaction(&self) -> &TreeTransaction<'a> {
        &self.tree_transaction
    }

    /// Writes the changed keys to the directory. It must come before [`finish`](Self::finish).
    ///
    /// # Errors
    /// If that takes too many pages.
    pub fn settle(&mut self) -> Result<(), CommandError> {
        let Contents { root, touched } = &self.contents;
        if touched.values().all(|key| key.written_in.is_none()) {
            return Ok(());
        }
        if let Some(root) =
            self.tree_transaction.attempt(*root, |pager| directory::write(*root, touched, pager))?
        {
            self.replace_contents(root);
        }
        Ok(())
    }

    /// Ends the run, with the new value of the bundle's register.
    ///
    /// # Errors
    /// If it has missed a page.
    pub fn finish(self) -> Result<(Slot, Changes), Miss> {
        if self.tree_transaction.has_missed() {
            return Err(self.prefetch.into_miss(self.snapshot, self.tree_transaction.into_missing()));
        }
        let mut slot = Slot::new(self.snapshot.clone(), self.clock.now);
        if !self.totals.is_changed {
            return Ok((slot, Changes::default()));
        }
        slot.value = self.contents.root.map(|root| Self::describe(root, self.totals.key_count));
        slot.is_changed = true;
        let changes = self.tree_transaction.into_changes(self.snapshot.as_ref(), slot.value.clone());
        Ok((slot, changes))
    }

    /// Like [`run`](Self::run), with errors apart from the other replies.
    pub(crate) fn try_run(&mut self, name: &Bytes, command: &Command) -> Result<Reply, CommandError> {
        self.drop_replaced_pages()?;
        let mut slot = Slot::new(self.value(name)?, self.clock.now);
        let reply = self.tree_transaction.run_on(command, &mut slot);
        if self.tree_transaction.has_missed()
            && (self.tree_transaction.has_last_missed() || !self.contents.touched.contains_key(name))
        {
            self.prefetch.offer_command(name, command);
        } else if slot.is_changed {
            self.growth.note_change(command);
            self.set(name, slot.value)?;
        }
        if let Reply::Error(error) = reply { Err(error) } else { Ok(reply) }
    }

    /// A flat value, or a descriptor.
    pub(crate) fn value(&mut self, name: &Bytes) -> Result<Option<Value>, CommandError> {
        Ok(self.record(name)?.filter(|record| !record.is_placeholder()).map(|record| record.value))
    }

    /// Runs `work` on the pages of a key's value. `None` if it has no value.
    pub(crate) fn inspect<A>(
        &mut self,
        name: &Bytes,
        work: impl FnOnce(Value, &Pager<'_>) -> Result<A, CommandError>,
    ) -> Result<Option<A>, CommandError> {
        let Some(value) = self.value(name)? else { return Ok(None) };
        self.tree_transaction.attempt(None, |pager| work(value, pager))
    }

    /// Touches a key, and deletes it if it has expired.
    fn record(&mut self, name: &Bytes) -> Result<Option<KeyRecord>, CommandError> {
        let record = match self.contents.touched.get(name) {
            Some(key) => key.record.clone(),
            None => self.load(name)?,
        };
        match record {
            Some(record) if !record.is_placeholder() && self.has_expired(&record) => {
                self.write(name, None).map(|()| None)
            }
            record => Ok(record),
        }
    }

    fn load(&mut self, name: &Bytes) -> Result<Option<KeyRecord>, CommandError> {
        if name.len() > KEY_LEN_MAX {
            return Err(CommandError::KeyTooLong);
        }
        let Some(key) = self.search(|directory| directory.look_up(name))? else {
            self.prefetch.offer_key(name);
            return Ok(None);
        };
        let record = key.record.clone();
        self.contents.touched.insert(name.clone(), key);
        Ok(record)
    }

    /// Runs `work` on the directory, or else returns its default. `None` if it has missed a page.
    fn search<A: Default>(
        &mut self,
        work: impl FnOnce(&Directory<'_>) -> Result<A, CommandError>,
    ) -> Result<Option<A>, CommandError> {
        let Some(root) = self.contents.root else { return Ok(Some(A::default())) };
        self.tree_transaction.attempt(Some(root), |pager| work(&Directory::new(root, pager)))
    }

    /// Gives a touched key a new value, and so a new revision.
    fn set(&mut self, name: &Bytes, value: Option<Value>) -> Result<(), CommandError> {
        let before = self.contents.touched.get(name).and_then(|key| key.record.as_ref());
        let before = before.filter(|record| !record.is_placeholder());
        self.growth.note(before.map(|record| &record.value), value.as_ref());
        let record = value.map(|value| {
            let kept = before.filter(|before| before.value.expires == value.expires);
            let timekeeper = kept.map_or(self.clock.timekeeper, |before| before.timekeeper);
            KeyRecord { value, revision: self.tree_transaction.unique_number(), timekeeper }
        });
        self.write(name, record)
    }

    fn write(&mut self, name: &Bytes, record: Option<KeyRecord>) -> Result<(), CommandError> {
        // Only a run with a page miss writes a key that it could not look up.
        let Some(key) = self.contents.touched.get_mut(name) else { return Ok(()) };
        let len = |record: &Option<KeyRecord>| record.as_ref().map_or(0, |record| record.len_max(name));
        let count =
            |record: &Option<KeyRecord>| record.iter().filter(|it| !it.is_placeholder()).count() as u64;
        let replaced_len = if key.written_in.is_some() { len(&key.record) } else { 0 };
        let written_len = self.totals.written_len + len(&record) - replaced_len;
        if written_len > CHANGE_LEN_MAX {
            return Err(CommandError::ChangeTooLarge);
        }
        if key.written_in != Some(self.transaction_number) && self.undo.contents.is_none() {
            self.undo.keys.push((name.clone(), key.clone()));
        }
        let key_count = (self.totals.key_count + count(&record)).saturating_sub(count(&key.record));
        self.totals = Totals { key_count, written_len, is_changed: true };
        key.record = record;
        key.written_in = Some(self.transaction_number);
        Ok(())
    }

    fn replace_contents(&mut self, root: Option<Child>) {
        let replaced = std::mem::replace(&mut self.contents, Contents { root, touched: TouchedKeys::new() });
        self.undo.contents.get_or_insert(replaced);
        self.totals.written_len = 0;
    }

    /// Keeps the new pages that a key has now, or had at the savepoint.
    fn drop_replaced_pages(&mut self) -> Result<(), CommandError> {
        let contents = self.undo.contents.iter().chain([&self.contents]);
        let keys = contents.clone().flat_map(|contents| contents.touched.values());
        let keys = keys.chain(self.undo.keys.iter().map(|(_, key)| key));
        let collections = keys.filter_map(|key| Descriptor::root_of(Some(&key.record.as_ref()?.value)));
        self.tree_transaction
            .keep_only(collections.chain(contents.filter_map(|contents| Some(contents.root?.id))))
    }
}
