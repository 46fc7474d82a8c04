//! Removes copies that this server does not own any more, after a change of servers.
//!
//! All that the old owners held has been copied to the new ones before the change ended. Copies that a request has
//! asked for, beyond the cluster's number, stay.
//!
//! Invariant: nothing is removed while two layouts are in force.

use std::rc::Rc;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use dkvs_core::ring::Ring;
use dkvs_core::ring::placement;
use dkvs_core::ring::servers::ServerIndex;
use dkvs_storage::Store;
use futures::future::try_join_all;
use tokio::time::sleep;

use crate::replica::{Replica, ReplicaError};

/// Pause between pages, for requests that need the disk.
const PAGE_PAUSE: Duration = Duration::from_millis(5);

/// Pause before another attempt after an error.
const RETRY: Duration = Duration::from_secs(5);

/// Looks once at all partitions that `me` does not own. The ring has one layout.
pub async fn run<T: Store>(replica: Rc<Replica<T>>, ring: Arc<Ring>, me: ServerIndex) {
    let others = placement::partitions_of_others(&ring, me);
    let leave = async |key: &Bytes| {
        replica.load(key).await?;
        replica.leave(key, |copies| ring.owners_of_key(key, copies.into()).contains(&me))
    };
    let one_page = async |after: &Bytes| {
        let page = replica.keys_in(&others, after).await?;
        try_join_all(page.keys.iter().map(|(key, _)| leave(key))).await?;
        Ok::<_, ReplicaError>(page.end)
    };
    let mut next = Some(Bytes::new());
    while let Some(after) = &next {
        match one_page(after).await {
            Ok(end) => next = end,
            Err(error) => {
                tracing::debug!(%error, "cannot remove copies of other owners now");
                sleep(RETRY).await;
            }
        }
        sleep(PAGE_PAUSE).await;
    }
}
