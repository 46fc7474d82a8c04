//! Paces reads and writes of long values by their bytes.
//!
//! A command or a pipeline starts hundreds of operations at once. With long values, most of them would time out while
//! they wait for each other. So they wait here, where their timeouts have not begun.
//!
//! The length of a value is unknown until it is read. A few reads at a time simply fetch it. The others ask for
//! [short values only](Get::if_short), and wait for the budget if theirs is long. So short values never wait behind
//! long ones. Long values also wait while clients have not taken those before them: see [`Budget`].

use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::Duration;

use bytes::Bytes;
use dkvs::{Error, Get, Got, Put, Socket, Written};
use tokio::sync::{Semaphore, SemaphorePermit};
use tokio::time::{Instant, sleep};

use crate::budget::Budget;
use crate::failure::Failure;

/// Reads under way have this many shares together, and so have writes. Each operation takes at least one.
const SHARES: u32 = 32;

/// The bytes that a share stands for.
const SHARE_LEN: usize = 512 << 10;

/// A read of unknown length takes this many shares.
const UNKNOWN_SHARES: u32 = 8;

/// Values up to this length are written at once. Hundreds of them are no more than the budget.
const SHORT_LEN: usize = 32 << 10;

/// An operation with a long value has this many times the usual timeout.
const TIMEOUTS: u32 = 5;

/// How often such an operation is sent while the servers have no capacity for it, and the pause in between.
const TRIES: u32 = 3;
const PAUSE: Duration = Duration::from_millis(100);

/// The budgets of a front end.
pub(crate) struct Backpressure {
    reads: Semaphore,
    read_queue: tokio::sync::Mutex<()>,
    writes: Semaphore,
    timeout: Duration,
    recent: Mutex<Recent>,
    replies: Arc<Budget>,
}

/// What is known of the values that were read lately.
struct Recent {
    /// The longest one. It falls while shorter ones come.
    len: usize,
    /// When the last one beyond [`SHORT_LEN`] arrived.
    long_at: Option<Instant>,
}

impl Backpressure {
    /// For a client whose operations have this timeout.
    pub(crate) fn new(timeout: Duration, replies: Arc<Budget>) -> Arc<Self> {
        let [reads, writes] = [(); 2].map(|()| Semaphore::new(SHARES as usize));
        let recent = Mutex::new(Recent { len: 0, long_at: None });
        Arc::new(Self {
            reads,
            read_queue: tokio::sync::Mutex::default(),
            writes,
            timeout: timeout.saturating_mul(TIMEOUTS),
            recent,
            replies,
        })
    }

    pub(crate) async fn get<S: Socket>(self: Arc<Self>, get: Get<S>) -> Result<Got, Failure> {
        let began = Instant::now();
        let first = match self.reads.try_acquire_many(UNKNOWN_SHARES) {
            Ok(_shares) if !self.replies.is_exhausted() => {
                get.clone().await.map(Some).inspect(|got| self.saw(got.as_ref()))
            }
            Ok(_) | Err(_) => get.clone().if_short().await,
        };
        match first {
            Ok(Some(got)) => return Ok(got),
            Ok(None) => {}
            // A server that has to read many long values from its disk may be too late even to say that they are long.
            Err(Error::Unavailable(_)) if self.has_long_since(began) => {}
            Err(error) => return Err(error.into()),
        }
        let get = get.timeout(self.timeout);
        let send = || async {
            let _shares = {
                // The length is estimated at the head of the queue, when the reads before have shown theirs.
                let _head = self.read_queue.lock().await;
                let len = self.recent().len;
                let shares = take(&self.reads, len).await;
                if let Err(failure) = self.replies.admit().await {
                    return Ok(Err(failure));
                }
                shares
            };
            get.clone().await.inspect(|got| self.saw(Some(got))).map(Ok)
        };
        // Boxed, so that short reads need no memory for it.
        Box::pin(persist(send)).await?
    }

    /// Writes a value of `len` bytes.
    pub(crate) async fn put<S: Socket>(self: Arc<Self>, put: Put<S>, len: usize) -> Result<Written, Error> {
        let (_shares, put) = (take(&self.writes, len).await, put.timeout(self.timeout));
        persist(|| put.clone().into_future()).await
    }

    /// Whether a write of `len` bytes has to go through [`Backpressure::put`].
    pub(crate) fn is_long(len: usize) -> bool {
        len > SHORT_LEN
    }

    fn saw(&self, got: Option<&Got>) {
        let len = got.into_iter().flat_map(Got::siblings).flatten().map(Bytes::len).sum();
        let recent = &mut *self.recent();
        recent.len = (recent.len - recent.len / 4).max(len);
        if Self::is_long(len) {
            recent.long_at = Some(Instant::now());
        }
    }

    fn has_long_since(&self, time: Instant) -> bool {
        self.recent().long_at.is_some_and(|long_at| long_at + self.timeout >= time)
    }

    fn recent(&self) -> MutexGuard<'_, Recent> {
        self.recent.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

/// Waits for the shares of `len` bytes. A value beyond the budget takes all of it.
async fn take(budget: &Semaphore, len: usize) -> Option<SemaphorePermit<'_>> {
    let shares = u32::try_from(len.div_ceil(SHARE_LEN)).unwrap_or(SHARES).clamp(1, SHARES);
    budget.acquire_many(shares).await.ok()
}

/// Repeats an operation that has certainly had no effect.
async fn persist<A, F: Future<Output = Result<A, Error>>>(send: impl Fn() -> F) -> Result<A, Error> {
    for _ in 1..TRIES {
        match send().await {
            Err(Error::Unavailable(report)) if !report.has_full_disk() => sleep(PAUSE).await,
            ended => return ended,
        }
    }
    send().await
}
