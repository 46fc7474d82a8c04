//! The *writer* of a bundle: the one front end that runs its commands, each once and in order.
//!
//! The bundle's header names the writer and its *term*. Any front end can begin a new term with a commit, its *claim*.
//! It does so when it has commands and no route leads to the writer, or when the writer invites it.
//!
//! ```text
//!                ┌─ the writer answers ──> relay to it ──── the link ends ─────┐
//!   lost ──> read the header                                                   ├──> lost
//!                └─ nobody does ─────────> claim, and run ── a commit fails ───┘
//! ```
//! The writer knows the bundle's state from its own last commit, the *tip*. So it need not read, and fills the next batch
//! while one is in flight. It also keeps what must see every write: the [blocked commands](waiters), and the
//! [absent keys](absent_keys) that clients watch.
//!
//! # Invariants
//! - A commit counts only on the version on which it was built. So two front ends that both take themselves for the
//!   writer cost only time. No lease and no clock decides that.
//! - A reply waits for a commit or a barrier that has left after its command arrived, and so for all writes that it has
//!   seen.
//! - Whenever the bundle may have changed unseen, all cached keys are invalidated, and all blocked commands try again.
//!
//! # Without a term
//! By the first invariant, a front end may also treat a bundle as a plain register, and read it before each batch. It
//! does so while a cluster is upgraded, while the bundle does not exist and is only read, and when a claim is impossible.
//! Imports patch a bundle in that way too. It then finds the writes of others only by the version, in each tick.

mod absent_keys;
mod claim;
mod task;
mod waiters;

use std::sync::Arc;
use std::sync::atomic::AtomicBool;
use std::time::Duration;

use dkvs_core::membership::features::WRITERS_PROTOCOL;
use dkvs_core::register::Value;
use dkvs_core::register::bundle::BUNDLES;
use dkvs_driver::register::RegisterSnapshot;
use parking_lot::Mutex;
use tokio::sync::Notify;
use tokio::time::Instant;

pub(crate) use self::absent_keys::{AbsentKeys, Moment};
pub(crate) use self::task::TICK;
pub(crate) use self::waiters::Waiters;
use crate::Transactions;
use crate::batch::Batch;
use crate::hooks::Notes;
use crate::patience::Place;
use crate::queue::{Contention, Queue};
use crate::relay::Sessions;

/// For this long after a failed commit, no batch begins on an undecided one. If that fails too, the log must be folded
/// anew.
const DOUBT: Duration = Duration::from_secs(10);

/// What all threads of a front end share of its bundles.
pub(crate) struct Bundles {
    pub(crate) mailboxes: [Arc<Mailbox>; BUNDLES.end as usize],
    /// The ticks of all bundles count from here, so that they share wake-ups and messages.
    started: Instant,
    is_stopping: AtomicBool,
}

/// The way to a bundle's task, beside its queue.
#[derive(Default)]
pub(crate) struct Mailbox {
    has_news: Notify,
    /// The commands whose clients have timed out or gone.
    impatient: Mutex<Vec<Place>>,
    /// The sessions of this front end's last term.
    pub(crate) sessions: Mutex<Option<Arc<Sessions>>>,
}

/// What a bundle's task keeps between its steps.
#[derive(Default)]
pub(crate) struct Writer {
    /// Set while this front end is the writer.
    pub(crate) term: Option<Term>,
    /// Set while it must look for the writer before it runs anything.
    pub(crate) is_lost: bool,
    /// Until then it runs commands without a term, because it could not claim one.
    excused_until: Option<Instant>,
    pub(crate) tip: Option<Tip>,
    /// The batch that has begun on the tip while that was in flight.
    pub(crate) next: Option<Box<Batch>>,
    pub(crate) waiters: Waiters,
    /// When a step has last failed to land.
    failed_at: Option<Instant>,
}

/// The time from a front end's claim until it resigns. Each batch has its own clone.
#[derive(Clone)]
pub(crate) struct Term {
    /// The version that the claim has made.
    pub(crate) version: u64,
    pub(crate) sessions: Arc<Sessions>,
    pub(crate) absent_keys: AbsentKeys,
}

/// The last state of a bundle that this front end has read or written.
pub(crate) struct Tip {
    pub(crate) value: Option<Value>,
    pub(crate) version: u64,
    /// How many keys have an expiry, if that is known.
    pub(crate) expiring_count: Option<u64>,
}

