//! A *receipt* tells a front end what has become of the last batch that it has forwarded to a bundle's writer.
//!
//! It is a placeholder, so clients never see it, and backups leave it out. Its revision is the batch's number, and its
//! value is one byte that no descriptor begins with, and then the results.

use bytes::Bytes;

use super::WorkingCopy;
use crate::collections::bundle::entry::KeyRecord;
use crate::error::CommandError;

/// A receipt stays this long after its last write.
pub const RECEIPT_MS: u64 = 600_000;

const TAG: &[u8] = b"r";

/// The state of one front end's forwarding.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Receipt {
    /// No batch up to this number can run any more.
    pub number: u64,
    /// The results of that batch. Empty if it has not run.
    pub results: Bytes,
}

impl WorkingCopy<'_> {
    /// The receipt of the front end `origin`.
    pub fn receipt(&mut self, origin: u64) -> Result<Option<Receipt>, CommandError> {
        let record = self.record(&name_of(origin))?.filter(KeyRecord::is_placeholder);
        let record = record.filter(|record| record.value.bytes.starts_with(TAG));
        Ok(record.map(|record| Receipt {
            number: record.revision,
            results: record.value.bytes.slice(TAG.len()..),
        }))
    }

    /// Stores the receipt of the front end `origin`.
    pub fn set_receipt(&mut self, origin: u64, receipt: &Receipt) -> Result<(), CommandError> {
        let name = name_of(origin);
        // Only a key that has been looked up can be written.
        self.record(&name)?;
        let mut record = KeyRecord::placeholder(receipt.number, self.clock.now + RECEIPT_MS);
        record.value.bytes = [TAG, &receipt.results].concat().into();
        self.write(&name, Some(record))
    }

    /// Deletes the receipt of the front end `origin`, if it has one.
    pub fn delete_receipt(&mut self, origin: u64) -> Result<(), CommandError> {
        if self.receipt(origin)?.is_some() { self.write(&name_of(origin), None) } else { Ok(()) }
    }
}

fn name_of(origin: u64) -> Bytes {
    [b"\0receipt", &origin.to_be_bytes()[..]].concat().into()
}
