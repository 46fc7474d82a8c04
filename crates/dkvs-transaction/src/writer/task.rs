//! The task of one bundle at a front end. It runs or relays the queue, and does the writer's periodic work.

use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use dkvs_commands::Reply;
use dkvs_core::keyspace::RegisterName;
use futures::FutureExt;
use futures::future::join_all;
use tokio::sync::oneshot;
use tokio::task::JoinHandle;
use tokio::time::{Instant, Interval, MissedTickBehavior, interval_at, sleep, timeout};

use super::TICK;
use crate::jobs::{Done, Job, Transaction};
use crate::purge::BACKGROUND_PAUSE;
use crate::queue::Queue;
use crate::queued::{Caller, QueuedTransaction};
use crate::relay::{OwnSession, Sessions};
use crate::{RETRY_PAUSE, Transactions};

/// How long a front end that stops waits for the claims of its successors.
const HAND_OVER_MAX: Duration = Duration::from_secs(1);

/// The periodic work of a bundle's task.
struct Chores {
    ticks: Interval,
    /// The purge that the last tick has begun.
    purge: Option<JoinHandle<()>>,
    checkpointed_at: Instant,
}

impl Transactions {
    /// Serves a bundle while this front end is its writer, or has anything to do with it.
    pub(crate) async fn serve_bundle(self: Arc<Self>, name: RegisterName) {
        let mailbox = self.mailbox(name.db).clone();
        let mut queue = Queue::new(name, &self.arrivals);
        let mut session = OwnSession::default();
        let mut chores = Chores { ticks: self.ticks(), purge: None, checkpointed_at: Instant::now() };
        let mut has_ticked = false;
        loop {
            if has_ticked || chores.ticks.tick().now_or_never().is_some() {
                self.tick(&mut queue, &mut chores);
            }
            self.take_news(&mut queue);
            let is_busy = queue.has_work() || queue.writer.is_lost && self.has_listeners(&queue);
            has_ticked = false;
            if is_busy && queue.writer.is_lost {
                // Boxed, like the step, to keep the task of an idle bundle small.
                Box::pin(self.find_role(&mut queue, &mut session)).await;
            } else if is_busy {
                Box::pin(self.advance(&mut queue)).await;
                if queue.writer.has_crowd || queue.has_work() {
                    queue.gather().await;
                }
            } else if self.may_release(&mut queue).await && queue.try_release() {
                return;
            } else {
                has_ticked = tokio::select! {
                    biased;
                    () = mailbox.until_woken() => false,
                    _ = chores.ticks.tick() => true,
                };
                queue.writer.waiters.wake_passed_over();
            }
        }
    }

    /// The number of a bundle's keys that have an expiry. Unless its writer tells that within `patience`, it is the
    /// last one that this front end has heard.
    pub async fn count_expiring(self: &Arc<Self>, db: u8, patience: Duration) -> u64 {
        let (caller, answer) = oneshot::channel();
        let queued = QueuedTransaction::new(Transaction::of(vec![Job::CountExpiring]), Caller::Local(caller));
        self.push(RegisterName::of_bundle(db), queued);
        let last = &self.mailbox(db).expiring_count;
        if let Ok(Ok(Ok((Some(results), _)))) = timeout(patience, answer).await
            && let [Done::Command(Reply::Integer(count))] = results[..]
        {
            last.store(count.unsigned_abs(), Ordering::Relaxed);
        }
        last.load(Ordering::Relaxed)
    }

    /// Invites other front ends to become the writers of this one's bundles. It waits a moment for their claims, and
    /// until the origins have their answers. So their clients hardly notice when this one stops.
    pub async fn hand_over(&self) {
        let all = self.bundles.mailboxes.iter().filter_map(|mailbox| mailbox.sessions.lock().clone());
        let leave = async |sessions: Arc<Sessions>| {
            if sessions.invite_successor() {
                sessions.until_ended().await;
            }
            // A long answer may have no receipt.
            while sessions.is_delivering() {
                sleep(RETRY_PAUSE).await;
            }
        };
        let _ = timeout(HAND_OVER_MAX, join_all(all.map(leave))).await;
    }

