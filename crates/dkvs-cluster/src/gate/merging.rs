//! Merges records that other servers send, one or many in a message.
//!
//! The answer waits for the commit that has the last of them. It names the values that any of the records lacked.

use std::net::SocketAddr;
use std::rc::Rc;

use dkvs_net::{Reply, Socket, Validity};
use dkvs_proto::message::replica::{Cause, Entry, ReplicaAnswer};
use dkvs_replica::pace::PIECE_LEN;
use dkvs_replica::{Merged, ReplicaError, Terms};
use dkvs_storage::Store;

use super::{Gate, answer, check_key};
use crate::owners::Merging;

impl<S: Socket, T: Store> Gate<S, T> {
    /// Merges these records, and answers.
    pub(super) fn merge_all(
        self: &Rc<Self>,
        from: SocketAddr,
        entries: Vec<Entry>,
        terms: Terms,
        validity: Validity,
        reply: Reply,
    ) {
        if let Err(refusal) = entries.iter().try_for_each(|entry| check_key(&entry.key)) {
            return answer(reply, Err(refusal));
        }
        if terms.cause == Cause::Put {
            self.owners.replica.pieces.client_asked();
        }
        // Only background work sends more. It is done piece by piece.
        if entries.len() < PIECE_LEN && entries.iter().all(|entry| self.owners.replica.is_at_hand(&entry.key))
        {
            return self.merged(self.owners.merge_at_hand(from, &entries, terms, &validity), reply);
        }
        let gate = self.clone();
        self.spawn(async move {
            gate.merged(gate.owners.merge_received(from, entries, terms, &validity).await, reply);
        });
    }

    /// Answers when the commit is done.
    pub(super) fn merged(&self, merged: Merging, reply: Reply) {
        match merged {
            Ok(Merged { missed, commit }) => self.owners.replica.after(commit, move |done| {
                let merged = done.map(|()| ReplicaAnswer::Merged { missed });
                answer(reply, merged.map_err(|error| ReplicaError::from(error).refusal()));
            }),
            Err(error) => answer(reply, Err(error.refusal())),
        }
    }
}
