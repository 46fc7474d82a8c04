//! The thread that delays commit replies for as long as [backpressure](crate::backpressure) demands.
//!
//! The sync thread cannot delay them: on a slow disk one sync takes seconds, and commits that need none would wait for
//! it.

use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::sync::mpsc::{self, RecvTimeoutError};
use std::time::{Duration, Instant};

use tokio::sync::oneshot;

use crate::StoreError;
use crate::condition::Condition;

/// How often the delay is recomputed. It changes as flushes progress.
const POLL: Duration = Duration::from_millis(1);

/// The channel on which a caller receives the result of its commit, which has `len` bytes.
pub(crate) struct CommitNotice {
    pub(crate) to: oneshot::Sender<Result<(), StoreError>>,
    pub(crate) len: usize,
}

type Held = (CommitNotice, Result<(), StoreError>);

/// Delivers replies to their callers, in order.
#[derive(Clone)]
pub(crate) struct Throttle {
    condition: Arc<Condition>,
    queue: mpsc::Sender<Held>,
    held: Arc<AtomicUsize>,
}

impl Throttle {
    /// Returns the throttle, and the body of its thread, which ends when all clones of the throttle are dropped.
    pub(crate) fn new(condition: Arc<Condition>) -> (Self, impl FnOnce() + Send) {
        let (queue, answers) = mpsc::channel();
        let held = Arc::default();
        let throttle = Self { condition: Arc::clone(&condition), queue, held: Arc::clone(&held) };
        (throttle, move || run(&answers, &held, &condition))
    }

    /// Answers at once, or has the thread answer later.
    pub(crate) fn pass(&self, answer: CommitNotice, result: Result<(), StoreError>) {
        // A reply must queue behind those that are already held, to keep their order. Errors are ignored, because a
        // caller that has left needs no answer.
        if self.condition.backpressure.is_on() || self.held.load(Ordering::Acquire) > 0 {
            self.held.fetch_add(1, Ordering::Relaxed);
            let _ = self.queue.send((answer, result));
        } else {
            let _ = answer.to.send(result);
        }
    }
}

fn run(answers: &mpsc::Receiver<Held>, count: &AtomicUsize, condition: &Condition) {
    while let Ok(first) = answers.recv() {
        let since = Instant::now();
        let mut len = first.0.len;
        let mut held = vec![first];
        while since.elapsed() < condition.backpressure.delay(len) && condition.check().is_ok() {
            match answers.recv_timeout(POLL) {
                Ok(next) => {
                    len += next.0.len;
                    held.push(next);
                }
                Err(RecvTimeoutError::Timeout) => {}
                Err(RecvTimeoutError::Disconnected) => break,
            }
        }
        condition.usage.stalled(held.len(), since.elapsed());
        for (answer, result) in held {
            let _ = answer.to.send(result);
            count.fetch_sub(1, Ordering::Release);
        }
    }
}
