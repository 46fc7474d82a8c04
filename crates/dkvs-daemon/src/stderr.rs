//! A bounded queue in front of stderr, so that a stalled reader cannot block a server.
//!
//! A dedicated thread writes the lines. While the queue is full, new lines are dropped and counted. Before it exits,
//! the process calls [`flush`], which gives up on a stalled reader.
//!
//! The crate `tracing-appender` has such a queue too. But it limits lines and not bytes, and it complains of a stalled
//! reader on stdout, which may be the same pipe.

use std::collections::VecDeque;
use std::io::{self, Write};
use std::sync::atomic::{AtomicU64, Ordering};
use std::thread;
use std::time::{Duration, Instant};

use dkvs_metrics::{Metric, Source};
use parking_lot::{Condvar, Mutex};

/// New lines are dropped while the queue holds this many bytes.
const QUEUE_LEN_MAX: usize = 1 << 20;

/// A reader that accepts no line for this long counts as stalled.
pub(crate) const STALL_MAX: Duration = Duration::from_secs(2);

/// The longest wait for a slow reader.
const FLUSH_TIME_MAX: Duration = Duration::from_secs(5);

static QUEUE: Mutex<Queue> =
    Mutex::new(Queue { lines: VecDeque::new(), len: 0, moved_at: None, unreported: 0 });
static ADDED: Condvar = Condvar::new();
static DRAINED: Condvar = Condvar::new();
static DROPPED: AtomicU64 = AtomicU64::new(0);

/// Queues each write as one line. It never blocks and never fails.
pub(crate) struct Queued;

/// The number of dropped lines, for monitoring.
#[derive(Debug)]
pub(crate) struct Metrics;

struct Queue {
    lines: VecDeque<Vec<u8>>,
    /// Unwritten bytes, including the line being written.
    len: usize,
    /// When the writer last made progress, or the queue last became non-empty. `None` until the writer starts.
    moved_at: Option<Instant>,
    /// Dropped lines that the log does not mention yet.
    unreported: u64,
}

pub(crate) fn start() -> io::Result<()> {
    thread::Builder::new().name("log".into()).spawn(write_lines)?;
    QUEUE.lock().moved_at = Some(Instant::now());
    Ok(())
}

/// Waits until all lines are written, unless the reader has stalled.
pub(crate) fn flush() {
    let deadline = Instant::now() + FLUSH_TIME_MAX;
    let mut queue = QUEUE.lock();
    while queue.len > 0
        && let Some(moved_at) = queue.moved_at
    {
        let Some(left) = deadline.min(moved_at + STALL_MAX).checked_duration_since(Instant::now()) else {
            return;
        };
        DRAINED.wait_for(&mut queue, left);
    }
}

/// Writes the process's final message after the queued lines, even if the queue is full.
pub(crate) fn last_line(text: &str) {
    let line = format!("{}\n", crate::printable::one_line(text)).into_bytes();
    let mut queue = QUEUE.lock();
    if queue.moved_at.is_some() {
        queue.push(line);
    } else {
        drop(queue);
        // If stderr is closed, only the exit status reports the error.
        let _ = io::stderr().write_all(&line);
    }
}

fn write_lines() {
    loop {
        let mut queue = QUEUE.lock();
        ADDED.wait_while(&mut queue, |queue| queue.lines.is_empty());
        let line = queue.lines.pop_front().unwrap_or_default();
        drop(queue);
        if io::stderr().write_all(&line).is_err() {
            DROPPED.fetch_add(1, Ordering::Relaxed);
        }
        // The warning is queued before this line is subtracted from `len`, so that a flush waits for the warning too.
        let lines = QUEUE.lock().take_unreported();
        if lines > 0 {
            tracing::warn!(lines, "log lines were dropped, because stderr was not read in time");
        }
        let mut queue = QUEUE.lock();
        queue.len -= line.len();
        queue.moved_at = Some(Instant::now());
        if queue.len == 0 {
            DRAINED.notify_all();
        }
    }
}

impl Queue {
    fn push(&mut self, line: Vec<u8>) {
        if self.len == 0 {
            self.moved_at = self.moved_at.map(|_| Instant::now());
        }
        self.len += line.len();
        self.lines.push_back(line);
        ADDED.notify_one();
    }

    /// Takes the count of dropped lines, but only once the queue has space for the warning about them.
    fn take_unreported(&mut self) -> u64 {
        if self.len < QUEUE_LEN_MAX / 2 { std::mem::take(&mut self.unreported) } else { 0 }
    }
}

impl Write for Queued {
    fn write(&mut self, line: &[u8]) -> io::Result<usize> {
        let mut queue = QUEUE.lock();
        if queue.len < QUEUE_LEN_MAX {
            queue.push(line.to_vec());
        } else {
            queue.unreported += 1;
            DROPPED.fetch_add(1, Ordering::Relaxed);
        }
        Ok(line.len())
    }

    fn flush(&mut self) -> io::Result<()> {
        Ok(())
    }
}

impl Source for Metrics {
    fn metrics(&self) -> Vec<Metric> {
        let help = "Log lines that were lost, because stderr was full or closed.";
        vec![Metric::counter("log_lines_dropped", help, &DROPPED)]
    }
}
