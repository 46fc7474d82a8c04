//! Threads for work that may take many milliseconds, such as scripts. The front end's own thread must never block.
//!
//! A thread starts when all others are busy, and ends when it has been idle for a while. So a slow script delays no
//! other, up to [`THREADS_MAX`] at once. A simulated machine has no threads: there the work runs in a task.

use std::sync::OnceLock;

use dkvs_commands::transaction::STACK_LEN;
use dkvs_metrics::memory::{self, Share};
use futures::FutureExt;
use tokio::runtime::{Builder, Runtime};

use crate::failure::Failure;
use crate::machine;

/// Limit on worker threads. Each may use the memory of one script, so a small server has fewer.
pub const THREADS_MAX: usize = 16;

/// The fewest worker threads. With only one, each slow script would delay all others.
const THREADS_MIN: usize = 2;

/// A worker has failed before the work had a result.
pub(super) const LOST: Failure =
    Failure::fixed("ERR no worker could run the transaction: see the server's log");

/// The memory limit of a script on a worker. A long step, which has a thread of its own, has another limit.
pub fn script_bytes_max() -> usize {
    memory::share(Share::Scripts) / thread_count()
}

fn thread_count() -> usize {
    memory::scaled(THREADS_MAX, Share::Scripts).max(THREADS_MIN)
}

/// The runtime serves only as a pool of blocking threads, whose number and stacks are ours to choose.
#[derive(Default)]
pub struct Workers(OnceLock<std::io::Result<Runtime>>);

impl Workers {
    /// Runs `work` on a worker, even if the caller stops waiting.
    pub async fn run<A: Send + 'static>(
        &self,
        work: impl FnOnce() -> A + Send + 'static,
    ) -> Result<A, Failure> {
        if let Some(machine) = machine::simulated() {
            let done = tokio::time::sleep(machine.work_time()).map(|()| work());
            return tokio::spawn(done).await.map_err(|_| Failure::STOPPING);
        }
        let pool = self.0.get_or_init(|| {
            let mut pool = Builder::new_current_thread();
            pool.thread_name("redis-worker")
                .thread_stack_size(STACK_LEN)
                .max_blocking_threads(thread_count())
                .build()
        });
        let pool =
            pool.as_ref().map_err(|error| Failure::other(format_args!("cannot start a worker: {error}")))?;
        pool.spawn_blocking(work).await.map_err(|_| Failure::STOPPING)
    }
}

impl Drop for Workers {
    fn drop(&mut self) {
        // A plain drop would wait for the threads, which async code must not.
        self.0.take().into_iter().flatten().for_each(Runtime::shutdown_background);
    }
}
