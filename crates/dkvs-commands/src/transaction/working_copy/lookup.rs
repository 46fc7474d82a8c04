//! Looks a key up in a bundle's directory when a command first touches it, and writes the changed keys back.

use bytes::Bytes;
use dkvs_core::limits::KEY_LEN_MAX;

use super::{Contents, WorkingCopy};
use crate::collections::bundle::directory::{self, Directory};
use crate::collections::bundle::entry::KeyRecord;
use crate::error::CommandError;
use crate::events::Event;

impl WorkingCopy<'_> {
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

    /// Runs `work` on the directory, or returns the default if the bundle is empty. `None` if it misses a page.
    pub(super) fn search<A: Default>(
        &mut self,
        work: impl FnOnce(&Directory<'_>) -> Result<A, CommandError>,
    ) -> Result<Option<A>, CommandError> {
        let Some(root) = self.contents.root else { return Ok(Some(A::default())) };
        self.tree.attempt(Some(root), |pager| work(&Directory::new(root, pager)))
    }
}
