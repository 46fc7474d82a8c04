//! The cluster as a client knows it.
//!
//! Servers come and go while a client runs. So the ring, the servers' addresses and the cluster's defaults are
//! in one [`Snapshot`], which never changes. A newer view brings a new one ([`mod@crate::follow`]). Each attempt of
//! an operation uses one snapshot from its beginning to its end: a [`ServerIndex`] means another server in the
//! next.

use std::collections::BTreeMap;
use std::net::SocketAddr;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::Duration;

use dkvs_core::quorum::route::RouteReply;
use dkvs_core::quorum::slots::Slots;
use dkvs_core::quorum::{Quorum, QuorumError};
use dkvs_core::ring::placement;
use dkvs_core::ring::position::Partition;
use dkvs_core::ring::servers::{ServerIndex, ServerName};
use dkvs_core::ring::{Placed, Ring, RingId};
use dkvs_metrics::{Gauge, Level};
use dkvs_net::Addresses;
use dkvs_proto::message::Refusal;
use dkvs_proto::message::admin::RingReport;
use dkvs_proto::message::client::{self as wire, Failure, OwnerAnswer, QuorumMissed};
use tokio::time::Instant;

use crate::context::Context;
use crate::error::{Error, OwnerReport, QuorumKind, QuorumReport, StandIn, in_words};

/// For this time after a silence, the client asks that server last.
const SUSPICION: Duration = Duration::from_secs(5);

/// The same for a server that has not heard of the latest view yet. Usually it hears of it within milliseconds.
const SUSPICION_BEHIND: Duration = Duration::from_millis(100);

/// The numbers that the caller has chosen, in the request or in the client's configuration.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) struct Chosen {
    pub(crate) n: Option<usize>,
    pub(crate) r: Option<usize>,
    pub(crate) w: Option<usize>,
}

/// The parts of a request that each attempt has for itself.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Terms {
    pub(crate) ring: RingId,
    /// 0 stands for the number of each layout. So it does for `r` and `w`.
    pub(crate) n: u16,
    pub(crate) r: u16,
    pub(crate) w: u16,
    pub(crate) is_sloppy: bool,
    pub(crate) timeout_ms: u32,
}

/// The cluster at one moment.
pub(crate) struct Snapshot {
    pub(crate) ring: Arc<Ring>,
    /// Counts the views. 0 if the ring was given to the client.
    pub(crate) epoch: u64,
    addresses: Addresses,
    /// The cluster's quorum, if a server has told it.
    defaults: Option<Quorum>,
    /// Whether other servers may stand in for owners where a request does not say.
    pub(crate) is_sloppy: bool,
    /// Servers to ask last, and for how long. There are at most as many as in the ring.
    suspects: Mutex<BTreeMap<ServerIndex, Instant>>,
    suspects_gauge: Gauge,
}

/// The last question for the ring that an operation has caused.
pub(crate) struct Asked {
    pub(crate) since: Instant,
    /// The server that had refused the operation.
    pub(crate) server: ServerName,
    pub(crate) outcome: Outcome,
}

/// The meaning of an answer to a question for the ring.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Outcome {
    /// The client has a newer view now.
    Newer,
    /// The client's view is as new as the server's.
    Same,
    /// The server's view is older, or it does not tell.
    Behind,
    /// The server belongs to another cluster.
    Foreign,
}

impl Snapshot {
    /// The addresses are in the ring's order.
    pub(crate) fn new(ring: Ring, addresses: Addresses, defaults: Option<Quorum>) -> Self {
        let ring = match defaults {
            Some(defaults) => ring.with_copies(defaults.n()),
            None => ring,
        };
        let suspects_gauge = Gauge::new(ring.servers().len());
        let suspects = Mutex::default();
        Self {
            epoch: ring.epoch(),
            ring: Arc::new(ring),
            addresses,
            defaults,
            is_sloppy: false,
            suspects,
            suspects_gauge,
        }
    }

