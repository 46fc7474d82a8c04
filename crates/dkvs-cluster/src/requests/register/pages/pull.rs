//! The pull: copies the pages of a tree that this server lacks, from any owners that have them.
//!
//! A page is stored only after its children. So a pull skips the whole subtree of each page that it finds here. A pull
//! also repairs, because a corrupt page counts as lacking. Meanwhile a pin keeps the sweep from deleting the tree's
//! pages.
//!
//! A pull first gathers as many inner pages as its memory allows, and then requests their children in their order on
//! the disk, several batches at a time. They arrive while the previous pages are being committed.

use std::collections::BTreeSet;
use std::time::Duration;

use bytes::Bytes;
use dkvs_core::numbering;
use dkvs_core::ring::servers::ServerIndex;
use dkvs_net::join::join_all_local;
use dkvs_proto::message::pages::ReadPages;
use dkvs_proto::message::register::RegisterAsk;
use dkvs_proto::message::replica::{Ask, Cause, ReplicaAnswer};
use dkvs_proto::page::{Page, PageId, Walk, WalkStep, total_len};
use dkvs_replica::ReplicaError;
use dkvs_replica::registers::Pin;
use tokio::time::{Instant, sleep};

use crate::requests::register::{CALL_MAX, Registers};

/// The number of pages in one request, and of requests in flight.
const BATCH_IDS: usize = 256;
const BATCHES_AT_ONCE: usize = 4;

/// An owner that seems down gets this long to answer.
const DOWN_POLL: Duration = Duration::from_millis(500);

impl Registers {
    /// Fetches the missing pages of the pinned tree. Fails with `Damaged` if no owner supplies one of them.
    pub(super) async fn pull(&self, pin: &Pin, is_urgent: impl Fn() -> bool) -> Result<(), ReplicaError> {
        let peers = &self.owners.peers;
        let replica = &self.owners.replica;
        let mut sources: Vec<_> =
            self.group(pin.name()).owners.iter().copied().filter(|owner| *owner != peers.me).collect();
        sources.sort_by_key(|&owner| (!peers.is_up(owner), peers.is_distant(owner)));
        let mut walk = Walk::new(pin.root());
        // An answer has only some of the requested pages. The others come up again, and need no second lookup.
        let mut left_out = BTreeSet::<PageId>::new();
        let mut commit = 0;
        let mut began = Instant::now();
        while let Some(action) = walk.step() {
            self.check()?;
            match action {
                WalkStep::Fetch(mut ids) => {
                    began = Instant::now();
                    walk.gather(self.catch_ups.gathered_len_max());
                    walk.fetch_more(&mut ids, BATCHES_AT_ONCE * BATCH_IDS);
                    let mut lacking = Vec::from_iter(ids.extract_if(.., |id| left_out.remove(id)));
                    lacking.extend(replica.lacking_pages(pin, ids).await?);
                    lacking.sort_unstable();
                    if !lacking.is_empty() {
                        let pages = self.fetch_batches(pin, &lacking, &mut sources).await?;
                        left_out.extend(&lacking);
                        for page in &pages {
                            left_out.remove(&page.id());
                        }
                        walk.fetched(lacking, pages);
                    }
                }
                WalkStep::Store(pages) => {
                    replica.done(commit).await?;
                    commit = replica.store_pages(pin, &pages, Cause::Background)?;
                    self.metrics.count_pulled(total_len(&pages));
                    // Give way to clients through `pieces`, the throttle of background work, and keep to the rate
                    // limit.
                    if !is_urgent() {
                        replica.pieces.give_way(began).await;
                        self.catch_ups.pace.spend(total_len(&pages)).await;
                    }
                    began = Instant::now();
                }
            }
        }
        Ok(())
    }

    /// Fetches some of the pages `ids`. An owner that supplies any is moved to the front of `sources`.
    async fn fetch_batches(
        &self,
        pin: &Pin,
        ids: &[PageId],
        sources: &mut [ServerIndex],
    ) -> Result<Vec<Page>, ReplicaError> {
        let batches = ids.chunks(BATCH_IDS).take(BATCHES_AT_ONCE);
        let mut pages = Vec::new();
        for answer in join_all_local(batches.map(|batch| self.fetch(pin, batch, sources))).await {
            let (source, batch) = answer.ok_or(ReplicaError::Damaged)?;
            sources.sort_by_key(|other| *other != source);
            pages.extend(batch);
        }
        Ok(pages)
    }

    /// Replaces absent or corrupt pages of the current tree. Returns whether all of them were repaired.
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
        let (db, key) = numbering::shown(name);
        let key = String::from_utf8_lossy(key);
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

    /// Fetches at least one of the pages `ids`, which must be sorted, from the first owner that supplies any.
    async fn fetch(
        &self,
        pin: &Pin,
        ids: &[PageId],
        sources: &[ServerIndex],
    ) -> Option<(ServerIndex, Vec<Page>)> {
        let peers = &self.owners.peers;
        let request = ReadPages {
            name: pin.name().clone(),
            pin: Some(pin.root()),
            ids: ids.to_vec(),
            prefetch: Bytes::new(),
        };
        for &source in sources {
            let ask = Ask::Register(RegisterAsk::Pages(Box::new(request.clone())));
            let deadline = Instant::now() + peers.fetch_max(source, CALL_MAX);
            // The deadline is long enough for a slow link. Stop earlier if the owner has died, so that it does not
            // block the key.
            let answer = tokio::select! {
                biased;
                answer = peers.ask(source, ask, deadline) => answer.ok(),
                () = self.until_down(source) => None,
            };
            if let Some(ReplicaAnswer::Pages(mut pages)) = answer {
                pages.retain(|page| ids.binary_search(&page.id()).is_ok());
                if !pages.is_empty() {
                    return Some((source, pages));
                }
            }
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
