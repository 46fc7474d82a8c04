//! Validates the keys, item names and ranges in requests.

use dkvs_core::item::{ItemError, ItemName, SORT_KEY_LEN_MAX, check_partition_key, has_mark};
use dkvs_core::limits::KEY_LEN_MAX;
use dkvs_core::ring::Ring;
use dkvs_proto::message::Refusal;
use dkvs_proto::message::range::ReadRange;

pub(crate) fn check_key(key: &[u8]) -> Result<(), Refusal> {
    if key.is_empty() {
        return Err(Refusal::Invalid("the key is empty; it must have at least 1 byte".into()));
    }
    if key.len() > KEY_LEN_MAX {
        let len = key.len() as u64;
        let len_max = KEY_LEN_MAX as u64;
        return Err(Refusal::TooLong { what: "key".into(), len, len_max });
    }
    Ok(())
}

/// Refuses a put whose item name is malformed. Refuses all items until the servers have met.
pub(crate) fn check_item(key: &[u8], ring: &Ring) -> Result<(), Refusal> {
    if !has_mark(key) {
        return Ok(());
    }
    if !ring.features().has_met() {
        return Err(invalid(ItemError::Mark));
    }
    ItemName::of(key).map_or(Err(ItemError::Mark), ItemName::check).map_err(invalid)
}

pub(crate) fn check_range(range: &ReadRange) -> Result<(), Refusal> {
    check_partition_key(&range.partition_key).map_err(invalid)?;
    // A bound may be the successor of the longest sort key.
    let len = range.end.as_ref().map_or(0, |end| end.0.len()).max(range.start.len());
    if len > SORT_KEY_LEN_MAX + 1 { Err(invalid(ItemError::SortKey(len))) } else { Ok(()) }
}

fn invalid(error: ItemError) -> Refusal {
    Refusal::Invalid(error.to_string())
}
