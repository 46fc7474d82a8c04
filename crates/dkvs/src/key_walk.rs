//! Walks over the pages of a listing, for jobs that may run for hours.
//!
//! A page that fails is asked for again, from the same partition. A late one would be late again on a slow disk, so the
//! next request asks for fewer records and waits longer. Quick answers undo both.

use std::time::Duration;

use dkvs_core::ring::position::Partition;
use dkvs_net::Socket;
use futures::StreamExt;
use futures::stream::{self, BoxStream};
use tokio::time::{Instant, sleep};

use crate::client::Client;
use crate::error::{Error, ErrorKind};
use crate::keys::{KeyPage, Listing};

/// Servers scan no more records for one request.
const RECORDS_MAX: usize = 4_096;

/// A late request shrinks to a quarter, but not below this.
const RECORDS_MIN: usize = 16;

/// How long a page is retried after its first failure, and how long one request may take, in the client's timeouts.
const RETRY_TIMEOUTS: u32 = 10;
const REQUEST_TIMEOUTS_MAX: u32 = 8;

const RETRY_PAUSE: Duration = Duration::from_millis(200);

/// A listing from some partition to the last.
#[derive(Clone, Copy, Debug)]
pub struct KeyWalk {
    /// Which keys.
    pub listing: Listing,
    /// The first partition.
    pub from: Partition,
    /// Records that servers scan for the first request. Later ones grow.
    pub records: usize,
    /// Whether the next page waits for servers that are down. All later ones do.
    pub awaits_quorum: bool,
}

/// The size and the timeout of a listing's requests.
pub(crate) struct Pace {
    records: usize,
    records_max: usize,
    timeout: Duration,
    timeout_min: Duration,
    /// When the last request began.
    begun: Instant,
}

impl KeyWalk {
    /// All partitions, in full pages.
    #[must_use]
    pub fn of(listing: Listing) -> Self {
        Self { listing, from: Partition::new(0), records: RECORDS_MAX, awaits_quorum: false }
    }
}

impl<S: Socket> Client<S> {
    /// Streams the pages of a walk. It ends after its first error.
    #[doc(hidden)]
    pub fn walk_keys(&self, walk: KeyWalk) -> BoxStream<'static, Result<KeyPage, Error>> {
        let step = |(client, walk, mut pace): (Self, Option<KeyWalk>, Pace)| async move {
            let Some(walk) = walk else { return Ok(None) };
            let page = client.retry_page(walk, &mut pace).await?;
            let rest = page.next.map(|from| KeyWalk { from, awaits_quorum: true, ..walk });
            Ok(Some((page, (client, rest, pace))))
        };
        let pace = Pace::new(walk.records, RECORDS_MAX, self.timeout());
        stream::try_unfold((self.clone(), Some(walk), pace), step).boxed()
    }

    async fn retry_page(&self, walk: KeyWalk, pace: &mut Pace) -> Result<KeyPage, Error> {
        let mut first_failure = None;
        loop {
            let error = match self.key_page(walk.from, pace, walk.listing).await {
                Ok(page) => return Ok(page),
                Err(error) => error,
            };
            let is_late = Instant::now() >= pace.deadline();
            let may_pass = match error {
                Error::Unavailable(_) | Error::Unknown(_) => is_late || walk.awaits_quorum,
                Error::Connect { .. } => walk.awaits_quorum,
                Error::Refused { .. } => error.kind() == ErrorKind::Overloaded,
                Error::Usage(_)
                | Error::WrongRing { .. }
                | Error::Siblings(_)
                | Error::TooManySiblings { .. } => false,
            };
            let failing_for = first_failure.get_or_insert_with(Instant::now).elapsed();
            if !may_pass || failing_for >= self.timeout().saturating_mul(RETRY_TIMEOUTS) {
                return Err(error);
            }
            if is_late {
                pace.slow_down();
            }
            sleep(RETRY_PAUSE).await;
        }
    }
}

impl Pace {
    pub(crate) fn new(records: usize, records_max: usize, timeout: Duration) -> Self {
        Self {
            records: records.min(records_max),
            records_max,
            timeout,
            timeout_min: timeout,
            begun: Instant::now(),
        }
    }

    /// Starts the clock of a request.
    pub(crate) fn begin(&mut self) {
        self.begun = Instant::now();
    }

    pub(crate) fn records(&self) -> usize {
        self.records
    }

    pub(crate) fn deadline(&self) -> Instant {
        self.begun + self.timeout
    }

    pub(crate) fn answered(&mut self) {
        self.speed_up(self.begun.elapsed());
    }

    /// Uses the time that an answer has left over: first for a shorter timeout, then for more records.
    fn speed_up(&mut self, taken: Duration) {
        if taken > self.timeout / 3 {
            return;
        }
        if self.timeout > self.timeout_min {
            self.timeout /= 2;
        } else {
            self.records = self.records.saturating_mul(2).min(self.records_max);
        }
    }

    fn slow_down(&mut self) {
        self.records = (self.records / 4).max(RECORDS_MIN).min(self.records);
        self.timeout =
            self.timeout.saturating_mul(2).min(self.timeout_min.saturating_mul(REQUEST_TIMEOUTS_MAX));
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// How many of 100 requests are late, if a record takes this long.
    fn late_requests(pace: &mut Pace, per_record: Duration) -> usize {
        let is_late = |_: &u32| {
            let taken = per_record * u32::try_from(pace.records).unwrap();
            let is_late = taken >= pace.timeout;
            if is_late {
                pace.slow_down();
            } else {
                pace.speed_up(taken);
            }
            is_late
        };
        (0..100).filter(is_late).count()
    }

    #[test]
    fn requests_shrink_to_what_a_disk_can_do_and_grow_again() {
        let timeout = Duration::from_secs(1);
        let mut pace = Pace::new(RECORDS_MAX, RECORDS_MAX, timeout);
        assert_eq!(late_requests(&mut pace, Duration::from_millis(5)), 2);
        assert_eq!(late_requests(&mut pace, Duration::from_micros(1)), 0);
        assert_eq!((pace.records, pace.timeout), (RECORDS_MAX, timeout));
    }
}
