//! The receiving side of replication: merges one record or a batch from another server.
//!
//! The reply waits for the commit of the last record. It lists the dots of local values that the received records
//! lacked, so that a put without a context can replace those too.

use std::net::SocketAddr;
use std::rc::Rc;

use dkvs_net::{Lease, Responder};
use dkvs_proto::message::replica::{Cause, DigestedEntry, Entry, ReplicaAnswer};
use dkvs_replica::throttle::PIECE_LEN;
use dkvs_replica::{Merged, WriteOptions};
use tokio::time::Instant;

use crate::dispatch::{Dispatcher, answer};
use crate::requests::key::check_key;
use crate::shared::owners::{Merging, store_refusal};

impl Dispatcher {
    pub(in crate::dispatch) fn merge_all(
        self: &Rc<Self>,
        from: SocketAddr,
        entries: Vec<DigestedEntry>,
        options: WriteOptions,
        lease: Lease,
        reply: Responder,
    ) {
        if let Err(refusal) = entries.iter().try_for_each(|entry| check_key(&entry.key)) {
            return answer(reply, Err(refusal));
        }
        let mut client_since = None;
        if options.cause == Cause::Put {
            // A client is waiting for the coordinator of this put, so `pieces`, the throttle of background work, must
            // give way to it here too.
            client_since = Some(Instant::now());
            self.owners.replica.pieces.client_asked();
        }
        // Only background work sends `PIECE_LEN` entries or more. Such a batch is throttled, so it needs a task.
        let may_be_put = entries.len() < PIECE_LEN;
        let replica = &self.owners.replica;
        if may_be_put
            && !self.owners.may_have_lost_writes()
            && replica.may_merge()
            && replica.load_now(entries.iter().map(|entry| &entry.key))
        {
            return self.merged(
                self.owners.merge_at_hand(from, &entries, options, &lease),
                client_since,
                reply,
            );
        }
        let dispatcher = self.clone();
        self.spawn_unboxed(async move {
            if may_be_put {
                dispatcher.owners.fetch_lost_writes(entries.iter().map(|entry| &entry.key)).await;
            }
            let merged = dispatcher.owners.merge_received(from, &entries, options, &lease).await;
            dispatcher.merged(merged, client_since, reply);
        });
    }

    /// Merges records from another datacenter, and passes them on to the other owners in this one.
    pub(in crate::dispatch) fn relay(
        &self,
        from: SocketAddr,
        entries: Vec<Entry>,
        options: WriteOptions,
        lease: Lease,
        reply: Responder,
    ) {
        if let Err(refusal) = entries.iter().try_for_each(|entry| check_key(&entry.key)) {
            return answer(reply, Err(refusal));
        }
        if options.cause == Cause::Put {
            self.owners.replica.pieces.client_asked();
        }
        let relay =
            self.coordinator.clone().relay(from, entries, options, lease, |relayed| answer(reply, relayed));
        // This task is not cancelled at shutdown, because it must store its hints first.
        drop(self.coordinator.tasks.spawn_local(relay));
    }

    /// Replies once the commit is done. If a client's put waits for the merge, `client_since` is its arrival time, for
    /// the latency that the throttle tracks.
    pub(in crate::dispatch) fn merged(
        &self,
        merged: Merging,
        client_since: Option<Instant>,
        reply: Responder,
    ) {
        // Weak, because the replica keeps the closure.
        let replica = Rc::downgrade(&self.owners.replica);
        match merged {
            Ok(Merged { missed, commit }) => self.owners.replica.after(commit, move |done| {
                if let Some((replica, since)) = replica.upgrade().zip(client_since) {
                    let now = Instant::now();
                    replica.pieces.client_answered(now - since, now);
                }
                let merged = done.map(|()| ReplicaAnswer::Merged { missed });
                answer(reply, merged.map_err(store_refusal));
            }),
            Err(error) => answer(reply, Err(error.into())),
        }
    }
}
