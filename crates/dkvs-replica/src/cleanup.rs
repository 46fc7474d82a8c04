//! Removes copies that this server no longer owns after a membership change.
//!
//! The new owners received all data before the change ended. Extra copies that a request asked for, beyond N, stay.
//!
//! Invariant: nothing is removed while two layouts are in force.

use std::rc::Rc;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use dkvs_core::ring::servers::ServerIndex;
use dkvs_core::ring::{Ring, placement};
use tokio::time::sleep;

use crate::kind::RecordKind;
use crate::replica::runs::visit::Pacing;
use crate::replica::{Replica, ReplicaError};

/// The pause between the pages of the scan, which leaves the disk to client requests.
const PAGE_PAUSE: Duration = Duration::from_millis(5);

const RETRY: Duration = Duration::from_secs(5);

/// Makes one pass over the partitions that `me` does not own. The ring must have a single layout.
pub async fn run(replica: Rc<Replica>, ring: Arc<Ring>, me: ServerIndex) {
    let others = placement::partitions_of_others(&ring, me);
    let remove = |kind, key: &Bytes| {
        let is_holder = |copies: u16| ring.holders(key, copies.into()).any(|holder| holder == me);
        replica.remove_copy(kind, key, is_holder)
    };
    let one_page = async |kind: RecordKind, after: &Bytes| {
        if after.is_empty() {
            // The scan sees the previous ring's writes only once they are committed.
            replica.all_done(false).await?;
        }
        let page = replica.keys_in(kind, &others, after).await?;
        let keys = Vec::from_iter(page.keys.into_iter().map(|(key, _)| key));
        replica.visit_run(kind, &keys, Pacing::KeepUp(None), &|index| remove(kind, &keys[index])).await?;
        Ok::<_, ReplicaError>(page.end)
    };
    for kind in RecordKind::ALL {
        let mut next = Some(Bytes::new());
        while let Some(after) = &next {
            match one_page(kind, after).await {
                Ok(end) => next = end,
                Err(error) => {
                    tracing::debug!(%error, "cannot remove copies of other owners now");
                    sleep(RETRY).await;
                }
            }
            sleep(PAGE_PAUSE).await;
        }
    }
}
