//! Which owners a request waits for, and which it asks on a ring with datacenters. [`dkvs_core::quorum::scope`] has the
//! rules.
//!
//! A request's *scope* names the datacenters in which it needs a quorum. The client's own datacenter is its *home*.

use std::net::SocketAddr;

use dkvs_core::quorum::scope::{Count, Numbers, Quorums, Scope, Scoped};
use dkvs_core::quorum::slots::Slots;
use dkvs_core::quorum::{Quorum, QuorumError};
use dkvs_core::ring::Ring;
use dkvs_core::ring::position::Partition;
use dkvs_core::ring::servers::ServerIndex;

use crate::error::Error;
use crate::routing::snapshot::{Chosen, Snapshot};

impl Snapshot {
    pub(crate) fn scoped(&self, chosen: Chosen) -> Scoped {
        Scoped { scope: chosen.scope.unwrap_or(self.scope), home: self.home.number() }
    }

    /// A request's quorums. Fails while the client has yet to [find its datacenter](super::home), which
    /// [`mod@super::follow`] then does.
    pub fn quorums(&self, chosen: Chosen) -> Result<Quorums, Error> {
        if self.home.is_undecided(&self.ring) {
            return Err(Error::Usage("the client has not found its datacenter yet".into()));
        }
        Ok(self.quorums_so_far(chosen)?)
    }

    /// Like [`Self::quorums`], but a client without a datacenter gets those of a substitute.
    fn quorums_so_far(&self, chosen @ Chosen { n, r, w, .. }: Chosen) -> Result<Quorums, QuorumError> {
        Quorums::of(&self.ring, self.scoped(chosen), Numbers { n, r, w }, self.defaults)
    }

    /// A request's quorum in the latest layout and the client's own datacenter, with the cluster's defaults filled in.
    pub fn quorum(&self, chosen: Chosen) -> Result<Quorum, QuorumError> {
        let quorums = self.quorums_so_far(chosen)?;
        let home = self.scoped(chosen).home_in(&self.ring);
        let is_home = |count: &Count| count.datacenter == self.ring.layouts()[count.layout].serving(home);
        let best = quorums.counts().iter().max_by_key(|count| (count.layout, is_home(count)));
        Ok(best.expect("a request has a count in each layout").quorum)
    }

    /// The owners in the request's scope, with those of both layouts first. Empty if N, R and W are impossible.
    pub(crate) fn owners_in_scope(&self, partition: Partition, chosen: Chosen) -> Vec<ServerIndex> {
        let owners = |quorums| Slots::of(&self.ring, partition, &quorums, None).owners().collect();
        self.quorums_so_far(chosen).map(owners).unwrap_or_default()
    }

    /// Sorts by distance. The client's own datacenter comes first, whatever was measured.
    pub(crate) fn nearest_first(&self, servers: &mut [ServerIndex]) {
        self.distances.nearest_first(servers);
        if self.ring.datacenters().len() > 1 {
            servers.sort_by_key(|&server| !self.is_at_home(server));
        }
    }

    /// Like [`Snapshot::candidates`], but for a ring with datacenters.
    pub(crate) fn scoped_candidates(
        &self,
        partition: Partition,
        chosen: Chosen,
        is_sloppy: bool,
        local: &[ServerIndex],
        overdue: &[SocketAddr],
    ) -> Vec<ServerIndex> {
        let ring = &*self.ring;
        let mut owners = self.owners_in_scope(partition, chosen);
        self.nearest_first(&mut owners);
        // Owners that are leaving the cluster come last, because they cannot finish their last puts as coordinators.
        owners.sort_by_key(|&owner| !ring.stays(owner));
        if let Some(at) = owners.iter().position(|owner| local.contains(owner))
            && !ring.is_changing()
        {
            owners[..=at].rotate_right(1);
        }
        // If all owners are slow, every other server is a candidate, because any of them can forward the request.
        let is_slow = owners.iter().all(|&owner| self.is_slow(owner, overdue));
        let others = ring.owners(
            partition,
            if is_slow { usize::MAX } else { (ring.copies() + 1).max(Ring::QUICK_OWNERS) },
        );
        let mut candidates = owners.clone();
        candidates.extend(others.iter().filter(|other| !owners.contains(other)));
        self.nearest_first(&mut candidates[owners.len()..]);
        self.slow_last(&mut candidates, overdue);
        if self.scoped(chosen).scope != Scope::Local {
            return candidates;
        }
        let is_far = |server: &ServerIndex| !self.is_at_home(*server) && !owners.contains(server);
        if !is_sloppy {
            // A far server could only forward the request to the same slow owners.
            candidates.sort_by_key(is_far);
        } else if let Some(far) = candidates.iter().position(is_far)
            && let Some(owner) = candidates.iter().position(|server| owners.contains(server))
            && far < owner
        {
            // If the first far server is silent, the link between the datacenters may be cut. So a suspected owner is
            // tried next, and not another far server.
            candidates[far + 1..=owner].rotate_right(1);
        }
        candidates
    }

    pub(crate) fn is_at_home(&self, server: ServerIndex) -> bool {
        self.ring.datacenter_of(server) == self.home.number()
    }
}
