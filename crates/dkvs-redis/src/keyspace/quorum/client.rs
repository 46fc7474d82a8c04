//! Sends the gets, puts and edits of quorum keys to the cluster, under [backpressure](dkvs_transaction::backpressure).
//!
//! A value's length is unknown until it is read. A batch fetches values of up to 256 KiB that are in memory, and is
//! charged by the length of recent values. Each key that it misses gets a request of its own. A few of those requests
//! at a time may fetch a value of any length. The others ask for [short values only](dkvs::Get::if_short), and if the
//! value is long, wait for a share of the read budget and ask again. So short values never queue behind long ones.

use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use dkvs::{Client, Edited, Error, Got, Written};
use dkvs_commands::Command;
use dkvs_driver::routing::snapshot::Chosen;
use dkvs_metrics::{Budget, LenEstimate};
use dkvs_transaction::backpressure::{BYTES_MAX, Backpressure, SHORT_LEN};
use dkvs_transaction::failure::Failure;
use dkvs_transaction::machine::time;
use parking_lot::Mutex;
use tokio::time::{Instant, sleep};

use super::read_order::ReadOrder;
use crate::requests::{Call, Change, get_with, merging_with, put_with, scoped};

/// Each batch is charged at least this many bytes.
const BATCH_LEN_MIN: usize = BYTES_MAX / 64;

/// Attempts at an operation with a long value while the servers are unavailable, and the pause between them.
const TRIES: u32 = 3;
const PAUSE: Duration = Duration::from_millis(100);

/// One thread's client for quorum keys.
pub(crate) struct QuorumClient {
    cluster: Client,
    backpressure: Backpressure,
    /// The budget for the batches in flight, shared by all threads.
    batches: Budget,
    /// The mean length of the values in recent batches.
    batched_len: LenEstimate,
    read_order: ReadOrder,
    recent_len: LenEstimate,
    /// When the last value beyond [`SHORT_LEN`] arrived.
    long_at: Mutex<Option<Instant>>,
}

impl QuorumClient {
    pub(crate) fn new(cluster: Client, backpressure: Backpressure) -> Self {
        Self {
            cluster,
            backpressure,
            batches: Budget::new(BYTES_MAX),
            batched_len: LenEstimate::new(0),
            read_order: ReadOrder::default(),
            recent_len: LenEstimate::new(0),
            long_at: Mutex::default(),
        }
    }

    /// A client for another thread, which shares the budgets.
    pub(crate) fn with_thread(&self, cluster: Client) -> Arc<Self> {
        Arc::new(Self { batches: self.batches.clone(), ..Self::new(cluster, self.backpressure.clone()) })
    }

    pub(crate) async fn get(self: Arc<Self>, key: Bytes, choice: Chosen) -> Result<Got, Failure> {
        let began = Instant::now();
        let get = || get_with(choice, &self.cluster, key.clone());
        let mut place = Some(self.read_order.enter());
        let permit =
            self.backpressure.try_admit_read().filter(|_| place.take_if(|it| it.is_first()).is_some());
        let first = match permit {
            Some(_permit) => get().await.inspect(|got| self.saw(got)).map(Some),
            None => get().if_short().await,
        };
        match first {
            Ok(Some(got)) => return Ok(got),
            Ok(None) => {}
            // A server that is reading many long values from disk may time out before it can report the length.
            Err(Error::Unavailable(_)) if self.has_long_since(began) => {}
            Err(error) => return Err(error.into()),
        }
        let send = || {
            let place = place.take().unwrap_or_else(|| self.read_order.enter());
            async {
                let admitted = {
                    // Estimate the length at the head of the queue, when the earlier reads have refined the estimate.
                    let place = place;
                    place.until_first().await;
                    self.backpressure.admit_read(self.recent_len.get()).await
                };
                match admitted {
                    Ok(permit) => get().timeout(permit.timeout).await.inspect(|got| self.saw(got)).map(Ok),
                    Err(failure) => Ok(Err(failure)),
                }
            }
        };
        // Boxed, to keep the future of a short read small.
        Box::pin(retry(send)).await?
    }

    /// Reads a batch, if the budget has space for as many values of the recent length. Otherwise each key is left to
    /// [`get`](Self::get).
    pub(super) async fn get_many(
        &self,
        keys: Vec<Bytes>,
        choice: Chosen,
        mut found: impl FnMut(usize, Got) + Send,
    ) {
        let count = keys.len();
        let mut total_len = 0;
        let expected = self.batched_len.get().saturating_mul(count).clamp(BATCH_LEN_MIN, BYTES_MAX);
        let Some(_permit) = self.batches.try_take(expected) else { return };
        if self.backpressure.replies.is_overdrawn() {
            return;
        }
        let found = |index, got| {
            total_len += len(&got);
            found(index, got);
        };
        scoped(choice, &self.cluster).driver().try_get_each(keys, choice.n, choice.r, found).await;
        self.batched_len.saw(total_len / count.max(1));
    }

    pub(super) fn put(self: &Arc<Self>, change: Change, choice: Chosen) -> Call<'static, Written> {
        let len = change.value.as_ref().map_or(0, Bytes::len);
        if len <= SHORT_LEN {
            return put_with(choice, &self.cluster, change).into_future();
        }
        let this = self.clone();
        Box::pin(async move {
            let _permit = this.backpressure.admit_write(len).await;
            let timeout = this.backpressure.timeout;
            retry(|| put_with(choice, &this.cluster, change.clone()).timeout(timeout).into_future()).await
        })
    }

    /// Sends commands for a key that merges, without retries.
    pub(super) async fn edit(
        &self,
        key: &Bytes,
        choice: Chosen,
        commands: &[Command],
    ) -> Result<Edited, Error> {
        let permit = self.backpressure.admit_write(commands.iter().map(Command::carried_len).sum()).await;
        let timeout = permit.as_ref().map_or_else(|| self.cluster.timeout(), |permit| permit.timeout);
        merging_with(choice, &self.cluster, key.clone()).timeout(timeout).run(commands).await
    }

    /// Waits while connections may not have noticed yet that their clients have left during a pause. A request that
    /// several clients share can be withdrawn only as a whole.
    pub(super) async fn await_grace(&self) {
        self.cluster.driver().absences().await_clearance(Instant::now()).await;
    }

    /// The cluster's time, in Unix milliseconds.
    pub(super) fn now(&self) -> i64 {
        time::of_cluster(self.cluster.driver())
    }

    /// Whether clients in other datacenters may have made writes that reads here do not see yet.
    pub(super) fn has_far_writers(&self) -> bool {
        self.cluster.ring().datacenters().len() > 1
    }

    fn saw(&self, got: &Got) {
        let len = len(got);
        self.recent_len.saw(len);
        if len > SHORT_LEN {
            *self.long_at.lock() = Some(Instant::now());
        }
    }

    /// Whether a long value has arrived since `time`, or within one timeout before it.
    fn has_long_since(&self, time: Instant) -> bool {
        self.long_at.lock().is_some_and(|long_at| long_at + self.backpressure.timeout >= time)
    }
}

/// Bytes of all values of a key.
pub(super) fn len(got: &Got) -> usize {
    got.siblings().iter().flatten().map(Bytes::len).sum()
}

/// Retries an operation as long as it has certainly had no effect.
async fn retry<A, F: Future<Output = Result<A, Error>>>(mut send: impl FnMut() -> F) -> Result<A, Error> {
    for _ in 1..TRIES {
        match send().await {
            Err(Error::Unavailable(report)) if !report.has_full_disk() => sleep(PAUSE).await,
            ended => return ended,
        }
    }
    send().await
}
