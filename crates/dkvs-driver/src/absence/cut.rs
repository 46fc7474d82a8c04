//! Tells whether a process is *cut off*: the servers that it does not hear have the quorums of most keys.
//!
//! It cannot know whether those servers are down instead. Only its own datacenter counts. With few copies there, the
//! others hold hardly any quorum by themselves. So a process is also cut off if it hears none of them, and most
//! servers of the cluster are silent.

use std::sync::Arc;

use dkvs_core::ring::Ring;
use dkvs_core::ring::position::Partition;
use dkvs_core::ring::servers::ServerIndex;
use dkvs_metrics::Source;

use super::{ABSENCE_MIN, Contact};
use crate::driver::Driver;

/// The check samples one partition of the ring in this many.
const SAMPLE_STRIDE: usize = 128;

/// The share of keys whose quorums must be unreachable. It is above half, because if half of the servers fail, clients
/// have no better place than the other half.
const MOST_PERCENT: usize = 60;

impl Driver {
    /// Notes that this process runs, and whether this driver and the process's `servers` hear the others.
    ///
    /// Call it in each [`CHECK_INTERVAL`](super::CHECK_INTERVAL), on a thread that does nothing else. A late call
    /// counts as a pause, and a front end that is merely busy must not have one.
    pub fn check_absence(&self, servers: &[Arc<dyn Source>]) {
        self.absences().note(self.contact(servers));
    }

    fn contact(&self, servers: &[Arc<dyn Source>]) -> Contact {
        let snapshot = self.snapshot();
        let ring = &snapshot.ring;
        let local = self.local_servers(&snapshot);
        if local.len() == ring.servers().len() {
            return Contact::Alone;
        }
        let mut unheard = self.endpoint().overdue(ABSENCE_MIN + self.endpoint().farthest());
        unheard.extend(servers.iter().flat_map(|server| server.silent_peers(ABSENCE_MIN)));
        let is_near = |server: ServerIndex| local.first().is_none_or(|&own| !ring.is_far(server, own));
        let is_unheard = |server| snapshot.address_of(server).is_ok_and(|address| unheard.contains(&address));
        let others = ring.servers().indices().filter(|server| !local.contains(server));
        let (mut silent, heard): (Vec<_>, Vec<_>) = others.partition(|&server| is_unheard(server));
        let is_outnumbered = 2 * silent.len() > ring.servers().len();
        silent.retain(|&server| is_near(server));
        let is_isolated = is_outnumbered && !heard.into_iter().any(is_near);
        if is_isolated || have_most_quorums(ring, &silent) { Contact::CutOff } else { Contact::Reaches }
    }
}

/// Whether these servers of one datacenter hold a majority of its copies for most keys. Counting servers is not enough:
/// a machine with many servers may hold only one copy of each key.
#[must_use]
pub fn have_most_quorums(ring: &Ring, servers: &[ServerIndex]) -> bool {
    let Some(&first) = servers.first() else { return false };
    let has_majority = |&partition: &Partition| {
        let mut owners = ring.all_holders(partition, 0);
        owners.retain(|&owner| !ring.is_far(owner, first));
        2 * owners.iter().filter(|owner| servers.contains(owner)).count() > owners.len()
    };
    let sample = (0..=u16::MAX).step_by(SAMPLE_STRIDE).map(Partition::new);
    100 * sample.clone().filter(has_majority).count() > MOST_PERCENT * sample.count()
}
