//! Rebuilds unknown Merkle leaves from the records. That is needed after corruption, and on a copy of a data directory.
//!
//! The same scan also feeds the *census*, which counts the registers of each database.

use std::rc::Rc;
use std::time::Duration;

use futures::future::join;
use tokio::time::{Instant, sleep};

use crate::replica::Replica;

/// The pause between pages, which leaves the disk to client requests.
const PAGE_PAUSE: Duration = Duration::from_millis(2);

/// The number of records in a page of the scan; see [`Replica::read_tree_page`].
const PAGE_ENTRIES: u64 = 256;

const ERROR_PAUSE: Duration = Duration::from_secs(1);

/// Reads records whenever a leaf is not known, until dropped.
pub async fn run(replica: Rc<Replica>) {
    loop {
        let began = Instant::now();
        match replica.read_tree_page().await {
            Ok(true) => _ = join(sleep(PAGE_PAUSE), replica.pieces.give_way(began)).await,
            Ok(false) => replica.tree_news.notified().await,
            Err(error) => {
                tracing::warn!(%error, "cannot read records for the Merkle tree; trying again");
                sleep(ERROR_PAUSE).await;
            }
        }
    }
}

/// Estimates the time to read this number of records from an idle disk.
pub fn takes(records: u64) -> Duration {
    let pages = u32::try_from(records.div_ceil(PAGE_ENTRIES)).unwrap_or(u32::MAX);
    PAGE_PAUSE.saturating_mul(pages)
}
