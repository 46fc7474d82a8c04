//! The replica's part in background work on registers: lists those that are due for repair, expiry or tombstone GC, and
//! removes registers. The *index* lists each such register under its reason and time.

use std::cell::Cell;
use std::rc::Rc;

use bytes::Bytes;
use dkvs_core::causal::hlc::WallMs;
use dkvs_core::register::Ballot;
use dkvs_core::ring::groups::GroupId;
use dkvs_proto::register::Head;
use dkvs_storage::{Keyspace, ScanLimit};
use futures::future::try_join_all;

use crate::disk::key_at;
use crate::disk::register::{DUE_LEN, Due, indexed, storage_key_of};
use crate::disk::scan;
use crate::kind::RecordKind;
use crate::replica::runs::visit::Pacing;
use crate::replica::{Replica, ReplicaError};

const DUE_PAGE: ScanLimit = ScanLimit { entries_max: 2_048, bytes_max: 256 << 10 };

/// The number of corrupt registers that are read again at once. Each may have a megabyte.
const LOADS_AT_ONCE: usize = 32;

impl Replica {
    /// Reads a page of the registers that were `due` before `until`, and returns the `wanted` names and the next
    /// cursor. A cursor of `None` means the start as an argument, and the end as a result.
    pub async fn due_registers(
        self: &Rc<Self>,
        (due, until): (Due, WallMs),
        after: Option<Bytes>,
        is_wanted: impl Fn(&Bytes) -> bool,
    ) -> Result<(Vec<Bytes>, Option<Bytes>), ReplicaError> {
        let after = after.unwrap_or_else(|| due.indexed(0, &[]));
        let end = due.indexed(until, &[]);
        let page =
            self.read(move |contents| scan::page(contents, Keyspace::RegistersDue, Some(&after), DUE_PAGE));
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
        let names = Vec::from_iter(entries.iter().map(|(name, _)| name.clone()));
        // A corrupt state may have become readable again, and is then no longer due.
        if due == Due::Damaged {
            for entries in entries.chunks(LOADS_AT_ONCE) {
                try_join_all(entries.iter().map(|(name, entry)| self.reload_register(name, entry))).await?;
            }
        }
        let is_due = vec![Cell::new(false); names.len()];
        let check = |index: usize| {
            let (name, entry) = &entries[index];
            is_due[index].set(self.is_still_due(name, entry));
            Ok(())
        };
        self.visit_run(RecordKind::Register, &names, Pacing::KeepUp(None), &check).await?;
        let names = names.into_iter().zip(is_due).filter(|(_, is_due)| is_due.get());
        Ok((names.map(|(name, _)| name).collect(), next))
    }

    /// Whether the index entry of a cached register is current. Deletes one that corruption has left behind.
    fn is_still_due(&self, name: &Bytes, entry: &Bytes) -> bool {
        let state = &mut *self.state.borrow_mut();
        let storage_key = storage_key_of(name);
        let cache = &mut state.registers.common.cache;
        let is_current = |bytes: Bytes| indexed(&storage_key, Head::trusted(&bytes)).as_ref() == Some(entry);
        if is_current(cache.newest(name)) {
            return true;
        }
        // If the register has an uncommitted write, that commit updates the index itself.
        if !is_current(cache.committed(name)) && state.commits.is_done(cache.commit_of(name)) {
            state.notes.delete(Keyspace::RegistersDue, entry.clone());
            self.wake_commit_task();
        }
        false
    }

    /// Removes a cached register that this server does not own. Returns the commit.
    pub fn erase_register(&self, name: &Bytes) -> Result<u64, ReplicaError> {
        self.admit_reclaim()?;
        let state = &mut *self.state.borrow_mut();
        let before = state.registers.common.cache.newest(name);
        if !before.is_empty() {
            self.stage_tree(state, name, &before, &Bytes::new(), None);
            self.stage_register(state, name, Bytes::new());
        }
        Ok(state.registers.common.cache.commit_of(name))
    }

    /// Removes a cached register if it is still the tombstone with this ballot. Returns the commit.
    pub fn forget_register(&self, group: GroupId, name: &Bytes, ballot: Ballot) -> Result<u64, ReplicaError> {
        self.admit_reclaim()?;
        let state = &mut *self.state.borrow_mut();
        let head = Head::trusted(&state.registers.common.cache.newest(name));
        if let Some(head) =
            head.filter(|head| head.ballot == ballot && head.kind.is_none() && !head.is_damaged)
        {
            self.change_promises(state, |promises| promises.forget(group, ballot, head.time));
            self.stage_register(state, name, Bytes::new());
        }
        Ok(state.registers.common.cache.commit_of(name))
    }
}
