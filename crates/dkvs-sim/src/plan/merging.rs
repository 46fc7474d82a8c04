//! Runs in which all quorum keys are counters, sets or hashes that merge.

use std::collections::BTreeMap;

use dkvs_core::eviction::{Cache, Eviction};
use dkvs_core::register::Kind;
use rand::RngExt;

use super::Plan;
use crate::seed::{self, pick};

/// The types of the keys, and how they end.
#[derive(Clone, Debug)]
pub struct MergingPlan {
    /// By name.
    pub keys: BTreeMap<String, MergingKeyPlan>,
    /// The settings of all servers.
    pub eviction: Eviction,
}

/// The use of one key.
#[derive(Clone, Copy, Debug)]
pub struct MergingKeyPlan {
    /// The fields of a hash are counters.
    pub kind: Kind,
    /// Whether its edits bring the TTLs of the run.
    pub has_ttls: bool,
    /// Whether clients also change and remove its expiry.
    pub is_extended: bool,
    /// Whether clients also use plain deletes, and set a counter.
    pub has_plain_writes: bool,
}

impl MergingPlan {
    pub(super) fn of(plan: &Plan) -> Self {
        let random = &mut seed::random(plan.seed, "merging", 0);
        let caches =
            Vec::from_iter((plan.expiry.is_some() && random.random_bool(0.3)).then_some(Cache::QuorumKeys));
        let eviction = Eviction { caches, bytes_max: *pick(&[1, 500], random) };
        let mut draw = || MergingKeyPlan {
            kind: *pick(&[Kind::STRING, Kind::SET, Kind::HASH], random),
            has_ttls: random.random_bool(0.7),
            is_extended: random.random_bool(0.3),
            has_plain_writes: random.random_bool(0.2),
        };
        Self { keys: plan.keys.iter().map(|key| (key.name.clone(), draw())).collect(), eviction }
    }
}
