//! Registers that no client asks for: corrupt ones, those that are due, and those that go.

use std::rc::Rc;

use bytes::Bytes;
use dkvs_core::causal::hlc::WallMs;
use dkvs_core::register::acceptor::Promises;
use dkvs_core::register::{Ballot, Round};
use dkvs_core::ring::groups::GroupId;
use dkvs_net::Lease;
use dkvs_proto::message::replica::Cause;
use dkvs_proto::register::{Accepted, Head};
use dkvs_storage::{Keyspace, ScanLimit, Store};
use futures::future::try_join_all;

use crate::disk::key_at;
use crate::disk::pages::{self, Corrupt};
use crate::disk::register::{DUE_LEN, Due, indexed, place_of};
use crate::replica::{Replica, ReplicaError};

const DUE_PAGE: ScanLimit = ScanLimit { entries_max: 512, bytes_max: 64 << 10 };

/// Registers that are loaded together. Each may have a megabyte.
const LOADS_AT_ONCE: usize = 32;

impl<T: Store> Replica<T> {
    /// Replaces a corrupt state with a mark. This server is silent about the register until it accepts a proposal, and
    /// that must be of a new round: a late one of the old round could be older than the lost state.
    pub(in crate::replica) fn lose_register(&self, name: &Bytes, Corrupt(reason): &Corrupt) {
        let (db, key) = (name.first(), String::from_utf8_lossy(name.get(1..).unwrap_or_default()));
        tracing::error!(db, ?key, reason, "a stored register is corrupt: the other owners will repair it");
        let state = &mut *self.state.borrow_mut();
        self.change_promises(state, Promises::lose_state);
        // The salt makes its digest differ from any peer's. The step tells whether a recovery has come since.
        let [.., a, b, c, d, e, f, g, h] = *self.odd.as_bytes();
        let round = Round { number: 0, random: u64::from_be_bytes([a, b, c, d, e, f, g, h]) };
        let mark = Accepted::damaged(Ballot { round, step: state.registers.recoveries.unwrap_or(0).into() });
        state.corruption.found += 1;
        state.registers.cache.insert(name, mark.bytes().clone());
        state.registers.rewritten.insert(name.clone());
        self.stage_register(state, name, mark.bytes().clone());
        self.register_damage_news.notify_one();
    }

    /// Handles suspected corruption: loads the register, and writes it and its index entry again.
    pub(crate) fn rewrite_register(self: &Rc<Self>, place: &Bytes) {
        let (replica, Some(name)) = (self.clone(), key_at(place)) else { return };
        tokio::task::spawn_local(async move {
            if let Err(error) = replica.load_register(&name).await {
                return tracing::debug!(%error, "a register that seems corrupt cannot be read now");
            }
            let state = &mut *replica.state.borrow_mut();
            if state.commits.failure().is_none() {
                let newest = state.registers.cache.newest(&name);
                state.registers.rewritten.insert(name.clone());
                replica.stage_register(state, &name, newest);
            }
        });
    }

    /// Reads a page of the registers that were `due` before `until`, and returns the `wanted` names and the next
    /// cursor. A cursor of `None` means the start as an argument, and the end as a result.
    pub async fn due_registers(
        self: &Rc<Self>,
        (due, until): (Due, WallMs),
        after: Option<Bytes>,
        is_wanted: impl Fn(&Bytes) -> bool,
    ) -> Result<(Vec<Bytes>, Option<Bytes>), ReplicaError> {
        let (after, end) = (after.unwrap_or_else(|| due.indexed(0, &[])), due.indexed(until, &[]));
        let page =
            self.read(move |contents| pages::page(contents, Keyspace::RegistersDue, Some(&after), DUE_PAGE));
        let page = self.pieces.next(page).await?;
        let next = page.last().filter(|last| **last < end).cloned();
        let named =
            |(entry, _): (Bytes, Bytes)| Some((key_at(&entry.slice(DUE_LEN.min(entry.len())..))?, entry));
        let entries: Vec<_> = page
            .entries
            .into_iter()
            .filter_map(named)
            .filter(|(name, entry)| *entry < end && is_wanted(name))
            .collect();
        let mut names = Vec::with_capacity(entries.len());
        for entries in entries.chunks(LOADS_AT_ONCE) {
            let checked = try_join_all(entries.iter().map(|(name, entry)| self.if_due(name, entry))).await?;
            names.extend(checked.into_iter().flatten());
        }
        Ok((names, next))
    }

    /// The name, if the index entry is current. Deletes one that corruption has left behind.
    async fn if_due(self: &Rc<Self>, name: &Bytes, entry: &Bytes) -> Result<Option<Bytes>, ReplicaError> {
        self.load_register(name).await?;
        let state = &mut *self.state.borrow_mut();
        let (place, cache) = (place_of(name), &mut state.registers.cache);
        let is_current = |bytes: Bytes| indexed(&place, Head::trusted(&bytes)).as_ref() == Some(entry);
        if is_current(cache.newest(name)) {
            return Ok(Some(name.clone()));
        }
        if !is_current(cache.committed(name)) && state.commits.is_done(cache.commit_of(name)) {
            state.notes.delete(Keyspace::RegistersDue, entry.clone());
            self.changed();
        }
        Ok(None)
    }

    /// Removes a cached register that this server does not own. Returns the commit.
    pub fn erase_register(&self, name: &Bytes) -> Result<u64, ReplicaError> {
        self.admit(&Lease::unlimited(), Cause::Background)?;
        let state = &mut *self.state.borrow_mut();
        if !state.registers.cache.newest(name).is_empty() {
            self.stage_register(state, name, Bytes::new());
        }
        Ok(state.registers.cache.commit_of(name))
    }

    /// Removes a cached register if it is still the tombstone with this ballot. Returns the commit.
    pub fn forget_register(&self, group: GroupId, name: &Bytes, ballot: Ballot) -> Result<u64, ReplicaError> {
        self.admit(&Lease::unlimited(), Cause::Background)?;
        let state = &mut *self.state.borrow_mut();
        let head = Head::trusted(&state.registers.cache.newest(name));
        if let Some(head) =
            head.filter(|head| head.ballot == ballot && head.kind.is_none() && !head.is_damaged)
        {
            self.change_promises(state, |promises| promises.forget(group, ballot, head.time));
            self.stage_register(state, name, Bytes::new());
        }
        Ok(state.registers.cache.commit_of(name))
    }
}
