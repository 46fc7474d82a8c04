//! The pull: copies the pages of a tree that this server lacks, from any owners that have them.
//!
//! A page is stored only after its children. So a pull skips the whole subtree of each page that it finds
//! here. It also repairs: a corrupt page counts as lacking.

use std::time::Duration;

use bytes::Bytes;
use dkvs_core::ring::servers::ServerIndex;
use dkvs_proto::message::pages::ReadPages;
use dkvs_proto::message::register::RegisterAsk;
use dkvs_proto::message::replica::{Ask, Cause, ReplicaAnswer};
use dkvs_proto::page::{Page, PageId, Walk, WalkStep, total_len};
use dkvs_replica::ReplicaError;
use dkvs_replica::registers::Pin;
use tokio::time::{Instant, sleep};

use crate::requests::register::{CALL_MAX, Registers};

/// An owner that seems down gets this long to answer.
const DOWN_POLL: Duration = Duration::from_millis(500);

impl Registers {
    /// Completes the pinned tree. Fails as `Damaged` if no owner gives one of its pages.
    pub(super) async fn pull(&self, pin: &Pin, is_urgent: impl Fn() -> bool) -> Result<(), ReplicaError> {
        let peers = &self.owners.peers;
        let replica = &self.owners.replica;
        let mut sources: Vec<_> =
            self.group(pin.name()).owners.iter().copied().filter(|owner| *owner != peers.me).collect();
        sources.sort_by_key(|&owner| (!peers.is_up(owner), peers.is_distant(owner)));
        let mut walk = Walk::new(pin.root());
        while let Some(step) = walk.step() {
            self.check().map_err(ReplicaError::Refused)?;
            match step {
                WalkStep::Fetch(ids) => {
                    let lacking = replica.lacking_pages(pin, ids).await?;
                    if !lacking.is_empty() {
                        let pages =
                            self.fetch(pin, &lacking, &mut sources).await.ok_or(ReplicaError::Damaged)?;
                        walk.fetched(lacking, pages);
                    }
                }
                // The next lookup waits for this commit.
                WalkStep::Store(pages) => {
                    replica.store_pages(pin, &pages, Cause::Background)?;
                    self.metrics.count_pulled(total_len(&pages));
                    if !is_urgent() {
                        self.catch_ups.pace.spend(total_len(&pages)).await;
                    }
                }
            }
        }
        Ok(())
    }

    /// Replaces pages of the held tree that are absent or corrupt. Returns whether it has got them all.
    pub(in crate::requests::register) async fn repair_pages(
        &self,
        name: &Bytes,
        mut lost: Vec<PageId>,
    ) -> bool {
        lost.sort_unstable();
        lost.dedup();
        let mut failed = 0;
        for id in &lost {
            let repair = async { self.pull(&*self.owners.replica.pin_lost(name, *id)?, || true).await };
            failed += usize::from(repair.await.is_err());
        }
        let db = name.first();
        let key = String::from_utf8_lossy(name.get(1..).unwrap_or_default());
        if failed == 0 {
            tracing::warn!(db, ?key, pages = lost.len(), "corrupt pages of a collection were repaired");
        } else {
            tracing::error!(
                db,
                ?key,
                pages = failed,
                "pages of a collection are corrupt, and no other owner has given them"
            );
        }
        failed == 0
    }

    /// At least one of the pages. The owner that has given them comes first next time.
    async fn fetch(&self, pin: &Pin, ids: &[PageId], sources: &mut [ServerIndex]) -> Option<Vec<Page>> {
        let peers = &self.owners.peers;
        let request = ReadPages {
            name: pin.name().clone(),
            pin: Some(pin.root()),
            ids: ids.to_vec(),
            prefetch: Bytes::new(),
        };
        for _ in 0..sources.len() {
            let ask = Ask::Register(RegisterAsk::Pages(Box::new(request.clone())));
            let source = sources[0];
            let deadline = Instant::now() + peers.fetch_max(source, CALL_MAX);
            // An owner that has died must not hold up the key for the time that a narrow link would get.
            let answer = tokio::select! {
                biased;
                answer = peers.ask(source, ask, deadline) => answer.ok(),
                () = self.until_down(source) => None,
            };
            if let Some(ReplicaAnswer::Pages(mut pages)) = answer {
                pages.retain(|page| ids.contains(&page.id()));
                if !pages.is_empty() {
                    return Some(pages);
                }
            }
            sources.rotate_left(1);
        }
        None
    }

    async fn until_down(&self, server: ServerIndex) {
        loop {
            sleep(DOWN_POLL).await;
            if !self.owners.peers.is_up(server) {
                return;
            }
        }
    }
}
