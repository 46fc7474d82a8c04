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
//! The writer knows the bundle's state from its own last commit, the *tip*. So it need not read, and fills the next
//! batch while one is in flight. It also keeps what must see every write: the [blocked commands](waiters), and the
//! [absent keys](crate::jobs::absent_keys) that clients watch.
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
//! does so while a cluster is upgraded, while the bundle does not exist and is only read, and when a claim is
//! impossible. Imports patch a bundle in that way too. It then finds the writes of others only by the version, in each
//! tick.

mod claim;
pub(crate) mod mailbox;
pub(crate) mod state;
mod task;
pub(crate) mod term;
pub(crate) mod wait;
pub(crate) mod waiters;

use std::time::Duration;

use dkvs_core::membership::features::WRITERS_PROTOCOL;
use dkvs_core::numbering;
use dkvs_driver::register::RegisterSnapshot;
use tokio::time::Instant;

use self::state::Tip;
use crate::Transactions;
use crate::hooks::Notes;
use crate::queue::{Contention, Queue};

/// The period of a bundle's task. An idle writer notices within this time that keys have expired, and, if
/// anybody waits for news, that it was replaced.
pub(crate) const TICK: Duration = Duration::from_millis(200);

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
            tracing::debug!(
                db = numbering::number_of_stored(queue.name.db),
                "this front end is no longer the writer of a bundle"
            );
            term.sessions.settle();
            *self.mailbox(queue.name.db).former_sessions.lock() = Some(term.sessions);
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
