//! The front ends of the other servers: which are up, where clients reach them, and the messages on their way to them.
//!
//! Each other server has an [`Outbox`], which queues the pub/sub messages for it, and *probes* whether its front end is
//! up. The set of outboxes follows the ring.

mod outbox;

pub(crate) mod probes;

mod questions;

mod interest;

mod carrier;

pub(crate) mod older;

pub(crate) mod answers;

pub(crate) mod drain;

pub(crate) mod held_up;

use std::collections::BTreeMap;
use std::sync::atomic::Ordering;
use std::sync::{Arc, OnceLock};
use std::time::Duration;

use dkvs::{Client, Ring, ServerName};
use dkvs_core::membership::neighbors::are_neighbors;
use dkvs_net::pacer::Pacer;
use dkvs_proto::message::channels::{ChannelAsk, Post, Standing};
use dkvs_proto::message::front_end::{FrontEndAnswer, FrontEndAsk, Topic};
use dkvs_transaction::failure::{Failure, FailureKind};
use dkvs_transaction::machine;
use futures::future::join_all;
use parking_lot::Mutex;
use tokio::runtime::Handle;
use tokio::time::{Instant, sleep, timeout};
use tokio_util::sync::{CancellationToken, DropGuard};

use self::held_up::HeldUp;
pub(crate) use self::outbox::Peer;
use self::outbox::{Outbox, Reach, Way};
use crate::address::Address;
use crate::inbox::Inbox;
use crate::peers::drain::Reason;
use crate::pubsub::{Subscriptions, millis};

/// A subscription is confirmed after this time, even if a server that seems up has not acknowledged it.
const ANNOUNCE_MAX: Duration = Duration::from_secs(2);

/// How often a waiting publisher checks the outboxes.
const BACKLOG_PAUSE: Duration = Duration::from_millis(10);

/// How long a front end that stops tries to deliver what waits in its outboxes.
const FAREWELL_MAX: Duration = Duration::from_secs(1);

/// The changes of [held-up](held_up) databases within this time share one notice.
const NOTICE_PAUSE: Duration = Duration::from_millis(20);

pub(crate) struct Peers {
    pub(crate) held_up: Arc<HeldUp>,
    pub(crate) cluster: Client,
    /// The local subscriptions, through which Sentinel clients are notified when a front end goes down.
    subscriptions: Arc<Subscriptions>,
    /// Knows the health of this front end's own server.
    inbox: Inbox,
    outboxes: Mutex<Outboxes>,
    /// The server through which the others reach this front end.
    own_name: OnceLock<String>,
    /// Runs the outboxes.
    runtime: Handle,
    pacer: Arc<Pacer>,
    started: Instant,
}

#[derive(Default)]
struct Outboxes {
    /// The ring from which the outboxes were built.
    ring: Option<Arc<Ring>>,
    /// Each server's outbox, with a guard that ends its task.
    by_name: BTreeMap<ServerName, (Arc<Outbox>, DropGuard)>,
    /// The outboxes in the order of the servers, starting after this front end's own.
    in_order: Arc<[Arc<Outbox>]>,
    by_distance: Arc<ByDistance>,
}

#[derive(Default)]
struct ByDistance {
    near: Vec<Arc<Outbox>>,
    /// The outboxes of other datacenters, by datacenter number.
    far: BTreeMap<u8, Vec<Arc<Outbox>>>,
}

impl ByDistance {
    /// The outboxes that a message on this channel needs.
    fn ways(&self, topic: &Topic) -> Vec<(&Arc<Outbox>, Way)> {
        let now = Instant::now();
        self.ways_to(|outbox| outbox.interest.lock().may_want(topic, now))
    }

    fn ways_to(&self, may_want: impl Fn(&Outbox) -> bool) -> Vec<(&Arc<Outbox>, Way)> {
        let near = self.near.iter().filter(|outbox| may_want(outbox));
        let far = self.far.values().flat_map(|there| carrier::ways(there, &may_want));
        near.map(|outbox| (outbox, Way::Direct)).chain(far).collect()
    }
}

/// Why a front end does not know the name of its own server. Without that name it cannot use [`interest`], by which
/// front ends learn which topics the others have subscribers for.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Nameless {
    /// No server of the ring leads to this front end, or the servers have not met.
    Unreachable,
    /// A server of this process has not answered.
    Unknown,
}

impl Peers {
    pub(crate) fn new(cluster: Client, subscriptions: Arc<Subscriptions>, inbox: Inbox) -> Arc<Self> {
        Arc::new(Self {
            held_up: HeldUp::new(machine::random()),
            cluster,
            subscriptions,
            inbox,
            outboxes: Mutex::default(),
            own_name: OnceLock::new(),
            runtime: Handle::current(),
            pacer: Arc::default(),
            started: Instant::now(),
        })
    }

