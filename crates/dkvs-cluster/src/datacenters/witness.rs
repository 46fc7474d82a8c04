//! [Rollback detection](crate::rollback_detection) across datacenters.
//!
//! A datacenter cannot vouch for itself, because all its disks may have been restored together. So a started server
//! asks a far one for its disk's GC count too. Meanwhile it serves its own datacenter, and lets no record cross.

use std::time::Duration;

use dkvs_proto::message::replica::{Ask, ReplicaAnswer};
use futures::future::select_ok;
use tokio::time::{Instant, sleep_until};

use crate::membership::Membership;

const ANSWER_MAX: Duration = Duration::from_secs(1);

/// The least time between two attempts.
const PAUSE: Duration = Duration::from_millis(100);

/// Far servers that are asked at once. Any one of them decides.
const WITNESSES: usize = 3;

/// Returns once a far server has answered: false if it knows that the disk was rolled back.
pub(crate) async fn is_latest(membership: &Membership) -> bool {
    let peers = &membership.owners.peers;
    // A server that is joining may not have the counts yet.
    let is_witness = |&server: &_| peers.is_far(server) && peers.ring.layouts()[0].has(server);
    let mut far: Vec<_> = peers.successors().filter(is_witness).collect();
    // A full disk may have no id yet. Then it has never taken part in GC.
    let Ok((disk, own)) = membership.views.own_count().await else { return true };
    while !far.is_empty() {
        let began = Instant::now();
        let ask = |server| {
            Box::pin(async move {
                // Only a server on its own disk answers the ping.
                peers.ask(server, Ask::Ping, began + ANSWER_MAX).await.map_err(drop)?;
                match peers.ask(server, Ask::CountOf(disk), Instant::now() + ANSWER_MAX).await {
                    Ok(ReplicaAnswer::Count { count, .. }) => Ok(count),
                    Ok(_) | Err(_) => Err(()),
                }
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
