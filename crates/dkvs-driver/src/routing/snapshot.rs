//! The cluster as a client knows it.
//!
//! Membership changes while a client runs, so the ring, the servers' addresses and the cluster's defaults are bundled
//! in a [`Snapshot`]. A newer view replaces it as a whole ([`mod@super::follow`]). Each attempt uses one snapshot
//! throughout, because a [`ServerIndex`] may mean another server in the next.
//!
//! A snapshot also ranks the servers. A *suspect* has recently failed to answer, and is asked last. An *overdue* server
//! is late with the answer to a call in flight, and is asked just before the suspects.

use std::collections::BTreeMap;
use std::net::SocketAddr;
use std::sync::Arc;
use std::time::Duration;

use dkvs_core::membership::view::View;
use dkvs_core::quorum::Quorum;
use dkvs_core::quorum::scope::{Count, Quorums, Scope, Scoped};
use dkvs_core::quorum::slots::Slots;
use dkvs_core::ring::position::Partition;
use dkvs_core::ring::servers::{ServerIndex, ServerName};
use dkvs_core::ring::{Ring, RingId};
use dkvs_metrics::{Gauge, Level};
use dkvs_net::{Addresses, STOP_NOTICE};
use dkvs_proto::message::admin::{RingReport, ScopedDefaults};
use dkvs_proto::message::client as wire;
use parking_lot::Mutex;
use tokio::time::Instant;

use crate::error::{Error, OwnerReport, StandIn, no_server};
use crate::routing::distance::Distances;
use crate::routing::home::Home;

/// How long a server that failed to answer is asked last.
const SUSPICION: Duration = Duration::from_secs(5);

/// How long a server with a stale view is asked last. It usually catches up within milliseconds.
const SUSPICION_BEHIND: Duration = Duration::from_millis(100);

/// N, R, W and scope as set by the request or the client's configuration. `None` means the cluster's default.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Hash)]
pub struct Chosen {
    /// The number of copies.
    pub n: Option<usize>,
    /// The read quorum.
    pub r: Option<usize>,
    /// The write quorum.
    pub w: Option<usize>,
    /// The datacenters that count.
    pub scope: Option<Scope>,
}

/// The fields of a request that are computed anew for each attempt.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct AttemptFields {
    /// The ring by which the client has chosen the server.
    pub ring: RingId,
    /// 0 means each layout's own default, as it does for `r` and `w`.
    pub n: u16,
    /// The read quorum.
    pub r: u16,
    /// The write quorum.
    pub w: u16,
    /// Whether stand-ins count.
    pub is_sloppy: bool,
    /// The time that is left.
    pub timeout_ms: u32,
    /// `None` without datacenters.
    pub scoped: Option<Scoped>,
}

/// A server's answer about its ring.
pub(crate) struct Reported {
    pub(crate) ring: RingReport,
    pub(crate) scoped: ScopedDefaults,
}

/// The cluster at one moment.
pub struct Snapshot {
    /// The servers and their partitions.
    pub ring: Arc<Ring>,
    /// The view, unless the caller supplied the ring. Its disks distinguish this cluster from any other.
    pub(crate) view: Option<View>,
    pub(crate) addresses: Addresses,
    /// The cluster's default quorum, if known.
    pub(crate) defaults: Option<Quorum>,
    /// The default scope.
    pub(crate) scope: Scope,
    pub(crate) home: Home,
    /// Whether requests are sloppy by default.
    pub(crate) is_sloppy: bool,
    /// Servers to ask last, and until when. Bounded by the size of the ring.
    suspects: Mutex<BTreeMap<ServerIndex, Instant>>,
    suspects_gauge: Gauge,
    /// For each server, when the last request that it answered was sent. Only pings and edits of keys that merge count.
    /// Suspecting a server removes its entry.
    answered: Mutex<BTreeMap<ServerIndex, Instant>>,
    pub(crate) distances: Arc<Distances>,
}

/// The last fetch of the ring that a refused operation triggered.
pub(crate) struct RingFetch {
    pub(crate) since: Instant,
    /// The server that refused the operation.
    pub(crate) server: ServerName,
    pub(crate) outcome: Outcome,
}

/// How a server's view compares with the client's.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Outcome {
    /// The client has adopted a newer view.
    Newer,
    /// Both have the same view.
    Same,
    /// The server's view is older, or could not be fetched.
    Behind,
    /// The server belongs to another cluster.
    Foreign,
}

