//! What a server knows of [bundles](dkvs_core::register::bundle): whether it may store them, and their sizes.

use dkvs_core::membership::features::BUNDLES_PROTOCOL;
use dkvs_core::register::bundle::{BUNDLES, bundle_key, bundle_len_max, is_bundle};
use dkvs_core::register::name_of;
use dkvs_proto::message::Refusal;
use dkvs_proto::message::register::RegisterCounts;

use super::Registers;

/// The size of this server's copy of a bundle.
#[derive(Clone, Copy, Debug)]
pub(super) struct BundleSize {
    pub(super) db: u8,
    pub(super) keys: u64,
    pub(super) bytes: u64,
}

impl Registers {
    /// The registers of each database, and the keys of each bundle.
    pub(crate) async fn counts(&self) -> RegisterCounts {
        let mut counts = self.owners.replica.register_counts();
        for bundle in self.bundle_sizes().await {
            counts.databases.resize(bundle.db.into(), 0);
            counts.databases.push(bundle.keys);
        }
        counts
    }

    /// The bundles that this server owns and holds, in the order of their databases.
    pub(super) async fn bundle_sizes(&self) -> Vec<BundleSize> {
        let mut sizes = Vec::new();
        for db in BUNDLES {
            let name = name_of(db, &bundle_key(db));
            if self.own_group(&name).is_ok()
                && let Some(descriptor) = self.owners.replica.bundle_descriptor(&name).await
            {
                sizes.push(BundleSize {
                    db,
                    keys: descriptor.key_count(),
                    bytes: descriptor.flat_len as u64,
                });
            }
        }
        sizes
    }

    pub(super) fn bundle_len_max(&self) -> u64 {
        bundle_len_max(self.owners.peers.ring.features())
    }

    /// Refuses a bundle while some server may be of a release that would take its pages for corrupt.
    pub(super) fn check_bundle(&self, name: &[u8]) -> Result<(), Refusal> {
        if is_bundle(name) && !self.owners.peers.ring.features().speaks(BUNDLES_PROTOCOL) {
            return Err(Refusal::Invalid(format!(
                "the databases 16 to 31 need all servers to speak protocol {BUNDLES_PROTOCOL}: upgrade the others"
            )));
        }
        Ok(())
    }
}
