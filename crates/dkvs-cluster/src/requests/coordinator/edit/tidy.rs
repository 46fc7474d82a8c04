//! Tidying: background edits that keep the record of a key that merges small. There are two chores:
//!
//! - Expired elements are removed after a read of a majority in each datacenter, which finds any extension of their
//!   TTL.
//! - The *shares* of past coordinators, their parts of a counter, are *folded*, or summed into one, after two reads of
//!   all owners. The first read spreads a *seal*, a mark that closes those shares to further increments, and the second
//!   collects their last increments.
//!
//! No client should wait for those reads, so an edit only queues its chores here. Neither chore changes the key's
//! visible value. A chore that fails is left to the key's next edit, or to tombstone GC.

use std::cell::RefCell;
use std::collections::HashMap;
use std::rc::Rc;
use std::time::Duration;

use bytes::Bytes;
use dkvs_core::causal::record::Record;
use dkvs_core::merging::Editor;
use dkvs_core::quorum::scope::{Numbers, Quorums, Scope, Scoped};
use dkvs_core::quorum::slots::Needed;
use dkvs_core::quorum::{Answer, Progress, Quorum};
use dkvs_metrics::Budget;
use dkvs_net::Lease;
use dkvs_replica::{Edited, WriteOptions};
use tokio::sync::oneshot;
use tokio::time::{Instant, sleep};

use super::batch::QueueName;
use super::chores::Chores;
use super::write::WrittenEdit;
use crate::requests::coordinator::active_put::Requester;
use crate::requests::coordinator::get::QuorumGet;
use crate::requests::coordinator::timer::Times;
use crate::requests::coordinator::{Coordinator, unless_default};

/// The delay before tidying, during which the chores from a key's edits are coalesced.
const PAUSE: Duration = Duration::from_millis(500);

const TIMEOUT_MS: u32 = 5_000;

/// The most keys that may wait for tidying. Further keys are left to their next edit.
const KEYS_MAX: usize = 1_024;

/// Budget for the records that are being tidied. Each counts as at least `RECORD_LEN_MIN`, so at most 64 are tidied at
/// a time.
const BYTES_MAX: usize = 4 << 20;
const RECORD_LEN_MIN: usize = BYTES_MAX / 64;

pub(in crate::requests::coordinator) struct UntidyKeys {
    /// The keys that have a tidying task, and the chores that their last edit has left.
    waiting: RefCell<HashMap<Bytes, Chores>>,
    /// A budget separate from that of clients' edits, which must not wait for another datacenter.
    bytes: Budget,
}

impl Default for UntidyKeys {
    fn default() -> Self {
        Self { waiting: RefCell::default(), bytes: Budget::new(BYTES_MAX) }
    }
}

impl Coordinator {
    /// Frees the space of a key that expired long ago. Every owner notices the expiry, but only the first owner that is
    /// up acts on it.
    pub(crate) async fn remove_expired_parts(self: &Rc<Self>, key: &Bytes) {
        if self.is_first_owner(key) {
            self.tidy(key, Chores::Expired).await;
        }
    }

    pub(super) fn tidy_soon(self: &Rc<Self>, key: &Bytes, chores: Chores) {
        if chores == Chores::Nothing {
            return;
        }
        let mut untidy = self.untidy.waiting.borrow_mut();
        if let Some(waiting) = untidy.get_mut(key) {
            *waiting = chores;
        } else if untidy.len() < KEYS_MAX {
            // Copy the key, because a slice would keep the whole request in memory.
            let key = Bytes::copy_from_slice(key);
            untidy.insert(key.clone(), chores);
            let coordinator = self.clone();
            self.spawn(async move {
                coordinator.stopping.run_until_cancelled(coordinator.tidy_until_done(&key)).await;
                coordinator.untidy.waiting.borrow_mut().remove(&key);
            });
        }
    }

    async fn tidy_until_done(self: &Rc<Self>, key: &Bytes) {
        loop {
            sleep(PAUSE).await;
            let chores = self.untidy.waiting.borrow_mut().insert(key.clone(), Chores::Nothing);
            match chores {
                None | Some(Chores::Nothing) => return,
                // Boxed, because most of these tasks sleep.
                Some(chores) => _ = Box::pin(self.tidy(key, chores)).await,
            }
        }
    }

