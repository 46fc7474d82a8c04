//! Uploads a whole tree to a majority of a register's owners, children first.
//!
//! No register names the pages yet, so an upload changes nothing, and holds up no command. A *pin* protects the pages
//! for ten seconds after each request. If the tree's descriptor is never stored, the owners then *sweep* (delete) them.
//! An owner that drops out pulls the tree later.
//!
//! A silent owner may only be busy. It drops out at once if the others are a majority, and otherwise after the timeout.

use std::sync::Arc;

use bytes::Bytes;
use dkvs_commands::CommandError;
use dkvs_commands::transaction::paginate;
use dkvs_commands::tree::{PageMap, TreeBuilder};
use dkvs_core::register::{Kind, Value, partition_of};
use dkvs_core::ring::servers::{ServerIndex, ServerName};
use dkvs_net::join::join_all;
use dkvs_proto::message::client::ClientRequest;
use dkvs_proto::message::pages::{PAGES_LEN_MAX, WritePages};
use dkvs_proto::message::register::Effect;
use dkvs_proto::page::{Page, PageId, PageIds, Walk, WalkStep};
use futures::future::BoxFuture;
use tokio::time::{Instant, sleep};

use crate::error::{Error, OwnerReport, no_read_quorum};
use crate::failure_reason::FailureReason;
use crate::register::{RegisterDriver, RegisterError};
use crate::routing::progress::OVERLOAD_PAUSE;
use crate::routing::snapshot::Snapshot;

/// A tree that is built while it is uploaded. Each batch renews its pin. After a pause of ten seconds the owners may
/// sweep it away, and then refuse its further pages.
pub struct Upload {
    receivers: Receivers,
    builder: TreeBuilder,
    /// The id of the pin while the root is unknown. A pin is usually named after its root, but no page has this id.
    pin: PageId,
}

/// The owners that have stored all pages so far.
pub struct Receivers {
    register: RegisterDriver,
    snapshot: Arc<Snapshot>,
    owners: Vec<ServerIndex>,
    /// The reasons why the other owners have dropped out.
    reports: Vec<(ServerName, OwnerReport)>,
    start: Instant,
    /// The kind of write, which decides whether a nearly full disk accepts the next pages.
    pub effect: Effect,
}

impl Upload {
    pub(super) async fn begin(register: &RegisterDriver) -> Result<Self, Error> {
        let mut ids = register.new_page_ids().await?;
        let pin = ids.next(0);
        Ok(Self {
            receivers: Receivers::of(register).await?,
            builder: TreeBuilder::new(ids, PAGES_LEN_MAX),
            pin,
        })
    }

    /// Adds the next entry, in the order of the tree.
    ///
    /// # Errors
    /// Fails without a majority of the owners, which ends the upload.
    pub async fn push(&mut self, entry: Vec<u8>) -> Result<(), Error> {
        for pages in self.builder.push(entry) {
            self.receivers.write(self.pin, pages).await?;
        }
        Ok(())
    }

    /// Returns the descriptor, which a change may store within ten seconds.
    ///
    /// # Errors
    /// Fails without a majority of the owners, or if no entry was pushed.
    pub async fn finish(mut self, kind: Kind) -> Result<Bytes, Error> {
        let (descriptor, batches) =
            self.builder.finish(kind).ok_or_else(|| Error::Rejected(CommandError::Malformed))?;
        self.receivers.write_last(self.pin, descriptor.root.id, batches).await?;
        Ok(descriptor.encode())
    }
}

impl Receivers {
    /// The register's present owners.
    pub async fn of(register: &RegisterDriver) -> Result<Self, Error> {
        // Requests for pages name no ring, so this read brings the client's ring up to date.
        register.version().await?;
        let snapshot = register.driver.snapshot();
        let owners = snapshot.ring.group(partition_of(&register.name)).owners.to_vec();
        Ok(Self {
            register: register.clone(),
            snapshot,
            owners,
            reports: Vec::new(),
            start: Instant::now(),
            effect: Effect::Put,
        })
    }

    /// Uploads the tree below `root`.
    async fn write_tree(&mut self, root: PageId, mut all: PageMap) -> Result<(), Error> {
        let mut walk = Walk::new(root);
        while let Some(step) = walk.step() {
            match step {
                WalkStep::Fetch(ids) => {
                    let pages = take_some(&mut all, &ids);
                    walk.fetched(ids, pages);
                }
                WalkStep::Store(pages) => self.write(root, pages).await?,
            }
        }
        Ok(())
    }