impl Bundles {
    pub(crate) fn new() -> Self {
        Self {
            mailboxes: std::array::from_fn(|_| Arc::default()),
            started: Instant::now(),
            is_stopping: false.into(),
        }
    }
}

impl Mailbox {
    pub(crate) fn wake(&self) {
        self.has_news.notify_one();
    }

    pub(crate) async fn until_woken(&self) {
        self.has_news.notified().await;
    }

    pub(crate) fn note_impatient(&self, place: Place) {
        self.impatient.lock().push(place);
        self.wake();
    }

    pub(crate) fn take_impatient(&self) -> Vec<Place> {
        std::mem::take(&mut self.impatient.lock())
    }
}

impl Term {
    /// The term for the batch that follows the one that has this clone.
    pub(crate) fn successor(&self) -> Self {
        Self { absent_keys: self.absent_keys.successor(), sessions: self.sessions.clone(), ..*self }
    }
}

impl Writer {
    /// Whether the next batch may begin before this one has landed.
    pub(crate) fn expects_landing(&self) -> bool {
        self.term.is_some() && self.failed_at.is_none_or(|failed_at| failed_at.elapsed() > DOUBT)
    }

    pub(crate) fn note_failure(&mut self) {
        self.failed_at = Some(Instant::now());
    }
}

impl Queue<'_> {
    /// Whether a step would have anything to run or to commit.
    pub(crate) fn has_work(&self) -> bool {
        !self.waiting.is_empty() || self.writer.next.is_some() || self.writer.waiters.has_woken()
    }

    /// Drops the working copy of a batch, and puts its members back. Returns their number.
    pub(crate) fn undo(&mut self, batch: Batch) -> usize {
        let count = batch.members.len();
        if count > 0 {
            // A command may have blocked because of a pop that is undone now.
            self.writer.waiters.wake_all();
        }
        self.put_back(batch.members.into_iter().map(|member| member.queued));
        count
    }

    pub(crate) fn undo_next(&mut self) {
        if let Some(next) = self.writer.next.take() {
            self.undo(*next);
        }
    }
}

impl Transactions {
    /// Whether this front end may run the queue's transactions without being the writer.
    pub(crate) fn may_run_without_term(&self, queue: &Queue<'_>, does_exist: bool) -> bool {
        let needs_writer =
            || does_exist || queue.waiting.iter().any(|queued| queued.transaction.needs_writer());
        !self.cluster.ring().features().speaks(WRITERS_PROTOCOL)
            || !self.hooks.takes_part()
            || queue.writer.excused_until.is_some_and(|until| Instant::now() < until)
            || !needs_writer()
    }

    /// Takes a snapshot that was read as the tip.
    pub(crate) async fn follow(&self, queue: &mut Queue<'_>, snapshot: &RegisterSnapshot) {
        if queue.writer.tip.as_ref().is_none_or(|tip| tip.version != snapshot.version) {
            let value = snapshot.slot.value.clone();
            queue.writer.tip = Some(Tip { value, version: snapshot.version, expiring_count: None });
            self.lose_track(queue).await;
        }
    }

    /// Ends this front end's term, if it has one, so that it looks for the writer. The origins do the same.
    pub(crate) async fn resign(&self, queue: &mut Queue<'_>) {
        queue.undo_next();
        queue.writer.is_lost = queue.name.is_bundle() && self.hooks.takes_part();
        if let Some(term) = queue.writer.term.take() {
            tracing::debug!(db = queue.name.db, "this front end is no longer the writer of a bundle");
            term.sessions.end();
            queue.writer.tip = None;
            queue.contention = Contention::default();
            queue.waiting.extend(queue.writer.waiters.take_ended());
            self.lose_track(queue).await;
        }
    }

    /// Acts on changes of the bundle that this front end has not seen.
    pub(crate) async fn lose_track(&self, queue: &mut Queue<'_>) {
        queue.writer.waiters.wake_all();
        if let Some(term) = &queue.writer.term {
            term.absent_keys.forget_all();
            term.sessions.tell(Notes::ALL_WRITTEN.all, &[]);
        }
        self.hooks.track(queue.name.db, Notes::ALL_WRITTEN).await;
    }
}
