//! The schema of quorum keys. [`crate::disk::entry`] has their bytes.

use bytes::Bytes;
use dkvs_core::causal::hlc::WallMs;
use dkvs_core::merging::MergedValue;
use dkvs_core::ring::position::Partition;
use dkvs_proto::message::run::RunContent;
use dkvs_storage::{Contents, Keyspace, StoreError};

use super::{Digest, ListedAs, ListingTimes, Schema, Scrubbed};
use crate::check::report::{Finding, Report};
use crate::client_view::values;
use crate::disk::entry::{self, Stored};
use crate::disk::scan::{Corrupt, or_corrupt};
use crate::disk::{key_at, partition_at, storage_key_of};

pub(super) struct QuorumKeySchema;

impl Schema for QuorumKeySchema {
    fn leaves_note(&self) -> &'static [u8] {
        b"leaves"
    }

    fn is_relayed(&self) -> bool {
        true
    }

    fn storage_key(&self, key: &[u8]) -> Bytes {
        storage_key_of(key)
    }

    fn verify(&self, entry: &Bytes) -> Result<(), Corrupt> {
        Stored::read(entry.clone()).map(drop).map_err(|error| Corrupt(error.to_string()))
    }

    fn is_placeholder(&self, cached: &Bytes) -> bool {
        Stored::trusted(cached.clone()).is_placeholder()
    }

    fn outline(&self, head: &[u8]) -> Option<Bytes> {
        entry::outline(head)
    }

    fn digest(&self, _: &[u8], outline: &Bytes) -> Option<Digest> {
        let stored = Stored::read(outline.clone()).ok()?;
        Some(Digest { hash: stored.fingerprint(), is_incomplete: stored.is_incomplete() })
    }

    fn copies(&self, outline: &Bytes) -> u16 {
        entry::copies_in(outline)
    }

    /// Quorum keys have only one database.
    fn database(&self, _: &[u8]) -> usize {
        0
    }

    fn live_len(&self, entry: &Bytes) -> usize {
        if entry::is_deleted(entry) { 0 } else { entry.len() }
    }

    fn scanned_live_len(
        &self,
        _: &dyn Contents,
        _: &[u8],
        scanned: &dkvs_storage::Head,
    ) -> Result<usize, StoreError> {
        Ok(if entry::is_deleted(&scanned.bytes) { 0 } else { scanned.len })
    }

    fn listed(&self, _: &[u8], outline: &Bytes, ListingTimes { now, .. }: ListingTimes) -> ListedAs {
        let Ok(stored) = Stored::read(outline.clone()) else { return ListedAs::Corrupt };
        if stored.is_incomplete() {
            // Its digest matches no other owner's, so the client reads the key.
            return ListedAs::Digest(stored.fingerprint());
        }
        let record = stored.entry().record;
        if let Some(reading) = MergedValue::of(&record, now) {
            return if reading.has_expired() {
                ListedAs::Absent
            } else {
                ListedAs::Digest(stored.fingerprint())
            };
        }
        let mut latest_first = record.latest_first(now).into_iter();
        match latest_first.next() {
            Some(last) if last.is_live(now) => ListedAs::Digest(stored.fingerprint()),
            // The last write is a deletion or has expired. Only clients that read siblings see the older value.
            _ if latest_first.any(|sibling| sibling.is_live(now)) => ListedAs::Uncertain,
            _ => ListedAs::Absent,
        }
    }

    /// The entry is trusted, because the listing has verified all of it.
    fn content(&self, entry: &Bytes, now: WallMs) -> Option<RunContent> {
        let entry = Some(Stored::trusted(entry.clone()).entry()).filter(|entry| !entry.is_incomplete)?;
        Some(RunContent::Siblings(values(&entry.record, now)))
    }

    fn scrub(
        &self,
        contents: &dyn Contents,
        storage_key: &[u8],
        entry: Bytes,
        long_ago: WallMs,
    ) -> Result<Scrubbed, StoreError> {
        let Ok(stored) = Stored::read(entry) else { return Ok(Scrubbed::Repair) };
        if stored.entry().record.drop_expired(long_ago) {
            return Ok(Scrubbed::Reclaim);
        }
        if stored.is_deleted() && or_corrupt(contents.get(Keyspace::Tombstones, storage_key))? == Ok(None) {
            return Ok(Scrubbed::Reclaim);
        }
        Ok(Scrubbed::Nothing)
    }

    fn check(&self, _: &dyn Contents, storage_key: &Bytes, entry: Bytes, report: &mut Report<'_>) {
        let partition = partition_at(storage_key).number();
        report.count_partition(partition);
        report.summary.bytes += (storage_key.len() + entry.len()) as u64;
        let key = key_at(storage_key).unwrap_or_default();
        let stored = match Stored::read(entry) {
            Ok(stored) => stored,
            Err(error) => {
                return report.found(Finding::Damaged { key, partition, reason: error.to_string() });
            }
        };
        if Partition::of_key(&key).number() != partition {
            report.found(Finding::Misplaced { key: key.clone(), partition });
        }
        if stored.is_incomplete() {
            return report.found(Finding::Incomplete { key, partition });
        }
        let summary = &mut report.summary;
        summary.records += 1;
        if stored.is_live() {
            summary.keys += 1;
            summary.keys_with_siblings += u64::from(stored.entry().record.values(0).len() > 1);
        } else {
            summary.tombstones += 1;
        }
    }
}
