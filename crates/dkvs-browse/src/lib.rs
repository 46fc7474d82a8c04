//! The data browser: lists keys with their kind, size and expiry, and reads one page of any key.
//!
//! It is built on ordinary listings and reads. So it works with a credential that has only the role `read`, and servers
//! know nothing of it.
//!
//! # Invariants
//! - Browsing changes no value.
//! - The work for a page depends neither on the number of keys nor on the size of a collection. A call that reaches a
//!   limit returns a shorter page, and a cursor that lies beyond the one that it was given.
//!
//! Keys are stored in the order of their hashes, and there is no index. So a prefix, a pattern or a kind is a filter on
//! a scan, and groups are counted during a scan.
//!
//! A *page* here is one batch of results, not a page of a B-tree. An *element* is one piece of a key's contents: a
//! field of a hash, a member of a set, a value in a list, an entry of a stream, or an item of a partition key.

// What a browser is opened on.
mod space;

// These types are what a browser returns.
mod contents;
mod summary;

// These modules list keys.
mod listing;
mod partial_list;
mod ring_cursor;
mod search;

// Reading one key of each kind. The module `version` takes the snapshot of a register or a bundle, on which `registers`
// and `streams` run their commands.
mod quorum_keys;
mod registers;
mod streams;
mod version;

// Who runs the commands of a bundle.
mod writer;

use std::str::FromStr;

use bytes::Bytes;
use dkvs::Client;
use dkvs_driver::error::Error;
use futures::FutureExt;
use futures::future::BoxFuture;

pub use self::contents::{ConsumerGroup, Contents, ContentsPage, Sibling, StreamEntry, StreamPage};
pub use self::partial_list::SummaryPage;
pub use self::search::{Names, Search};
pub use self::space::Space;
pub use self::summary::{KeyKind, Summary};
use self::version::RegisterVersion;
pub use self::writer::writer_of;

/// The most keys or elements on a page.
pub const LIMIT_MAX: usize = 200;

/// A page ends once it has read this many bytes of values.
const READ_LEN_MAX: usize = 4 << 20;

/// Reads the keys of one [`Space`].
#[derive(Clone, Debug)]
pub struct Browser {
    client: Client,
    space: Space,
}

/// Which page of a key's elements is wanted.
#[derive(Clone, Copy, Debug)]
pub struct Paging<'a> {
    /// The `next` of the previous page, which must have had the same `reverse` and `element`.
    pub cursor: Option<&'a str>,
    /// The most elements on the page.
    pub limit: usize,
    /// Begins at the end of a list, a sorted set, a stream or items. Other kinds have no order, and ignore it.
    pub reverse: bool,
    /// A filter that selects elements by name: the name of a field or member, the id of a stream's entry, or a prefix
    /// of the items' sort keys.
    pub element: Option<&'a Bytes>,
}

impl Browser {
    /// Creates a browser. This sends no request.
    #[must_use]
    pub fn new(client: &Client, space: Space) -> Self {
        Self { client: client.clone(), space }
    }

    /// Reads a key's summary. `None` if the key has no value.
    pub fn summary(&self, key: Bytes) -> BoxFuture<'_, Result<Option<Summary>, Error>> {
        let client = &self.client;
        match self.space {
            Space::Keys => {
                async move { Ok(quorum_keys::open(client, key, None).await?.map(|page| page.summary)) }
                    .boxed()
            }
            Space::Items => quorum_keys::partition_summary(client, key).boxed(),
            Space::Database(db) => {
                async move { RegisterVersion::read(client, db, &key).await?.summary(key).await }.boxed()
            }
        }
    }

    /// Reads one page of a key's elements. `None` if the key has no value. The summary is that of the whole key.
    pub fn open_page<'a>(
        &'a self,
        key: Bytes,
        paging: Paging<'a>,
    ) -> BoxFuture<'a, Result<Option<ContentsPage>, Error>> {
        Box::pin(async move {
            check_limit(paging.limit)?;
            let client = &self.client;
            match self.space {
                Space::Keys => quorum_keys::open(client, key, paging.element).await,
                Space::Items => quorum_keys::open_partition(client, key, paging).await,
                Space::Database(db) => RegisterVersion::read(client, db, &key).await?.open(key, paging).await,
            }
        })
    }
}

fn check_limit(limit: usize) -> Result<(), Error> {
    if (1..=LIMIT_MAX).contains(&limit) {
        Ok(())
    } else {
        Err(Error::Usage(format!("the limit is {limit}; it must be from 1 to {LIMIT_MAX}")))
    }
}

/// Parses a cursor. `None` gives the default, which is the start of a listing.
fn parse_cursor<T: FromStr + Default>(cursor: Option<&str>) -> Result<T, Error> {
    cursor.map_or(Ok(T::default()), str::parse).map_err(|_| wrong_cursor())
}

fn no_lookup_in(kind: KeyKind) -> Error {
    Error::Usage(format!(
        "a {} has no named elements: only hashes, sets, sorted sets, streams and items have a lookup",
        kind.name()
    ))
}

fn wrong_cursor() -> Error {
    Error::Usage("the cursor does not fit: give the `next` of the page before, or begin without one".into())
}
