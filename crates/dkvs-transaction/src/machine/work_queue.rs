//! Hands the scripts of many keys to one [worker](crate::machine::workers) at a time.
//!
//! Most scripts take less time than waking a thread does. So one worker runs all that wait, and their results come back
//! together. If that takes longer than `DELAY_MAX`, the finished results are delivered, and another worker joins in.
//! So a slow script delays the others only for a moment.

use std::collections::VecDeque;
use std::sync::Arc;
use std::time::Duration;

use futures::StreamExt;
use futures::stream::FuturesUnordered;
use parking_lot::Mutex;
use tokio::sync::oneshot;
use tokio::time::timeout;

use crate::failure::Failure;
use crate::machine::workers::{LOST, THREADS_MAX, Workers};

/// How long the *supervisor*, the task that starts workers and delivers their results, waits for a worker.
const DELAY_MAX: Duration = Duration::from_millis(1);

/// The work that waits for a worker: at most one entry for each register with a transaction.
pub struct WorkQueue {
    workers: Arc<Workers>,
    state: Mutex<Backlog>,
}

#[derive(Default)]
struct Backlog {
    waiting: VecDeque<Work>,
    done: Vec<Tell>,
    is_supervised: bool,
}

type Work = Box<dyn FnOnce() -> Tell + Send>;

/// Delivers a result to its caller. The supervisor calls it, because a worker would wake the front end's thread for
/// each result.
type Tell = Box<dyn FnOnce() + Send>;

impl WorkQueue {
    pub(crate) fn new(workers: Arc<Workers>) -> Arc<Self> {
        Arc::new(Self { workers, state: Mutex::default() })
    }

    /// Runs `work` on a worker.
    pub async fn run<A: Send + 'static>(
        self: &Arc<Self>,
        work: impl FnOnce() -> A + Send + 'static,
    ) -> Result<A, Failure> {
        let (caller, result) = oneshot::channel();
        let work = move || -> Tell {
            let result = work();
            // The caller may have stopped waiting.
            Box::new(move || drop(caller.send(result)))
        };
        {
            let mut state = self.state.lock();
            state.waiting.push_back(Box::new(work));
            if !std::mem::replace(&mut state.is_supervised, true) {
                tokio::spawn(self.clone().supervise());
            }
        }
        result.await.map_err(|_| LOST)
    }

    /// Starts workers and delivers their results, until nothing is left to do.
    async fn supervise(self: Arc<Self>) {
        let mut running = FuturesUnordered::new();
        loop {
            let (done, has_waiting) = {
                let mut state = self.state.lock();
                state.is_supervised = !state.waiting.is_empty() || !running.is_empty();
                (std::mem::take(&mut state.done), !state.waiting.is_empty())
            };
            for tell in done {
                tell();
            }
            if has_waiting && running.len() < THREADS_MAX {
                let queue = self.clone();
                running.push(self.workers.run(move || queue.drain()));
            }
            if running.is_empty() {
                return;
            }
            if let Ok(Some(Err(failure))) = timeout(DELAY_MAX, running.next()).await {
                tracing::warn!(error = failure.text(), "a worker of the Redis front end has failed");
                self.state.lock().waiting.clear();
            }
        }
    }

    fn drain(&self) {
        loop {
            let Some(work) = self.state.lock().waiting.pop_front() else { return };
            let tell = work();
            self.state.lock().done.push(tell);
        }
    }
}

#[cfg(test)]
mod tests {
    use std::sync::mpsc;

    use super::*;

    #[tokio::test]
    async fn work_that_blocks_holds_back_neither_earlier_results_nor_later_work() {
        let queue = WorkQueue::new(Arc::default());
        let (release, released) = mpsc::channel();
        let before = queue.run(|| 1);
        let blocking = queue.run(move || released.recv().unwrap());
        let after = queue.run(|| 2);
        let (quick, slow) = futures::join!(
            async {
                let results = futures::join!(before, async {
                    tokio::task::yield_now().await;
                    after.await
                });
                release.send(3).unwrap();
                results
            },
            blocking
        );
        assert_eq!((quick, slow), ((Ok(1), Ok(2)), Ok(3)));
    }
}
