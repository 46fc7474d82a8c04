//! One connection's queue of invalidation messages, for client-side caching. A [monitor](crate::monitors) gets its
//! lines there too.
//!
//! An invalidation must not overtake the reply that it makes stale, or the client would cache that reply forever. So
//! each invalidation carries the number of that reply's command, and the connection dequeues it only after writing the
//! reply.

use std::collections::VecDeque;
use std::future::poll_fn;
use std::sync::atomic::{AtomicBool, Ordering};
use std::task::Poll;

use bytes::Bytes;
use dkvs_metrics::{Budget, Permit};
use dkvs_resp::{Reply, Version};
use futures::task::AtomicWaker;
use parking_lot::Mutex;

/// The limit on one connection's queue, in bytes, while the invalidations of all connections exceed their budget.
const CROWDED_LEN_MAX: usize = 256 << 10;

/// The pub/sub channel on which a RESP2 client receives invalidations.
const CHANNEL: &str = "__redis__:invalidate";

#[derive(Default)]
pub(crate) struct Invalidations {
    waiting: Mutex<Waiting>,
    /// Lets a connection with an empty queue skip the lock.
    has_any: AtomicBool,
    waker: AtomicWaker,
}

pub(crate) enum Notice {
    /// These keys may have changed. `None` stands for all keys.
    Stale(Option<Vec<Bytes>>),
    /// The connection with this id, to which the invalidations were redirected, has closed.
    RedirectBroken(u64),
    /// A line for a monitor.
    Command(String),
}

/// A notice in the queue.
pub(crate) struct Queued {
    notice: Notice,
    /// The number of the command whose reply comes first.
    after: u64,
    charge: Permit,
}

/// The connection reads too slowly, and has to be closed.
pub(crate) struct TooFarBehind;

#[derive(Default)]
struct Waiting {
    queue: VecDeque<Queued>,
    len: usize,
}

impl Invalidations {
    /// Queues a notice behind the reply to the command with the number `after`.
    pub(crate) fn push(&self, notice: Notice, after: u64, budget: &Budget) -> Result<(), TooFarBehind> {
        let mut waiting = self.waiting.lock();
        let len_max = if budget.is_overdrawn() { CROWDED_LEN_MAX } else { budget.limit() / 2 };
        if waiting.len > len_max {
            return Err(TooFarBehind);
        }
        let len = match &notice {
            Notice::Stale(keys) => keys.iter().flatten().map(|key| size_of::<Bytes>() + key.len()).sum(),
            Notice::RedirectBroken(_) => 0,
            Notice::Command(line) => line.len(),
        };
        let charge = budget.charge(size_of::<Queued>() + len);
        waiting.len += charge.amount();
        waiting.queue.push_back(Queued { notice, after, charge });
        self.has_any.store(true, Ordering::Release);
        self.waker.wake();
        Ok(())
    }

    pub(crate) fn has_any(&self) -> bool {
        self.has_any.load(Ordering::Acquire)
    }

    /// Completes when the queue has a notice. Only the connection's own task may call this.
    pub(crate) async fn until_any(&self) {
        poll_fn(|cx| {
            self.waker.register(cx.waker());
            if self.has_any() { Poll::Ready(()) } else { Poll::Pending }
        })
        .await;
    }

    /// Removes and returns the notices that may be sent before the reply to the command with this number.
    pub(crate) fn take_before(&self, command: u64) -> VecDeque<Queued> {
        let mut waiting = self.waiting.lock();
        let all = std::mem::take(&mut waiting.queue);
        let (due, later): (_, VecDeque<_>) = all.into_iter().partition(|queued| queued.after < command);
        self.has_any.store(!later.is_empty(), Ordering::Release);
        *waiting = Waiting { len: later.iter().map(|queued| queued.charge.amount()).sum(), queue: later };
        due
    }
}

impl Queued {
    /// The push message for the client. `None` if the client could not distinguish it from a reply.
    pub(crate) fn into_message(self, version: Version, is_subscriber: bool) -> Option<Reply> {
        let list = |keys: Option<Vec<Bytes>>| {
            keys.map_or(Reply::Null, |keys| Reply::Array(keys.into_iter().map(Reply::Bulk).collect()))
        };
        let parts = match (self.notice, version) {
            (Notice::Command(line), _) => return Some(Reply::Status(line.into())),
            (Notice::Stale(keys), Version::Three) => vec![Reply::text("invalidate"), list(keys)],
            (Notice::Stale(keys), Version::Two) if is_subscriber => {
                vec![Reply::text("message"), Reply::text(CHANNEL), list(keys)]
            }
            (Notice::RedirectBroken(id), Version::Three) => {
                vec![Reply::text("tracking-redir-broken"), Reply::Integer(id.cast_signed())]
            }
            (Notice::Stale(_) | Notice::RedirectBroken(_), Version::Two) => return None,
        };
        Some(Reply::Push(parts))
    }
}
