//! Fills one page of a listing of keys. It scans the keys' names, and reads only the keys that match.

use bytes::Bytes;
use dkvs::Client;
use dkvs_core::register::VALUE_LEN_MAX;
use dkvs_core::register::bundle::BUNDLES;
use dkvs_driver::error::Error;
use dkvs_driver::listing::pace::Pace;
use dkvs_driver::listing::walk::RETRY_PAUSE;
use dkvs_driver::listing::{KeyPage, Listing};
use dkvs_net::join::join_all;
use futures::future::BoxFuture;
use futures::stream::{self, BoxStream};
use futures::{StreamExt, TryStreamExt};
use tokio::time::sleep;

use super::partial_list::{PartialList, SummaryPage};
use super::ring_cursor::RingCursor;
use super::search::{Names, Search};
use super::summary::{KeyKind, Summary};
use super::version::{DirectoryPart, RegisterVersion};
use super::{Browser, Space, check_limit, parse_cursor, wrong_cursor};

/// A page's first request scans this many records. Later requests scan more.
const FIRST_RECORDS: usize = 256;

/// One scan of a bundle's directory visits this many keys.
const BUNDLE_SCAN_COUNT: usize = 1_000;

/// Concurrent reads of keys. A value's length is known only once it is read, so a page may exceed its byte limit by
/// this many values.
const READS_AT_ONCE: usize = 4;

/// Bounds the cost of matching, which may grow with the pattern's length times the key's length.
const PATTERN_LEN_MAX: usize = 256;

impl Browser {
    /// Lists up to `limit` keys that match a search. A key that exists throughout is listed or counted on exactly one
    /// page. A key that equals a prefix comes first, so that finding a key by its full name needs no scan.
    pub fn search<'a>(
        &'a self,
        search: Search<'a>,
        cursor: Option<&'a str>,
        limit: usize,
    ) -> BoxFuture<'a, Result<SummaryPage, Error>> {
        Box::pin(async move {
            check_limit(limit)?;
            if matches!(search.names, Names::Pattern(pattern) if pattern.len() > PATTERN_LEN_MAX) {
                return Err(Error::Usage(format!("a pattern has at most {PATTERN_LEN_MAX} bytes")));
            }
            let mut list = PartialList::new(search, limit);
            if let Some(name) = search.names.whole()
                && cursor.is_none()
            {
                match self.summary(name.clone()).await {
                    Err(wrong @ (Error::Usage(_) | Error::Rejected(_))) => return Err(wrong),
                    read => list.add(name, read)?,
                }
            }
            list.page.next = match self.space {
                Space::Database(db) if BUNDLES.contains(&db) => {
                    self.list_bundle(&mut list, db, cursor).await?
                }
                Space::Keys | Space::Items | Space::Database(_) => self.list_ring(&mut list, cursor).await?,
            };
            Ok(list.page)
        })
    }

    /// Streams all keys, without reading them.
    #[must_use]
    pub fn names(&self) -> BoxStream<'static, Result<Bytes, Error>> {
        match self.space {
            Space::Database(db) if BUNDLES.contains(&db) => self.bundle_names(db),
            Space::Keys | Space::Items | Space::Database(_) => self.client.driver().stream(self.listing()),
        }
    }

    fn listing(&self) -> Listing {
        match self.space {
            Space::Keys => Listing::Keys,
            Space::Items => Listing::PartitionKeys,
            Space::Database(db) => Listing::Registers(db),
        }
    }

    /// Fills `list` by scanning the ring, and returns the next cursor.
    async fn list_ring(
        &self,
        list: &mut PartialList<'_>,
        cursor: Option<&str>,
    ) -> Result<Option<String>, Error> {
        let client = &self.client;
        let listing = self.listing();
        let mut cursor: RingCursor = parse_cursor(cursor)?;
        if !cursor.fits(listing) {
            return Err(wrong_cursor());
        }
        let mut pace = Pace::new(FIRST_RECORDS, listing.records_max(), client.timeout());
        while list.may_scan() {
            let KeyPage { keys, next } =
                client.driver().key_page(cursor.partition, &mut cursor.after, &mut pace, listing).await?;
            let passed = self.read_matching(list, &keys).await?;
            list.page.scanned += passed;
            if passed < keys.len() {
                return Ok(Some(RingCursor::behind(&keys[passed - 1], listing).to_string()));
            }
            let Some(next) = next else { return Ok(None) };
            cursor.partition = next;
        }
        Ok(Some(cursor.to_string()))
    }

    /// Reads matching keys into the page until it is full, but at least one. Returns how many of `keys` it has
    /// consumed.
    async fn read_matching(&self, list: &mut PartialList<'_>, keys: &[Bytes]) -> Result<usize, Error> {
        let mut passed = 0;
        while passed < keys.len() && (passed == 0 || list.may_read()) {
            let mut batch = Vec::new();
            while passed < keys.len() && batch.len() < list.free().min(READS_AT_ONCE) {
                let key = &keys[passed];
                passed += 1;
                // A key is counted without a read, unless its kind matters.
                if list.search.names.matches(key) && (list.search.kind.is_some() || !list.try_count(key)) {
                    batch.push(key);
                }
            }
            let reads = Vec::from_iter(batch.iter().map(|&key| self.summary(key.clone())));
            for (key, read) in batch.into_iter().zip(join_all(reads).await) {
                list.read_len += read.iter().flatten().map(read_len_of).sum::<usize>();
                list.add(key, read)?;
            }
        }
        // Keys that do not match cost nothing, and may be the last of the listing.
        Ok(passed + keys[passed..].iter().take_while(|key| !list.search.names.matches(key)).count())
    }

    /// Fills `list` by scanning a bundle's directory, and returns the next cursor.
    async fn list_bundle(
        &self,
        list: &mut PartialList<'_>,
        db: u8,
        cursor: Option<&str>,
    ) -> Result<Option<String>, Error> {
        let mut cursor: u64 = parse_cursor(cursor)?;
        let mut may_scan = list.may_scan();
        let mut bundle = RegisterVersion::read(&self.client, db, &Bytes::new()).await?;
        while may_scan {
            let count = if matches_all(list.search) { list.free() } else { BUNDLE_SCAN_COUNT };
            let mut part = bundle.scan(cursor, count).await?;
            if let Some(&surplus) = matching(list.search, &part).get(list.free()) {
                // More keys match than fit. Only a shorter scan yields the cursor just before the first surplus key.
                // That scan is cheap, because the B-tree pages that it needs are already fetched.
                part = bundle.scan(cursor, surplus).await?;
            }
            for index in matching(list.search, &part) {
                let key = &part.keys[index];
                if !list.try_count(key) {
                    list.add(key, bundle.summary(key.clone()).await)?;
                }
            }
            list.page.scanned += part.keys.len();
            list.read_len = bundle.fetched_len();
            let Some(next) = part.next else { return Ok(None) };
            cursor = next;
            may_scan = list.may_scan();
        }
        Ok(Some(cursor.to_string()))
    }

    fn bundle_names(&self, db: u8) -> BoxStream<'static, Result<Bytes, Error>> {
        let parts = stream::try_unfold((self.client.clone(), Some(0)), move |(client, cursor)| async move {
            let Some(cursor) = cursor else { return Ok::<_, Error>(None) };
            let part = retry_scan(&client, db, cursor).await?;
            Ok(Some((stream::iter(part.keys).map(Ok), (client, part.next))))
        });
        parts.try_flatten().boxed()
    }
}