    /// Stores the last batches of a tree whose earlier ones are under `pin`.
    pub(super) async fn write_last(
        &mut self,
        pin: PageId,
        root: PageId,
        batches: Vec<Vec<Page>>,
    ) -> Result<(), Error> {
        for pages in batches {
            // The change that stores the descriptor needs a pin that is named after the root.
            let pin = if pages.iter().any(|page| page.id() == root) { root } else { pin };
            self.write(pin, pages).await?;
        }
        Ok(())
    }

    /// Stores pages under the pin of `root`. Fails if no majority is left.
    pub fn write(&mut self, root: PageId, pages: Vec<Page>) -> BoxFuture<'_, Result<(), Error>> {
        Box::pin(async move {
            let write = WritePages { name: self.register.name.clone(), root, pages };
            let request = ClientRequest::WritePages(write, self.effect);
            let snapshot = self.snapshot.clone();
            let group = snapshot.ring.group(partition_of(&self.register.name));
            let asked = std::mem::take(&mut self.owners);
            let mut silent = self.write_to_each(asked, &request).await;
            let deadline = Instant::now() + self.register.timeout;
            while !group.is_quorum(|owner| self.owners.contains(&owner))
                && group.is_quorum(|owner| self.owners.contains(&owner) || silent.contains(&owner))
                && Instant::now() < deadline
            {
                sleep(OVERLOAD_PAUSE).await;
                silent = self.write_to_each(silent, &request).await;
            }

            let Self { owners, reports, start, .. } = self;
            reports.extend(silent.iter().map(|owner| (snapshot.name(*owner), OwnerReport::TimedOut)));
            if group.is_quorum(|owner| owners.contains(&owner)) {
                return Ok(());
            }
            reports.extend(owners.iter().map(|owner| (snapshot.name(*owner), OwnerReport::Ok)));
            Err(no_read_quorum(group.settled().needed(), std::mem::take(reports), *start))
        })
    }

    /// Records which of the `asked` owners store the pages, and which fail. Returns those that were silent.
    async fn write_to_each(&mut self, asked: Vec<ServerIndex>, request: &ClientRequest) -> Vec<ServerIndex> {
        let Self { register, snapshot, owners, reports, .. } = self;
        let written = join_all(asked.iter().map(|owner| register.write_to(snapshot, *owner, request))).await;
        let mut silent = Vec::new();
        for (owner, written) in asked.into_iter().zip(written) {
            match written {
                Ok(()) => owners.push(owner),
                Err(OwnerReport::TimedOut) => silent.push(owner),
                Err(report) => reports.push((snapshot.name(owner), report)),
            }
        }
        silent
    }
}

impl RegisterDriver {
    /// Splits a collection or string into pages, uploads them, and replaces `value` by its descriptor.
    pub async fn upload_value(&self, value: &mut Value) -> Result<(), RegisterError> {
        let ids = self.new_page_ids().await?;
        let (root, pages) = paginate(value, ids).map_err(RegisterError::Rejected)?;
        Ok(self.upload(root, pages).await?)
    }

    fn upload(&self, root: PageId, pages: PageMap) -> BoxFuture<'_, Result<(), Error>> {
        Box::pin(async move { Receivers::of(self).await?.write_tree(root, pages).await })
    }

    /// Ids for new pages. Fails unless the cluster supports pages.
    pub(super) async fn new_page_ids(&self) -> Result<PageIds, Error> {
        self.await_meeting().await?;
        Ok(self.driver.page_ids())
    }

    async fn write_to(
        &self,
        snapshot: &Snapshot,
        owner: ServerIndex,
        request: &ClientRequest,
    ) -> Result<(), OwnerReport> {
        let deadline = Instant::now() + self.timeout;
        loop {
            match self.call_owner(snapshot, owner, request.clone()).await {
                Err(OwnerReport::Failed(FailureReason::Overloaded)) if Instant::now() < deadline => {
                    sleep(OVERLOAD_PAUSE).await;
                }
                answer => return answer.map(drop),
            }
        }
    }
}

/// Removes and returns the first of these pages, as many as fit one request.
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