    /// Makes the tasks of all bundles end once they are idle.
    pub fn stop(&self) {
        self.bundles.is_stopping.store(true, Ordering::Relaxed);
        self.bundles.mailboxes.iter().for_each(|mailbox| mailbox.wake());
    }

    pub(crate) fn is_stopping(&self) -> bool {
        self.bundles.is_stopping.load(Ordering::Relaxed)
    }

    pub(crate) fn ticks(&self) -> Interval {
        let mut ticks = interval_at(self.bundles.started, TICK);
        ticks.set_missed_tick_behavior(MissedTickBehavior::Skip);
        // The first tick is overdue.
        let _ = ticks.tick().now_or_never();
        ticks
    }

    /// Whether clients of this front end must learn of the bundle's changes.
    pub(crate) fn has_listeners(&self, queue: &Queue<'_>) -> bool {
        !queue.writer.waiters.is_empty() || self.hooks.has_tracked_keys(queue.name.db) && !self.is_stopping()
    }

    /// Brings into the queue what has happened since the last step.
    fn take_news(self: &Arc<Self>, queue: &mut Queue<'_>) {
        if let Some(sessions) =
            queue.writer.term.as_ref().map(|term| &term.sessions).filter(|it| it.has_new_links()).cloned()
        {
            queue.undo_next();
            sessions.open_links(self);
        }
        queue.take_arrivals();
        if !queue.waiting.is_empty() {
            queue.writer.waiters.wake_passed_over();
        }
        self.take_impatient(queue);
    }

    /// A blocked command whose client has timed out tries a last time, behind the writes that have arrived by then.
    pub(crate) fn take_impatient(&self, queue: &mut Queue<'_>) {
        let impatient = self.mailbox(queue.name.db).take_impatient();
        queue.waiting.extend(impatient.into_iter().filter_map(|place| queue.writer.waiters.remove(place)));
    }

    fn tick(self: &Arc<Self>, queue: &mut Queue<'_>, chores: &mut Chores) {
        queue.take_arrivals();
        queue.waiting.extend(queue.writer.waiters.take_ended());
        queue.writer.waiters.wake_passed_over();
        let has_origins = queue.writer.term.as_ref().is_some_and(|term| term.sessions.tick());
        let checkpoints = chores.checkpointed_at.elapsed() >= BACKGROUND_PAUSE;
        if has_origins || self.has_listeners(queue) || checkpoints && queue.writer.term.is_some() {
            queue.push_barrier();
        }
        let Some(tip) = queue.writer.tip.as_ref().filter(|_| queue.writer.term.is_some()) else { return };
        let is_due = checkpoints || tip.expiring_count != Some(0);
        if is_due && !self.is_stopping() && chores.purge.as_ref().is_none_or(JoinHandle::is_finished) {
            if checkpoints {
                chores.checkpointed_at = Instant::now();
            }
            chores.purge = Some(tokio::spawn(self.clone().purge_all(queue.name.db, checkpoints)));
        }
    }

    async fn may_release(&self, queue: &mut Queue<'_>) -> bool {
        if self.is_stopping() && queue.writer.term.is_some() {
            self.resign(queue).await;
        }
        queue.writer.term.is_none() && !self.has_listeners(queue)
    }
}

impl Queue<'_> {
    /// Adds an empty transaction, unless a step will run anyway. Its barrier tells whether the bundle has changed
    /// unseen.
    fn push_barrier(&mut self) {
        let has_only_purges = self.waiting.iter().all(|queued| queued.transaction.is_purge());
        if has_only_purges && self.writer.next.is_none() && !self.writer.is_lost {
            self.waiting.push_back(QueuedTransaction::new(Transaction::of(Vec::new()), Caller::Nobody));
        }
    }
}
