//! Forgets tombstones once no older values of their keys are left anywhere.
//!
//! If a tombstone is removed while an older value of its key is left anywhere, that value comes back. To wait
//! for a certain age is not enough. So the first owner of a key asks *all* servers of the ring, step by step,
//! for a proof:
//!
//! ```text
//!   Watch     each server holds only this record of tombstones, or nothing, and no hint; it watches the key
//!   Fence     work that began earlier may still use an older value; work that begins later cannot
//!   pause     the earlier work ends, and no server begins its messages any more
//!   Confirm   each server has seen the end of that work, and has its answer on disk
//!   Confirm   a message that came before all had confirmed would have ended a watch by now
//!   count     all servers note that all of them take part, to notice an older copy of a disk [super::restored]
//!   Forget    each server removes the record, if it is still the same; the first owner comes last
//! ```
//! A server's watch ends if anything else is written under the key. Then the round stops for this key.
//! A step begins when all have answered the one before. docs/decisions/0013 has the argument.
//!
//! Invariants:
//! - a proof stays true: once no older value is left, none can appear. So a round may end at any point, and
//!   the last step may come late or twice;
//! - a key that is written meanwhile has another record, and keeps it.
//!
//! Keys that a server is given at its start are never forgotten, as the next start would bring them back. Nothing is
//! forgotten while a server is down.

use std::collections::BTreeSet;
use std::rc::Rc;
use std::time::Duration;

use bytes::Bytes;
use dkvs_core::forgetting::ForgetStep;
use dkvs_core::servers::ServerIndex;
use dkvs_net::{Socket, Validity};
use dkvs_proto::message::Refusal;
use dkvs_proto::message::client::OwnerAnswer;
use dkvs_proto::message::reap::ReapKey;
use dkvs_proto::message::replica::{Ask, ReplicaAnswer};
use dkvs_replica::views::Views;
use dkvs_replica::{ReplicaError, Terms};
use dkvs_storage::{Store, StoreError};
use futures::future::join_all;
use tokio::time::{Instant, sleep};

use crate::owners::Owners;
use crate::peers::another_question;
use crate::upkeep::restored;

/// Keys of one message. Each server looks all of them up.
const MESSAGE_KEYS_MAX: usize = 64;

/// Why a round could not go on. The keys that it has not forgotten yet stay.
#[derive(Debug, thiserror::Error)]
enum Halt {
    #[error("server {0} does not answer: {1:?}")]
    NotAnswered(ServerIndex, OwnerAnswer),
    #[error("this server: {0}")]
    Local(#[from] ReplicaError),
}

impl From<StoreError> for Halt {
    fn from(error: StoreError) -> Self {
        Self::Local(error.into())
    }
}

/// Forgets deleted keys of which this server is the first owner, again and again, until dropped.
pub(crate) async fn run<S: Socket, T: Store>(
    owners: Rc<Owners<S, T>>,
    views: Rc<Views<T>>,
    interval: Duration,
    message_life: Duration,
    mut number: u64,
) {
    if interval.is_zero() {
        return;
    }
    let mut after = None;
    loop {
        sleep(interval).await;
        if !owners.peers.others().all(|server| owners.peers.is_up(server)) {
            continue;
        }
        number = number.wrapping_add(1);
        let round = Round { owners: &owners, views: &views, message_life, number };
        if let Err(halt) = round.run(&mut after).await {
            tracing::debug!(%halt, "cannot remove deleted keys now");
        }
    }
}

/// One round of forgetting.
struct Round<'a, S: Socket, T> {
    owners: &'a Rc<Owners<S, T>>,
    views: &'a Views<T>,
    message_life: Duration,
    number: u64,
}