impl Snapshot {
    /// Creates a snapshot. The addresses must be in the ring's order.
    pub(crate) fn new(ring: Ring, addresses: Addresses, defaults: Option<Quorum>) -> Self {
        let ring = match defaults {
            Some(defaults) => ring.with_copies(defaults.n()),
            None => ring,
        };
        let suspects_gauge = Gauge::new(ring.servers().len());
        Self {
            ring: Arc::new(ring),
            view: None,
            addresses,
            defaults,
            scope: Scope::default(),
            home: Home::default(),
            is_sloppy: false,
            suspects: Mutex::default(),
            suspects_gauge,
            answered: Mutex::default(),
            distances: Arc::default(),
        }
    }

    /// Builds a snapshot from a server's report. `ring` must be the ring of the report's view.
    pub(crate) fn from_report(
        ring: Ring,
        addresses: Addresses,
        Reported { ring: report, scoped }: &Reported,
    ) -> Self {
        let scoped = ring.has_datacenters().then_some(*scoped);
        let plain = [ring.copies(), report.r.into(), report.w.into()];
        let [n, r, w] = scoped.map_or(plain, |scoped| scoped.quorum.map(usize::from));
        let defaults = Quorum::new(n, r, w).ok();
        let scope = scoped.map_or_else(Scope::default, |scoped| scoped.scope);
        let view = View::try_from(&report.view).ok();
        let base = Self::new(ring, addresses, None);
        Self { view, defaults, scope, is_sloppy: report.sloppy, ..base }
    }

    /// The snapshot for a newer view. Remaining servers keep their addresses and distances, and suspects stay suspects.
    pub(crate) fn next(&self, ring: Ring, report: &Reported) -> Self {
        let before = self.ring.servers();
        let now = ring.servers();
        let addresses = self.addresses.follow(before, now);
        let still =
            |(server, until): (&ServerIndex, &Instant)| Some((now.position(&before[*server].name)?, *until));
        let suspects = self.suspects.lock().iter().filter_map(still).collect();
        let distances = Arc::new(self.distances.moved(|server| now.position(&before[server].name)));
        Self {
            suspects: Mutex::new(suspects),
            distances,
            home: self.home.clone(),
            ..Self::from_report(ring, addresses, report)
        }
    }

    /// The same cluster with other addresses, which are in the ring's order.
    pub(crate) fn at(&self, addresses: Addresses) -> Self {
        let ring = self.ring.clone();
        let view = self.view.clone();
        let suspects_gauge = Gauge::new(ring.servers().len());
        Self {
            ring,
            view,
            addresses,
            suspects: Mutex::default(),
            suspects_gauge,
            answered: Mutex::default(),
            distances: Arc::default(),
            home: self.home.clone(),
            ..*self
        }
    }

    /// The same cluster for a client with another home.
    pub(crate) fn with_home(&self, home: Home) -> Self {
        let suspects = Mutex::new(self.suspects.lock().clone());
        Self { home, suspects, distances: self.distances.clone(), ..self.at(self.addresses.clone()) }
    }

    // ---------------------------------------------------------------------------------------------- quorums

    /// A request's N in the latest layout.
    pub(crate) fn copies(&self, chosen: Chosen) -> usize {
        if self.ring.has_datacenters()
            && let Ok(quorum) = self.quorum(chosen)
        {
            return quorum.n();
        }
        chosen.n.unwrap_or(self.ring.copies())
    }

    /// Whether the ring came from a file, and no server has reported the cluster's default quorum yet.
    pub(crate) fn lacks_defaults(&self) -> bool {
        self.defaults.is_none() && self.ring.epoch() == 0 && self.ring.servers().len() > 1
    }

    /// Computes the fields for one attempt. An N, R or W that the caller left unset is sent as 0 if each layout or
    /// datacenter has to use its own default.
    pub(crate) fn attempt_fields(
        &self,
        chosen: Chosen,
        is_sloppy: bool,
        left: Duration,
    ) -> Result<AttemptFields, Error> {
        // The ring has fewer than 2^16 servers.
        let number = |number: usize| u16::try_from(number).unwrap_or(u16::MAX);
        let scoped = if self.ring.has_datacenters() { Some(self.scoped(chosen)) } else { None };
        let [n, r, w] = if scoped.is_some() || self.ring.is_changing() {
            self.quorums(chosen)?;
            [chosen.n, chosen.r, chosen.w].map(|chosen| chosen.map_or(0, number))
        } else {
            let quorum = self.quorum(chosen)?;
            [quorum.n(), quorum.r(), quorum.w()].map(number)
        };
        let timeout_ms = u32::try_from(left.as_millis()).unwrap_or(u32::MAX);
        Ok(AttemptFields { ring: self.ring.id(), n, r, w, is_sloppy, timeout_ms, scoped })
    }

