//! Backpressure for long values: limits the bytes of reads and writes in flight.
//!
//! A command or a pipeline can start hundreds of operations at once. With long values, most would time out while queued
//! behind each other. So they wait here, before their timeouts start.
//!
//! A value's length is unknown until it is read. A batch fetches values in memory of up to 256 KiB, and counts as long
//! as recent ones were. Of the keys that it leaves, a few at a time are fetched outright. The rest ask for [short
//! values only](dkvs::Get::if_short), and wait for the budget if theirs is long, so short values never queue behind
//! long ones. Long reads also wait while [`crate::reply_budget`] is overdrawn.

use std::sync::{Arc, Mutex};
use std::time::Duration;

use bytes::Bytes;
use dkvs::{Client, Edited, Error, Got, Written};
use dkvs_commands::Command;
use dkvs_metrics::{Budget, LenEstimate, Permit};
use tokio::time::{Instant, sleep};

use crate::failure::Failure;
use crate::lock;
use crate::reply_budget;
use crate::requests::{Call, Change, QuorumChoice};

/// Budget for reads in flight. Batches of reads have another of the same size, and so have writes.
const BYTES_MAX: usize = 16 << 20;

/// Each batch counts as at least this long.
const BATCH_LEN_MIN: usize = BYTES_MAX / 64;

/// Each read counts as at least this long.
const LEN_MIN: usize = BYTES_MAX / 32;

/// A read of unknown length counts as this long.
const UNKNOWN_LEN: usize = BYTES_MAX / 4;

/// Writes up to this length bypass the budget. Even hundreds of them would not exceed it.
pub(crate) const SHORT_LEN: usize = 32 << 10;

/// Timeout multiplier for an operation with a long value.
const TIMEOUTS: u32 = 5;

/// Attempts at such an operation while the servers are unavailable, and the pause between them.
const TRIES: u32 = 3;
const PAUSE: Duration = Duration::from_millis(100);

/// The budgets of a front end.
pub(crate) struct Backpressure {
    cluster: Client,
    reads: Budget,
    read_queue: tokio::sync::Mutex<()>,
    batches: Budget,
    /// The mean length of the values in recent batches.
    batched_len: LenEstimate,
    writes: Budget,
    timeout: Duration,
    recent_len: LenEstimate,
    /// When the last value beyond [`SHORT_LEN`] arrived.
    long_at: Mutex<Option<Instant>>,
    replies: Budget,
}

/// The turn of an operation on a register with a long value. It ends when this is dropped.
pub(crate) struct Turn {
    /// The operation's timeout.
    pub(crate) timeout: Duration,
    _permit: Permit,
}

impl Backpressure {
    /// `timeout` is the client's usual timeout.
    pub(crate) fn new(cluster: Client, timeout: Duration, replies: Budget) -> Self {
        Self {
            cluster,
            reads: Budget::new(BYTES_MAX),
            read_queue: tokio::sync::Mutex::default(),
            batches: Budget::new(BYTES_MAX),
            batched_len: LenEstimate::new(0),
            writes: Budget::new(BYTES_MAX),
            timeout: timeout.saturating_mul(TIMEOUTS),
            recent_len: LenEstimate::new(0),
            long_at: Mutex::default(),
            replies,
        }
    }

    /// The same budgets, for another thread.
    pub(crate) fn with_cluster(&self, cluster: Client) -> Arc<Self> {
        let [reads, batches, writes] = [&self.reads, &self.batches, &self.writes].map(Budget::clone);
        Arc::new(Self {
            reads,
            batches,
            writes,
            ..Self::new(cluster, self.timeout / TIMEOUTS, self.replies.clone())
        })
    }

    pub(crate) async fn get(self: Arc<Self>, key: Bytes, choice: QuorumChoice) -> Result<Got, Failure> {
        let began = Instant::now();
        let get = || choice.get(&self.cluster, key.clone());
        let first = match self.reads.try_take(UNKNOWN_LEN) {
            Some(_permit) if !self.replies.is_overdrawn() => {
                get().await.inspect(|got| self.saw(got)).map(Some)
            }
            Some(_) | None => get().if_short().await,
        };
        match first {
            Ok(Some(got)) => return Ok(got),
            Ok(None) => {}
            // A server that is reading many long values from disk may time out before it can report the length.
            Err(Error::Unavailable(_)) if self.has_long_since(began) => {}
            Err(error) => return Err(error.into()),
        }
        let send = || async {
            let _permit = {
                // Estimate the length at the head of the queue, when the earlier reads have refined the estimate.
                let _head = self.read_queue.lock().await;
                let permit = self.reads.take(self.recent_len.get().max(LEN_MIN)).await;
                if let Err(failure) = reply_budget::admit(&self.replies).await {
                    return Ok(Err(failure));
                }
                permit
            };
            get().timeout(self.timeout).await.inspect(|got| self.saw(got)).map(Ok)
        };
        // Boxed, to keep the future of a short read small.
        Box::pin(persist(send)).await?
    }

