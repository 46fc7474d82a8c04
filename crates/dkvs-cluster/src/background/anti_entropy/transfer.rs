//! Transfers differing records: in batches if only one side has the key, and one by one if both do.
//!
//! With a *distant* peer (in another datacenter, or at least 20 ms away), all records go in batches. Records that are
//! pulled from another datacenter are relayed to the owners in this one. Single registers are not copied, but proposed
//! again.

use std::collections::{BTreeMap, BTreeSet};

use bytes::Bytes;
use dkvs_core::causal::record::Record;
use dkvs_core::merkle::EntryHash;
use dkvs_net::Lease;
use dkvs_net::join::join_all_local;
use dkvs_proto::message::Refusal;
use dkvs_proto::message::client::OwnerAnswer;
use dkvs_proto::message::replica::{Ask, Entry, ReplicaAnswer};
use dkvs_proto::record;
use dkvs_replica::throttle::rest;
use dkvs_replica::{RECORDS_MAX, ReplicaError, WriteOptions, read_record, storage_key_of};
use futures::stream::FuturesUnordered;
use tokio::time::{Instant, sleep};

use super::{AntiEntropyPass, Halt};
use crate::shared::owners::{FetchedRecord, Owners, len_of, without_digests};
use crate::shared::peers::{CAPACITY_PAUSE, Transfer, another_question};

/// The most attempts at one request while the peer is overloaded.
const CAPACITY_TRIES: u32 = 50;

/// How many of the pass's permits for concurrent exchanges one batch takes. A single record takes one.
const PERMITS_PER_BATCH: u32 = 4;

/// Per-record overhead charged to the rate limit, in bytes.
pub(super) const RECORD_LEN: usize = 256;

/// How many records are pulled from a distant peer as a sample, to learn which side has the newer ones.
const SAMPLE_LEN: usize = 5;

/// The keys of one *page*, the digests of one comparison, whose digests the other side lacks.
pub(super) struct Differences<'a> {
    pub(super) here: BTreeSet<Bytes>,
    pub(super) at_peer: BTreeSet<Bytes>,
    /// This server's whole page, by storage key.
    pub(super) held: &'a [(Bytes, EntryHash)],
}

