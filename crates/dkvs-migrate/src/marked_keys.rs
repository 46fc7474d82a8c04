//! Searches a store from before format 5 for keys that begin with the [`MARK`] of items.
//!
//! Such a key would now be taken for an item, be looked up in another partition, and so be lost. The search costs one
//! seek per partition.

use bytes::Bytes;
use dkvs_core::item::MARK;
use dkvs_replica::raw::PARTITION_LEN;
use dkvs_storage::{Contents, KeyRange, Keyspace, ScanLimit, StoreError};

/// Finds the first quorum key or register that has the mark, including deleted ones.
///
/// # Errors
/// When the store cannot be read. A partition with a corrupt block is skipped, so that the server can start and repair
/// it.
pub(crate) fn first_marked_key(contents: &dyn Contents) -> Result<Option<Bytes>, StoreError> {
    match search(contents, Keyspace::Records, PARTITION_LEN)? {
        Some(key) => Ok(Some(key)),
        // The name of a register begins with its database.
        None => search(contents, Keyspace::Registers, PARTITION_LEN + 1),
    }
}

/// Finds the first marked key in a keyspace, where a key begins after `prefix_len` bytes of its storage key.
fn search(
    contents: &dyn Contents,
    keyspace: Keyspace,
    prefix_len: usize,
) -> Result<Option<Bytes>, StoreError> {
    let limit = ScanLimit { entries_max: 1, bytes_max: usize::MAX };
    let mut prefix = Some(vec![0; prefix_len]);
    while let Some(from) = prefix {
        let start = Bytes::from([&from[..], &MARK].concat());
        let end = vec![u8::MAX; prefix_len + MARK.len()].into();
        let range = KeyRange { start: start.clone(), end, is_reverse: false };
        let found = match contents.scan_range(keyspace, &range, limit) {
            Ok(mut page) => page.pop().map(|(storage_key, _)| storage_key),
            // Treat corruption like a key without the mark, so that the search moves on to the next prefix.
            Err(StoreError::Corrupt { .. }) => Some(from.clone().into()),
            Err(error) => return Err(error),
        };
        let Some(found) = found else { break };
        if found.starts_with(&start) {
            return Ok(Some(found.slice(prefix_len..)));
        }
        // The seek has landed on an unmarked key. Continue at its prefix if that is a later one, or else at the next.
        let later = found.get(..prefix_len).filter(|later| **later > *from);
        prefix = later.map(<[u8]>::to_vec).or_else(|| successor(from));
    }
    Ok(None)
}

fn successor(mut prefix: Vec<u8>) -> Option<Vec<u8>> {
    let last = prefix.iter().rposition(|&byte| byte < u8::MAX)?;
    prefix[last] += 1;
    prefix[last + 1..].fill(0);
    Some(prefix)
}
