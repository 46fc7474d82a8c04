//! Tombstone GC: forgets tombstones once no older values of their keys are left anywhere.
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
//!   count     all servers note that all of them take part, to notice an older copy of a disk [crate::rollback_detection]
//!   Forget    each server removes the record, if it is still the same; the first owner comes last
//! ```
//! A server's watch ends if anything else is written under the key. Then the round stops for this key.
//! A step begins when all have answered the one before. docs/decisions/0013 has the argument.
//!
//! The pause takes a minute, so a round has to take all keys that were deleted during the round before: millions. They
//! go through the steps in batches, several at a time, and the pause of the first batch runs while later ones are watched.
//!
//! Invariants:
//! - a proof stays true: once no older value is left, none can appear. So a round may end at any point, and
//!   the last step may come late or twice;
//! - a key that is written meanwhile has another record, and keeps it.
//!
//! Keys that a server is given at its start are never forgotten, as the next start would bring them back. Nothing is
//! forgotten while a server is down.

use std::collections::BTreeSet;
use std::pin::pin;
use std::rc::Rc;
use std::time::Duration;

use bytes::{Buf, BufMut, Bytes};
use dkvs_core::limits::KEY_LEN_MAX;
use dkvs_core::merkle::EntryHash;
use dkvs_core::ring::servers::ServerIndex;
use dkvs_core::tombstone_gc::{ForgetStep, WATCHES_MAX};
use dkvs_net::{Lease, Socket};
use dkvs_proto::message::Refusal;
use dkvs_proto::message::client::OwnerAnswer;
use dkvs_proto::message::reap::ReapKey;
use dkvs_proto::message::replica::{Ask, ReplicaAnswer};
use dkvs_replica::membership::Views;
use dkvs_replica::{ReplicaError, Terms, place_of};
use dkvs_storage::{Store, StoreError};
use futures::future::join_all;
use futures::stream::{self, StreamExt, TryStreamExt};
use tokio::time::{Instant, sleep, sleep_until};

use crate::owners::Owners;
use crate::peers::another_question;
use crate::rollback_detection;

/// A batch takes no further page of keys once it has this many keys, or bytes. Each step of a batch is one message.
const BATCH_KEYS: usize = 512;
const BATCH_BYTES: usize = 64 << 10;

/// Batches that are under way at the same time, so that waits for disks and other servers overlap.
const BATCHES_IN_FLIGHT: usize = 4;

/// Most bytes of the packed keys of a round.
const ROUND_BYTES_MAX: usize = 512 << 20;

/// Every release watches at least so many keys of a round, or so many bytes of them. A server that refuses a whole batch
/// beyond that is taken to be full.
const WATCHED_KEYS_MIN: usize = 16_384;
const WATCHED_BYTES_MIN: usize = (1 << 20) - KEY_LEN_MAX;