fn matches_all(search: Search<'_>) -> bool {
    search.kind.is_none() && matches!(search.names, Names::Prefix(prefix) if prefix.is_empty())
}

/// Returns the indices of the keys whose names and kinds match.
fn matching(search: Search<'_>, part: &DirectoryPart) -> Vec<usize> {
    let matches = |&index: &usize| {
        search.kind.is_none_or(|kind| kind == part.kinds[index]) && search.names.matches(&part.keys[index])
    };
    (0..part.keys.len()).filter(matches).collect()
}

/// Scans one part of a bundle's directory. Like a walk over the ring, it retries while servers are down, except on the
/// first page.
async fn retry_scan(client: &Client, db: u8, cursor: u64) -> Result<DirectoryPart, Error> {
    let mut first_failure = None;
    loop {
        let scan = async {
            RegisterVersion::read(client, db, &Bytes::new()).await?.scan(cursor, BUNDLE_SCAN_COUNT).await
        };
        match scan.await {
            Err(error) if client.driver().may_retry(&error, false, cursor > 0, &mut first_failure) => {
                sleep(RETRY_PAUSE).await;
            }
            part => return part,
        }
    }
}

/// An upper bound on the bytes read for a summary. It is 0 for a collection above `VALUE_LEN_MAX`, because only the
/// descriptor of its B-tree was read.
fn read_len_of(summary: &Summary) -> usize {
    let len = usize::try_from(summary.bytes.unwrap_or(0)).unwrap_or(usize::MAX);
    if len > VALUE_LEN_MAX && !matches!(summary.kind, KeyKind::String | KeyKind::Items) { 0 } else { len }
}
