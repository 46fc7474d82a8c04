//! Keeps a bundle's [`EventFlags`] in its descriptor.
//!
//! Only a tree has a descriptor. So a bundle that has flags, and would have no entry, keeps an *anchor*: an entry
//! without a value, which clients do not see and which never expires. A key with the anchor's name may take its place.

use bytes::Bytes;

use super::WorkingCopy;
use crate::collections::bundle::entry::{ANCHOR_NAME, KeyRecord};
use crate::error::CommandError;
use crate::events::EventFlags;

impl WorkingCopy<'_> {
    /// `CONFIG SET notify-keyspace-events`. All servers must know such descriptors.
    ///
    /// # Errors
    /// If the write exceeds a limit.
    pub fn set_event_flags(&mut self, flags: EventFlags) -> Result<(), CommandError> {
        if flags == self.totals.event_flags {
            return Ok(());
        }
        self.totals.event_flags = flags;
        self.write_anchor()
    }

    /// Keeps a bundle with flags, and without a log, from ending up without a directory.
    pub(super) fn anchor_if_empty(&mut self) -> Result<(), CommandError> {
        if self.contents.root.is_none() && !self.totals.event_flags.is_empty() && !self.has_missed() {
            self.write_anchor()?;
            self.write_directory()?;
        }
        Ok(())
    }

    /// Adds or removes the anchor. It always writes, because a commit needs a new root.
    fn write_anchor(&mut self) -> Result<(), CommandError> {
        let name = Bytes::from_static(ANCHOR_NAME);
        let anchor = KeyRecord::anchor();
        // A client's key with the anchor's name is written back as it is.
        let other = self.record(&name)?.filter(|record| *record != anchor);
        let is_needed = !self.totals.event_flags.is_empty();
        self.write(&name, other.or(is_needed.then_some(anchor)))
    }
}
