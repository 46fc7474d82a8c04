//! The threads that run reads.
//!
//! A read blocks its thread while it waits for the disk, and a disk serves many reads at once. So each read gets a
//! thread, up to [`THREADS_MAX`]. Threads start when they are first needed. A read goes to the thread that became idle
//! last: each thread has a heap of its own, so a light load should use only a few of them.

use std::collections::VecDeque;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::thread::{self, JoinHandle, Thread};

use crate::threads::spawn;

/// The most threads, and so the largest queue depth that the disk sees. Each read may hold a descriptor.
const THREADS_MAX: usize = 32;

type Job = Box<dyn FnOnce() + Send>;

/// A pool of read threads. Dropping it waits for all reads.
#[derive(Default)]
pub(crate) struct ReadPool {
    shared: Arc<Shared>,
    threads: Vec<JoinHandle<()>>,
}

#[derive(Default)]
struct Shared(Mutex<JobQueue>);

#[derive(Default)]
struct JobQueue {
    jobs: VecDeque<Job>,
    /// The parked threads. A thread is removed from this list when it is woken.
    idle: Vec<Thread>,
    is_closed: bool,
}

impl ReadPool {
    pub(crate) fn run(&mut self, job: impl FnOnce() + Send + 'static) {
        let mut queue = self.shared.lock();
        queue.jobs.push_back(Box::new(job));
        let idle = queue.idle.pop();
        drop(queue);
        if let Some(thread) = idle {
            thread.unpark();
        } else if self.threads.len() < THREADS_MAX {
            self.grow();
        }
    }

    /// Starts another thread. If that fails, the job waits for a busy thread, or runs on the caller's if the pool has
    /// none.
    fn grow(&mut self) {
        let shared = Arc::clone(&self.shared);
        self.threads.extend(spawn("dkvs-read", move || shared.work()));
        if self.threads.is_empty() {
            let jobs = std::mem::take(&mut self.shared.lock().jobs);
            for job in jobs {
                job();
            }
        }
    }
}

impl Drop for ReadPool {
    fn drop(&mut self) {
        self.shared.lock().is_closed = true;
        for thread in &self.threads {
            thread.thread().unpark();
        }
        for thread in self.threads.drain(..) {
            drop(thread.join());
        }
    }
}

impl Shared {
    fn work(&self) {
        while let Some(job) = self.next() {
            job();
        }
    }

    /// Waits for a job. `None` once the pool is closed and empty.
    fn next(&self) -> Option<Job> {
        let mut queue = self.lock();
        while queue.jobs.is_empty() && !queue.is_closed {
            let me = thread::current();
            queue.idle.push(me.clone());
            drop(queue);
            thread::park();
            queue = self.lock();
            // After a spurious wakeup the thread is still in the list.
            queue.idle.retain(|thread| thread.id() != me.id());
        }
        queue.jobs.pop_front()
    }

    fn lock(&self) -> MutexGuard<'_, JobQueue> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }
}