    /// The cluster as a server describes it. `ring` is that of the view in the report.
    pub(crate) fn told(ring: Ring, addresses: Addresses, report: &RingReport) -> Self {
        let defaults = Quorum::new(ring.copies(), report.r.into(), report.w.into()).ok();
        let (epoch, is_sloppy) = (report.view.epoch, report.sloppy);
        let suspects_gauge = Gauge::new(ring.servers().len());
        let suspects = Mutex::default();
        Self { ring: Arc::new(ring), epoch, addresses, defaults, is_sloppy, suspects, suspects_gauge }
    }

    /// The cluster after this one. Servers that are still there keep their addresses, and stay suspect.
    pub(crate) fn next(&self, ring: Ring, report: &RingReport) -> Self {
        let (before, now) = (self.ring.servers(), ring.servers());
        let addresses = self.addresses.follow(before, now);
        let still =
            |(server, until): (&ServerIndex, &Instant)| Some((now.position(&before[*server].name)?, *until));
        let suspects = self.suspects().iter().filter_map(still).collect();
        Self { suspects: Mutex::new(suspects), ..Self::told(ring, addresses, report) }
    }

    // ---------------------------------------------------------------------------------------------- quorums

    /// Copies of the key of a request, in the latest layout.
    pub(crate) fn copies(&self, chosen: Chosen) -> usize {
        chosen.n.unwrap_or(self.ring.copies())
    }

    /// The quorum of a request in the latest layout. Missing numbers get the cluster's.
    pub(crate) fn quorum(&self, chosen: Chosen) -> Result<Quorum, QuorumError> {
        let servers = self.ring.layouts().last().map_or(0, Placed::servers);
        let (n, Chosen { r, w, .. }) = (self.copies(chosen), chosen);
        let defaults = self.defaults_for(n);
        let (r, w) = (r.or(defaults.map(Quorum::r)), w.or(defaults.map(Quorum::w)));
        Quorum::with_defaults(servers, Some(n), r, w)
    }

    /// Whether the client has its ring from a file, and no server has told it the cluster's quorum yet.
    pub(crate) fn lacks_defaults(&self) -> bool {
        self.defaults.is_none() && self.epoch == 0 && self.ring.servers().len() > 1
    }

    /// The cluster's quorum fits only the cluster's number of copies.
    fn defaults_for(&self, n: usize) -> Option<Quorum> {
        self.defaults.filter(|defaults| defaults.n() == n)
    }

    /// The quorums of a read while two layouts are in force, one for each. The cluster has told its R for the
    /// new layout only. In the old one a majority may be more.
    pub(crate) fn read_quorums(&self, chosen: Chosen) -> Result<Vec<Quorum>, QuorumError> {
        let defaults = self.defaults_for(self.copies(chosen));
        let Chosen { n, r, w } = chosen;
        let r_min = defaults.filter(|_| r.is_none()).map_or(1, Quorum::r);
        let at_least =
            |quorum: Quorum| Quorum::new(quorum.n(), quorum.r().max(r_min.min(quorum.n())), quorum.w());
        placement::quorums(&self.ring, n, r, w)?.into_iter().map(at_least).collect()
    }

    /// The terms of an attempt. While two layouts are in force, each uses its own numbers where the caller has
    /// chosen none.
    pub(crate) fn terms(
        &self,
        chosen: Chosen,
        is_sloppy: bool,
        left: Duration,
    ) -> Result<Terms, QuorumError> {
        // The ring has less than 2^16 servers.
        let number = |number: usize| u16::try_from(number).unwrap_or(u16::MAX);
        let [n, r, w] = if self.ring.is_changing() {
            placement::quorums(&self.ring, chosen.n, chosen.r, chosen.w)?;
            [chosen.n, chosen.r, chosen.w].map(|chosen| chosen.map_or(0, number))
        } else {
            let quorum = self.quorum(chosen)?;
            [quorum.n(), quorum.r(), quorum.w()].map(number)
        };
        let timeout_ms = u32::try_from(left.as_millis()).unwrap_or(u32::MAX);
        Ok(Terms { ring: self.ring.id(), n, r, w, is_sloppy, timeout_ms })
    }

    // ---------------------------------------------------------------------------------------------- servers