    /// Fails until the servers have met.
    pub(crate) async fn check_protocol(&self) -> Result<(), Failure> {
        if !self.cluster.has_registers() {
            self.cluster.driver().await_protocol().await.map_err(|error| {
                Failure::new(
                    FailureKind::Unavailable,
                    format!("TRYAGAIN pub/sub begins together with registers: {error}"),
                )
            })?;
        }
        Ok(())
    }

    /// Opens and closes outboxes to match the client's ring, and returns them.
    pub(crate) fn follow_ring(self: &Arc<Self>) -> Arc<[Arc<Outbox>]> {
        let mut outboxes = self.outboxes.lock();
        let ring = self.cluster.ring();
        if outboxes.ring.as_ref().is_some_and(|known| Arc::ptr_eq(known, &ring)) {
            return outboxes.in_order.clone();
        }
        let is_first = outboxes.in_order.is_empty();
        let mut remote =
            if self.cluster.has_registers() { self.cluster.driver().remote_servers() } else { Vec::new() };
        let own = self.cluster.driver().own_servers();
        // The servers after this one come first, so that each index is a distance along the list.
        remote.sort_by_key(|name| Some(name) < own.first());
        let mut left = std::mem::take(&mut outboxes.by_name);
        let count = remote.len() + 1;
        let keep_or_open = |(index, name): (usize, ServerName)| {
            let (outbox, guard) = left.remove(&name).unwrap_or_else(|| self.open(&name));
            outbox.is_neighbor.store(are_neighbors(0, index, count), Ordering::Relaxed);
            outboxes.by_name.insert(name, (outbox.clone(), guard));
            outbox
        };
        let in_order: Arc<[_]> = (1..).zip(remote).map(keep_or_open).collect();
        // Without its own name this front end could not announce its topics. The new ring may reveal the name.
        if self.own_name.get().is_none() {
            for outbox in in_order.iter() {
                outbox.tell_anew();
            }
        }
        outboxes.by_distance = Arc::new(self.sort_by_distance(&ring, &in_order));
        outboxes.ring = Some(ring);
        outboxes.in_order = in_order.clone();
        drop(outboxes);
        if is_first {
            probes::of_interval(&in_order, 0, false);
        }
        // The remaining outboxes belong to servers that have left the ring.
        for (outbox, _) in left.into_values() {
            let peer = outbox.peer();
            outbox.close();
            outbox.note_end(self, Duration::ZERO);
            if let Some(address) = &peer.address
                && peer.takes_clients()
            {
                self.note_down(address);
            }
        }
        in_order
    }

    fn sort_by_distance(&self, ring: &Ring, outboxes: &[Arc<Outbox>]) -> ByDistance {
        let home = self.cluster.datacenter().and_then(|name| ring.datacenter_named(&name));
        let mut sorted = ByDistance::default();
        for outbox in outboxes {
            let datacenter =
                ring.servers().position(&outbox.server).and_then(|server| ring.datacenter_of(server));
            let far = if home.is_some() && datacenter != home { datacenter } else { None };
            outbox.set_far(far.is_some());
            far.map_or(&mut sorted.near, |far| sorted.far.entry(far).or_default()).push(outbox.clone());
        }
        sorted
    }

    fn by_distance(self: &Arc<Self>) -> Arc<ByDistance> {
        self.follow_ring();
        self.outboxes.lock().by_distance.clone()
    }

    /// Makes the outboxes of all front ends in another datacenter request their topics again. `carrier` is the server
    /// that forwards messages within that datacenter.
    fn doubt_interest(self: &Arc<Self>, carrier: &ServerName) {
        let by_distance = self.by_distance();
        let there =
            by_distance.far.values().find(|there| there.iter().any(|outbox| outbox.server == *carrier));
        for outbox in there.into_iter().flatten() {
            outbox.doubt_interest();
        }
    }

    fn open(self: &Arc<Self>, server: &ServerName) -> (Arc<Outbox>, DropGuard) {
        let outbox = Arc::new(Outbox::new(server.clone(), self.pacer.clone()));
        let closed = CancellationToken::new();
        let calling = outbox.clone().run(self.cluster.clone(), Arc::downgrade(self));
        self.runtime.spawn(closed.clone().run_until_cancelled_owned(calling));
        (outbox, closed.drop_guard())
    }

    /// Requests the probes that are due. All servers are probed while Sentinel clients listen here for failovers,
    /// because any server may be their master.
    pub(crate) fn probe(self: &Arc<Self>, interval: u64) {
        probes::of_interval(&self.follow_ring(), interval, self.subscriptions.has_failover_listeners());
    }

