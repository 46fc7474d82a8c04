//! Bundles: the databases 16 to 31, which are read as one version and written in one step.
//!
//! ```text
//!   a file, or Redis ──> incoming ──> sort, as the directory does ──> upload ──> one change stores the descriptor
//!                                       └──> compare <──┐
//!   the cluster ──> outgoing ──> a temporary file ──────┴──> the lines of an export
//! ```
//!
//! In a file, each key has the lines of a register. The keys of a bundle belong together, like the jobs of a queue and
//! its counter. So no operation mixes two states of a bundle: it replaces all keys, or none.
//!
//! As with a [large collection](super::large), no upload or download waits for a pipe, and each can begin anew.

mod outgoing;

mod incoming;

mod lines;

mod compare;

use dkvs::register::BUNDLES;
use dkvs_core::membership::features::BUNDLES_PROTOCOL;
use futures::future::try_join_all;
use tokio::task::yield_now;

pub(super) use self::compare::{Difference, compare};
pub(super) use self::incoming::{BundleCollector, IncomingBundle};
pub(super) use self::lines::BundleLines;
pub(super) use self::outgoing::OutgoingBundle;
use super::persist;
use crate::connect::Cluster;

/// Ctrl-C gets its turn after this many bytes of entries.
const STEP_LEN: usize = 1 << 20;

/// Yields now and then in a long loop.
#[derive(Default)]
struct Pacer {
    len: usize,
}

impl Pacer {
    async fn passed(&mut self, entry: &[u8]) {
        self.len += entry.len();
        if self.len > STEP_LEN {
            self.len = 0;
            yield_now().await;
        }
    }
}

/// Whether the cluster can have bundles. Its view must be fresh.
pub(super) fn are_supported(cluster: &Cluster) -> bool {
    cluster.client.ring().features().speaks(BUNDLES_PROTOCOL)
}

/// The bundles that have keys.
pub(super) async fn in_use(cluster: &Cluster) -> Result<Vec<u8>, dkvs::Error> {
    if !are_supported(cluster) {
        return Ok(Vec::new());
    }
    let counts = try_join_all(BUNDLES.map(|db| key_count(cluster, db))).await?;
    Ok(BUNDLES.zip(counts).filter(|(_, keys)| *keys > 0).map(|(db, _)| db).collect())
}

/// Waits a moment for a new cluster, and fails if it still cannot have bundles.
pub(super) async fn await_support(cluster: &Cluster) -> Result<(), dkvs::Error> {
    if are_supported(cluster) { Ok(()) } else { cluster.client.bundle(BUNDLES.start).open().await.map(drop) }
}

async fn key_count(cluster: &Cluster, db: u8) -> Result<u64, dkvs::Error> {
    let register = cluster.client.bundle(db);
    Ok(persist(cluster.timeout(), || register.open()).await?.key_count())
}

fn unreadable_spool() -> std::io::Error {
    std::io::Error::other("the entries of a bundle cannot be read back")
}
