//! Answers clients' *direct* reads, which need no coordinator, and their ranges from this server's own copies. The
//! caller has checked role and ring.

use std::rc::Rc;
use std::time::Duration;

use bytes::Bytes;
use dkvs_net::Reach;
use dkvs_proto::limits::LONG_COPY_LEN_MAX;
use dkvs_proto::message::Refusal;
use dkvs_proto::message::client::{ClientAnswer, Failure, OwnCopy, Read, ReadMany};
use dkvs_proto::message::range::ReadRange;
use dkvs_replica::Stored;
use dkvs_replica::client_view::own_copy;
use futures::future::join_all;
use tokio::time::timeout;

use crate::dispatch::Dispatcher;
use crate::requests::client_reply::ClientReply;
use crate::requests::key::check_key;

/// How long a batch read waits for keys that miss the cache, and how many such keys it loads.
const LOAD_TIME_MAX: Duration = Duration::from_millis(10);
const LOADS_MAX: usize = 512;

impl Dispatcher {
    pub(in crate::dispatch) fn read(self: &Rc<Self>, read: Read, reply: ClientReply) {
        if let Some(stored) = self.owners.replica.committed_now(&read.key) {
            return reply.send(self.copy(&read, &stored));
        }
        let dispatcher = self.clone();
        self.spawn_unboxed(async move {
            match dispatcher.fetch_on_ring(&read.key).await {
                Ok(stored) => reply.send(dispatcher.copy(&read, &stored)),
                Err(refusal) => reply.refuse(refusal),
            }
        });
    }

    /// Reads a batch of keys. Each key missing from the reply costs the client another round trip, so the batch waits
    /// for cache misses as long as loads are quick.
    pub(in crate::dispatch) fn read_many(self: &Rc<Self>, read: ReadMany, reply: ClientReply) {
        let copies = self.copies(&read, reply.reach());
        let replica = &self.owners.replica;
        let left_out = read.keys.iter().zip(&copies).filter(|(_, copy)| copy.is_none()).map(|(key, _)| key);
        let missed = left_out.filter(|key| check_key(key).is_ok() && !replica.is_at_hand(key));
        let missed: Vec<Bytes> = missed.take(LOADS_MAX).cloned().collect();
        if missed.is_empty() || !replica.loads_quickly() {
            return reply.send(ClientAnswer::Copies(copies));
        }
        let dispatcher = self.clone();
        self.spawn_unboxed(async move {
            // A key whose load fails or is late is left out again.
            let loads = missed.iter().map(|key| dispatcher.owners.replica.load(key));
            let _ = timeout(LOAD_TIME_MAX, join_all(loads)).await;
            let answer = match dispatcher.owners.peers.check() {
                Ok(()) => ClientAnswer::Copies(dispatcher.copies(&read, reply.reach())),
                Err(refusal) => ClientAnswer::Failed(Failure::Refused(refusal)),
            };
            reply.send(answer);
        });
    }

    pub(in crate::dispatch) fn range(&self, range: ReadRange, reply: ClientReply) {
        let owners = self.owners.clone();
        self.answer_client(reply, async move {
            let read = owners.replica.range(range).await.map_err(Refusal::from);
            // Check the ring again: if it changed during the read, this server may have removed its copies.
            owners.peers.check().and(read).map(ClientAnswer::Range)
        });
    }

    fn copy(&self, Read { key, with_values, .. }: &Read, stored: &Stored) -> ClientAnswer {
        if stored.is_incomplete() {
            return ClientAnswer::Failed(Failure::Refused(Refusal::Damaged));
        }
        let contexts = self.owners.peers.endpoint.keys().contexts();
        let now = if stored.has_expiry() { self.owners.clock.now() } else { 0 };
        ClientAnswer::Copy(own_copy(key, stored, *with_values, now, &contexts))
    }

    /// Reads a batch from memory. A key that is not cached yields `None`. Over a network, the reply ends where a
    /// datagram is full. A longer copy is sent only as the first of a reply, and then alone, so that no short copy
    /// waits for it.
    fn copies(&self, ReadMany { keys, with_values, .. }: &ReadMany, reach: Reach) -> Vec<Option<OwnCopy>> {
        let now = self.owners.clock.now();
        let len_max = self.owners.peers.endpoint.batch_capacity().bytes;
        let mut copies = Vec::with_capacity(keys.len());
        let mut len = 0;
        let contexts = self.owners.peers.endpoint.keys().contexts();
        for (key, stored) in keys.iter().zip(self.owners.replica.all_committed_at_hand(keys)) {
            let stored = stored.or_else(|| self.owners.replica.committed_now(key));
            let stored = stored.filter(|stored| check_key(key).is_ok() && !stored.is_incomplete());
            let copy = stored.map(|stored| own_copy(key, &stored, *with_values, now, &contexts));
            let copy = copy.filter(|copy| copy.len_max() <= LONG_COPY_LEN_MAX);
            len += copy.as_ref().map_or(1, OwnCopy::len_max);
            let fits = match reach {
                Reach::Datagram => len <= len_max,
                Reach::Link => len <= len_max || copies.is_empty(),
                Reach::Process => true,
            };
            if !fits {
                break;
            }
            copies.push(copy);
        }
        copies
    }
}
