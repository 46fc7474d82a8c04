//! Looks a key up in a bundle's log and directory when a command first touches it, and writes keys to the directory.

use std::ops::Range;

use bytes::Bytes;
use dkvs_core::limits::KEY_LEN_MAX;
use dkvs_proto::page::{Child, Descriptor, HEAD_LEVEL};

use super::{Contents, Source, TouchedKey, WorkingCopy};
use crate::collections::bundle::directory::{self, Directory};
use crate::collections::bundle::entry::{KeyRecord, order};
use crate::collections::bundle::log::PendingKey;
use crate::collections::bundle::log::head::directory_in;
use crate::collections::bundle::writer::WriterPages;
use crate::error::CommandError;
use crate::events::Event;
use crate::transaction::AttemptPages;
use crate::tree::{Fault, Pager};

impl Contents {
    /// Like [`Log::pending`], without the marked keys.
    pub(super) fn pending(
        &self,
        orders: Range<u64>,
        count_max: usize,
        is_wanted: impl Fn(&[u8]) -> bool,
    ) -> (Vec<PendingKey>, u64) {
        let Some(log) = &self.log else { return (Vec::new(), orders.end) };
        log.pending(orders, count_max, |name| !self.marked.contains(name) && is_wanted(name))
    }
}

impl WorkingCopy<'_> {
    /// The snapshot's directory, and the keys that override it, in their order. Call this before any command.
    ///
    /// # Errors
    /// If the log is malformed.
    pub fn layers(&self) -> Result<(Option<Child>, Vec<PendingKey>), CommandError> {
        if let Some(Fault::Error(error)) = self.log_fault {
            return Err(error);
        }
        Ok((self.contents.root, self.contents.pending(0..u64::MAX, usize::MAX, |_| true).0))
    }

    /// Splits the snapshot's tree into its log, its directory and its writer's pages.
    pub(super) fn fold_log(&mut self, pages: &AttemptPages) {
        let root = self.contents.root.take();
        let open = |pager: &Pager<'_>| {
            let head = root.filter(|root| root.id.level() == HEAD_LEVEL).and_then(|root| pager.read(root.id));
            pager.check()?;
            Ok((pages.open_log(head.as_ref(), pager)?, head))
        };
        match self.tree.attempt(None, open) {
            Ok(Some((log, head))) => {
                self.contents.root = head.as_ref().map_or(root, directory_in);
                self.contents.log = log;
                self.writer_pages = head.as_ref().map(WriterPages::below).unwrap_or_default();
            }
            Ok(None) => self.log_fault = Some(Fault::PageMiss),
            Err(error) => self.log_fault = Some(Fault::Error(error)),
        }
    }

    /// Touches a key, and deletes it if it has expired.
    pub(super) fn record(&mut self, name: &Bytes) -> Result<Option<KeyRecord>, CommandError> {
        let record = match self.contents.touched.get(name) {
            Some(key) => key.record.clone(),
            None => self.load(name)?,
        };
        match record {
            // Outside a bundle, the proposer expires the register before it returns the snapshot.
            Some(record) if self.is_bundle && !record.is_placeholder() && self.has_expired(&record) => {
                self.write(name, None)?;
                self.totals.expired_count += 1;
                self.note_event(Event::EXPIRED, name);
                Ok(None)
            }
            record => Ok(record),
        }
    }

    /// Writes the changed keys to the directory. It fails if that takes too many pages.
    pub(super) fn write_directory(&mut self) -> Result<(), CommandError> {
        let Contents { root, log, marked, touched } = &mut self.contents;
        let dirty = touched.iter().filter(|(_, key)| key.is_dirty());
        let mut keys = Vec::from_iter(dirty.clone().map(|(name, key)| (name, key.record.as_ref())));
        if !self.is_bundle || keys.is_empty() {
            return Ok(());
        }
        // In this order, each descent finds most of its path in the CPU's cache.
        keys.sort_by_cached_key(|(name, _)| order(name));
        if let Some(root) = self.tree.attempt(*root, |pager| directory::write(*root, &keys, pager))? {
            // Only the first contents of a transaction are kept for a rollback.
            let mut marked =
                if self.undo.contents.is_some() { std::mem::take(marked) } else { marked.clone() };
            marked.extend(dirty.filter(|(_, key)| key.source == Source::Log).map(|(name, _)| name.clone()));
            let log = log.clone();
            self.replace_contents(Contents { root, log, marked, ..Contents::default() });
        }
        Ok(())
    }

    fn load(&mut self, name: &Bytes) -> Result<Option<KeyRecord>, CommandError> {
        if name.len() > KEY_LEN_MAX {
            return Err(CommandError::KeyTooLong);
        }
        let Contents { log, marked, .. } = &self.contents;
        let pending = log.as_ref().filter(|_| !marked.contains(name)).and_then(|log| log.find(name));
        let key = if let Some(PendingKey { record, stored_expiry, .. }) = pending {
            TouchedKey { record, stored_expiry, source: Source::Log, ..TouchedKey::default() }
        } else if let Some(record) = self.search(|directory| directory.look_up(name))? {
            let has_pages = record.as_ref().is_some_and(|record| Descriptor::of(&record.value).is_some());
            TouchedKey {
                stored_expiry: record.as_ref().and_then(KeyRecord::expiry_key),
                source: if has_pages { Source::Tree } else { Source::Entry },
                record,
                ..TouchedKey::default()
            }
        } else {
            self.prefetch.offer_key(name);
            return Ok(None);
        };
        let record = key.record.clone();
        self.contents.touched.insert(name.clone(), key);
        Ok(record)
    }

    /// Runs `work` on the directory, or returns the default if the bundle is empty. `None` if it misses a page.
    pub(super) fn search<A: Default>(
        &mut self,
        work: impl FnOnce(&Directory<'_>) -> Result<A, CommandError>,
    ) -> Result<Option<A>, CommandError> {
        match self.log_fault {
            Some(Fault::PageMiss) => return Ok(None),
            Some(Fault::Error(error)) => return Err(error),
            None => {}
        }
        let Some(root) = self.contents.root else { return Ok(Some(A::default())) };
        self.tree.attempt(Some(root), |pager| work(&Directory::new(root, pager)))
    }
}
