//! Writes *notes*: named items of server metadata, such as the view. [`crate::disk::note`] has their bytes.

use bytes::Bytes;
use dkvs_proto::message::Refusal;
use dkvs_storage::Keyspace;
use serde::Serialize;

use crate::disk::note;
use crate::replica::{Replica, ReplicaError};

/// Notes are short and rare, so this much free space is enough for them, whatever the settings keep free.
pub(in crate::replica) const NOTE_FREE_BYTES_MIN: u64 = 1 << 20;

impl Replica {
    /// Writes an item of server metadata. It is synced when the returned commit is done.
    pub fn note(&self, name: &'static [u8], note: &impl Serialize) -> Result<u64, ReplicaError> {
        match self.admit_reclaim() {
            // A server that cannot persist a view stays on the old ring, and cannot even serve reads. So a note is
            // written even if the disk is nearly full, or flushes are failing.
            Err(ReplicaError::Refused(Refusal::DiskFull { free, .. })) if free >= NOTE_FREE_BYTES_MIN => {}
            Err(ReplicaError::Refused(Refusal::Storage(_))) => {}
            admitted => admitted?,
        }
        let state = &mut *self.state.borrow_mut();
        if let Some(error) = state.commits.failure() {
            return Err(ReplicaError::Storage(error.for_later_writes()));
        }
        state.notes.put(Keyspace::Meta, Bytes::from_static(name), note::encode(note));
        Ok(self.sync_next(state))
    }

    /// Registers an encoded note to be saved at a clean stop.
    pub(crate) fn note_at_close(&self, name: &'static [u8], encoded: Vec<u8>) {
        self.state.borrow_mut().closing_notes.insert(name, encoded);
    }
}
