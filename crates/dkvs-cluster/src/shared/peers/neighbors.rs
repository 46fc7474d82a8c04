//! Schedules a server's periodic calls to its peers, called *visits*. A few fixed peers, its
//! [neighbors](dkvs_core::membership::neighbors), are visited often, and the others round robin.

use std::collections::BTreeSet;
use std::time::Duration;

use dkvs_core::membership::neighbors::{are_neighbors, intervals_per_lap};
use dkvs_core::ring::Ring;
use dkvs_core::ring::placement;
use dkvs_core::ring::servers::ServerIndex;
use dkvs_replica::RecordKind;
use tokio::sync::SemaphorePermit;

use super::Peers;

/// How many peers other than neighbors are called concurrently by work that needs all servers. The limit matters
/// because all servers may start at the same moment.
pub(super) const VISITS_MAX: usize = 8;

/// The length of one *interval* of the round robin, in ping intervals. A few peers are visited in each. Anti-entropy
/// has the same default, so all visits to a peer share one handshake.
pub(crate) const ROUND_ROBIN_PINGS: u32 = 10;

/// The neighbors of a server.
pub(super) fn of(ring: &Ring, server: ServerIndex) -> BTreeSet<ServerIndex> {
    let members: Vec<_> = placement::members(ring).collect();
    let own = members.partition_point(|&member| member < server);
    let positions = (0..members.len()).filter(|&position| are_neighbors(own, position, members.len()));
    positions.map(|position| members[position]).filter(|&member| member != server).collect()
}

impl Peers {
    pub(crate) fn neighbors(&self) -> impl Iterator<Item = ServerIndex> {
        self.neighbors.iter().copied()
    }

    pub(crate) fn is_neighbor(&self, server: ServerIndex) -> bool {
        self.neighbors.contains(&server)
    }

    /// The other servers, starting after this one in the list, so that different servers do not all call the same peer
    /// first.
    pub(crate) fn successors(&self) -> impl Iterator<Item = ServerIndex> {
        self.others().filter(|&other| other > self.me).chain(self.others().filter(|&other| other < self.me))
    }

    pub(crate) fn shares_host(&self, server: ServerIndex) -> bool {
        self.name(server).host() == self.name(self.me).host()
    }

    /// The intervals that it takes to visit all peers.
    pub(crate) fn intervals_per_lap(&self) -> u32 {
        intervals_per_lap(self.ring.servers().len() - 1)
    }

    /// Whether there are too many peers to visit all in each interval.
    pub(crate) fn is_large(&self) -> bool {
        self.intervals_per_lap() > 1
    }

    /// Whether this server may call all others in the interval with this number.
    pub(crate) fn has_time_slot(&self, interval: u32) -> bool {
        interval % self.intervals_per_lap() == u32::from(self.me.number()) % self.intervals_per_lap()
    }

    /// The time until the round robin next visits a peer, if it visits a few in each `interval`.
    pub(crate) fn until_visit(&self, server: ServerIndex, interval: Duration) -> Duration {
        if !self.is_large() {
            return interval;
        }
        let period = (interval * self.intervals_per_lap()).as_millis().max(1);
        let phase = period * u128::from(self.positions_ahead(server)) / self.ring.servers().len() as u128;
        let left = period - (self.now().as_millis() + period - phase) % period;
        Duration::from_millis(u64::try_from(left).unwrap_or(u64::MAX))
    }

    /// How many positions a peer lies ahead of this server in the list, which wraps around.
    pub(crate) fn positions_ahead(&self, server: ServerIndex) -> u32 {
        let servers = u32::try_from(self.ring.servers().len()).expect("servers are counted in 16 bits");
        (u32::from(server.number()) + servers - u32::from(self.me.number())) % servers
    }

    /// Scales a pause for a peer: unchanged for a neighbor, and growing with the cluster's size for the others.
    pub(crate) fn stretched(&self, server: ServerIndex, pause: Duration) -> Duration {
        if self.is_neighbor(server) { pause } else { pause * self.intervals_per_lap() }
    }

    /// Waits until work that needs all servers may call `server`. Returns one of the `VISITS_MAX` permits, which
    /// neighbors do not need.
    pub(crate) async fn visit(&self, server: ServerIndex) -> Option<SemaphorePermit<'_>> {
        if self.is_neighbor(server) {
            return None;
        }
        let permit = self.visits.acquire().await.ok();
        self.pace(server).await;
        permit
    }

    /// Waits until a background call to this peer may begin. A small cluster needs no pacing, because its few servers
    /// cannot overload each other.
    pub(crate) async fn pace(&self, server: ServerIndex) {
        if self.is_large() && !self.is_neighbor(server) {
            self.pacer.wait().await;
        }
    }

    /// In a large cluster, skips the anti-entropy passes at startup with all peers but the neighbors. A new disk needs
    /// none: it is in a new cluster, or a membership change fills it.
    pub(crate) fn skip_first_passes(&self) {
        for work in self
            .others()
            .filter(|&server| self.is_large() && !self.is_neighbor(server))
            .map(|server| self.work(server))
        {
            for kind in RecordKind::ALL {
                work.anti_entropy[kind].is_done.set(true);
            }
        }
    }

    /// Whether the membership change needs an exchange with this peer.
    pub(crate) fn is_partner(&self, server: ServerIndex) -> bool {
        self.partners.contains(&server)
    }
}