    // ---------------------------------------------------------------------------------------------- servers

    /// Whether the ring has this server. An index from the network may be any number.
    pub fn knows(&self, server: ServerIndex) -> bool {
        self.ring.servers().get(server).is_some()
    }

    /// The name of a server of this ring.
    pub fn name(&self, server: ServerIndex) -> ServerName {
        self.ring.servers()[server].name.clone()
    }

    /// The names of those servers that this ring has.
    pub fn names(&self, mut servers: Vec<ServerIndex>) -> Vec<ServerName> {
        servers.retain(|&server| self.knows(server));
        servers.into_iter().map(|server| self.name(server)).collect()
    }

    /// The error if none of these servers has answered since `start`.
    pub fn unavailable(&self, reports: Vec<(ServerIndex, OwnerReport)>, start: Instant) -> Error {
        let named = reports.into_iter().map(|(server, report)| (self.name(server), report));
        Error::Unavailable(no_server(named.collect(), start))
    }

    /// Names the stand-ins in an answer, without those that this ring lacks.
    pub fn stand_ins(&self, stand_ins: Vec<wire::StandIn>) -> Vec<StandIn> {
        let named = |wire::StandIn { server, owner }| {
            if !self.knows(server) || !self.knows(owner) {
                return None;
            }
            Some(StandIn { server: self.name(server), owner: self.name(owner) })
        };
        stand_ins.into_iter().filter_map(named).collect()
    }

    /// A server's address, or why its name does not resolve.
    pub fn address_of(&self, server: ServerIndex) -> Result<SocketAddr, Arc<std::io::Error>> {
        self.addresses.current(server)
    }

    /// All servers: near ones first, and suspects last.
    pub fn best_first(&self) -> Vec<ServerIndex> {
        let mut servers: Vec<_> = self.ring.servers().indices().collect();
        self.nearest_first(&mut servers);
        self.suspects_last(&mut servers);
        servers
    }

    /// The candidate coordinators, best first: near owners before far ones, then other servers, and suspects last.
    /// During a membership change, owners in both layouts come first, then owners in the new one. At other times an
    /// owner among `local` comes first.
    pub(crate) fn candidates(
        &self,
        partition: Partition,
        n: usize,
        local: &[ServerIndex],
        overdue: &[SocketAddr],
    ) -> Vec<ServerIndex> {
        let first = self.ring.owners(partition, (n + 1).max(Ring::QUICK_OWNERS));
        // If the first servers are all slow, the whole preference list is used. The client may be able to reach only a
        // few servers, and any of them can forward its operations.
        let is_slow = |server: &ServerIndex| self.is_slow(*server, overdue);
        let ring = &*self.ring;
        let mut candidates =
            if first.iter().all(is_slow) { ring.preference_list(partition) } else { first }.to_vec();
        let owners = n.min(candidates.len());
        self.distances.nearest_first(&mut candidates[..owners]);
        if ring.is_changing() {
            let owners = ring.owners(partition, n);
            let old = ring.settled_owners(partition, n);
            candidates.sort_by_key(|server| (!owners.contains(server), !old.contains(server)));
        } else if let Some(at) = candidates.iter().take(n).position(|owner| local.contains(owner)) {
            candidates[..=at].rotate_right(1);
        }
        self.slow_last(&mut candidates, overdue);
        candidates
    }