impl AntiEntropyPass<'_> {
    /// Copies the records that only one side has. Returns the keys that both have, and that still differ.
    pub(super) async fn copy_missing(&self, differences: &Differences<'_>) -> Result<Vec<Bytes>, Halt> {
        let Differences { here, at_peer, held } = differences;
        let is_held =
            |key: &Bytes| held.binary_search_by(|(other, _)| other.cmp(&storage_key_of(key))).is_ok();
        let (mut on_both, only_at_peer): (Vec<_>, Vec<_>) = at_peer.iter().cloned().partition(is_held);
        self.push_all(here.difference(at_peer).cloned().collect()).await?;
        self.pull_all(only_at_peer).await?;
        if self.is_distant() && self.is_ahead.get().is_none() {
            let sample = on_both.split_off(on_both.len().saturating_sub(SAMPLE_LEN));
            self.exchange_both(sample).await?;
        }
        Ok(on_both)
    }

    /// Pushes the records that the peer lacks.
    pub(super) async fn push_all(&self, keys: Vec<Bytes>) -> Result<(), Halt> {
        let mut rest_of_keys = &keys[..];
        while !rest_of_keys.is_empty() {
            let permits =
                self.exchanges.permits.acquire_many(PERMITS_PER_BATCH).await.map_err(|_| Halt::Over)?;
            let replica = &self.owners.replica;
            let batch = self.next_batch(rest_of_keys);
            let in_use: Vec<_> = batch.iter().map(|key| replica.in_use().begin(key)).collect();
            let (entries, len) = replica.fetch_many(batch).await?;
            self.note_lengths(&entries);
            self.anti_entropy.pace.spend(cost(&entries)).await;
            let merged = self.with_retries(|| self.merge_many(&entries)).await?;
            drop((permits, in_use));
            match merged {
                Some(()) => self.count_moved(entries.len()),
                // The peer permanently refuses some record of the batch. Send them one by one, which delivers the rest
                // and shows whether the pass is incomplete.
                None => self.exchange_each(&rest_of_keys[..len]).await?,
            }
            rest_of_keys = &rest_of_keys[len..];
        }
        Ok(())
    }

    /// Pulls the records that this server lacks.
    async fn pull_all(&self, keys: Vec<Bytes>) -> Result<(), Halt> {
        self.pull_and_note(&keys, |_| {}).await
    }

    /// Leaves both servers with the merges of their records.
    pub(super) async fn exchange_both(&self, keys: Vec<Bytes>) -> Result<(), Halt> {
        if !self.is_distant() || keys.is_empty() {
            return self.exchange_each(&keys).await;
        }
        let mut theirs = BTreeMap::new();
        let note = |Entry { key, record }: &Entry| {
            theirs.extend(read_record(record).map(|record| (key.clone(), EntryHash::of(key, &record))));
        };
        self.pull_and_note(&keys, note).await?;
        // A record that still differs from the peer's after the pull has something that the peer lacks.
        let mut newer = Vec::new();
        let pulled = keys.len();
        for key in keys {
            if theirs.get(&key) != Some(&self.owners.replica.fetch(&key).await?.fingerprint()) {
                newer.push(key);
            }
        }
        self.is_ahead.set(Some(2 * newer.len() > pulled));
        self.push_all(newer).await
    }

    /// Pulls and merges the peer's records of `keys`, and calls `note` with each record that arrives.
    async fn pull_and_note(&self, keys: &[Bytes], mut note: impl FnMut(&Entry)) -> Result<(), Halt> {
        let Ok(from) = self.owners.peers.addresses.current(self.server) else { return Ok(()) };
        let mut rest_of_keys = keys;
        while !rest_of_keys.is_empty() {
            let permits =
                self.exchanges.permits.acquire_many(PERMITS_PER_BATCH).await.map_err(|_| Halt::Over)?;
            let asked = self.next_batch(rest_of_keys);
            let in_use: Vec<_> = asked.iter().map(|key| self.owners.replica.in_use().begin(key)).collect();
            let Some((entries, len)) = self.with_retries(|| self.fetch_many(asked)).await? else {
                self.has_left_out.set(true);
                return Ok(());
            };
            self.note_lengths(&entries);
            self.anti_entropy.pace.spend(cost(&entries)).await;
            let moved = entries.len();
            let options = self.owners.catch_up();
            let forever = Lease::unlimited();
            entries.iter().for_each(&mut note);
            if self.pair.is_far {
                self.spread(&entries).await;
            }
            let entries = without_digests(entries);
            let merged = match self.owners.merge_received(from, &entries, options, &forever).await {
                Ok(merged) => self.owners.replica.done(merged.commit).await.map_err(ReplicaError::from),
                Err(error) => Err(error),
            };
            drop((permits, in_use));
            match merged {
                Ok(()) => self.count_moved(moved),
                // Some record of the batch cannot be merged here. Exchanging them one by one saves the rest.
                Err(ReplicaError::Refused(Refusal::Invalid(_))) => self.exchange_each(asked).await?,
                Err(error) => return Err(error.into()),
            }
            rest_of_keys = &rest_of_keys[len.clamp(1, asked.len())..];
        }
        Ok(())
    }

    /// The longest prefix of `keys` that should be sent in one message.
    fn next_batch<'k>(&self, keys: &'k [Bytes]) -> &'k [Bytes] {
        let records_max = self.owners.peers.window(self.server).records_per_message().min(RECORDS_MAX);
        &keys[..keys.len().min(records_max)]
    }

    fn note_lengths(&self, entries: &[Entry]) {
        self.owners.peers.window(self.server).saw_records(entries.len(), len_of(entries));
    }

    /// Relays records from another datacenter to the owners in this one. An owner that misses them catches up in its
    /// own anti-entropy passes.
    async fn spread(&self, entries: &[Entry]) {
        let owners = self.owners;
        let deadline = Instant::now() + self.owners.call_max;
        let shares =
            owners.near_shares(entries, 0).into_iter().filter(|(owner, _)| owners.peers.is_up(*owner));
        join_all_local(
            shares.map(|(owner, share)| owners.merge_many(owner, share, owners.catch_up(), deadline)),
        )
        .await;
    }

    /// Proposes registers again, which writes them to all their owners. Halts if some were proposed, but none reached
    /// the peer. If none could be proposed, the pass continues but is marked incomplete.
    pub(super) async fn repropose_all(&self, names: &[Bytes]) -> Result<(), Halt> {
        let began = Instant::now();
        let reproposed = self.registers.repropose(names).await;
        let len = reproposed.iter().flatten().map(|reproposed| RECORD_LEN + reproposed.len as usize).sum();
        let moved = reproposed
            .iter()
            .flatten()
            .filter(|reproposed| reproposed.holders.contains(&self.server))
            .count();
        self.count_moved(moved);
        self.has_left_out.set(self.has_left_out.get() || moved < names.len());
        if moved == 0 && reproposed.iter().any(Option::is_some) {
            return Err(Halt::NotAnswered(OwnerAnswer::TimedOut));
        }
        self.anti_entropy.pace.spend(len).await;
        // `pieces` is the throttle of background work. While clients are active, pause to give way to them.
        if self.owners.replica.pieces.has_clients() {
            rest(began).await;
        }
        Ok(())
    }

    pub(super) async fn exchange_each(&self, keys: &[Bytes]) -> Result<(), Halt> {
        let exchanges = keys.iter().map(|key| self.exchange(key.clone()));
        self.exchanges.finish(exchanges.collect::<FuturesUnordered<_>>()).await
    }

    /// Leaves both servers with the merge of their two records.
    async fn exchange(&self, key: Bytes) -> Result<(), Halt> {
        let _permit = self.exchanges.permits.acquire().await.map_err(|_| Halt::Over)?;
        let began = Instant::now();
        let exchanged = self.exchange_now(key).await;
        rest(began).await;
        exchanged
    }

    async fn exchange_now(&self, key: Bytes) -> Result<(), Halt> {
        let Owners { peers, replica, clock, .. } = &**self.owners;
        // Tombstone GC must wait for this exchange, which may carry an older value.
        let _in_use = replica.in_use().begin(&key);
        // A record that is incomplete after corruption is never sent, but the peer's values are still merged into it.
        let (ours, _bytes) = replica.fetch_in_turn(&key).await?;
        let is_incomplete = ours.is_incomplete();
        let fingerprint = ours.fingerprint();
        let ours = ours.entry().record;
        let Some(theirs) = self.with_retries(|| self.fetch(&key, (fingerprint, &ours))).await? else {
            self.has_left_out.set(true);
            return Ok(());
        };
        self.anti_entropy.pace.spend(RECORD_LEN + theirs.value_len()).await;
        if !ours.includes(&theirs) {
            if let Ok(from) = peers.addresses.current(self.server) {
                clock.observe(from, &theirs);
            }
            replica.load(&key).await?;
            match replica.merge(&key, &theirs, WriteOptions::BACKGROUND, &Lease::unlimited()) {
                Ok(merged) => replica.done(merged.commit).await?,
                // The two records are too large to merge, which no retry fixes.
                Err(ReplicaError::Refused(Refusal::Invalid(_))) => return Ok(()),
                Err(error) => return Err(error.into()),
            }
            self.count_moved(1);
        }
        let mut all = ours;
        all.merge(&theirs);
        let fingerprint = EntryHash::of(&key, &all);
        let is_unwanted = self.unwanted.borrow().has(&key, fingerprint);
        if is_incomplete || theirs.includes(&all) || !all.fits() || is_unwanted {
            self.has_left_out.set(self.has_left_out.get() || is_unwanted);
            return Ok(());
        }
        self.anti_entropy.pace.spend(RECORD_LEN + all.value_len()).await;
        let bytes = Bytes::from(record::to_vec(&all));
        match self.with_retries(|| self.merge(&key, &bytes)).await? {
            Some(()) => self.count_moved(1),
            None => {
                self.has_left_out.set(true);
                self.unwanted.borrow_mut().add(key, fingerprint);
            }
        }
        Ok(())
    }

    async fn fetch(&self, key: &Bytes, known: (EntryHash, &Record)) -> Result<Record, OwnerAnswer> {
        let fetch = async |deadline| self.owners.fetch(self.server, key.clone(), known, deadline).await;
        // The peer's record is probably about as long as the local one.
        let fetched = self.transfer(known.1.value_len(), fetch).await?;
        // An incomplete record is merged too, or two older copies could never repair each other.
        let (FetchedRecord::Whole(record) | FetchedRecord::Incomplete(record)) = fetched;
        Ok(record)
    }

    async fn merge(&self, key: &Bytes, record: &Bytes) -> Result<(), OwnerAnswer> {
        let merge = async |deadline| {
            self.owners
                .merge(self.server, key.clone(), record.clone(), WriteOptions::BACKGROUND, deadline)
                .await
        };
        self.transfer(record.len(), merge).await.map(drop)
    }

    async fn merge_many(&self, entries: &[Entry]) -> Result<(), OwnerAnswer> {
        let _permit = self.exchanges.serial_permit().await?;
        self.owners.deliver(self.server, entries.to_vec(), self.owners.catch_up(), self.owners.call_max).await
    }

    /// Fetches a batch of records from the peer. Also returns how many of the keys the reply covers.
    async fn fetch_many(&self, keys: &[Bytes]) -> Result<(Vec<Entry>, usize), OwnerAnswer> {
        let _permit = self.exchanges.serial_permit().await?;
        let peers = &self.owners.peers;
        let transfer = Transfer {
            to: self.server,
            len: peers.window(self.server).len_of(keys.len()),
            work_max: peers.fetch_max(self.server, self.owners.call_max),
        };
        let fetch = async |deadline| peers.ask(self.server, Ask::FetchMany(keys.to_vec()), deadline).await;
        let answer = peers.transfer(transfer, fetch).await?;
        let ReplicaAnswer::Many { entries, keys } = answer else { return Err(another_question()) };
        Ok((entries, usize::try_from(keys).unwrap_or(usize::MAX)))
    }

    pub(super) async fn transfer<A>(
        &self,
        len: usize,
        call: impl AsyncFnOnce(Instant) -> Result<A, OwnerAnswer>,
    ) -> Result<A, OwnerAnswer> {
        let _permit = self.exchanges.serial_permit().await?;
        let transfer = Transfer { to: self.server, len, work_max: self.owners.call_max };
        self.owners.peers.transfer(transfer, call).await
    }

    /// Retries while the peer is overloaded, and serializes later transfers. `None` means a permanent refusal.
    pub(super) async fn with_retries<A, F>(&self, attempt: impl Fn() -> F) -> Result<Option<A>, Halt>
    where
        F: Future<Output = Result<A, OwnerAnswer>>,
    {
        for _ in 0..CAPACITY_TRIES {
            match attempt().await {
                Ok(answer) => return Ok(Some(answer)),
                Err(OwnerAnswer::Refused(Refusal::Overloaded)) => {
                    self.exchanges.is_serial.set(true);
                    sleep(CAPACITY_PAUSE).await;
                }
                Err(OwnerAnswer::Refused(
                    Refusal::Invalid(_) | Refusal::TooLong { .. } | Refusal::Damaged,
                )) => return Ok(None),
                Err(other) => return Err(Halt::NotAnswered(other)),
            }
        }
        Err(Halt::NotAnswered(OwnerAnswer::Refused(Refusal::Overloaded)))
    }
}

fn cost(entries: &[Entry]) -> usize {
    entries.iter().map(|entry| RECORD_LEN + entry.record.len()).sum()
}
