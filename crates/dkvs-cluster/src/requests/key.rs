//! Validates the keys, item names and ranges in requests.

use dkvs_core::item::{ItemError, ItemName, SORT_KEY_LEN_MAX, check_partition_key, has_mark};
use dkvs_core::limits::KEY_LEN_MAX;
use dkvs_core::ring::Ring;
use dkvs_proto::message::Refusal;
use dkvs_proto::message::range::ReadRange;

pub(crate) fn check_key(key: &[u8]) -> Result<(), Refusal> {
    if key.is_empty() {
        return Err(Refusal::invalid("the key is empty; it must have at least 1 byte"));
    }
    check_len("key", key.len(), KEY_LEN_MAX)
}

/// Refuses a key or value that is too long.
pub(crate) fn check_len(what: &str, len: usize, len_max: usize) -> Result<(), Refusal> {
    if len > len_max {
        return Err(Refusal::TooLong { what: what.into(), len: len as u64, len_max: len_max as u64 });
    }
    Ok(())
}

/// Refuses a put whose item name is malformed. Refuses all items until the servers have met.
pub(crate) fn check_item(key: &[u8], ring: &Ring) -> Result<(), Refusal> {
    if !has_mark(key) {
        return Ok(());
    }
    if !ring.features().has_met() {
        return Err(Refusal::invalid(ItemError::Mark));
    }
    ItemName::of(key).map_or(Err(ItemError::Mark), ItemName::check).map_err(Refusal::invalid)
}

pub(crate) fn check_range(range: &ReadRange) -> Result<(), Refusal> {
    check_partition_key(&range.partition_key).map_err(Refusal::invalid)?;
    // A bound may be the successor of the longest sort key.
    let len = range.end.as_ref().map_or(0, |end| end.0.len()).max(range.start.len());
    if len > SORT_KEY_LEN_MAX + 1 { Err(Refusal::invalid(ItemError::SortKey(len))) } else { Ok(()) }
}
