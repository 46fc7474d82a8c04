//! What a server knows of [bundles](dkvs_core::register::bundle): whether it may store them, their sizes, and how far
//! they have to shrink.

use std::collections::BTreeMap;

use dkvs_core::eviction::EvictionGoal;
use dkvs_core::register::bundle::{BUNDLES, bundle_key};
use dkvs_core::register::name_of;
use dkvs_proto::message::register::RegisterCounts;
use dkvs_proto::page::Descriptor;

use super::Registers;

/// The size of this server's copy of a bundle.
#[derive(Clone, Copy, Debug)]
pub(super) struct BundleSize {
    pub(super) db: u8,
    pub(super) keys: u64,
    pub(super) bytes: u64,
}

impl Registers {
    /// Counts the registers of each database, and the keys of each bundle.
    pub(crate) async fn counts(&self) -> RegisterCounts {
        let mut counts = self.owners.replica.register_counts();
        for bundle in self.bundle_sizes().await {
            counts.databases.resize(bundle.db.into(), 0);
            counts.databases.push(bundle.keys);
        }
        counts
    }

    /// The bundles that this server owns and holds, in the order of their stored numbers.
    pub(super) async fn bundle_sizes(&self) -> Vec<BundleSize> {
        let mut sizes = Vec::new();
        for db in BUNDLES {
            if let Some(descriptor) = self.own_bundle(db).await {
                sizes.push(BundleSize {
                    db,
                    keys: descriptor.key_count(),
                    bytes: descriptor.flat_len as u64,
                });
            }
        }
        sizes
    }

    /// The descriptor of a bundle, if this server owns and holds it.
    pub(crate) async fn own_bundle(&self, db: u8) -> Option<Descriptor> {
        let name = name_of(db, &bundle_key(db));
        self.own_group(&name).ok()?;
        self.owners.replica.bundle_descriptor(&name).await
    }

    /// The *goal* of a bundle: the size to which the front ends must shrink it. The last pass of
    /// [eviction](crate::background::eviction) has set it.
    pub(crate) fn eviction_goal(&self, db: u8) -> Option<EvictionGoal> {
        self.eviction_goals.borrow().get(&db).copied()
    }

    pub(crate) fn set_eviction_goals(&self, goals: BTreeMap<u8, EvictionGoal>) {
        self.eviction_goals.replace(goals);
    }
}