impl<S: Socket, T: Store> Round<'_, S, T> {
    async fn run(&self, after: &mut Option<Bytes>) -> Result<(), Halt> {
        let me = self.owners.peers.me;
        let others: Vec<ServerIndex> = self.owners.peers.others().collect();
        let everybody = [&[me][..], &others].concat();
        let ring = &self.owners.peers.ring;
        let is_first = |partition| ring.preference_list(partition).first() == Some(&me);
        let mut keys = self.owners.replica.deleted_keys(after, is_first).await?;
        for step in [ForgetStep::Watch, ForgetStep::Fence] {
            keys = self.pass(step, &everybody, keys).await?;
        }
        if keys.is_empty() {
            return Ok(());
        }
        // The eighth is for work that is under way now. Keys with longer work wait for another round.
        sleep(self.message_life + self.message_life / 8).await;
        for step in [ForgetStep::Confirm, ForgetStep::Confirm] {
            keys = self.pass(step, &everybody, keys).await?;
        }
        if keys.is_empty() {
            return Ok(());
        }
        let counted = restored::count_all(self.owners, self.views).await;
        counted.map_err(|(server, reason)| Halt::NotAnswered(server, reason))?;
        keys = self.pass(ForgetStep::Forget, &others, keys).await?;
        keys = self.pass(ForgetStep::Forget, &[me], keys).await?;
        if !keys.is_empty() {
            tracing::debug!(keys = keys.len(), "deleted keys removed");
        }
        Ok(())
    }

    /// Takes a step with some keys at some servers. Returns those that pass at all of them.
    async fn pass(
        &self,
        step: ForgetStep,
        servers: &[ServerIndex],
        keys: Vec<ReapKey>,
    ) -> Result<Vec<ReapKey>, Halt> {
        let mut passed = Vec::with_capacity(keys.len());
        for keys in keys.chunks(MESSAGE_KEYS_MAX) {
            let answers = join_all(servers.iter().map(|&server| self.ask(server, step, keys))).await;
            let answers: Vec<BTreeSet<usize>> = answers.into_iter().collect::<Result<_, _>>()?;
            if step == ForgetStep::Watch {
                self.update_extra_copies(keys, servers.iter().copied().zip(&answers)).await;
            }
            let at_all = |place: &usize| answers.iter().all(|places| places.contains(place));
            passed.extend((0..keys.len()).filter(at_all).filter_map(|place| keys.get(place).cloned()));
        }
        Ok(passed)
    }

    /// Brings tombstones to servers that are no owners and did not pass. They may have an old copy, since a request once
    /// asked for more copies, or the servers have changed. Comparisons leave such copies out.
    async fn update_extra_copies(
        &self,
        keys: &[ReapKey],
        answers: impl Iterator<Item = (ServerIndex, &BTreeSet<usize>)>,
    ) {
        let Owners { peers, replica, .. } = &**self.owners;
        for (server, passed) in answers {
            let refused = keys.iter().enumerate().filter(|(place, _)| !passed.contains(place));
            for (_, ReapKey { key, .. }) in refused.filter(|(_, asked)| !peers.ring.owns(server, &asked.key))
            {
                let Ok(stored) = replica.fetch(key).await else { continue };
                let deadline = Instant::now() + self.message_life / 8;
                let merging =
                    self.owners.merge(server, key.clone(), stored.record_bytes(), Terms::UPKEEP, deadline);
                if let Err(reason) = merging.await {
                    tracing::debug!(?server, ?reason, "an extra copy stays old for now");
                }
            }
        }
    }

    /// Takes a step with some keys at one server. Returns the places of those that pass.
    async fn ask(
        &self,
        server: ServerIndex,
        step: ForgetStep,
        keys: &[ReapKey],
    ) -> Result<BTreeSet<usize>, Halt> {
        let round = self.number;
        let places = if server == self.owners.peers.me {
            take_step(self.owners, server, round, step, keys, &Validity::unlimited()).await?
        } else {
            let halt = |(server, reason)| Halt::NotAnswered(server, reason);
            let ask = Ask::Reap { round, step, keys: keys.to_vec() };
            let answer = restored::ask(self.owners, server, ask).await.map_err(halt)?;
            let ReplicaAnswer::Reap(places) = answer else { return Err(halt((server, another_question()))) };
            places
        };
        Ok(places.into_iter().filter_map(|place| usize::try_from(place).ok()).collect())
    }
}

/// This server takes a step for `from`. Returns the places of the keys that pass, once its answer is as
/// durable as the step needs.
pub(crate) async fn take_step<S: Socket, T: Store>(
    owners: &Owners<S, T>,
    from: ServerIndex,
    round: u64,
    step: ForgetStep,
    keys: &[ReapKey],
    validity: &Validity,
) -> Result<Vec<u32>, ReplicaError> {
    let Owners { peers, replica, clock } = owners;
    let long_ago = clock.long_ago();
    let mut passed = Vec::new();
    for (place, key) in (0..).zip(keys) {
        replica.load_with_hints(&key.key).await?;
        peers.check().map_err(ReplicaError::Refused)?;
        if !validity.holds() {
            return Err(ReplicaError::Refused(Refusal::Overloaded));
        }
        if replica.forget_step(from, round, step, key, long_ago) {
            passed.push(place);
        }
    }
    replica.all_done(step == ForgetStep::Confirm).await?;
    Ok(passed)
}
