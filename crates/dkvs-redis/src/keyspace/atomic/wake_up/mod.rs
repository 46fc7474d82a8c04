//! Keeps up to date the *counts* that blocked clients wait for, such as the length of a list, with work in proportion
//! to the changes.
//!
//! In a watch, the owners of a register rerun a single command after each change. That is enough for a pop on a
//! register. But the keys of a bundle, and the readers of a stream, each need a different command. For those cases, one
//! task follows the register's [`states`]. It compares each state of a bundle with the one before, and runs the
//! commands of the [`awaited`] keys that differ. They run on that state, with the front end's cached pages.
//!
//! # Invariants
//! - Each count either matches the task's current state, or is *due* to be recomputed. So skipping states loses no
//!   wake-up.
//! - If two states cannot be compared, all counts are due.
//! - The counts ignore expiry. A client that is woken for an expired key deletes it with its try.

mod awaited;

mod states;

mod tracked;

mod broadcast;

use std::collections::{BTreeMap, BTreeSet};
use std::convert::Infallible;
use std::future::{pending, ready};
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use dkvs::register::Value;
use dkvs_commands::transaction::{AttemptPages, BundleComparer};
use dkvs_commands::{Command, Reply};
use dkvs_core::keyspace::RegisterName;
use dkvs_driver::RegisterDriver;
use dkvs_transaction::failure::Failure;
use futures::stream::{self, BoxStream};
use futures::{StreamExt, TryStreamExt};
use parking_lot::Mutex;
use tokio::sync::{Notify, watch};
use tokio::task::AbortHandle;
use tokio::task::coop::consume_budget;
use tokio::time::sleep;

use self::awaited::{Awaited, CountId, Counted};
use self::states::States;
use super::Registers;

/// The pause before a read for blocked clients is retried.
const READ_PAUSE: Duration = Duration::from_millis(100);

/// The registers that have a task. Code that takes two locks must take this one first.
#[derive(Default)]
pub(super) struct Followed(Mutex<BTreeMap<RegisterName, (Arc<Counts>, AbortHandle)>>);

/// What a register's task shares with the receivers of its counts.
#[derive(Default)]
struct Counts {
    awaited: Mutex<Awaited>,
    added: Notify,
}

/// Receives one count, until it is dropped.
struct CountReceiver {
    followed: Arc<Followed>,
    home: RegisterName,
    id: CountId,
    counted: watch::Receiver<Counted>,
}

/// The task of one register.
struct Follower {
    register: RegisterDriver,
    counts: Arc<Counts>,
    /// `None` if the register has only one key, so that every change affects it.
    comparer: Option<BundleComparer>,
}

impl Registers {
    /// The reply to a command that counts a key's elements: now, and after each change of the key.
    pub(crate) fn watch_count(
        &self,
        name: RegisterName,
        command: Command,
    ) -> BoxStream<'static, Result<Reply, Failure>> {
        let register = self.cluster.register_named(&name, None);
        if name.keyspace().owners_run_commands() && !command.is_for_streams() {
            return register.watch_reply(&command).err_into().boxed();
        }
        let receiver = self.followed.add(register, name, command);
        let replies = stream::unfold(receiver, |mut receiver| async {
            receiver.counted.changed().await.ok()?;
            let counted = receiver.counted.borrow_and_update().clone()?;
            Some((counted, receiver))
        });
        replies.boxed()
    }
}

impl Followed {
    fn add(
        self: &Arc<Self>,
        register: RegisterDriver,
        name: RegisterName,
        command: Command,
    ) -> CountReceiver {
        let home = name.clone().home();
        let mut followed = self.0.lock();
        let (counts, _) = followed.entry(home.clone()).or_insert_with(|| {
            let counts = Arc::<Counts>::default();
            let comparer = name.keyspace().shared_register().map(|_| BundleComparer::default());
            let follower = Follower { register, counts: counts.clone(), comparer };
            (counts, tokio::spawn(follower.run()).abort_handle())
        });
        let (sender, counted) = watch::channel(None);
        let id = counts.awaited.lock().add(name.key, command, sender);
        counts.added.notify_one();
        CountReceiver { followed: self.clone(), home, id, counted }
    }
}

impl Drop for CountReceiver {
    fn drop(&mut self) {
        let mut followed = self.followed.0.lock();
        let Some((counts, task)) = followed.get(&self.home) else { return };
        let mut awaited = counts.awaited.lock();
        awaited.remove(self.id);
        if awaited.is_empty() {
            task.abort();
            drop(awaited);
            followed.remove(&self.home);
        }
    }
}

impl Follower {
    async fn run(mut self) {
        loop {
            let Err(failure) = self.follow().await;
            self.counts.awaited.lock().fail_all(&failure);
            sleep(READ_PAUSE).await;
        }
    }

    /// Keeps the counts up to date, until an outage has lasted too long.
    async fn follow(&mut self) -> Result<Infallible, Failure> {
        let mut states = States::new(self.register.clone());
        let mut state = states.next().await?;
        self.counts.awaited.lock().mark_all();
        loop {
            // Boxed, like the comparison, to keep the task of an idle register small.
            let has_failed = Box::pin(self.count_due(state.as_ref())).await.is_err();
            let retry = async { if has_failed { sleep(READ_PAUSE).await } else { pending().await } };
            let next = tokio::select! {
                biased;
                next = states.next() => next?,
                () = retry => continue,
                () = self.counts.added.notified() => continue,
            };
            let changed = Box::pin(self.changed_keys(state.as_ref(), next.as_ref())).await;
            match &changed {
                Some(orders) => self.counts.awaited.lock().mark_changed(orders),
                None => self.counts.awaited.lock().mark_all(),
            }
            if changed.is_none_or(|orders| !orders.is_empty()) {
                states.note_awaited_change();
            } else {
                states.note_other_state(next != state);
            }
            state = next;
        }
    }

    /// The directory positions (*orders*) of the awaited keys that differ. `None` if any key may differ.
    async fn changed_keys(&mut self, before: Option<&Value>, after: Option<&Value>) -> Option<BTreeSet<u64>> {
        let comparer = self.comparer.as_mut()?;
        let mut opened = self.register.open_known(after.cloned());
        let compare = |pages: AttemptPages| {
            let awaited = self.counts.awaited.lock();
            ready(comparer.changed_keys(before, after, |orders| awaited.has_key_in(orders), &pages))
        };
        // After an outage, the owners may have deleted the pages of the earlier state. Any key may differ then.
        opened.reader.run(compare).await.ok()?
    }

    /// Recomputes the counts that are due. It stops at a transient failure, which a later state may resolve.
    async fn count_due(&self, state: Option<&Value>) -> Result<(), Failure> {
        let due_len = self.counts.awaited.lock().due_len();
        for _ in 0..due_len {
            let Some((id, key, command)) = self.counts.awaited.lock().pop_due() else { break };
            match self.count(state, &key, &command).await {
                Err(failure) if failure.is_transient() => {
                    self.counts.awaited.lock().mark(id);
                    return Err(failure);
                }
                counted => self.counts.awaited.lock().tell(id, counted),
            }
            consume_budget().await;
        }
        Ok(())
    }

    async fn count(&self, state: Option<&Value>, key: &Bytes, command: &Command) -> Result<Reply, Failure> {
        let mut opened = self.register.open_known(state.cloned());
        let snapshot = opened.snapshot();
        let run = |pages: AttemptPages| {
            let mut copy = snapshot.working_copy(&pages);
            let reply = copy.run(key, command);
            ready(copy.discard().map(|()| reply))
        };
        Ok(opened.reader.run(run).await?)
    }
}
