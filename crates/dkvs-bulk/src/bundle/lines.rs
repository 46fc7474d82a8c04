//! Gathers the bundles of a file. Only its end tells that they are whole.

use dkvs::Bytes;

use super::{BundleCollector, IncomingBundle};
use crate::error::InputError;
use crate::format::RegisterLine;
use crate::large::{ImportedKey, Keep};
use crate::terminal::key_text;

/// To bound the memory, it sorts one bundle at a time.
pub(crate) struct BundleLines {
    keep: Keep,
    sorted: Vec<IncomingBundle>,
    present: Option<BundleCollector>,
}

impl BundleLines {
    pub(crate) fn new(keep: Keep) -> Self {
        Self { keep, sorted: Vec::new(), present: None }
    }

    pub(crate) async fn push(&mut self, key: Bytes, line: RegisterLine) -> Result<(), InputError> {
        let RegisterLine { db, kind, value, expires, .. } = line;
        if self.present.as_ref().is_some_and(|present| present.db != db) {
            self.end_bundle().await?;
        }
        if self.sorted.iter().any(|earlier| earlier.db == db) {
            return Err(format!("database {db} is a bundle: keep its lines together").into());
        }
        let present = self.present.get_or_insert_with(|| BundleCollector::new(db, self.keep));
        present.push(ImportedKey { key, kind, value, expires }).await
    }

    pub(crate) fn is_empty(&self) -> bool {
        self.sorted.is_empty() && self.present.is_none()
    }

    pub(crate) async fn finish(mut self) -> Result<Vec<IncomingBundle>, InputError> {
        self.end_bundle().await?;
        Ok(self.sorted)
    }

    async fn end_bundle(&mut self) -> Result<(), InputError> {
        let Some(present) = self.present.take() else { return Ok(()) };
        let bundle = present.finish().await?;
        if let Some(key) = &bundle.repeated {
            return Err(
                format!("database {} has the key {} twice: remove one", bundle.db, key_text(key)).into()
            );
        }
        self.sorted.push(bundle);
        Ok(())
    }
}