    /// Does a key's chores. Returns `None` if there was nothing to do, or it cannot be done now.
    async fn tidy(self: &Rc<Self>, key: &Bytes, chores: Chores) -> Option<()> {
        let replica = &self.owners.replica;
        let in_use = replica.in_use().begin(key);
        replica.load(key).await.ok()?;
        let copies = replica.committed(key).entry().copies;
        let majorities = self.in_each_datacenter(key, copies, |n| n / 2 + 1)?;
        let all = self.in_each_datacenter(key, copies, |n| n);
        let _permit = self.untidy.bytes.take(replica.newest_len(key).max(RECORD_LEN_MIN)).await;

        let began = Instant::now();
        let (held_by_all, read) = match all {
            Some(all) if chores == Chores::Shares && !self.owners.peers.ring.is_changing() => {
                (self.read_to_tidy(key, &all).await?, self.read_to_tidy(key, &all).await?)
            }
            Some(_) | None => (Record::new(), self.read_to_tidy(key, &majorities).await?),
        };
        replica.load(key).await.ok()?;
        self.owners.peers.check().ok()?;

        let scoped = self.own_scope();
        let quorums = self.quorums_again(copies, 0, scoped);
        let slots = self.slots(key, &quorums, false);
        if !slots.has(self.owners.peers.me) {
            return None;
        }
        let do_chores = |editor: Editor<'_>| {
            let mut editor = editor.with_ended_before(self.extended_before(began));
            let known_before = editor.record().vv().clone();
            editor.remove_ended();
            editor.fold_shares(held_by_all.vv());
            *editor.record().vv() != known_before
        };
        let options = WriteOptions { copies: quorums.extra(), ..WriteOptions::BACKGROUND };
        let edited = replica.edit_at(self.owners.clock.now(), key, &read, options, do_chores).ok()?;
        let Edited { result: true, record, commit } = edited else { return None };
        tracing::debug!(?key, ?chores, "tidied a key that merges");

        let name = QueueName { key: key.clone(), n: copies, r: 0, w: 0, scoped };
        let written = WrittenEdit { name, quorums, slots, in_use, options, record, commit };
        let lease = Lease::unlimited();
        let mut put = self.put_of_edit(written, Times::new(TIMEOUT_MS, self.timeout_max, &lease), lease);
        let (answer, answered) = oneshot::channel();
        put.client = Some(Requester::Callback(Box::new(move |_| _ = answer.send(()))));
        self.replicate_in_batches([put]);
        answered.await.ok()
    }

    /// The quorums for reading `r(n)` of the `n` owners in each datacenter. `None` if too few of them are up.
    fn in_each_datacenter(&self, key: &[u8], copies: u16, r: fn(usize) -> usize) -> Option<Quorums> {
        let peers = &self.owners.peers;
        let each = Scoped { scope: Scope::Each, ..self.own_scope() };
        let n = unless_default(copies);
        let defaults = self.quorums_of(Numbers { n, ..Numbers::default() }, each).ok()?;
        let n_max = defaults.counts().iter().map(|count| count.quorum.n()).max()?;
        let quorums = self.quorums_of(Numbers { n, r: Some(r(n_max)), w: None }, each).ok()?;

        let if_up =
            |owner| if owner == peers.me || peers.is_up(owner) { Answer::Ok } else { Answer::Failed(()) };
        let progress =
            self.slots(key, &quorums, false).progress(Needed::in_counts(&quorums, Quorum::r), if_up);
        if progress != Progress::Reached {
            return None;
        }
        Some(quorums)
    }

    async fn read_to_tidy(&self, key: &Bytes, quorums: &Quorums) -> Option<Record> {
        let lease = &Lease::unlimited();
        let times = Times::new(TIMEOUT_MS, self.timeout_max, lease);
        let read = self.read_quorum(QuorumGet { key, quorums, is_sloppy: false, times, lease }).await;
        Some(read.ok()?.record)
    }
}
