//! [Rollback detection](crate::membership::rollback_detection) across datacenters. A *far* server is in another
//! datacenter.
//!
//! Each disk has a *GC count*, the number of tombstone GC cycles that it took part in. Peers store that count, so a
//! disk with a lower one was rolled back. But a datacenter cannot vouch for itself, because all its disks may have been
//! restored together. So at startup a server also requests its count from a far server, its *witness*. Until it has the
//! reply, it serves its own datacenter but exchanges no records with the others.
//!
//! A datacenter's disks may also have been emptied together, and then look like those of a new cluster. So a server
//! that has no data and no view serves no requests until it has received a view from every other datacenter.

use std::collections::BTreeMap;
use std::time::Duration;

use dkvs_net::join::join_all_local;
use futures::future::select_ok;
use tokio::time::{Instant, sleep_until};

use super::witness::{Counter, check_own_disk, highest_seen};
use crate::membership::Membership;

/// The least time between two attempts.
const PAUSE: Duration = Duration::from_millis(100);

/// How many servers of another datacenter are asked at once. One reply is enough.
const WITNESSES: usize = 3;

/// Waits until this server can rule out being an emptied member of an existing cluster, or has received that cluster's
/// view.
pub(crate) async fn await_far_views(membership: &Membership) {
    let peers = &membership.owners.peers;
    // A server with a decided view or with data was not emptied.
    if peers.ring.epoch() > 0 || membership.entries() > 0 {
        return;
    }
    let mut datacenters: BTreeMap<&str, Vec<_>> = BTreeMap::new();
    for server in peers.successors() {
        if let Some(datacenter) = peers.far_datacenter(server) {
            datacenters.entry(datacenter).or_default().push(server);
        }
    }
    let await_view = async |mut servers: Vec<_>| loop {
        let began = Instant::now();
        // `meet` exchanges views with a server, and returns `None` if that does not reply. Wait for all replies,
        // because the first server to answer may have an empty disk too.
        let replies =
            join_all_local(servers.iter().take(WITNESSES).map(|&server| membership.meet(server))).await;
        if replies.iter().any(Option::is_some) {
            return;
        }
        servers.rotate_left(1);
        sleep_until(began + PAUSE).await;
    };
    peers.far.views_awaited_since.set(Some(Instant::now()));
    join_all_local(datacenters.into_values().map(&await_view)).await;
    peers.far.views_awaited_since.set(None);
}

/// Asks far servers for this disk's GC count until one answers. Returns false if that count is above the disk's own,
/// which means that the disk was rolled back.
pub(crate) async fn verify_disk(membership: &Membership) -> bool {
    let peers = &membership.owners.peers;
    // Only the servers of the old layout, which is the first in `layouts()`, are witnesses. A server that is joining
    // may not have the counts yet.
    let is_witness = |&server: &_| peers.is_far(server) && peers.ring.layouts()[0].has(server);
    let mut far: Vec<_> = peers.successors().filter(is_witness).collect();
    // A disk may have been too full to store an id. Such a disk has never taken part in GC.
    let Ok((disk, own)) = membership.views.own_count().await else { return true };
    while !far.is_empty() {
        let began = Instant::now();
        let ask = |server| {
            Box::pin(async move {
                check_own_disk(peers, server).await?;
                highest_seen(peers, server, Counter::GcCycles, disk).await
            })
        };
        if let Ok((count, _)) = select_ok(peers.by_liveness(&far).into_iter().take(WITNESSES).map(ask)).await
        {
            return count <= own;
        }
        far.rotate_left(1);
        sleep_until(began + PAUSE).await;
    }
    true
}
