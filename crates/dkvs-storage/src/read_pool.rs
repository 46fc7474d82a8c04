//! The threads that run reads.
//!
//! A read blocks its thread while it waits for the disk, and a disk serves many reads at once. So each read gets a
//! thread, up to [`THREADS_MAX`]. Threads start when they are first needed. A read goes to the thread that became idle
//! last: each thread has a heap of its own, so a light load should use only a few of them.

use std::collections::VecDeque;
use std::sync::Arc;
use std::thread::{self, JoinHandle, Thread};

use parking_lot::{Mutex, MutexGuard};

use crate::threads::spawn;

/// The most threads, and so the largest queue depth that the disk sees. Each read may hold a descriptor.
const THREADS_MAX: usize = 32;

type Job = Box<dyn FnOnce() + Send>;

/// A pool of read threads. Dropping it waits for all reads.
#[derive(Default)]
pub(crate) struct ReadPool {
    queue: Arc<Mutex<JobQueue>>,
    threads: Vec<JoinHandle<()>>,
}

#[derive(Default)]
struct JobQueue {
    jobs: VecDeque<Job>,
    /// The parked threads. A thread is removed from this list when it is woken.
    idle: Vec<Thread>,
    is_closed: bool,
}

impl ReadPool {
    pub(crate) fn run(&mut self, job: impl FnOnce() + Send + 'static) {
        let mut queue = self.queue.lock();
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
        let queue = Arc::clone(&self.queue);
        self.threads.extend(spawn("dkvs-read", move || work(&queue)));
        if self.threads.is_empty() {
            let jobs = std::mem::take(&mut self.queue.lock().jobs);
            for job in jobs {
                job();
            }
        }
    }
}

impl Drop for ReadPool {
    fn drop(&mut self) {
        self.queue.lock().is_closed = true;
        for thread in &self.threads {
            thread.thread().unpark();
        }
        for thread in self.threads.drain(..) {
            drop(thread.join());
        }
    }
}

fn work(queue: &Mutex<JobQueue>) {
    while let Some(job) = next_job(queue) {
        job();
    }
}

/// Waits for a job. `None` once the pool is closed and empty.
fn next_job(queue: &Mutex<JobQueue>) -> Option<Job> {
    let mut queue = queue.lock();
    while queue.jobs.is_empty() && !queue.is_closed {
        let me = thread::current();
        queue.idle.push(me.clone());
        MutexGuard::unlocked(&mut queue, thread::park);
        // After a spurious wakeup the thread is still in the list.
        queue.idle.retain(|thread| thread.id() != me.id());
    }
    queue.jobs.pop_front()
}
