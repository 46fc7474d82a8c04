//! Asks the owners of a bundle how much of it a front end has to evict. An owner answers with a *goal*: a size to
//! shrink to, and the last expiry that may be evicted.

use std::time::Duration;

use dkvs_core::eviction::EvictionGoal;
use dkvs_net::join::join_all;
use dkvs_proto::message::admin::{AdminAnswer, AdminRequest};
use tokio::time::timeout;

use crate::driver::Driver;

impl Driver {
    /// Fetches the eviction goals of a bundle's owners. Skips owners that have no goal, or do not answer within
    /// `time_max`. Needs the role admin.
    pub async fn eviction_goals(&self, db: u8, time_max: Duration) -> Vec<EvictionGoal> {
        let snapshot = &self.snapshot();
        if !snapshot.ring.features().has_met() {
            return Vec::new();
        }
        let ask = |owner| async move {
            let asking = self.ask_admin(snapshot, owner, AdminRequest::EvictionGoal(db));
            let answer = timeout(time_max, asking).await;
            if let Ok(Ok(AdminAnswer::EvictionGoal(goal))) = answer { goal } else { None }
        };
        join_all(self.bundle_owners(db).into_iter().map(ask)).await.into_iter().flatten().collect()
    }
}