/// How often a step is tried at a server that is up, and the pause in between. One slow answer must not waste a round.
const STEP_TRIES: u32 = 5;
const STEP_PAUSE: Duration = Duration::from_millis(100);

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
    let (mut after, mut is_behind) = (None, false);
    loop {
        if !std::mem::take(&mut is_behind) {
            sleep(interval).await;
        }
        owners.replica.in_use().expire();
        if !owners.peers.others().all(|server| owners.peers.is_up(server)) {
            continue;
        }
        number = number.wrapping_add(1);
        let round = Round { owners: &owners, views: &views, message_life, number };
        match round.run(&mut after).await {
            Ok(was_full) => is_behind = was_full,
            Err(halt) => tracing::debug!(%halt, "cannot remove deleted keys now"),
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

/// Keys with their fingerprints in one allocation, which takes less than half the memory of a list.
struct PackedKeys(Bytes);

impl PackedKeys {
    fn new(keys: &[ReapKey]) -> Self {
        let len = |asked: &ReapKey| size_of::<u32>() + asked.key.len() + size_of::<EntryHash>();
        let mut bytes = Vec::with_capacity(keys.iter().map(len).sum());
        for ReapKey { key, hash } in keys {
            bytes.put_u32(u32::try_from(key.len()).expect("a key is shorter than 4 GiB"));
            bytes.put_slice(key);
            bytes.put_slice(hash.as_bytes());
        }
        Self(bytes.into())
    }

    fn unpack(self) -> Vec<ReapKey> {
        let (mut bytes, mut keys) = (self.0, Vec::new());
        while bytes.has_remaining() {
            let len = bytes.get_u32() as usize;
            let key = bytes.split_to(len);
            keys.push(ReapKey { key, hash: EntryHash::from_bytes(bytes.get_u128().to_be_bytes()) });
        }
        keys
    }
}

/// One pass over the list of tombstones, from any place to the end and from the start to that place.
struct Scan {
    first: Option<Bytes>,
    after: Option<Bytes>,
    has_wrapped: bool,
    is_over: bool,
}

impl Scan {
    /// The keys of the next batch. There are none at the end.
    async fn next<S: Socket, T: Store>(&mut self, owners: &Owners<S, T>) -> Result<Vec<ReapKey>, StoreError> {
        let (ring, me) = (&owners.peers.ring, owners.peers.me);
        let is_first = |partition| ring.preference_list(partition).first() == Some(&me);
        let mut batch = Vec::new();
        while !self.is_over && batch.len() < BATCH_KEYS && key_bytes(&batch) < BATCH_BYTES {
            let (mut keys, next) = owners.replica.deleted_keys(self.after.clone(), is_first).await?;
            match &self.first {
                Some(first) if self.has_wrapped && next.as_ref().is_none_or(|next| next >= first) => {
                    keys.retain(|deleted| place_of(&deleted.key) <= *first);
                    self.is_over = true;
                }
                Some(_) => self.has_wrapped |= next.is_none(),
                None => self.is_over = next.is_none(),
            }
            self.after = next;
            batch.extend(keys);
        }
        Ok(batch)
    }
}

fn key_bytes(keys: &[ReapKey]) -> usize {
    keys.iter().map(|asked| asked.key.len()).sum()
}

impl<S: Socket, T: Store> Round<'_, S, T> {
    /// Begins after a place in the list of tombstones, and moves the place on. Returns whether the round was too full
    /// for all keys.
    async fn run(&self, after: &mut Option<Bytes>) -> Result<bool, Halt> {
        let me = self.owners.peers.me;
        let others: Vec<ServerIndex> = self.owners.peers.others().collect();
        let everybody = [&[me][..], &others].concat();
        let (fenced, is_full) = self.fence_all(&everybody, after).await?;
        let confirm = async |(fenced_at, keys): (Instant, PackedKeys)| {
            // The eighth is for work that is under way now. Keys with longer work wait for another round.
            sleep_until(fenced_at + self.message_life + self.message_life / 8).await;
            let mut keys = keys.unpack();
            for step in [ForgetStep::Confirm, ForgetStep::Confirm] {
                keys = self.pass(step, &everybody, keys).await?;
            }
            Ok::<_, Halt>(PackedKeys::new(&keys))
        };
        let mut confirmed: Vec<_> =
            stream::iter(fenced).map(confirm).buffered(BATCHES_IN_FLIGHT).try_collect().await?;
        confirmed.retain(|keys| !keys.0.is_empty());
        if confirmed.is_empty() {
            return Ok(false);
        }
        let counted = rollback_detection::count_all(self.owners, self.views).await;
        counted.map_err(|(server, reason)| Halt::NotAnswered(server, reason))?;
        // This server follows the others batch by batch. Otherwise anti-entropy would hand its tombstones back to them.
        let forget = async |keys: PackedKeys| {
            let keys = self.pass(ForgetStep::Forget, &others, keys.unpack()).await?;
            Ok::<_, Halt>(self.pass(ForgetStep::Forget, &[me], keys).await?.len())
        };
        let forgotten = stream::iter(confirmed).map(forget).buffer_unordered(BATCHES_IN_FLIGHT);
        let keys: usize = forgotten.try_collect::<Vec<_>>().await?.into_iter().sum();
        tracing::debug!(keys, "deleted keys removed");
        Ok(is_full)
    }

    /// Has deleted keys watched and fenced, until there are no more or the round is full. Returns the batches with the
    /// times of their fences, and whether it is full.
    async fn fence_all(
        &self,
        everybody: &[ServerIndex],
        after: &mut Option<Bytes>,
    ) -> Result<(Vec<(Instant, PackedKeys)>, bool), Halt> {
        let scan = Scan { first: after.clone(), after: after.clone(), has_wrapped: false, is_over: false };
        let batches = stream::try_unfold(scan, async |mut scan| {
            let keys = scan.next(self.owners).await?;
            Ok::<_, Halt>((!keys.is_empty()).then(|| ((keys, scan.after.clone()), scan)))
        });
        let fence = async |(mut keys, end): (Vec<ReapKey>, Option<Bytes>)| {
            let asked = (keys.len(), key_bytes(&keys));
            for step in [ForgetStep::Watch, ForgetStep::Fence] {
                keys = self.pass(step, everybody, keys).await?;
            }
            Ok((asked, keys, Instant::now(), end))
        };
        let mut batches = pin!(batches.map_ok(fence).try_buffered(BATCHES_IN_FLIGHT));
        // Each server leads rounds, and all of them have to fit.
        let keys_max = WATCHES_MAX / everybody.len();
        let (mut fenced, mut len, mut bytes, mut asked_len, mut asked_bytes) = (Vec::new(), 0, 0, 0, 0);
        while let Some((asked, keys, fenced_at, end)) = batches.try_next().await? {
            if keys.is_empty()
                && len > 0
                && (asked_len >= WATCHED_KEYS_MIN || asked_bytes >= WATCHED_BYTES_MIN)
            {
                return Ok((fenced, true));
            }
            (asked_len, asked_bytes, *after) = (asked_len + asked.0, asked_bytes + asked.1, end);
            if !keys.is_empty() {
                let packed = PackedKeys::new(&keys);
                (len, bytes) = (len + keys.len(), bytes + packed.0.len());
                fenced.push((fenced_at, packed));
            }
            if len >= keys_max || bytes >= ROUND_BYTES_MAX {
                return Ok((fenced, true));
            }
        }
        *after = None;
        Ok((fenced, false))
    }

    /// Takes a step with a batch at some servers. Returns the keys that pass at all of them.
    async fn pass(
        &self,
        step: ForgetStep,
        servers: &[ServerIndex],
        keys: Vec<ReapKey>,
    ) -> Result<Vec<ReapKey>, Halt> {
        if keys.is_empty() {
            return Ok(keys);
        }
        let answers = join_all(servers.iter().map(|&server| self.ask_patiently(server, step, &keys))).await;
        let answers: Vec<BTreeSet<usize>> = answers.into_iter().collect::<Result<_, _>>()?;
        if step == ForgetStep::Watch {
            self.update_extra_copies(&keys, servers.iter().copied().zip(&answers)).await;
        }
        let at_all = |(place, _): &(usize, ReapKey)| answers.iter().all(|places| places.contains(place));
        Ok(keys.into_iter().enumerate().filter(at_all).map(|(_, key)| key).collect())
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
            for (_, ReapKey { key, hash }) in
                refused.filter(|(_, asked)| !peers.ring.owns(server, &asked.key))
            {
                let Ok(stored) = replica.fetch(key).await else { continue };
                if stored.fingerprint() != *hash {
                    continue;
                }
                // Without a number, the server would take the copy for one that a request has asked for, and keep it.
                let terms = Terms { copies: 1, ..Terms::BACKGROUND };
                let deadline = Instant::now() + self.message_life / 8;
                let merging = self.owners.merge(server, key.clone(), stored.record_bytes(), terms, deadline);
                if let Err(reason) = merging.await {
                    tracing::debug!(?server, ?reason, "an extra copy stays old for now");
                }
            }
        }
    }

    /// Repeats a step while the server is only slow. Each step may come twice.
    async fn ask_patiently(
        &self,
        server: ServerIndex,
        step: ForgetStep,
        keys: &[ReapKey],
    ) -> Result<BTreeSet<usize>, Halt> {
        for _ in 1..STEP_TRIES {
            match self.ask(server, step, keys).await {
                Err(Halt::Local(ReplicaError::Refused(Refusal::Overloaded))) => {}
                Err(Halt::NotAnswered(..)) if self.owners.peers.is_up(server) => {}
                answer => return answer,
            }
            sleep(STEP_PAUSE).await;
        }
        self.ask(server, step, keys).await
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
            take_step(self.owners, server, round, step, keys, &Lease::unlimited()).await?
        } else {
            let halt = |(server, reason)| Halt::NotAnswered(server, reason);
            let ask = Ask::Reap { round, step, keys: keys.to_vec() };
            let answer = rollback_detection::ask(self.owners, server, ask).await.map_err(halt)?;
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
    lease: &Lease,
) -> Result<Vec<u32>, ReplicaError> {
    let Owners { peers, replica, .. } = owners;
    let check = || {
        peers.check().map_err(ReplicaError::Refused)?;
        if lease.holds() { Ok(()) } else { Err(ReplicaError::Refused(Refusal::Overloaded)) }
    };
    let passed = replica.gc_step(from, round, step, keys, check).await?;
    replica.all_done(step == ForgetStep::Confirm).await?;
    Ok(passed)
}
