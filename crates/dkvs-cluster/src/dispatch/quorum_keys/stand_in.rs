//! Sloppy quorums: accepts a record in place of an owner, and stores it as a hint.

use std::net::SocketAddr;
use std::rc::Rc;

use bytes::Bytes;
use dkvs_core::ring::servers::ServerIndex;
use dkvs_net::{Lease, Responder};
use dkvs_proto::message::Refusal;
use dkvs_proto::message::replica::Entry;
use dkvs_replica::{Target, WriteOptions};

use crate::dispatch::Dispatcher;
use crate::requests::key::check_key;
use crate::shared::owners::{Merging, Owners};

impl Dispatcher {
    pub(in crate::dispatch) fn merge_hint(
        self: &Rc<Self>,
        address: SocketAddr,
        Entry { key, record }: Entry,
        owner: ServerIndex,
        options: WriteOptions,
        lease: Lease,
        reply: Responder,
    ) {
        let dispatcher = self.clone();
        self.spawn(async move {
            let merged = dispatcher.stand_in(address, &key, &record, owner, options, &lease).await;
            dispatcher.merged(merged, None, reply);
        });
    }

    async fn stand_in(
        &self,
        address: SocketAddr,
        key: &Bytes,
        record: &Bytes,
        owner: ServerIndex,
        options: WriteOptions,
        lease: &Lease,
    ) -> Merging {
        let target = self.check_stand_in(key, owner)?;
        let record = self.owners.received(address, record)?;
        let Owners { peers, replica, .. } = &*self.owners;
        replica.load_hints(Some(target), key).await?;
        peers.check()?;
        let merged = replica.stand_in(target, key, &record, options, lease)?;
        // Weak, because the replica keeps the closure.
        let peers = Rc::downgrade(peers);
        replica.after(merged.commit, move |_| {
            if let Some(peers) = peers.upgrade() {
                peers.work(owner).hinted_handoff.notify_one();
            }
        });
        Ok(merged)
    }

    fn check_stand_in(&self, key: &[u8], owner: ServerIndex) -> Result<Target, Refusal> {
        check_key(key)?;
        let peers = &self.owners.peers;
        if owner == peers.me || owner.as_usize() >= peers.ring.servers().len() {
            return Err(Refusal::invalid("there is no other server of this number to stand in for"));
        }
        Ok(peers.target(owner))
    }
}
