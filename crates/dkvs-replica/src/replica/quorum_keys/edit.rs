//! Edits of counters and collections that merge. Like any [write](super::write), they need the key cached.

use bytes::Bytes;
use dkvs_core::causal::hlc::WallMs;
use dkvs_core::causal::record::Record;
use dkvs_core::causal::version::VersionVector;
use dkvs_core::merging::Editor;
use dkvs_net::Lease;

use super::write::too_many_versions;
use crate::replica::durability::WriteOptions;
use crate::replica::free_space::Need;
use crate::replica::{Replica, ReplicaError};

/// The result of an edit.
#[derive(Clone, Debug)]
pub struct Edited<A> {
    /// What the edit's commands have returned.
    pub result: A,
    /// The encoded record.
    pub record: Bytes,
    /// The commit that has the record.
    pub commit: u64,
}

impl Replica {
    /// Merges the record that a quorum has `read`, and applies `change` to the result, atomically. An error means that
    /// nothing was written. The caller checks the leases.
    pub fn edit_at<A>(
        &self,
        now: WallMs,
        key: &Bytes,
        read: &Record,
        options: WriteOptions,
        change: impl FnOnce(Editor<'_>) -> A,
    ) -> Result<Edited<A>, ReplicaError> {
        self.admit_client()?;
        self.admit(&Lease::unlimited(), Need::at_least(options.cause))?;
        let state = &mut *self.state.borrow_mut();
        let mut entry = state.quorum_keys.newest(key).entry();
        let own_before = entry.own;
        let is_news = entry.merge(read).map_err(|_| too_many_versions())?;
        let actor = state.identity.actor_after(entry.record.vv(), entry.own);
        let mut next_dot = |known: &VersionVector| {
            let dot = state.identity.next_dot(known, entry.own);
            *entry.own.insert(dot)
        };
        let editor = Editor::new(&mut entry.record, now, self.clock.tick(), &mut next_dot);
        let result = change(editor.with_actor(actor));
        if !entry.record.fits() {
            return Err(too_many_versions());
        }
        // Write only if the entry has changed: by more copies, by news from the quorum, or by a new dot.
        if entry.ask_copies(options.copies) || is_news || entry.own != own_before {
            self.admit_entry(state, key, &entry, options.cause)?;
            self.stage(state, key, &mut entry);
            self.credit.earn_for(&entry);
        }
        let record = state.quorum_keys.newest(key).record_bytes();
        Ok(Edited {
            result,
            record,
            commit: self.require_commit(state, state.quorum_keys.commit_of(key), options),
        })
    }

    /// The bytes of a cached key's newest entry, all of which an edit writes and sends.
    pub fn newest_len(&self, key: &[u8]) -> usize {
        self.state.borrow_mut().quorum_keys.newest(key).len()
    }
}