    /// Probes the front ends that the round robin has not reached yet, so that their addresses are soon known.
    pub(crate) fn discover(self: &Arc<Self>) {
        self.follow_ring()
            .iter()
            .filter(|outbox| outbox.probe_requested().is_none())
            .for_each(|outbox| outbox.queue_probe());
    }

    fn probe_after_change(self: &Arc<Self>, is_up: bool) {
        probes::after_change(&self.follow_ring(), is_up);
    }

    /// Waits until the other front ends no longer filter out messages for any current subscription, such as the
    /// new ones of `client`.
    pub(crate) async fn announce(self: &Arc<Self>, client: u64) {
        let outboxes = self.follow_ring();
        let version = self.subscriptions.version();
        let _ = timeout(ANNOUNCE_MAX, join_all(outboxes.iter().map(|outbox| outbox.announce(version)))).await;
        outboxes.iter().for_each(|outbox| outbox.note_confirmation(client, version));
    }

    /// Answers a request for this front end's topics. `None` if they are too many, or if the front end of `server`
    /// could not be notified of new ones.
    fn tell_interest(self: &Arc<Self>, server: &str) -> Option<Vec<Topic>> {
        let outbox = self.outbox(server)?;
        if !self.cluster.ring().features().has_met() {
            return None;
        }
        // The answer is recorded first, so that a subscription on another thread is either in the answer or announced.
        outbox.told.lock().answer(self.subscriptions.version(), Instant::now());
        self.subscriptions.all_topics()
    }

    fn outbox(self: &Arc<Self>, server: &str) -> Option<Arc<Outbox>> {
        let server: ServerName = server.parse().ok()?;
        self.follow_ring().iter().find(|outbox| outbox.server == server).cloned()
    }

    /// Like [`Self::own_name`], without the reason.
    pub(crate) async fn reachable_name(&self) -> Option<String> {
        self.own_name().await.ok()
    }

    /// The name of the server through which the others reach this front end. It is found by sending an empty request to
    /// each server of this process.
    async fn own_name(&self) -> Result<String, Nameless> {
        if let Some(name) = self.own_name.get() {
            return Ok(name.clone());
        }
        if !self.cluster.ring().features().has_met() {
            return Err(Nameless::Unreachable);
        }
        for server in self.cluster.driver().own_servers() {
            let answer =
                self.cluster.driver().ask_front_end(&server, FrontEndAsk::Subscribers(Vec::new())).await;
            if answer.ok_or(Nameless::Unknown)? != FrontEndAnswer::Absent {
                return Ok(self.own_name.get_or_init(|| server.to_string()).clone());
            }
        }
        Err(Nameless::Unreachable)
    }

    /// Fails if a message on this channel would be lost at a full outbox.
    pub(crate) fn check_outboxes(self: &Arc<Self>, topic: &Topic) -> Result<(), Failure> {
        if self.by_distance().ways(topic).iter().any(|(outbox, _)| outbox.is_full() && outbox.peer().is_up())
        {
            return Err(Failure::of(
                FailureKind::NoSpace,
                "OOM too many messages wait for another server, so this one was not published: send it again",
            ));
        }
        Ok(())
    }

    /// Sends a post to the subscribers of all servers at once. The future only counts its receivers on those that are
    /// up.
    pub(crate) fn publish(self: &Arc<Self>, post: Post) -> impl Future<Output = usize> + use<> {
        let now = Instant::now();
        let may_want = |outbox: &Outbox| outbox.interest.lock().may_want_post(&post, now);
        let elsewhere = count(&mut self.by_distance().ways_to(may_want).into_iter(), &post);
        let here = self.subscriptions.deliver(post);
        async move { here + elsewhere.await }
    }

    /// The request in a form that all servers of the cluster know.
    pub(crate) fn in_protocol(&self, ask: ChannelAsk) -> FrontEndAsk {
        older::in_protocol(self.cluster.ring().features(), ask)
    }

    /// Answers the front end of `server`, which doubts this one.
    fn standing(self: &Arc<Self>, server: &str) -> Standing {
        let has_gaps = self.outbox(server).is_some_and(|outbox| outbox.has_gaps());
        Standing { age_ms: millis(self.started.elapsed()), has_gaps }
    }

    /// Doubts all other front ends after each pause of this one in which their requests may have timed out. Never
    /// returns.
    pub(crate) async fn doubt_after_pauses(self: Arc<Self>) {
        let period = self.cluster.timeout() / 2;
        loop {
            let began = Instant::now();
            sleep(period).await;
            if began.elapsed() >= period + period / 2 {
                self.follow_ring().iter().for_each(|outbox| outbox.doubt(began));
            }
        }
    }

