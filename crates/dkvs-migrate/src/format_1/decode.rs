//! Decodes entries and hints of the older of the two on-disk layouts of format 1. The record encoding is the current
//! one.
//!
//! ```text
//!   KEYSPACE  KEY                        VALUE
//!   records/  partition, key             u8 1 | u8 flags: 1 has own, 2 is incomplete | own | u32 CRC-32 | record
//!   hints/    1, target, partition, key  u8 2 | u8 flags: 1 has own | u8 durability | own | u32 CRC-32 | record
//!                                        or u8 1 | record
//!   hints/    2, target, partition       an obsolete marker for anti-entropy
//! ```
//! `own` is the dot of the server's last event. It is left out: after a migration the server has a new incarnation.

use bytes::Bytes;
use dkvs_core::causal::entry::Entry;
use dkvs_core::causal::record::Record;
use dkvs_proto::message::Durability;
use dkvs_proto::record::{self, CRC_LEN};
use dkvs_replica::Hint;

const HAS_OWN: u8 = 1;
const IS_INCOMPLETE: u8 = 2;
const OWN_LEN: usize = 20;
const HINT: u8 = 1;

/// Decodes an entry; `None` if it is corrupt.
pub(super) fn entry(bytes: &Bytes) -> Option<Entry> {
    let &[1, flags] = bytes.first_chunk()? else { return None };
    let record = record_behind(bytes, 2, flags)?;
    Some(Entry { record, is_incomplete: flags & IS_INCOMPLETE != 0, ..Entry::default() })
}

/// The current storage key of a hint; `None` for a marker.
pub(super) fn hint_storage_key(storage_key: &Bytes) -> Option<Bytes> {
    if !storage_key.starts_with(&[HINT]) {
        return None;
    }
    Some(storage_key.slice(1..))
}

/// Decodes a hint; `None` if it is corrupt.
pub(super) fn hint(bytes: &Bytes) -> Option<Hint> {
    match *bytes.first_chunk::<3>()? {
        [1, ..] => Some(Hint { record: record::decode(&bytes.slice(1..)).ok()?, ..Hint::default() }),
        [2, flags, durability] => {
            let levels = [Durability::Memory, Durability::Interval, Durability::Fsync];
            let durability = *levels.get(usize::from(durability))?;
            Some(Hint { record: record_behind(bytes, 3, flags)?, own: None, durability })
        }
        _ => None,
    }
}

/// Decodes the record after a header that has `fixed_len` bytes before `own`.
fn record_behind(bytes: &Bytes, fixed_len: usize, flags: u8) -> Option<Record> {
    let start = fixed_len + if flags & HAS_OWN == 0 { 0 } else { OWN_LEN } + CRC_LEN;
    record::checked(bytes.get(..start)?).ok()?;
    record::decode(&bytes.slice(start..)).ok()
}
