//! `/v2/activity`: the slowest commands and the busiest keys of the cluster.
//!
//! Owners do not see the reads that this front end serves from its cache. So it counts the keys of its requests itself.

use std::cell::RefCell;
use std::sync::Arc;
use std::time::Duration;

use axum::Json;
use axum::extract::State;
use dkvs_driver::admin::activity::{KeySpace, counted_key};
use dkvs_json::activity_json;
use dkvs_metrics::busy_keys::{KeyUse, Sampler};
use serde_json::Value;

use crate::FrontEnd;

/// A server that does not answer within this time is reported as missing.
const ANSWER_TIME_MAX: Duration = Duration::from_secs(1);

thread_local! {
    static SAMPLER: RefCell<Sampler> = RefCell::new(Sampler::new(0));
}

pub(crate) async fn activity(State(front_end): State<Arc<FrontEnd>>) -> Json<Value> {
    Json(activity_json(&front_end.client.driver().activity(ANSWER_TIME_MAX).await))
}

impl FrontEnd {
    /// Counts a request for a plain key, or for the name of an item.
    pub(crate) fn count_quorum_key(&self, key: &[u8]) {
        let (space, key) = counted_key(key);
        self.count_key(space, key);
    }

    pub(crate) fn count_register(&self, db: u8, key: &[u8]) {
        self.count_key(KeySpace::Database(db), key);
    }

    /// Counts a request among the busiest keys. The first server of this process keeps the counts.
    fn count_key(&self, space: KeySpace, key: &[u8]) {
        if let Some(keys) = self.servers.first().and_then(|(_, server)| server.busy_keys()) {
            SAMPLER.with_borrow_mut(|sampler| keys.count(sampler, space, key, KeyUse::Command));
        }
    }
}
