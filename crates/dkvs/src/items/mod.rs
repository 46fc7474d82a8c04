//! Items: quorum keys that are kept in order under a *partition key*, and read in ranges of their *sort keys*.
//!
//! ```no_run
//! use futures::TryStreamExt;
//!
//! # async fn example(client: dkvs::Client) -> Result<(), dkvs::Error> {
//! let room = client.items("room:7");
//! room.put("2026-03-01T09:30:00Z", "good morning").await?;
//!
//! let mut latest = room.range().reverse().limit(50).stream();
//! while let Some(message) = latest.try_next().await? {
//!     println!("{:?}: {:?}", message.sort_key, message.got.latest());
//! }
//! room.range().below("2026").delete().await?;
//! # Ok(())
//! # }
//! ```
//!
//! A single item has all the features of a quorum key: N, R and W, siblings, contexts, a TTL and watches. Sort keys
//! compare byte by byte. All items of a partition key are stored on the same N servers, so choose keys that spread the
//! load.
//!
//! A range returns each item once and in order, as a get would find it. It is not a snapshot: an item that is written
//! meanwhile may or may not appear. docs/guides/items.md shows how to model data.

mod cursor;
mod delete;
mod merge;
mod page;
mod range;

use bytes::Bytes;
use dkvs_core::item::ItemName;
pub use dkvs_core::item::{PARTITION_KEY_LEN_MAX, SORT_KEY_LEN_MAX};
use dkvs_driver::error::Error;
use dkvs_driver::into_bytes::IntoBytes;
use futures::{StreamExt, stream};

pub use self::cursor::{RangeCursor, RangeCursorParseError};
pub use self::delete::{DeleteError, DeletedPage};
pub use self::page::{Item, ItemPage};
pub use self::range::Range;
use crate::client::Client;
use crate::quorum_keys::get::Get;
use crate::quorum_keys::put::{Put, Written};

/// How many writes of one call are in flight at once. More would queue in the client, and use up their timeouts there.
const WRITES_AT_ONCE: usize = 128;

/// Encodes an item's partition key and sort key as one key, the item's *name*, for a client [with item
/// names](dkvs_driver::Driver::with_item_names).
///
/// # Errors
/// [`Error::Usage`] if one of the keys is empty or too long.
#[doc(hidden)]
pub fn name_of(partition_key: &[u8], sort_key: &[u8]) -> Result<Bytes, Error> {
    let item = ItemName { partition_key, sort_key };
    item.check()?;
    Ok(item.encode())
}

/// The items of one partition key.
#[derive(Clone, Debug)]
pub struct Items {
    /// A client that accepts the names of items as keys.
    client: Client,
    partition_key: Bytes,
}

impl Client {
    /// The [items](crate::items) of a partition key. They have nothing to do with a plain key of the same name.
    pub fn items<K>(&self, partition_key: impl IntoBytes<K>) -> Items {
        Items { client: self.driver.with_item_names().into(), partition_key: partition_key.into_bytes() }
    }
}

impl Items {
    /// Writes an item. Await the builder to send it.
    pub fn put<K, V>(&self, sort_key: impl IntoBytes<K>, value: impl IntoBytes<V>) -> Put {
        self.client.put(self.name(sort_key), value)
    }

    /// Reads or [watches](Get::watch) an item. Await the builder to send it.
    pub fn get<K>(&self, sort_key: impl IntoBytes<K>) -> Get {
        self.client.get(self.name(sort_key))
    }

    /// Deletes an item; deleting one that does not exist succeeds. Await the builder to send it.
    pub fn delete<K>(&self, sort_key: impl IntoBytes<K>) -> Put {
        self.client.delete(self.name(sort_key))
    }

    /// Writes any number of sort keys and values, which share messages and commits. Returns a result for each, in
    /// their order. Each is a put of its own, with its own timeout: some may fail while others succeed, and two of the
    /// same sort key are concurrent.
    pub async fn put_many<K, V>(
        &self,
        items: impl IntoIterator<Item = (impl IntoBytes<K>, impl IntoBytes<V>)>,
    ) -> Vec<Result<Written, Error>> {
        let puts: Vec<_> = items.into_iter().map(|(sort_key, value)| self.put(sort_key, value)).collect();
        stream::iter(puts).map(Put::into_future).buffered(self.writes_at_once()).collect().await
    }

    /// All items, from the lowest sort key. The builder narrows that, and then reads or deletes them.
    pub fn range(&self) -> Range {
        Range::new(self.clone())
    }

    fn name<K>(&self, sort_key: impl IntoBytes<K>) -> Bytes {
        ItemName { partition_key: &self.partition_key, sort_key: &sort_key.into_bytes() }.encode()
    }

    fn writes_at_once(&self) -> usize {
        self.client.driver.config().operations_max.min(WRITES_AT_ONCE)
    }
}
