//! Tracks corrupt registers until they are repaired.
//!
//! As with [records](crate::replica::corruption), the state stays on the disk, and the cache gets a placeholder: a
//! *mark*. This server reports no state for the register until it can read the state again, or accepts a proposal. That
//! proposal must be from a new Paxos round, because a late one from the old round could be older than the lost state.
//!
//! The index of due registers lists it as [`Due::Damaged`]. The entry's value is the number of *recoveries* so far: an
//! operator orders one to give up the states that are lost. After one more, the register counts as having no state
//! here.

use std::rc::Rc;

use bytes::Bytes;
use dkvs_core::numbering;
use dkvs_core::register::acceptor::Promises;
use dkvs_core::register::{Ballot, Round};
use dkvs_proto::register::Accepted;
use dkvs_storage::{Contents, Keyspace, ScanLimit, StoreError};

use crate::disk::key_at;
use crate::disk::register::{Due, storage_key_of};
use crate::disk::scan::{self, Corrupt, or_corrupt};
use crate::kind::RecordKind;
use crate::replica::cache::CacheKey;
use crate::replica::merkle::LeafChange;
use crate::replica::{Replica, ReplicaError, ReplicaState};

const PAGE: ScanLimit = ScanLimit { entries_max: 512, bytes_max: 64 << 10 };

/// What is known about a corrupt register.
pub(in crate::replica) struct LostRegister {
    reason: Corrupt,
    /// The value of its entry in the index, if the same corruption was found before.
    listed: Option<u16>,
}

impl LostRegister {
    pub(in crate::replica) fn find(
        contents: &dyn Contents,
        storage_key: &[u8],
        reason: Corrupt,
    ) -> Result<Self, StoreError> {
        let value = or_corrupt(contents.get(Keyspace::RegistersDue, &listed_as(storage_key)))?.ok().flatten();
        let listed = value.and_then(|value| Some(u16::from_be_bytes(*value.first_chunk()?)));
        Ok(Self { reason, listed })
    }
}

fn listed_as(storage_key: &[u8]) -> Bytes {
    Due::Damaged.indexed(0, storage_key)
}

fn is_mark(bytes: &Bytes) -> bool {
    RecordKind::Register.schema().is_placeholder(bytes)
}

impl Replica {
    /// Caches a mark for a corrupt state, and lists the register for repair.
    pub(in crate::replica) fn lose_register(
        &self,
        name: &Bytes,
        LostRegister { reason, listed }: LostRegister,
    ) {
        let state = &mut *self.state.borrow_mut();
        let recoveries = listed.or(state.registers.recoveries).unwrap_or(0);
        // A mark has no real ballot. Its round holds the salt, which makes its digest differ from any peer's, and its
        // `step` holds the number of recoveries.
        let [.., a, b, c, d, e, f, g, h] = *self.salt.as_bytes();
        let round = Round { number: 0, random: u64::from_be_bytes([a, b, c, d, e, f, g, h]) };
        let mark = Accepted::damaged(Ballot { round, step: recoveries.into() });
        state.registers.common.cache.insert(name, mark.bytes().clone());
        state.change_log.push(RecordKind::Register, name);
        // This corruption has been logged, counted and listed before.
        if listed.is_some() {
            return;
        }
        let (db, key) = numbering::shown(name);
        let key = String::from_utf8_lossy(key);
        tracing::error!(
            db,
            ?key,
            reason = reason.0,
            "a stored register is corrupt: the other owners will repair it"
        );
        // End all Paxos rounds, so that no late proposal can replace the lost state with an older one.
        self.change_promises(state, Promises::lose_state);
        state.registers.common.cache.hold(name);
        let storage_key = storage_key_of(name);
        let entry = listed_as(&storage_key);
        state.registers.common.tree.committed([LeafChange { storage_key, change: None }]);
        self.tree_news.notify_one();
        state.corruption.count_finding(CacheKey::record(RecordKind::Register, name));
        state.corruption.registers_waiting += 1;
        state.registers.listed.put(Keyspace::RegistersDue, entry, recoveries.to_be_bytes().to_vec());
        self.sync_next(state);
        self.register_damage_news.notify_one();
    }

    /// Reads a corrupt register from the disk again. `entry` lists it in the index.
    pub(super) async fn reload_register(
        self: &Rc<Self>,
        name: &Bytes,
        entry: &Bytes,
    ) -> Result<(), ReplicaError> {
        self.reload_placeholder(RecordKind::Register, name).await?;
        let state = &mut *self.state.borrow_mut();
        if state.registers.common.cache.is_clean(name) && !is_mark(&state.registers.common.cache.newest(name))
        {
            state.registers.listed.delete(Keyspace::RegistersDue, entry.clone());
            self.write_register_again(state, name);
        }
        Ok(())
    }

    /// Handles suspected corruption: loads the register, and writes it and its index entry again.
    pub(in crate::replica) fn rewrite_register(self: &Rc<Self>, storage_key: &Bytes) {
        let Some(name) = key_at(storage_key) else { return };
        let replica = self.clone();
        tokio::task::spawn_local(async move {
            match replica.load_register(&name).await {
                Ok(()) => replica.write_register_again(&mut replica.state.borrow_mut(), &name),
                Err(error) => tracing::debug!(%error, "a register that seems corrupt cannot be read now"),
            }
        });
    }

    fn write_register_again(&self, state: &mut ReplicaState, name: &Bytes) {
        let newest = state.registers.common.cache.newest(name);
        if state.commits.failure().is_none() && !is_mark(&newest) {
            state.registers.rewritten.insert(name.clone());
            self.stage_register(state, name, newest);
        }
    }

    /// Recounts [`Replica::damaged_registers`] from the index, once all findings and repairs so far are committed.
    pub async fn count_damaged_registers(&self) -> Result<(), ReplicaError> {
        self.all_done(false).await?;
        let count = self.read(count_listed).await?;
        self.state.borrow_mut().corruption.registers_waiting = count;
        Ok(())
    }
}

fn count_listed(contents: &dyn Contents) -> Result<u64, StoreError> {
    let prefix = listed_as(&[]);
    let mut after = prefix.clone();
    let mut count = 0;
    loop {
        let page = scan::heads(contents, Keyspace::RegistersDue, Some(&after), PAGE)?;
        let listed = page.entries.iter().take_while(|(entry, _)| entry.starts_with(&prefix)).count();
        count += listed as u64;
        match page.last() {
            Some(last) if listed == page.entries.len() => after = last.clone(),
            Some(_) | None => return Ok(count),
        }
    }
}
