//! A *seal* lets an import prove that no client has written a bundle, without reading it.
//!
//! The version of the bundle cannot tell, because expiries and new writers change it too. So the seal is a bit in the
//! descriptor, which only the write or eviction of a key clears. Two imports could both set that bit, so a placeholder
//! says whose seal it is. That never expires. A flush removes it, and so breaks the seal too.

use bytes::Bytes;

use super::WorkingCopy;
use crate::collections::bundle::entry::KeyRecord;
use crate::error::CommandError;

static NAME: Bytes = Bytes::from_static(b"\0seal");

impl WorkingCopy<'_> {
    /// Whether the import with this id has sealed the bundle, and nobody has written a key since.
    pub fn has_seal(&mut self, id: u64) -> Result<bool, CommandError> {
        let is_ours = self.record(&NAME)?.is_some_and(|record| record.revision == id);
        Ok(is_ours && self.totals.is_sealed)
    }

    /// Seals the bundle as it is now. All servers must know seals.
    pub fn seal(&mut self, id: u64) -> Result<(), CommandError> {
        // A client's key with this name keeps its value.
        let record = self.record(&NAME)?.unwrap_or_else(KeyRecord::anchor);
        self.totals.is_sealed = true;
        self.write(&NAME, Some(KeyRecord { revision: id, ..record }))
    }
}
