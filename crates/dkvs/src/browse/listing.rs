//! Fills one page of a listing of keys. It scans the keys' names, and reads only the keys that match.

use std::time::Duration;

use bytes::Bytes;
use dkvs_commands::glob;
use dkvs_core::register::VALUE_LEN_MAX;
use dkvs_core::register::bundle::BUNDLES;
use dkvs_net::join::join_all;
use futures::future::BoxFuture;
use futures::stream::{self, BoxStream};
use futures::{StreamExt, TryStreamExt};
use tokio::time::{Instant, sleep};

use super::ring_cursor::RingCursor;
use super::summary::{KeyKind, Summary};
use super::version::{DirectoryPart, RegisterVersion};
use super::{Browser, READ_LEN_MAX, Space, check_limit, parse_cursor, wrong_cursor};
use crate::client::Client;
use crate::error::Error;
use crate::listing::pace::Pace;
use crate::listing::walk::RETRY_PAUSE;
use crate::listing::{KeyPage, Listing};

/// A page stops scanning after this many keys, or after this time. The time also bounds the scan of tombstones.
const SCANNED_MAX: usize = 50_000;
const SCAN_TIME_MAX: Duration = Duration::from_millis(500);

/// A page reads no further key after this time.
const READ_TIME_MAX: Duration = Duration::from_secs(2);

/// How many records a page's first request asks for. Later requests ask for more.
const FIRST_RECORDS: usize = 256;

/// How many keys one scan of a bundle's directory returns.
const BUNDLE_SCAN_COUNT: usize = 1_000;

/// Concurrent reads of keys. A value's length is known only once it is read, so a page may exceed its byte limit by
/// this many values.
const READS_AT_ONCE: usize = 4;

/// Bounds the cost of matching, which may grow with the pattern's length times the key's length.
const PATTERN_LEN_MAX: usize = 256;

/// Some keys of a space.
#[derive(Debug, Default)]
pub struct SummaryPage {
    /// The keys found. May be empty although more pages follow.
    pub keys: Vec<Summary>,
    /// The number of keys that were compared with the prefix or the pattern.
    pub scanned: usize,
    /// The cursor of the next page; `None` at the end.
    pub next: Option<String>,
}

/// Which keys are listed.
#[derive(Clone, Copy)]
enum Filter<'a> {
    All,
    /// Keys with this prefix, which is never empty.
    Prefix(&'a Bytes),
    Pattern(&'a [u8]),
}

/// A page that is being filled.
struct PartialList<'a> {
    page: SummaryPage,
    filter: Filter<'a>,
    limit: usize,
    read_len: usize,
    start: Instant,
}