    /// Whether the ring has this server. An index from the network may be any number.
    pub(crate) fn knows(&self, server: ServerIndex) -> bool {
        self.ring.servers().get(server).is_some()
    }

    pub(crate) fn name(&self, server: ServerIndex) -> ServerName {
        self.ring.servers()[server].name.clone()
    }

    pub(crate) fn names(&self, mut servers: Vec<ServerIndex>) -> Vec<ServerName> {
        servers.retain(|&server| self.knows(server));
        servers.into_iter().map(|server| self.name(server)).collect()
    }

    pub(crate) fn stand_ins(&self, stand_ins: Vec<wire::StandIn>) -> Vec<StandIn> {
        let named = |wire::StandIn { server, owner }| {
            let is_known = self.knows(server) && self.knows(owner);
            is_known.then(|| StandIn { server: self.name(server), owner: self.name(owner) })
        };
        stand_ins.into_iter().filter_map(named).collect()
    }

    pub(crate) fn address_of(&self, server: ServerIndex) -> Result<SocketAddr, Arc<std::io::Error>> {
        self.addresses.current(server)
    }

    /// The servers that may coordinate an operation, best first: owners before others, and lately silent ones
    /// last. While two layouts are in force, owners in both come first, then those in the new one.
    pub(crate) fn candidates(&self, key: &[u8], n: usize, overdue: &[SocketAddr]) -> Vec<ServerIndex> {
        let ring = &*self.ring;
        let partition = Partition::of_key(key);
        let mut candidates = ring.preference_list(partition).to_vec();
        if ring.is_changing() {
            let (owners, old) = (ring.owners(partition, n), ring.settled_owners(partition, n));
            candidates.sort_by_key(|server| (!owners.contains(server), !old.contains(server)));
        }
        self.slow_last(&mut candidates, overdue);
        candidates
    }

    /// The fewest owners that make a read quorum in each of two layouts. Owners in both come first, because they
    /// count twice, and because others may not have the key yet. `None` if too many owners have lost their disks.
    pub(crate) fn readers(
        &self,
        key: &[u8],
        chosen: Chosen,
        overdue: &[SocketAddr],
    ) -> Result<Option<Vec<ServerIndex>>, QuorumError> {
        let (partition, quorums) = (Partition::of_key(key), self.read_quorums(chosen)?);
        let in_layout = |(layout, quorum): (&Placed, &Quorum)| {
            (layout.owners(partition, quorum.n()).collect::<Vec<_>>(), quorum.r())
        };
        let mut layouts: Vec<_> = self.ring.layouts().iter().zip(&quorums).map(in_layout).collect();
        let mut readers: Vec<_> = Slots::on(&self.ring, partition, &quorums, None).owners().collect();
        self.slow_last(&mut readers, overdue);
        readers.retain(|reader| {
            let counts = layouts.iter_mut().filter(|(owners, needed)| *needed > 0 && owners.contains(reader));
            counts.map(|(_, needed)| *needed -= 1).count() > 0
        });
        Ok(layouts.iter().all(|(_, needed)| *needed == 0).then_some(readers))
    }

    /// Whether a server coordinates a write of this key itself. Others may pass it on.
    pub(crate) fn coordinates(&self, server: ServerIndex, key: &[u8], n: usize) -> bool {
        let partition = Partition::of_key(key);
        self.ring.layouts().iter().all(|layout| layout.owners(partition, n).any(|owner| owner == server))
    }

    /// Moves servers with overdue answers to the end, and lately silent ones behind them.
    pub(crate) fn slow_last(&self, servers: &mut [ServerIndex], overdue: &[SocketAddr]) {
        if !overdue.is_empty() {
            servers
                .sort_by_cached_key(|&server| self.address_of(server).is_ok_and(|to| overdue.contains(&to)));
        }
        self.suspects_last(servers);
    }

    /// Moves lately silent servers to the end.
    pub(crate) fn suspects_last(&self, servers: &mut [ServerIndex]) {
        let mut suspects = self.suspects();
        if !suspects.is_empty() {
            let now = Instant::now();
            suspects.retain(|_, until| now < *until);
            servers.sort_by_key(|server| suspects.contains_key(server));
        }
    }

