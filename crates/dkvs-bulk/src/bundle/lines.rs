//! Collects the bundles of a file from its lines. They are known to be complete only at the end of the file.

use dkvs::{Bytes, WallMs};
use dkvs_core::numbering;

use super::{BundleCollector, IncomingBundle};
use crate::error::InputError;
use crate::format::RegisterLine;
use crate::large::{ImportedKey, Keep};
use crate::terminal::key_text;

/// The bundles read so far. To bound memory, only one is being sorted at a time.
pub(crate) struct BundleLines {
    keep: Keep,
    now: WallMs,
    sorted: Vec<IncomingBundle>,
    current: Option<BundleCollector>,
}

impl BundleLines {
    /// Keys that have expired by `now` are left out.
    pub(crate) fn new(keep: Keep, now: WallMs) -> Self {
        Self { keep, now, sorted: Vec::new(), current: None }
    }

    pub(crate) async fn push(&mut self, key: Bytes, line: RegisterLine) -> Result<(), InputError> {
        let RegisterLine { db, kind, value, expires, .. } = line;
        if self.current.as_ref().is_some_and(|current| current.db != db) {
            self.end_bundle().await?;
        }
        if self.sorted.iter().any(|earlier| earlier.db == db) {
            return Err(format!(
                "database {} is a bundle: keep its lines together",
                numbering::number_of_stored(db)
            )
            .into());
        }
        let begin = || BundleCollector::new(db, self.keep, self.now, self.sorted.len());
        let current = self.current.get_or_insert_with(begin);
        current.push(ImportedKey { key, kind, value, expires }).await
    }

    pub(crate) fn is_empty(&self) -> bool {
        self.sorted.is_empty() && self.current.is_none()
    }

    pub(crate) async fn finish(mut self) -> Result<Vec<IncomingBundle>, InputError> {
        self.end_bundle().await?;
        Ok(self.sorted)
    }

    async fn end_bundle(&mut self) -> Result<(), InputError> {
        let Some(current) = self.current.take() else { return Ok(()) };
        let bundle = current.finish().await?;
        if let Some(key) = &bundle.repeated {
            return Err(format!(
                "database {} has the key {} twice: remove one",
                numbering::number_of_stored(bundle.db),
                key_text(key)
            )
            .into());
        }
        self.sorted.push(bundle);
        Ok(())
    }
}
