//! Hint storage for hinted handoff (DeCandia et al. 2007, §4.6).
//!
//! When an owner does not acknowledge a write, the coordinator stores a *hint*: the key and the record as sent. That
//! owner is the hint's *target*. There is one hint per target and key, and later writes merge into it. The hint is
//! deleted when its target acknowledges it, unless it has changed meanwhile.
//!
//! A hint holds the whole record. So it survives corruption of the coordinator's copy, and a non-owner can hold one.
//!
//! A stand-in takes a write in place of an owner that is down. Its hint *counts* towards a sloppy quorum. That hint is
//! exempt from the budget, and is delivered at least as durably as its write required. A stand-in also serves sloppy
//! reads from its hints, and coordinates puts on them.
//!
//! Each target has a byte budget. Anti-entropy takes over for hints that exceed it or are corrupt.

mod write;

use std::collections::{BTreeMap, BTreeSet};

use bytes::Bytes;
use dkvs_core::causal::record::Record;
use dkvs_core::causal::version::Dot;
use dkvs_core::merkle::EntryHash;
use dkvs_proto::message::Durability;
use dkvs_storage::{Batch, Contents, Keyspace, ScanLimit, StoreError};

use crate::disk::hint::{Hint, Target, partition_in, split_storage_key, storage_key_of};
use crate::disk::scan;
use crate::replica::cache::Cache;

/// The page size for counting hints at startup.
const OPEN_PAGE: ScanLimit = ScanLimit { entries_max: 1_024, bytes_max: 4 << 20 };

/// The capacity of the hint cache.
const CACHE_LEN_MAX: usize = 16 << 20;

/// The hints stored for one target.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Tally {
    /// The number of hints.
    pub hints: u64,
    /// Bytes of their storage keys and values.
    pub bytes: u64,
}

type Tallies = BTreeMap<Target, Tally>;

/// The outcome of storing a hint.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Keeping {
    Kept,
    /// A write is not in the hint: it is over a limit, or the earlier hint was corrupt. Anti-entropy must run.
    NeedsAntiEntropy,
}

/// The hints that were found on disk at startup.
#[derive(Debug, Default)]
pub(crate) struct Counted {
    tallies: Tallies,
    /// Whether corruption cut the scan short.
    is_damaged: bool,
}

/// All hints of this server.
#[derive(Debug)]
pub(crate) struct Hints {
    pub(crate) cache: Cache,
    bytes_max: u64,
    /// The servers for which there may be hints that the scan at startup did not reach.
    uncounted: Vec<Target>,
    /// Tallies as of the staged writes, the commit in flight, and the last finished commit.
    newest: Tallies,
    under_way: Tallies,
    committed: Tallies,
    /// Hints that were lost because the store refused them.
    pub(crate) unkept: u64,
}

impl Hints {
    pub(crate) fn count(contents: &dyn Contents) -> Result<Counted, StoreError> {
        let mut counted = Counted::default();
        let mut after: Option<Bytes> = None;
        loop {
            let page = scan::heads(contents, Keyspace::Hints, after.as_deref(), OPEN_PAGE)?;
            for (storage_key, value) in &page.entries {
                match split_storage_key(storage_key) {
                    Some((target, _)) => {
                        counted.tallies.entry(target).or_default().added(storage_key, value.len);
                    }
                    None => tracing::error!(?storage_key, "an entry in the list of hints is not a hint"),
                }
            }
            if let Some(corruption) = &page.corruption {
                let reason = &corruption.0;
                tracing::error!(
                    reason,
                    "some hints cannot be read: anti-entropy will copy their writes instead"
                );
                counted.is_damaged = true;
            }
            match page.last() {
                Some(last) if page.corruption.is_none() => after = Some(last.clone()),
                Some(_) | None => return Ok(counted),
            }
        }
    }

    /// Creates the state at startup. `others` are all servers for which there may be hints.
    pub(crate) fn new(counted: Counted, others: Vec<Target>, bytes_max: u64) -> Self {
        let Counted { tallies, is_damaged } = counted;
        Self {
            cache: Cache::new(CACHE_LEN_MAX, tallies.is_empty() && !is_damaged, partition_in),
            bytes_max,
            uncounted: if is_damaged { others } else { Vec::new() },
            newest: tallies.clone(),
            under_way: tallies.clone(),
            committed: tallies,
            unkept: 0,
        }
    }

    /// The servers for which there are hints, as committed.
    pub(crate) fn targets(&self) -> Vec<Target> {
        self.committed.iter().filter(|(_, tally)| tally.hints > 0).map(|(target, _)| *target).collect()
    }

    /// The committed tally for a target.
    pub(crate) fn tally(&self, target: Target) -> Tally {
        self.committed.get(&target).copied().unwrap_or_default()
    }

    /// The storage keys of all possible hints for a key.
    pub(crate) fn storage_keys(&self, key: &[u8]) -> Vec<Bytes> {
        let counted = self.newest.iter().filter(|(_, tally)| tally.hints > 0).map(|(target, _)| target);
        let targets: BTreeSet<_> = counted.chain(&self.uncounted).collect();
        targets.into_iter().map(|&target| storage_key_of(target, key)).collect()
    }

