//! The names of keys in plans and histories. `key-0` is a plain key, and `key-0/2` an item with the sort key `2`.

use bytes::Bytes;
use dkvs_core::item::ItemName;

/// The partition key and the sort key, if it names an item.
pub(crate) fn split(name: &str) -> Option<(&str, &str)> {
    name.split_once('/')
}

/// The key that clients send and servers store.
pub(crate) fn key_of(name: &str) -> Bytes {
    match split(name) {
        Some((partition_key, sort_key)) => {
            ItemName { partition_key: partition_key.as_bytes(), sort_key: sort_key.as_bytes() }.encode()
        }
        None => Bytes::copy_from_slice(name.as_bytes()),
    }
}

pub(crate) fn name_of(key: &[u8]) -> String {
    let text = String::from_utf8_lossy;
    match ItemName::of(key) {
        Some(item) => format!("{}/{}", text(item.partition_key), text(item.sort_key)),
        None => text(key).into_owned(),
    }
}