    /// The server was silent.
    pub(crate) fn suspect(&self, server: ServerIndex) {
        self.addresses.look_again(server);
        self.suspect_for(server, SUSPICION);
    }

    /// The server has not heard of this view yet.
    pub(crate) fn is_behind(&self, server: ServerIndex) {
        self.suspect_for(server, SUSPICION_BEHIND);
    }

    fn suspect_for(&self, server: ServerIndex, time: Duration) {
        let mut suspects = self.suspects();
        suspects.insert(server, Instant::now() + time);
        self.suspects_gauge.set(suspects.len());
    }

    /// The server works.
    pub(crate) fn trust(&self, server: ServerIndex) {
        self.suspects().remove(&server);
    }

    fn suspects(&self) -> MutexGuard<'_, BTreeMap<ServerIndex, Instant>> {
        self.suspects.lock().unwrap_or_else(PoisonError::into_inner)
    }

    pub(crate) fn suspects_level(&self) -> Level {
        self.suspects_gauge.level("suspects")
    }

    /// Looks up the address of a server that did not answer.
    pub(crate) fn look_again(&self, server: ServerIndex) {
        self.addresses.look_again(server);
    }

    // --------------------------------------------------------------------------------------------- failures

    /// Translates a coordinator's failure: its meaning for the operation, and the error to return if no other
    /// server succeeds.
    pub(crate) fn failed(
        &self,
        server: ServerIndex,
        kind: QuorumKind,
        failure: Failure,
    ) -> (RouteReply, Error) {
        let refusal = match failure {
            Failure::Quorum(missed) => return (RouteReply::Coordinated, self.missed(kind, missed)),
            Failure::Refused(refusal) => refusal,
        };
        let refused = |refusal| Error::Refused { server: self.name(server), reason: in_words(refusal) };
        if refusal == Refusal::AnotherServer {
            self.addresses.look_again(server);
        }
        match refusal {
            Refusal::Overloaded
            | Refusal::Stopping
            | Refusal::NotOwner
            | Refusal::AnotherServer
            | Refusal::Storage(_)
            | Refusal::DiskFull { .. }
            | Refusal::Damaged => (RouteReply::Unable, refused(&refusal)),
            Refusal::BadContext | Refusal::TooLong { .. } | Refusal::Invalid(_) => {
                (RouteReply::Refused, refused(&refusal))
            }
            Refusal::WrongRing { ring } => {
                let (theirs, ours) = (ring.to_string(), self.ring.id().to_string());
                (RouteReply::Refused, Error::WrongRing { server: self.name(server), theirs, ours })
            }
            Refusal::TooManySiblings { siblings, siblings_max, context } => {
                let (server, context) = (self.name(server), Context(context.0));
                (RouteReply::Refused, Error::TooManySiblings { server, siblings, siblings_max, context })
            }
        }
    }

    fn missed(&self, kind: QuorumKind, missed: QuorumMissed) -> Error {
        let owner = |(server, answer): (ServerIndex, OwnerAnswer)| {
            let report = match answer {
                OwnerAnswer::Ok => OwnerReport::Ok,
                OwnerAnswer::TimedOut => OwnerReport::TimedOut,
                OwnerAnswer::Refused(refusal) => OwnerReport::Failed(in_words(&refusal)),
                OwnerAnswer::NoStream { port } => OwnerReport::NoStream { port },
                OwnerAnswer::Closed => OwnerReport::Closed,
            };
            (self.name(server), report)
        };
        let report = QuorumReport {
            kind,
            needed: missed.needed.into(),
            owners: missed.owners.into_iter().filter(|(server, _)| self.knows(*server)).map(owner).collect(),
            waited: Duration::from_millis(missed.waited_ms.into()),
            stand_ins: self.stand_ins(missed.stand_ins),
        };
        if kind == QuorumKind::Write { Error::Unknown(report) } else { Error::Unavailable(report) }
    }
}
