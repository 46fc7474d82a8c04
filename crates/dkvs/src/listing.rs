//! Lists the keys of a cluster, as pages or as a stream.

use bytes::Bytes;
use dkvs_core::ring::position::Partition;
use dkvs_driver::listing::{KeyPage, Listing};
use futures::stream::BoxStream;

use crate::{Client, Error};

impl Client {
    /// Lists the keys of partition `from` and of some that follow. Start with partition 0, and continue with the page's
    /// `next`. A key that exists throughout is in exactly one page. `records` is roughly how many records each server
    /// scans per page, tombstones included.
    ///
    /// A key from a sloppy write may be missing until hinted handoff has delivered it to its owners.
    ///
    /// # Errors
    /// [`Error::Unavailable`] if too few owners answer.
    pub async fn keys(&self, from: Partition, records: usize) -> Result<KeyPage, Error> {
        self.driver.one_page(from, records, Listing::Keys).await
    }

    /// Like [`Client::keys`], but lists the registers of a namespace.
    ///
    /// # Errors
    /// [`Error::Unavailable`] without a majority of the owners.
    pub async fn register_keys(&self, db: u8, from: Partition, records: usize) -> Result<KeyPage, Error> {
        self.driver.one_page(from, records, Listing::Registers(db)).await
    }

    /// Streams all keys, in no useful order, a page at a time. A key that exists throughout appears exactly once.
    ///
    /// A late page is retried for ten times the client's timeout. So is a missed quorum, except on the first page. The
    /// stream ends after its first error; use [`Client::keys`] for a listing that another process can resume.
    pub fn key_stream(&self) -> BoxStream<'static, Result<Bytes, Error>> {
        self.driver.stream(Listing::Keys)
    }
}
