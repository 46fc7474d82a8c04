//! The deletes with which [eviction](crate::background::eviction) removes quorum keys.

use std::rc::Rc;

use bytes::Bytes;
use dkvs_core::causal::record::{OpId, Record};
use dkvs_core::merkle::EntryHash;
use dkvs_core::quorum::scope::{Numbers, Scope, Scoped};
use dkvs_net::Lease;
use dkvs_proto::message::Durability;
use dkvs_proto::message::client::{Expiry, Put, PutBody, Token};
use dkvs_replica::{RecordKind, Seen, Victim};
use futures::{StreamExt, stream};
use tokio::sync::mpsc;

use super::Coordinator;
use super::active_put::{ActivePut, PutPlan, Requester};
use super::get::QuorumGet;
use super::put::PutRequest;
use super::timer::Times;

const TIMEOUT_MS: u32 = 5_000;

const READS_AT_ONCE: usize = 32;

impl Coordinator {
    /// Whether this server is the first owner of the key that is up.
    pub(crate) fn is_first_owner(&self, key: &[u8]) -> bool {
        let peers = &self.owners.peers;
        let slots = self.slots(key, &self.quorums_again(0, 0, self.own_scope()), false);
        slots.owners().find(|&owner| owner == peers.me || peers.is_up(owner)) == Some(peers.me)
    }

    /// Deletes the quorum keys among the *victims*, the values that eviction has chosen, and returns how many it
    /// deleted.
    pub(crate) async fn evict(self: &Rc<Self>, victims: &[Victim]) -> u64 {
        // Nothing is sent on this channel. Each delete holds a sender, so it closes when the last one has ended.
        let (under_way, mut all_ended) = mpsc::channel::<()>(1);
        let deletes =
            stream::iter(victims).map(|victim| self.delete_locally(victim)).buffer_unordered(READS_AT_ONCE);
        let mut deletes = deletes.ready_chunks(victims.len().max(1));
        let mut count = 0;
        while let Some(ready) = deletes.next().await {
            self.replicate_in_batches(ready.into_iter().flatten().map(|mut put| {
                let under_way = under_way.clone();
                put.client = Some(Requester::Callback(Box::new(move |_| drop(under_way))));
                count += 1;
                put
            }));
        }
        drop(under_way);
        all_ended.recv().await;
        count
    }

    /// Writes a victim's tombstone locally, and returns the put to replicate. `None` if the key has changed since it
    /// was chosen, or cannot be written now.
    async fn delete_locally(&self, Victim { name: key, seen, .. }: &Victim) -> Option<Box<ActivePut>> {
        let Seen::Record { record, copies } = seen else { return None };
        let replica = &self.owners.replica;
        let scoped = self.own_scope();
        let quorums = self.quorums_again(*copies, 0, scoped);
        let slots = self.slots(key, &quorums, false);
        if !slots.has(self.owners.peers.me) {
            return None; // Only an owner coordinates a strict delete.
        }
        let in_use = replica.in_use().begin(key);
        let lease = Lease::unlimited();
        let times = Times::new(TIMEOUT_MS, self.timeout_max, &lease);
        // A key that merges is read from a quorum first. `PERSIST` rewrites only its *head*, the part with its type and
        // expiry. So the context of a server that has missed that edit would still cover the elements, and would delete
        // them.
        if !record.parts().is_empty() {
            let quorums = &self.quorums_of(Numbers::default(), scoped).ok()?;
            let read = self
                .read_quorum(QuorumGet { key, quorums, is_sloppy: false, times, lease: &lease })
                .await
                .ok()?;
            if !record.includes(&read.record) {
                return None; // Another owner has a newer edit.
            }
        }
        replica.load_to_delete(RecordKind::QuorumKey, key).await.ok()?;
        if replica.newest_digest(key)? != EntryHash::of(key, record) {
            return None; // The key was written after it was chosen.
        }
        let request = PutRequest { put: self.delete_of(key, record, *copies), scoped, lease, times };
        self.write_checked(request, PutPlan { quorums, slots, hint_for: None }, in_use).ok()
    }

    fn delete_of(&self, key: &Bytes, record: &Record, n: u16) -> Put {
        let peers = &self.owners.peers;
        Put {
            ring: peers.ring.id(),
            key: key.clone(),
            body: PutBody::Tombstone,
            context: Some(Token(peers.endpoint.keys().contexts().encode(key, record.vv()))),
            n,
            w: 0,
            op: OpId { client: u64::from(peers.me.number()), sequence: self.owners.clock.now() },
            timeout_ms: TIMEOUT_MS,
            forwarded: false,
            durability: Durability::default(),
            // A tombstone with an expiry reads as an expired value, which readers ignore. A plain deletion would
            // instead show up as a sibling of a concurrent put.
            expires: Some(Expiry::At(self.owners.clock.now())),
            sloppy: false,
            written: Some(record.removal_time()),
        }
    }

    pub(super) fn own_scope(&self) -> Scoped {
        let peers = &self.owners.peers;
        Scoped { scope: Scope::Local, home: peers.ring.datacenter_of(peers.me) }
    }
}