    /// Delivers what waits in the outboxes before this front end stops, and tells each other one that nothing is lost.
    pub(crate) async fn say_farewell(self: &Arc<Self>) {
        let outboxes = self.follow_ring();
        let _ =
            timeout(FAREWELL_MAX, join_all(outboxes.iter().map(|outbox| self.say_farewell_to(outbox)))).await;
    }

    async fn say_farewell_to(&self, outbox: &Outbox) {
        while !outbox.is_settled() && outbox.peer().reach != Reach::Stopped {
            if !outbox.peer().is_up() {
                outbox.request_probe();
            }
            sleep(BACKLOG_PAUSE).await;
        }
        if outbox.peer().is_up()
            && let Ok(own) = self.own_name().await
        {
            let farewell = self.in_protocol(ChannelAsk::Farewell(own));
            self.cluster.driver().ask_front_end(&outbox.server, farewell).await;
        }
    }

    /// Waits while the outbox of a server that may want this topic is backed up, so that a burst slows its publishers
    /// down.
    pub(crate) async fn wait_for_outboxes(self: &Arc<Self>, topic: &Topic) {
        while self.by_distance().ways(topic).iter().any(|(outbox, _)| outbox.is_backed_up()) {
            sleep(BACKLOG_PAUSE).await;
        }
    }

    /// Tells the other front ends which databases are [held up](held_up) here. Never returns.
    pub(crate) async fn announce_held_up(self: Arc<Self>) {
        loop {
            let notice = FrontEndAsk::HeldUp(self.held_up.next_notice().await);
            // A frozen server must not delay the next notice to the others.
            let peers = self.clone();
            tokio::spawn(async move { peers.ask_each(&notice).await });
            sleep(NOTICE_PAUSE).await;
        }
    }

    pub(crate) fn all(self: &Arc<Self>) -> Vec<Peer> {
        self.follow_ring().iter().map(|outbox| outbox.peer()).collect()
    }

    /// The other servers that are up, those of this datacenter first.
    pub(crate) fn servers_up(self: &Arc<Self>) -> Vec<ServerName> {
        let by_distance = self.by_distance();
        let all = by_distance.near.iter().chain(by_distance.far.values().flatten());
        all.filter(|outbox| outbox.peer().is_up()).map(|outbox| outbox.server.clone()).collect()
    }

    /// What is known of the front end of another server, if that takes clients.
    pub(crate) fn taking_clients(&self, server: &ServerName) -> Option<Peer> {
        Some(self.outboxes.lock().by_name.get(server)?.0.peer()).filter(Peer::takes_clients)
    }

    /// The first of these servers whose front end takes clients, unless this front end comes before it. In doubt it
    /// does, so several front ends may think so for a moment.
    pub(crate) fn first_among<'a>(
        self: &Arc<Self>,
        servers: impl Iterator<Item = &'a ServerName>,
    ) -> Option<ServerName> {
        self.follow_ring();
        let own = self.cluster.driver().own_servers();
        let outboxes = self.outboxes.lock();
        let mut unprobed = None;
        // The others reach this front end only through the first server of its process, so only that one counts.
        for server in servers.take_while(|server| own.first() != Some(server)) {
            let Some((outbox, _)) = outboxes.by_name.get(server) else { continue };
            if outbox.peer().takes_clients() {
                return Some(server.clone());
            }
            unprobed = unprobed.or(outbox.probe_requested().is_none().then_some(outbox));
        }
        // In a large cluster, the round robin of probes may take minutes to get there.
        if let Some(outbox) = unprobed {
            outbox.queue_probe();
        }
        None
    }

    /// The reason to send clients to another server, if there is one.
    pub(crate) fn drain_reason(self: &Arc<Self>) -> Option<Reason> {
        let outboxes = self.follow_ring();
        let peers: Vec<_> = outboxes.iter().map(|outbox| (&outbox.server, outbox.peer())).collect();
        Reason::of(self.inbox.health(), &self.cluster.ring(), &peers)
    }

    /// Announces a failover from `address` to Sentinel clients. Some clients switch to any sentinel that announces one.
    /// So a front end stays silent if it is sending its own clients away, or its server is not ready.
    fn note_down(self: &Arc<Self>, address: &Address) {
        if self.drain_reason().is_none() && self.inbox.health().is_ready() {
            self.subscriptions.tell_failover(address);
        }
    }
}

fn number(count: usize) -> u32 {
    u32::try_from(count).unwrap_or(u32::MAX)
}

/// Queues a post in these outboxes. The result is the number of its receivers.
fn count(
    ways: &mut dyn Iterator<Item = (&Arc<Outbox>, Way)>,
    post: &Post,
) -> impl Future<Output = usize> + use<> {
    let counts = join_all(ways.filter_map(|(outbox, way)| outbox.push(post.clone(), way)));
    async { counts.await.into_iter().map(|count| count.unwrap_or(0) as usize).sum() }
}