    pub(crate) fn is_at_hand(&self, key: &[u8]) -> bool {
        self.storage_keys(key).iter().all(|storage_key| self.cache.has(storage_key))
    }

    /// Merges all intact hints for a key; they must be cached. Also returns this server's last event in the hint for
    /// `target`.
    pub(crate) fn merged(&mut self, target: Target, key: &[u8]) -> (Record, Option<Dot>) {
        let mut all = Record::new();
        let mut own = None;
        let this = storage_key_of(target, key);
        for storage_key in self.storage_keys(key) {
            let value = self.cache.newest(&storage_key);
            // The empty value of an absent hint fails to decode, as a corrupt one does.
            let Ok(hint) = Hint::decode(&value) else { continue };
            all.merge(&hint.record);
            if storage_key == this {
                own = hint.own;
            }
        }
        (all, own)
    }

    /// Whether a key has a hint. Its `storage_keys` must be cached.
    pub(crate) fn has(&mut self, key: &[u8]) -> bool {
        self.storage_keys(key).iter().any(|storage_key| !self.cache.newest(storage_key).is_empty())
    }

    /// Merges a hint into the stored one. A hint that `counts` towards a sloppy quorum ignores the budget, and yields
    /// `None` if the record exceeds the format's limits.
    pub(crate) fn keep(
        &mut self,
        target: Target,
        key: &[u8],
        mut hint: Hint,
        counts: bool,
        commit: u64,
    ) -> Option<Keeping> {
        let storage_key = storage_key_of(target, key);
        let before = self.cache.newest(&storage_key);
        let mut keeping = Keeping::Kept;
        match Hint::decode(&before) {
            _ if before.is_empty() => {}
            Ok(before) => {
                hint.record.merge(&before.record);
                hint.own = hint.own.or(before.own);
                hint.durability = hint.durability.max(before.durability);
            }
            Err(_) => keeping = Keeping::NeedsAntiEntropy,
        }
        if !hint.record.fits() {
            return if counts { None } else { Some(Keeping::NeedsAntiEntropy) };
        }
        let value = hint.encode();
        let mut tally = self.newest.get(&target).copied().unwrap_or_default();
        tally.removed(&storage_key, &before);
        tally.added(&storage_key, value.len());
        if !counts && tally.bytes > self.bytes_max {
            return Some(Keeping::NeedsAntiEntropy);
        }
        self.newest.insert(target, tally);
        self.cache.stage(&storage_key, value, commit);
        Some(keeping)
    }

    /// Deletes a hint that its target has acknowledged, if the digest still matches and the durability suffices.
    pub(crate) fn delivered(
        &mut self,
        target: Target,
        key: &[u8],
        fingerprint: EntryHash,
        durability: Durability,
        commit: u64,
    ) {
        let storage_key = storage_key_of(target, key);
        let before = self.cache.newest(&storage_key);
        let is_same = Hint::decode(&before).is_ok_and(|hint| {
            EntryHash::of(key, &hint.record) == fingerprint && hint.durability <= durability
        });
        if is_same {
            self.remove(target, &storage_key, commit);
        }
    }

    /// Deletes a hint if it is corrupt. Anti-entropy delivers its writes instead.
    pub(crate) fn drop_corrupt(&mut self, target: Target, key: &[u8], commit: u64) {
        let storage_key = storage_key_of(target, key);
        if Hint::decode(&self.cache.newest(&storage_key)).is_err() {
            self.remove(target, &storage_key, commit);
        }
    }

    fn remove(&mut self, target: Target, storage_key: &Bytes, commit: u64) {
        let before = self.cache.newest(storage_key);
        if !before.is_empty() {
            self.newest.entry(target).or_default().removed(storage_key, &before);
            self.cache.stage(storage_key, Bytes::new(), commit);
        }
    }

    /// Adds all changes to a commit.
    pub(crate) fn stage(&mut self, batch: &mut Batch) {
        for change in self.cache.take_staged() {
            if change.after.is_empty() {
                batch.delete(Keyspace::Hints, change.key.into_vec());
            } else {
                batch.put(Keyspace::Hints, change.key.into_vec(), change.after);
            }
        }
        self.under_way.clone_from(&self.newest);
    }

    pub(crate) fn finish_commit(&mut self) {
        self.cache.finish_commit();
        self.committed = std::mem::take(&mut self.under_way);
    }

    pub(crate) fn abandon_commit(&mut self) {
        self.cache.abandon_commit();
        self.newest.clone_from(&self.committed);
    }
}

impl Tally {
    fn added(&mut self, storage_key: &Bytes, value_len: usize) {
        self.hints += 1;
        self.bytes += (storage_key.len() + value_len) as u64;
    }

    fn removed(&mut self, storage_key: &Bytes, value: &Bytes) {
        if !value.is_empty() {
            self.hints = self.hints.saturating_sub(1);
            self.bytes = self.bytes.saturating_sub((storage_key.len() + value.len()) as u64);
        }
    }
}
