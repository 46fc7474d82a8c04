//! The cluster's time, by which values expire. The wall clock of this machine may be wrong, so it decides nothing.
//!
//! The read of a register returns the median of the servers' clocks, and the monotonic clock extrapolates that. Two
//! clocks that differ have no median. Then the earlier one judges expiries and the later one sets them, so no live
//! value is taken for expired. Registers need a majority. Without one the time stays unknown, values are written with
//! their expiries as they are, and the servers judge them.

use std::sync::Arc;
use std::time::{Duration, Instant};

use dkvs::{Bytes, WallMs};
use parking_lot::Mutex;

use super::Cluster;
use crate::error::{Error, is_transient};
use crate::local_time_ms;

/// The time to assume while the cluster's is unknown. No value has expired by it.
pub(crate) const UNKNOWN_TIME: WallMs = 0;

/// How long an operation that can do without the time waits for it.
const OPTIONAL_READ_MAX: Duration = Duration::from_secs(2);

/// The last reading of the cluster's time. Clones share it.
#[derive(Clone, Default)]
pub(crate) struct Clock(Arc<Mutex<Option<Reading>>>);

#[derive(Clone, Copy)]
struct Reading {
    earliest: WallMs,
    latest: WallMs,
    arrived: Instant,
}

impl Clock {
    /// See [`Cluster::timestamp`].
    pub(crate) fn timestamp(&self) -> WallMs {
        self.now(|reading| reading.latest).unwrap_or_else(local_time_ms)
    }

    /// One end of the reading, extrapolated to the present.
    fn now(&self, end: fn(Reading) -> WallMs) -> Option<WallMs> {
        let reading = (*self.0.lock())?;
        Some(
            end(reading).saturating_add(reading.arrived.elapsed().as_millis().try_into().unwrap_or(u64::MAX)),
        )
    }

    fn set(&self, reading: Reading) {
        *self.0.lock() = Some(reading);
    }
}

impl Cluster {
    /// The time against which expiries are checked.
    pub(crate) fn now(&self) -> WallMs {
        self.clock.now(|reading| reading.earliest).unwrap_or(UNKNOWN_TIME)
    }

    /// The cluster's time, or else this machine's. It may label a file or a request, but must not judge an expiry.
    #[must_use]
    pub fn timestamp(&self) -> WallMs {
        self.clock.timestamp()
    }

    /// Learns the cluster's time, if a majority answers soon.
    pub async fn try_learn_time(&self) {
        let _may_stay_unknown = self.read_time(self.client.timeout().min(OPTIONAL_READ_MAX)).await;
    }

    /// Reads the time anew, for the computation of expiries. An earlier reading would be behind if this machine has
    /// slept since.
    pub(crate) async fn exact_time(&self) -> Result<WallMs, Error> {
        match self.retry(|| self.read_time(self.client.timeout())).await {
            Err(Error::Cluster(error)) if is_transient(&error) => Err(Error::NotChanged(format!(
                "keys with a time to live need the cluster's clock, which cannot be read. That needs a majority of \
                 the servers: {error}"
            ))),
            read => read,
        }
    }

    async fn read_time(&self, timeout: Duration) -> Result<WallMs, dkvs::Error> {
        // Any register will do, and one without a value is the cheapest.
        let register = self.client.register(1, Bytes::from_static(b"dkvs:time")).timeout(timeout);
        let clock = register.driver().open().await?.snapshot().clock;
        self.clock.set(Reading { earliest: clock.earliest, latest: clock.now, arrived: Instant::now() });
        Ok(clock.now)
    }
}