    /// The fewest owners that form all `quorums`. Owners in both layouts come first: they count twice, and new owners
    /// may not have the key yet. `None` if too many owners have lost their disks, or are excluded by `without`.
    pub(crate) fn readers(
        &self,
        key: &[u8],
        quorums: &Quorums,
        overdue: &[SocketAddr],
        without: &[ServerIndex],
    ) -> Option<Vec<ServerIndex>> {
        let partition = Partition::of_key(key);
        let in_count =
            |count: &Count| (count.owners(&self.ring, partition).collect::<Vec<_>>(), count.quorum.r());
        let mut counts: Vec<_> = quorums.counts().iter().map(in_count).collect();
        let mut readers: Vec<_> = Slots::of(&self.ring, partition, quorums, None).owners().collect();
        readers.retain(|reader| !without.contains(reader));
        self.nearest_first(&mut readers);
        self.slow_last(&mut readers, overdue);
        // A reader is kept if it counts towards some quorum that still lacks readers.
        readers.retain(|reader| {
            let open = counts.iter_mut().filter(|(owners, needed)| *needed > 0 && owners.contains(reader));
            open.map(|(_, needed)| *needed -= 1).count() > 0
        });
        if counts.iter().all(|(_, needed)| *needed == 0) { Some(readers) } else { None }
    }

    /// Whether `server` coordinates writes in this partition itself. Other servers may forward them.
    pub(crate) fn coordinates(&self, server: ServerIndex, partition: Partition, chosen: Chosen) -> bool {
        if self.ring.has_datacenters() {
            return self.owners_in_scope(partition, chosen).contains(&server);
        }
        let n = self.copies(chosen);
        self.ring.layouts().iter().all(|layout| layout.owners(partition, n).any(|owner| owner == server))
    }

    /// Whether `server` owns the partition in some layout.
    pub(crate) fn is_owner(&self, server: ServerIndex, partition: Partition, chosen: Chosen) -> bool {
        if self.ring.has_datacenters() {
            return self.coordinates(server, partition, chosen);
        }
        let n = self.copies(chosen);
        self.ring.layouts().iter().any(|layout| layout.owners(partition, n).any(|owner| owner == server))
    }

    pub(crate) fn is_slow(&self, server: ServerIndex, overdue: &[SocketAddr]) -> bool {
        self.suspects.lock().contains_key(&server)
            || self.address_of(server).is_ok_and(|to| overdue.contains(&to))
    }

    /// Moves servers with overdue answers to the end, and suspects behind them.
    pub(crate) fn slow_last(&self, servers: &mut [ServerIndex], overdue: &[SocketAddr]) {
        if !overdue.is_empty() {
            servers
                .sort_by_cached_key(|&server| self.address_of(server).is_ok_and(|to| overdue.contains(&to)));
        }
        self.suspects_last(servers);
    }

    /// Moves the servers that have recently failed to the end.
    pub fn suspects_last(&self, servers: &mut [ServerIndex]) {
        let mut suspects = self.suspects.lock();
        if !suspects.is_empty() {
            let now = Instant::now();
            suspects.retain(|_, until| now < *until);
            servers.sort_by_key(|server| suspects.contains_key(server));
        }
    }

    /// Suspects a server that did not answer, and resolves its name again.
    pub fn suspect(&self, server: ServerIndex) {
        self.addresses.look_again(server);
        self.suspect_for(server, SUSPICION);
    }

    /// Briefly suspects a server whose view is stale.
    pub(crate) fn note_behind(&self, server: ServerIndex) {
        self.suspect_for(server, SUSPICION_BEHIND);
    }

    fn suspect_for(&self, server: ServerIndex, time: Duration) {
        self.answered.lock().remove(&server);
        let mut suspects = self.suspects.lock();
        suspects.insert(server, Instant::now() + time);
        self.suspects_gauge.set(suspects.len());
    }

    /// Clears the suspicion of a server that has answered.
    pub(crate) fn trust(&self, server: ServerIndex) {
        self.suspects.lock().remove(&server);
    }

    /// Records the answer to an edit or a ping. A server keeps answering for `STOP_NOTICE` after such a request
    /// arrives. The arrival time is unknown here, so the earlier time `sent` is used.
    pub(crate) fn note_answered(&self, server: ServerIndex, sent: Instant) {
        self.answered.lock().entry(server).and_modify(|at| *at = sent.max(*at)).or_insert(sent);
    }

    /// Whether the server has answered within `STOP_NOTICE`. If so, it cannot have shut down cleanly since.
    pub(crate) fn has_answered_lately(&self, server: ServerIndex) -> bool {
        self.answered.lock().get(&server).is_some_and(|at| at.elapsed() < STOP_NOTICE)
    }

    pub(crate) fn suspects_level(&self) -> Level {
        self.suspects_gauge.level("suspects")
    }

    /// Resolves the name of a server again, after it did not answer.
    pub(crate) fn look_again(&self, server: ServerIndex) {
        self.addresses.look_again(server);
    }
}
