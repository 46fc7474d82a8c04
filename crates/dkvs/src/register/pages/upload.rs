//! Gives a whole tree to a majority of a register's owners, children first.
//!
//! No state names the pages yet, so an upload changes nothing, and holds up no command. If its descriptor is never
//! stored, the owners sweep it away. An owner that drops out pulls the tree later.

use bytes::Bytes;
use dkvs_commands::pages::{PageMap, paginate};
use dkvs_core::register::{Value, partition_of};
use dkvs_core::ring::servers::ServerIndex;
use dkvs_proto::message::client::ClientRequest;
use dkvs_proto::message::pages::{PAGES_LEN_MAX, WritePages};
use dkvs_proto::page::{Page, PageId, PageIds, Walk, WalkStep};
use futures::future::{BoxFuture, join_all};
use tokio::time::{Instant, sleep};

use super::reader::PageReader;
use crate::error::{Error, OVERLOADED, OwnerReport, no_read_quorum};
use crate::progress::OVERLOAD_PAUSE;
use crate::register::{RegisterCore, RegisterError};
use crate::snapshot::Snapshot;

/// Where the pages of an upload come from.
pub(super) enum UploadSource<'a> {
    Memory(PageMap),
    /// Those of another register.
    Owners(&'a mut PageReader),
}

impl RegisterCore {
    /// Uploads a flat collection, and replaces it by its descriptor.
    pub(in crate::register) async fn upload_value(&self, value: &mut Value) -> Result<(), RegisterError> {
        self.client.with_pages(Instant::now() + self.timeout).await?;
        let ids = PageIds::new(self.client.wall_ms(), self.client.unique_id());
        let (root, pages) = paginate(value, ids).map_err(RegisterError::Rejected)?;
        Ok(self.upload(root, UploadSource::Memory(pages)).await?)
    }

    pub(super) fn upload<'a>(
        &'a self,
        root: PageId,
        mut source: UploadSource<'a>,
    ) -> BoxFuture<'a, Result<(), Error>> {
        Box::pin(async move {
            // Requests for pages name no ring, so this read brings the client's ring up to date.
            self.version().await?;
            let start = Instant::now();
            let snapshot = self.client.snapshot();
            let group = snapshot.ring.group(partition_of(&self.name));
            let mut owners = group.owners.to_vec();
            let mut reports = Vec::new();
            let mut walk = Walk::new(root);
            while let Some(pages) = source.next(&mut walk).await? {
                let request = WritePages { name: self.name.clone(), root, pages };
                let written =
                    join_all(owners.iter().map(|owner| self.write_to(&snapshot, *owner, &request))).await;
                for (owner, written) in std::mem::take(&mut owners).into_iter().zip(written) {
                    match written {
                        Ok(()) => owners.push(owner),
                        Err(report) => reports.push((snapshot.name(owner), report)),
                    }
                }
                if !group.is_quorum(|owner| owners.contains(&owner)) {
                    reports.extend(owners.iter().map(|owner| (snapshot.name(*owner), OwnerReport::Ok)));
                    return Err(no_read_quorum(group.settled().needed(), reports, start));
                }
            }
            Ok(())
        })
    }

    async fn write_to(
        &self,
        snapshot: &Snapshot,
        owner: ServerIndex,
        request: &WritePages,
    ) -> Result<(), OwnerReport> {
        let deadline = Instant::now() + self.timeout;
        loop {
            match self.call_owner(snapshot, owner, ClientRequest::WritePages(request.clone())).await {
                Err(OwnerReport::Failed(reason)) if reason == OVERLOADED && Instant::now() < deadline => {
                    sleep(OVERLOAD_PAUSE).await;
                }
                answer => return answer.map(drop),
            }
        }
    }
}

impl UploadSource<'_> {
    /// The next pages to store.
    async fn next(&mut self, walk: &mut Walk) -> Result<Option<Vec<Page>>, Error> {
        loop {
            let ids = match walk.step() {
                Some(WalkStep::Fetch(ids)) => ids,
                Some(WalkStep::Store(pages)) => return Ok(Some(pages)),
                None => return Ok(None),
            };
            let pages = match self {
                Self::Owners(reader) => reader.ask(&ids, Bytes::new()).await?,
                Self::Memory(all) => take_some(all, &ids),
            };
            walk.fetched(ids, pages);
        }
    }
}

/// The first of these pages, as many as one request takes.
fn take_some(all: &mut PageMap, ids: &[PageId]) -> Vec<Page> {
    let mut len = 0;
    let take = |id| {
        if len >= PAGES_LEN_MAX {
            return None;
        }
        let page = all.remove(id).expect("a new tree has all its pages");
        len += page.bytes().len();
        Some(page)
    };
    ids.iter().map_while(take).collect()
}