    /// Reads a batch, if the budget has space for as many values of the recent length. Otherwise each key is left to
    /// [`Backpressure::get`].
    pub(crate) async fn get_many(
        &self,
        keys: Vec<Bytes>,
        choice: QuorumChoice,
        mut found: impl FnMut(usize, Got) + Send,
    ) {
        let count = keys.len();
        let mut total_len = 0;
        let expected = self.batched_len.get().saturating_mul(count).clamp(BATCH_LEN_MIN, BYTES_MAX);
        let Some(_permit) = self.batches.try_take(expected) else { return };
        if self.replies.is_overdrawn() {
            return;
        }
        let found = |index, got| {
            total_len += len(&got);
            found(index, got);
        };
        choice.scoped(&self.cluster).try_get_each(keys, choice.n, choice.r, found).await;
        self.batched_len.saw(total_len / count.max(1));
    }

    /// Whether clients in other datacenters may have written what no read here finds yet.
    pub(crate) fn has_far_writers(&self) -> bool {
        self.cluster.ring().datacenters().len() > 1
    }

    pub(crate) fn put(self: &Arc<Self>, change: Change, choice: QuorumChoice) -> Call<'static, Written> {
        let len = change.value.as_ref().map_or(0, Bytes::len);
        if !Self::is_long(len) {
            return choice.put(&self.cluster, change).into_future();
        }
        let this = self.clone();
        Box::pin(async move {
            let _permit = this.writes.take(len).await;
            persist(|| choice.put(&this.cluster, change.clone()).timeout(this.timeout).into_future()).await
        })
    }

    /// Sends commands for a key that merges, once.
    pub(crate) async fn edit(
        &self,
        key: &Bytes,
        choice: QuorumChoice,
        commands: &[Command],
    ) -> Result<Edited, Error> {
        let turn = self.write_turn(commands.iter().map(Command::carried_len).sum()).await;
        let timeout = turn.as_ref().map_or_else(|| self.cluster.timeout(), |turn| turn.timeout);
        choice.merging(&self.cluster, key.clone()).timeout(timeout).run(commands).await
    }

    /// Waits until a register's long value of `len` bytes may be read.
    pub(crate) async fn read_turn(&self, len: usize) -> Result<Turn, Failure> {
        let permit = self.reads.take(len.max(LEN_MIN)).await;
        reply_budget::admit(&self.replies).await?;
        Ok(Turn { timeout: self.timeout, _permit: permit })
    }

    /// Waits until `len` bytes may be written to a register. Short values need no turn.
    pub(crate) async fn write_turn(&self, len: usize) -> Option<Turn> {
        if Self::is_long(len) {
            Some(Turn { timeout: self.timeout, _permit: self.writes.take(len).await })
        } else {
            None
        }
    }

    fn is_long(len: usize) -> bool {
        len > SHORT_LEN
    }

    fn saw(&self, got: &Got) {
        let len = len(got);
        self.recent_len.saw(len);
        if Self::is_long(len) {
            *lock(&self.long_at) = Some(Instant::now());
        }
    }

    fn has_long_since(&self, time: Instant) -> bool {
        lock(&self.long_at).is_some_and(|long_at| long_at + self.timeout >= time)
    }
}

/// Bytes of all values of a key.
pub(crate) fn len(got: &Got) -> usize {
    got.siblings().iter().flatten().map(Bytes::len).sum()
}

/// Retries an operation as long as it has certainly had no effect.
async fn persist<A, F: Future<Output = Result<A, Error>>>(send: impl Fn() -> F) -> Result<A, Error> {
    for _ in 1..TRIES {
        match send().await {
            Err(Error::Unavailable(report)) if !report.has_full_disk() => sleep(PAUSE).await,
            ended => return ended,
        }
    }
    send().await
}
