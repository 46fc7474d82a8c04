//! The schema of registers. [`crate::disk::register`] has their bytes. A state's [`Head`] is its fixed header, with the
//! ballot, type and expiry.

use bytes::Bytes;
use dkvs_core::causal::hlc::WallMs;
use dkvs_core::register::{Kind as ValueKind, Value};
use dkvs_proto::message::run::RunContent;
use dkvs_proto::register::{Accepted, Head};
use dkvs_storage::{Contents, Keyspace, StoreError};

use super::{Digest, ListedAs, ListingTimes, Schema, Scrubbed};
use crate::check::report::{Finding, Report};
use crate::disk::collection::PageKeys;
use crate::disk::scan::{Corrupt, or_corrupt};
use crate::disk::{PARTITION_LEN, key_at, register};

pub(super) struct RegisterSchema;

impl Schema for RegisterSchema {
    fn leaves_note(&self) -> &'static [u8] {
        b"register-leaves"
    }

    /// Registers are not relayed, because a proposer needs each owner's own vote.
    fn is_relayed(&self) -> bool {
        false
    }

    fn storage_key(&self, name: &[u8]) -> Bytes {
        register::storage_key_of(name)
    }

    fn verify(&self, entry: &Bytes) -> Result<(), Corrupt> {
        Accepted::read(entry.clone()).map(drop).map_err(|error| Corrupt(error.to_string()))
    }

    fn is_placeholder(&self, cached: &Bytes) -> bool {
        Head::trusted(cached).is_some_and(|head| head.is_damaged)
    }

    /// The first bytes of a state always hold its [`Head`].
    fn outline(&self, head: &[u8]) -> Option<Bytes> {
        Some(Bytes::copy_from_slice(head))
    }

    fn digest(&self, storage_key: &[u8], outline: &Bytes) -> Option<Digest> {
        let head = Head::read(outline).ok()?;
        Some(Digest { hash: register::digest(storage_key, Some(head)), is_incomplete: head.is_damaged })
    }

    /// A register has exactly N copies.
    fn copies(&self, _: &Bytes) -> u16 {
        0
    }

    /// The database is the first byte of a register's name.
    fn database(&self, storage_key: &[u8]) -> usize {
        storage_key.get(PARTITION_LEN).map_or(0, |db| usize::from(*db))
    }

    /// The pages of a large collection count too.
    fn live_len(&self, entry: &Bytes) -> usize {
        match Head::trusted(entry).and_then(|head| head.kind) {
            Some(_) => {
                entry.len() + Accepted::descriptor_in(entry).map_or(0, |descriptor| descriptor.flat_len)
            }
            None => 0,
        }
    }

    fn scanned_live_len(
        &self,
        contents: &dyn Contents,
        storage_key: &[u8],
        scanned: &dkvs_storage::Head,
    ) -> Result<usize, StoreError> {
        match Head::read(&scanned.bytes).ok().and_then(|head| head.kind) {
            None => Ok(0),
            Some(ValueKind::STRING) => Ok(scanned.len),
            // A collection may have pages, whose length is only in the whole state.
            Some(_) => {
                let Ok(Some(entry)) = or_corrupt(contents.get(Keyspace::Registers, storage_key))? else {
                    return Ok(0);
                };
                Ok(Accepted::read(entry).map_or(0, |accepted| self.live_len(accepted.bytes())))
            }
        }
    }

    fn listed(&self, storage_key: &[u8], outline: &Bytes, times: ListingTimes) -> ListedAs {
        match Head::read(outline) {
            Ok(Head { is_damaged: true, .. }) => ListedAs::Uncertain,
            Ok(Head { kind: None, .. }) => ListedAs::Absent,
            Ok(Head { expires: Some(expires), .. }) if expires < times.expired_before => ListedAs::Absent,
            // Only its proposer can tell whether it has expired.
            Ok(Head { expires: Some(expires), .. }) if expires < times.now => ListedAs::Uncertain,
            Ok(head) => ListedAs::Digest(register::digest(storage_key, Some(head))),
            Err(_) => ListedAs::Corrupt,
        }
    }

    /// The entry is verified again, because the listing has verified only its head.
    fn content(&self, entry: &Bytes, _: WallMs) -> Option<RunContent> {
        let accepted = Accepted::read(entry.clone()).ok().filter(|state| state.descriptor().is_none())?;
        let Value { kind, bytes, expires } = accepted.value()?;
        Some(RunContent::Register { kind, value: bytes, version: accepted.head().version, expires })
    }

    /// A missing index entry also yields `Repair`, because writing a register again restores that entry.
    fn scrub(
        &self,
        contents: &dyn Contents,
        storage_key: &[u8],
        entry: Bytes,
        _: WallMs,
    ) -> Result<Scrubbed, StoreError> {
        let Ok(accepted) = Accepted::read(entry) else { return Ok(Scrubbed::Repair) };
        if let Some(due) = register::indexed(storage_key, Some(accepted.head()))
            && or_corrupt(contents.get(Keyspace::RegistersDue, &due))? == Ok(None)
        {
            return Ok(Scrubbed::Repair);
        }
        Ok(accepted.descriptor().map_or(Scrubbed::Nothing, |descriptor| Scrubbed::Sweep(descriptor.root.len)))
    }

    fn check(&self, contents: &dyn Contents, storage_key: &Bytes, entry: Bytes, report: &mut Report<'_>) {
        let damaged = || Finding::DamagedRegister { name: key_at(storage_key).unwrap_or_default() };
        let Ok(accepted) = Accepted::read(entry) else { return report.found(damaged()) };
        if let Some(descriptor) = accepted.descriptor()
            && let Some(name) = key_at(storage_key)
            && !PageKeys::of(&name).has_tree(contents, descriptor.root.id)
        {
            // Some page of its collection is missing or corrupt.
            return report.found(damaged());
        }
        match accepted.head() {
            Head { kind: Some(_), .. } => report.summary.registers += 1,
            Head { is_damaged: false, .. } => report.summary.register_tombstones += 1,
            Head { is_damaged: true, .. } => report.found(damaged()),
        }
    }
}
