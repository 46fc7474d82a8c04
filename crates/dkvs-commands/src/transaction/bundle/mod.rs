//! Bundles: all keys of a Redis database in one register, so that one step can change several of them.
//!
//! ```text
//!   descriptor ──> directory ──┬──> key: name, revision, expiry, flat value
//!                              ├──> key: name, revision, descriptor ──> a large collection's tree
//!                              └──> expiries, the earliest first
//! ```
//! This folder has what only the [`WorkingCopy`] of a bundle does. It looks a key up in the directory when a command
//! first touches it. At the end, one splice writes the changed keys back. Servers never run a bundle's commands, so the
//! working copy also does their other work on keys: it expires, lists and counts them.
//!
//! # Invariants
//! - A run that finds a key expired deletes it, so no client sees it again. On a full disk a read counts without that,
//!   unless the expiry is [fresh](WorkingCopy::has_fresh_expiry).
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
use dkvs_core::register::{Kind, Value};
use dkvs_proto::page::{Child, Descriptor};

pub(super) use self::capacity::Growth;
use self::directory::Directory;
pub(super) use self::directory::{TouchedKey, TouchedKeys};
pub use self::entry::KeyRecord;
pub use self::prefetch::younger_pages;
pub(super) use self::prefetch::{BundlePrefetch, prefetch_bundle};
use super::working_copy::{Contents, WorkingCopy};
use crate::error::CommandError;

/// The value of a bundle's register, whose directory has this root and so many keys.
#[must_use]
pub fn describe_bundle(root: Child, key_count: u64) -> Value {
    Value { kind: Kind::BUNDLE, bytes: Descriptor::for_bundle(root, key_count).encode(), expires: None }
}

impl WorkingCopy<'_> {
    /// Touches a key, and deletes it if it has expired.
    pub(super) fn record(&mut self, name: &Bytes) -> Result<Option<KeyRecord>, CommandError> {
        let record = match self.contents.touched.get(name) {
            Some(key) => key.record.clone(),
            None => self.load(name)?,
        };
        match record {
            // Any other register is expired by its proposer, before it gives the snapshot.
            Some(record) if self.is_bundle && !record.is_placeholder() && self.has_expired(&record) => {
                self.write(name, None).map(|()| None)
            }
            record => Ok(record),
        }
    }

    /// Writes the changed keys to the directory. It fails if that takes too many pages.
    pub(super) fn write_directory(&mut self) -> Result<(), CommandError> {
        let Contents { root, touched } = &self.contents;
        if !self.is_bundle || touched.values().all(|key| key.written_in.is_none()) {
            return Ok(());
        }
        if let Some(root) = self.tree.attempt(*root, |pager| directory::write(*root, touched, pager))? {
            self.replace_contents(root);
        }
        Ok(())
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
        self.tree.attempt(Some(root), |pager| work(&Directory::new(root, pager)))
    }
}
