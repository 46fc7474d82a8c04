//! Runs in which all quorum keys are counters, sets or hashes that merge.

use std::collections::BTreeMap;
use std::time::Duration;

use dkvs_core::eviction::{Cache, Eviction};
use dkvs_core::register::Kind;
use rand::RngExt;

use super::{ExpiryPlan, Plan};
use crate::seed::{self, pick};

/// Longer than any run, and shorter than the error of a fast clock.
const LONG_TTL: Duration = Duration::from_secs(1_800);

const CRASH_LOOP: Duration = Duration::from_secs(30);

/// The types of the keys, and how they end.
#[derive(Clone, Debug)]
pub struct MergingPlan {
    /// By name.
    pub keys: BTreeMap<String, MergingKeyPlan>,
    /// The settings of all servers.
    pub eviction: Eviction,
    /// What the run is about, beside its random faults.
    pub theme: Theme,
}

/// A situation that random faults seldom bring about.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Theme {
    /// None.
    Mixed,
    /// All TTLs outlast the run, but now and then the clock of this server is beyond them. No other clock is far off.
    FastClock(usize),
    /// Servers crash again and again, so that numbers get many shares, which have to be folded.
    CrashLoop,
    /// The first two owners of one key cannot reach each other, and both coordinate edits. So each is often stale.
    StaleOwners,
    /// Edits bring a TTL until this time. Then clients remove the expiries, before the first one ends.
    Persisted(Duration),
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
    /// It also adapts the run to its theme.
    pub(super) fn of(plan: &mut Plan) -> Self {
        let theme = Theme::of(plan);
        let mut merging = Self::with_theme(plan, theme);
        match theme {
            Theme::Mixed => {}
            Theme::FastClock(_) => {
                plan.expiry = Some(ExpiryPlan { share: 1.0, ttls: vec![LONG_TTL], clock_skew_ms_max: 1_000 });
                merging.eviction.caches.clear();
            }
            Theme::CrashLoop => {
                // A fold takes several crashes, a calm moment, and no reset in between.
                plan.chaos = CRASH_LOOP;
                plan.think = CRASH_LOOP.mul_f64(plan.workers() as f64 / plan.steps as f64);
                plan.mix.deletes /= 10.0;
                for key in merging.keys.values_mut().filter(|key| key.kind == Kind::SET) {
                    key.kind = Kind::HASH;
                }
            }
            Theme::StaleOwners => {
                // An element that may have expired proves nothing about its removal.
                plan.expiry = None;
                merging.eviction.caches.clear();
                plan.client_hosts = plan.client_hosts.max(2);
                plan.mix.deletes = plan.mix.deletes.max(0.3);
            }
            Theme::Persisted(from) => {
                plan.expiry = Some(ExpiryPlan { share: 1.0, ttls: vec![from * 4], clock_skew_ms_max: 1_000 });
                merging.eviction.caches.clear();
                // A removal beside concurrent edits may hide elements from a change of the expiry.
                plan.mix.deletes = 0.0;
            }
        }
        merging
    }

    fn with_theme(plan: &Plan, theme: Theme) -> Self {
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
        Self { keys: plan.keys.iter().map(|key| (key.name.clone(), draw())).collect(), eviction, theme }
    }
}

impl Theme {
    fn of(plan: &Plan) -> Self {
        let random = &mut seed::random(plan.seed, "merging theme", 0);
        let fast_clock = Self::FastClock(random.random_range(0..usize::from(plan.servers)));
        let persisted = Self::Persisted(plan.chaos / 8);
        *pick(&[Self::Mixed, Self::Mixed, Self::StaleOwners, persisted, fast_clock, Self::CrashLoop], random)
    }
}
