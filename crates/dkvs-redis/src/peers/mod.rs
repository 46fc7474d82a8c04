//! The front ends of the other servers: which are up, where clients reach them, and the messages on their way to them.
//!
//! Each server has an [`Outbox`]. The set of them follows the ring.

mod outbox;

pub(crate) mod inbox;

pub(crate) mod drain;

use std::collections::BTreeMap;
use std::sync::{Arc, Mutex};

use dkvs::ServerName;
use dkvs_proto::message::front_end::{FrontEndAnswer, FrontEndAsk, Published};
use futures::future::join_all;
use tokio_util::sync::{CancellationToken, DropGuard};

use self::inbox::Inbox;
use self::outbox::Outbox;
pub(crate) use self::outbox::Peer;
use crate::address::Address;
use crate::cluster::Cluster;
use crate::failure::Failure;
use crate::lock;
use crate::peers::drain::{Reason, is_unfit};
use crate::pubsub::Subscriptions;

pub(crate) struct Peers {
    cluster: Arc<dyn Cluster>,
    /// Told when a front end goes down.
    subscriptions: Arc<Subscriptions>,
    /// Knows the health of this front end's own server.
    inbox: Inbox,
    /// The guard ends the outbox's task.
    outboxes: Mutex<BTreeMap<ServerName, (Arc<Outbox>, DropGuard)>>,
}

impl Peers {
    pub(crate) fn new(
        cluster: Arc<dyn Cluster>,
        subscriptions: Arc<Subscriptions>,
        inbox: Inbox,
    ) -> Arc<Self> {
        Arc::new(Self { cluster, subscriptions, inbox, outboxes: Mutex::default() })
    }

    /// Fails while a server may be too old for pub/sub.
    pub(crate) async fn check_protocol(&self) -> Result<(), Failure> {
        if !self.cluster.has_registers() {
            self.cluster.await_protocol().await.map_err(|error| {
                Failure::new(format!("TRYAGAIN pub/sub begins together with atomic keys: {error}"))
            })?;
        }
        Ok(())
    }

    /// Opens and closes outboxes to match the client's ring, and returns them.
    pub(crate) fn follow_ring(self: &Arc<Self>) -> Vec<Arc<Outbox>> {
        let remote = if self.cluster.has_registers() { self.cluster.remote_servers().0 } else { Vec::new() };
        let mut left = Vec::new();
        lock(&self.outboxes).retain(|name, (outbox, _)| {
            let stays = remote.contains(name);
            left.extend((!stays).then(|| outbox.peer()).filter(Peer::takes_clients));
            stays
        });
        left.iter().filter_map(|peer| peer.address.as_ref()).for_each(|address| self.went_down(address));
        let mut outboxes = lock(&self.outboxes);
        let open = |name: &ServerName| {
            let outbox = Arc::new(Outbox::new(name.clone()));
            let closed = CancellationToken::new();
            let peers = Arc::downgrade(self);
            let went_down =
                move |address| peers.upgrade().into_iter().for_each(|peers| peers.went_down(&address));
            let sending = outbox.clone().run(self.cluster.clone(), went_down);
            tokio::spawn(closed.clone().run_until_cancelled_owned(sending));
            (outbox, closed.drop_guard())
        };
        remote.into_iter().map(|name| outboxes.entry(name).or_insert_with_key(open).0.clone()).collect()
    }

    /// Queues a message for all servers. The result is the number of its receivers on those that are up.
    pub(crate) fn publish(
        self: &Arc<Self>,
        message: &Published,
    ) -> Result<impl Future<Output = usize> + use<>, Failure> {
        let outboxes = self.follow_ring();
        if outboxes.iter().any(|outbox| outbox.is_full() && outbox.peer().is_up()) {
            return Err(Failure::fixed("TRYAGAIN messages come faster than another server takes them"));
        }
        let counts = join_all(outboxes.iter().filter_map(|outbox| outbox.push(message.clone())));
        Ok(async { counts.await.into_iter().map(|count| count.unwrap_or(0) as usize).sum() })
    }

    /// The answers of the servers that are up.
    pub(crate) async fn ask_all(self: &Arc<Self>, ask: &FrontEndAsk) -> Vec<FrontEndAnswer> {
        let outboxes = self.follow_ring();
        let up = outboxes.iter().filter(|outbox| outbox.peer().is_up());
        let answers =
            join_all(up.map(|outbox| self.cluster.ask_front_end(&outbox.server, ask.clone()))).await;
        answers.into_iter().flatten().collect()
    }

    pub(crate) fn all(self: &Arc<Self>) -> Vec<Peer> {
        self.follow_ring().iter().map(|outbox| outbox.peer()).collect()
    }

    /// Why clients would be better off at another server.
    pub(crate) fn drain_reason(self: &Arc<Self>) -> Option<Reason> {
        Reason::of(self.inbox.health(), &self.all(), self.cluster.remote_servers().1)
    }

    /// Some clients follow any sentinel that tells of a failover, so one that does not want them must stay silent.
    fn went_down(self: &Arc<Self>, address: &Address) {
        if self.drain_reason().is_none() && !is_unfit(self.inbox.health()) {
            self.subscriptions.tell_failover(address);
        }
    }
}
