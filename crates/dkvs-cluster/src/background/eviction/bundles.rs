//! Decides how much of an eviction falls on each bundle.
//!
//! Only front ends write a bundle, so a server cannot delete its keys. Instead it orders the keys that expire first in
//! its bundles together with its other *victims*, the values that it has chosen to evict. It then sets a
//! [goal](EvictionGoal) for each bundle: a size to shrink to. The front ends fetch the goals, and delete the keys.

use std::collections::BTreeMap;

use dkvs_commands::transaction::{ExpiryRun, expiry_runs};
use dkvs_commands::tree::PageSource;
use dkvs_core::causal::hlc::WallMs;
use dkvs_core::eviction::EvictionGoal;
use dkvs_core::register::bundle::bundle_key;
use dkvs_core::register::name_of;
use dkvs_proto::page::Descriptor;
use dkvs_replica::Victim;

use super::{Evictor, len_of};

/// This server's copy of a bundle that is a cache.
pub(super) struct CacheBundle {
    db: u8,
    descriptor: Descriptor,
    /// The evictable keys that expire first, in groups, each with an expiry and a size. `None` if this server cannot
    /// determine them.
    runs: Option<Vec<ExpiryRun>>,
}

/// The part of an eviction that falls on the bundles.
#[derive(Default)]
pub(super) struct BundleShares {
    pub(super) goals: BTreeMap<u8, EvictionGoal>,
    /// The bytes that reaching the goals frees.
    pub(super) len: u64,
}

/// Something that may be evicted: a single victim, or a group of a bundle's keys.
struct Candidate<'a> {
    expires: WallMs,
    len: u64,
    bundle: Option<&'a CacheBundle>,
}

impl Evictor {
    /// Returns the bundles among `databases` that this server holds. Reads only descriptors, and no pages.
    pub(super) async fn own_bundles(&self, databases: &[u8]) -> Vec<CacheBundle> {
        let mut bundles = Vec::new();
        for &db in databases {
            if let Some(descriptor) = self.registers.own_bundle(db).await {
                bundles.push(CacheBundle { db, descriptor, runs: None });
            }
        }
        bundles
    }

    /// Fills in each bundle's `runs` with the `len` bytes of keys that expire first. Returns the total size of the
    /// bundles for which that fails, as it does while this server catches up. Those bundles are left to their other
    /// owners, and no other cache is shrunk to make up for them.
    pub(super) async fn read_runs(&self, bundles: &mut [CacheBundle], len: u64) -> u64 {
        let mut unknown_len = 0;
        for bundle in bundles {
            bundle.runs = self.runs_of(bundle, len).await;
            if bundle.runs.is_none() {
                unknown_len += bundle.len();
            }
        }
        unknown_len
    }

    async fn runs_of(&self, bundle: &CacheBundle, len: u64) -> Option<Vec<ExpiryRun>> {
        let owners = &self.coordinator.owners;
        if !owners.peers.ring.features().has_met() {
            return None;
        }
        let name = name_of(bundle.db, &bundle_key(bundle.db));
        // Without a majority, no front end could delete the bundle's keys.
        if len == 0 || !self.registers.has_majority(&name) {
            return Some(Vec::new());
        }
        let descriptor = bundle.descriptor;
        let prepare = || move |source: &dyn PageSource| expiry_runs(descriptor, len, source);
        let (read, _) = owners.replica.with_pages_and_permit(&name, usize::MAX, prepare).await.ok()?;
        read.result
    }
}

impl CacheBundle {
    pub(super) fn len(&self) -> u64 {
        self.descriptor.flat_len as u64
    }
}

/// Divides `excess` bytes between the bundles and the `victims`, in order of expiry. Removes from `victims` the values
/// that need not be evicted.
///
/// If `victims` has reached the `wanted` bytes, the search stopped early, and unseen values may expire right after the
/// last victim. So no bundle key that expires after that victim is chosen either.
pub(super) fn divide(
    excess: u64,
    wanted: u64,
    victims: &mut Vec<Victim>,
    bundles: &[CacheBundle],
) -> BundleShares {
    let mut candidates = Vec::new();
    for &Victim { expires, len, .. } in &*victims {
        candidates.push(Candidate { expires, len, bundle: None });
    }
    for bundle in bundles {
        for &ExpiryRun { expires, len } in bundle.runs.iter().flatten() {
            candidates.push(Candidate { expires, len, bundle: Some(bundle) });
        }
    }
    candidates.sort_by_key(|candidate| candidate.expires);

    let may_have_further = len_of(victims) >= wanted;
    let mut shares = BundleShares::default();
    let mut victim_count = 0;
    let mut left = excess;
    for Candidate { expires, len, bundle } in candidates {
        if left == 0 || may_have_further && victim_count == victims.len() {
            break;
        }
        let len = len.min(left);
        left -= len;
        if let Some(bundle) = bundle {
            let goal = shares.goals.entry(bundle.db).or_insert(EvictionGoal::of_len(bundle.len()));
            *goal = EvictionGoal { len_max: goal.len_max.saturating_sub(len), expires_by: expires };
            shares.len += len;
        } else {
            victim_count += 1;
        }
    }
    victims.truncate(victim_count);
    shares
}
