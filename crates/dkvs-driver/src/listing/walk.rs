//! Walks over the pages of a listing, for jobs that may run for hours.
//!
//! A page that fails is retried from the same partition.

use std::time::Duration;

use bytes::Bytes;
use dkvs_core::ring::position::Partition;
use futures::stream::{self, BoxStream};
use futures::{StreamExt, TryStreamExt};
use tokio::time::{Instant, sleep};

use crate::driver::Driver;
use crate::error::{Error, ErrorKind};
use crate::listing::pace::{Pace, RECORDS_MAX};
use crate::listing::{KeyPage, Listing};

/// Records that servers scan for the first page of [`Driver::stream`].
const PAGE_RECORDS: usize = 1_000;

/// How long a page is retried after its first failure, as a multiple of the client's timeout.
const RETRY_TIMEOUTS: u32 = 10;

/// The pause before a page that has failed is requested again.
pub const RETRY_PAUSE: Duration = Duration::from_millis(200);

/// A listing from some partition to the last.
#[derive(Clone, Copy, Debug)]
pub struct KeyWalk {
    /// The kind of keys to list.
    pub listing: Listing,
    /// The first partition.
    pub from: Partition,
    /// How many records servers scan for the first request. Later requests ask for more.
    pub records: usize,
    /// Whether the first page is retried while servers are down. Later pages always are.
    pub awaits_quorum: bool,
}

impl KeyWalk {
    /// A walk over all partitions, with the largest requests.
    #[must_use]
    pub fn of(listing: Listing) -> Self {
        Self { listing, from: Partition::new(0), records: RECORDS_MAX, awaits_quorum: false }
    }
}

impl Driver {
    /// Streams all keys of a listing. It ends after its first error.
    pub fn stream(&self, listing: Listing) -> BoxStream<'static, Result<Bytes, Error>> {
        let pages = self.walk_keys(KeyWalk { records: PAGE_RECORDS, ..KeyWalk::of(listing) });
        pages.map_ok(|page| stream::iter(page.keys).map(Ok)).try_flatten().boxed()
    }

    /// Streams the pages of a walk. It ends after its first error.
    pub fn walk_keys(&self, walk: KeyWalk) -> BoxStream<'static, Result<KeyPage, Error>> {
        let fetch = |(driver, walk, mut after, mut pace): (Self, Option<KeyWalk>, Bytes, Pace)| async move {
            let Some(walk) = walk else { return Ok(None) };
            let page = driver.retry_page(walk, &mut after, &mut pace).await?;
            let rest = page.next.map(|from| KeyWalk { from, awaits_quorum: true, ..walk });
            Ok(Some((page, (driver, rest, after, pace))))
        };
        let pace = Pace::new(walk.records, walk.listing.records_max(), self.timeout());
        stream::try_unfold((self.clone(), Some(walk), Bytes::new(), pace), fetch).boxed()
    }

    async fn retry_page(&self, walk: KeyWalk, after: &mut Bytes, pace: &mut Pace) -> Result<KeyPage, Error> {
        let mut first_failure = None;
        loop {
            let error = match self.key_page(walk.from, after, pace, walk.listing).await {
                Ok(page) => return Ok(page),
                Err(error) => error,
            };
            let is_late = Instant::now() >= pace.deadline();
            if !self.may_retry(&error, is_late, walk.awaits_quorum, &mut first_failure) {
                return Err(error);
            }
            if is_late {
                pace.slow_down();
            }
            sleep(RETRY_PAUSE).await;
        }
    }

    /// Whether to retry a page that has failed. `is_late` says that its deadline has passed, so that a smaller request
    /// may succeed.
    pub fn may_retry(
        &self,
        error: &Error,
        is_late: bool,
        awaits_quorum: bool,
        first_failure: &mut Option<Instant>,
    ) -> bool {
        let is_transient = match error {
            Error::Unavailable(_) | Error::Unknown(_) => is_late || awaits_quorum,
            Error::Connect { .. } | Error::UnexpectedAnswer { .. } => awaits_quorum,
            Error::Refused { .. } => error.kind() == ErrorKind::Overloaded,
            Error::Usage(_)
            | Error::Rejected(_)
            | Error::WrongRing { .. }
            | Error::Siblings(_)
            | Error::TooManySiblings { .. } => false,
        };
        let failing_for = first_failure.get_or_insert_with(Instant::now).elapsed();
        is_transient && failing_for < self.timeout().saturating_mul(RETRY_TIMEOUTS)
    }
}