impl Browser {
    /// Lists up to `limit` keys that begin with `prefix`. A key that exists throughout the listing is on exactly one
    /// page. A key that equals the prefix comes first, so that finding a key by its full name needs no scan.
    pub fn list<'a>(
        &'a self,
        prefix: &'a Bytes,
        cursor: Option<&'a str>,
        limit: usize,
    ) -> BoxFuture<'a, Result<SummaryPage, Error>> {
        let filter = if prefix.is_empty() { Filter::All } else { Filter::Prefix(prefix) };
        self.list_filtered(filter, cursor, limit)
    }

    /// Like [`Browser::list`], for the keys that match a glob pattern as in `SCAN … MATCH`.
    pub fn list_matching<'a>(
        &'a self,
        pattern: &'a [u8],
        cursor: Option<&'a str>,
        limit: usize,
    ) -> BoxFuture<'a, Result<SummaryPage, Error>> {
        self.list_filtered(Filter::Pattern(pattern), cursor, limit)
    }

    fn list_filtered<'a>(
        &'a self,
        filter: Filter<'a>,
        cursor: Option<&'a str>,
        limit: usize,
    ) -> BoxFuture<'a, Result<SummaryPage, Error>> {
        Box::pin(async move {
            check_limit(limit)?;
            let mut list = PartialList {
                page: SummaryPage::default(),
                filter,
                limit,
                read_len: 0,
                start: Instant::now(),
            };
            match filter {
                Filter::Prefix(prefix) if cursor.is_none() => match self.summary(prefix.clone()).await {
                    Err(wrong @ Error::Usage(_)) => return Err(wrong),
                    read => list.add(prefix, read)?,
                },
                Filter::Pattern(pattern) if pattern.len() > PATTERN_LEN_MAX => {
                    return Err(Error::Usage(format!("a pattern has at most {PATTERN_LEN_MAX} bytes")));
                }
                Filter::All | Filter::Prefix(_) | Filter::Pattern(_) => {}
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
            Space::Keys | Space::Items | Space::Database(_) => self.client.stream(self.listing()),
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
        let client = &self.client.core;
        let listing = self.listing();
        let mut cursor: RingCursor = parse_cursor(cursor)?;
        if !cursor.fits(listing) {
            return Err(wrong_cursor());
        }
        let mut pace = Pace::new(FIRST_RECORDS, listing.records_max(), client.timeout());
        while list.may_scan() {
            let KeyPage { keys, next } =
                client.key_page(cursor.partition, &mut cursor.after, &mut pace, listing).await?;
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
        let matching = list.matching(keys);
        let mut rest = &matching[..];
        while !rest.is_empty() {
            let (chunk, later) = rest.split_at(rest.len().min(list.free()).min(READS_AT_ONCE));
            let reads = Vec::from_iter(chunk.iter().map(|&index| self.summary(keys[index].clone())));
            for (&index, read) in chunk.iter().zip(join_all(reads).await) {
                list.read_len += read.iter().flatten().map(read_len_of).sum::<usize>();
                list.add(&keys[index], read)?;
            }
            if let Some(&unread) = later.first()
                && !list.may_read()
            {
                return Ok(unread);
            }
            rest = later;
        }
        Ok(keys.len())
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
            let count = if matches!(list.filter, Filter::All) { list.free() } else { BUNDLE_SCAN_COUNT };
            let mut part = bundle.scan(cursor, count).await?;
            if let Some(&surplus) = list.matching(&part.keys).get(list.free()) {
                // More keys match than fit. Only a shorter scan yields the cursor just before the first surplus key.
                // That scan is cheap, because the B-tree pages that it needs are already fetched.
                part = bundle.scan(cursor, surplus).await?;
            }
            for index in list.matching(&part.keys) {
                let key = &part.keys[index];
                list.add(key, bundle.summary(key.clone()).await)?;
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

impl PartialList<'_> {
    /// The indices of the keys that belong on the page. The prefix itself was read before the scan.
    fn matching(&self, keys: &[Bytes]) -> Vec<usize> {
        let matches = |key: &Bytes| match self.filter {
            Filter::All => true,
            Filter::Prefix(prefix) => key.starts_with(prefix) && key != prefix,
            Filter::Pattern(pattern) => glob::matches(pattern, key),
        };
        (0..keys.len()).filter(|&index| matches(&keys[index])).collect()
    }

    fn add(&mut self, key: &Bytes, read: Result<Option<Summary>, Error>) -> Result<(), Error> {
        let summary = match read {
            // A key that is corrupt or unreadable must not fail the whole listing.
            Err(error) if error.is_corruption() || matches!(error, Error::Usage(_)) => Some(Summary {
                error: Some(error.to_string()),
                ..Summary::new(key.clone(), KeyKind::Unreadable)
            }),
            read => read?,
        };
        self.page.keys.extend(summary);
        Ok(())
    }

    /// How many more keys fit.
    fn free(&self) -> usize {
        self.limit.saturating_sub(self.page.keys.len())
    }

    fn may_read(&self) -> bool {
        self.free() > 0 && self.read_len < READ_LEN_MAX && self.start.elapsed() < READ_TIME_MAX
    }

    fn may_scan(&self) -> bool {
        self.may_read() && self.page.scanned < SCANNED_MAX && self.start.elapsed() < SCAN_TIME_MAX
    }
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
            Err(error) if client.core.may_retry(&error, false, cursor > 0, &mut first_failure) => {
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
