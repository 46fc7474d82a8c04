//! Runs read commands on large collections, and serves requests to read or upload their pages. A *direct read* is one
//! that a client sends to the owners itself, bypassing the proposer.

use std::cell::{Cell, RefCell};
use std::time::Duration;

use bytes::Bytes;
use dkvs_commands::transaction::{Runner, prefetch};
use dkvs_commands::tree::{PageMap, PageSource};
use dkvs_commands::{Command, Slot};
use dkvs_metrics::memory::{self, Share};
use dkvs_proto::message::Refusal;
use dkvs_proto::message::pages::{IDS_MAX, PAGES_LEN_MAX, ReadPages, WritePages};
use dkvs_proto::message::register::Effect;
use dkvs_proto::message::replica::Cause;
use dkvs_proto::page::{Descriptor, Page, PageId};
use dkvs_replica::ReplicaError;
use tokio::time::Instant;

use super::INLINE_LEN_MAX;
use crate::requests::register::apply::purpose_of;
use crate::requests::register::{Registers, check_name};

/// The most work for a direct read, in bytes of pages. Each retransmission repeats a direct read, so a larger one is
/// left to the proposer.
const DIRECT_LEN_MAX: usize = 16 << 20;

/// Work on a thread of the store first waits for a permit, which bounds the memory of its pages. A direct read that has
/// waited this long for it is also left to the proposer, so that retransmissions do not pile up.
const DIRECT_WAIT_MAX: Duration = Duration::from_secs(1);

/// A *prefetch* runs a client's commands, and adds the pages that they read to the answer. It only saves round trips,
/// so it stops after this much work, in bytes. The first read of each page is free here, because `PAGES_LEN_MAX` limits
/// those.
const PREFETCH_WORK_MAX: usize = 4 << 20;

/// A request for at least this many pages, without a prefetch, is taken to be part of a copy of a whole tree. Its pages
/// will not be needed again soon, so they bypass the cache.
const BULK_IDS_MIN: usize = 128;

/// Collects the pages of an answer as they are read.
struct Collector<'a> {
    source: &'a dyn PageSource,
    pages: RefCell<PageMap>,
    /// The bytes of `pages`.
    len: Cell<usize>,
    /// The work so far, which `PREFETCH_WORK_MAX` limits.
    work: Cell<usize>,
}

impl Registers {
    /// The encoded reply to a read. `None` if that would hold up the event loop.
    pub(in crate::requests::register) fn read_now(
        &self,
        name: &[u8],
        command: &Command,
        slot: &mut Slot,
    ) -> Option<Bytes> {
        // Any other read of a value without pages does no more than copy it, so it needs no limit.
        let may_be_much_work = matches!(command, Command::Collection(_) | Command::Bits(_));
        if !may_be_much_work && Descriptor::root_of(slot.value.as_ref()).is_none() {
            return Some(command.run(slot).encode());
        }
        self.owners.replica.with_pages_now(name, INLINE_LEN_MAX, |source| read(source, command, slot))
    }

    /// Like [`Self::read_now`], but on a thread of the store. Returns `None` if the read lacks a page, needs too many,
    /// or has waited too long.
    pub(in crate::requests::register) async fn read_slowly(
        &self,
        name: &[u8],
        command: Command,
        slot: Slot,
        len_max: usize,
    ) -> Option<Bytes> {
        let began = Instant::now();
        let prepare = || {
            let is_stale = began.elapsed() > DIRECT_WAIT_MAX;
            let command = command.clone();
            let mut slot = slot.clone();
            move |source: &dyn PageSource| {
                if is_stale { None } else { Some(read(source, &command, &mut slot)) }
            }
        };
        let (read, _) = self
            .owners
            .replica
            .with_pages_and_permit(name, len_max.min(DIRECT_LEN_MAX), prepare)
            .await
            .ok()?;
        if read.is_complete { read.result } else { None }
    }

    /// Returns the pages that a transaction requests, or that another owner pulls to catch up.
    pub(crate) async fn read_pages(&self, request: ReadPages) -> Result<Vec<Page>, Refusal> {
        let replica = &self.owners.replica;
        let name = request.name.clone();
        self.check().and_then(|()| check_name(&name))?;
        if let Some(root) = request.pin {
            // A pin keeps the sweep from deleting this tree's pages between two requests. Ignore a failure to pin: the
            // reader may then have to start over, which is better than not starting at all.
            let _ = replica.pin(&name, root);
        }
        if request.prefetch.is_empty() && request.ids.len() >= BULK_IDS_MIN {
            let ids = request.ids.into_iter().take(IDS_MAX).collect();
            return replica.read_page_run(&name, ids, PAGES_LEN_MAX).await.map_err(Refusal::from);
        }
        if let Some(pages) =
            replica.with_pages_now(&name, 2 * PAGES_LEN_MAX, |source| collect(source, &request))
        {
            return Ok(pages);
        }
        let prepare = || {
            let request = request.clone();
            move |source: &dyn PageSource| collect(source, &request)
        };
        let (read, _) = replica.with_pages_and_permit(&name, usize::MAX, prepare).await?;
        Ok(read.result)
    }

    /// Stores a part of an *upload*: a tree that a client sends ahead of the change that stores it. Like background
    /// work, an upload is slowed by the throttle (`pieces`) while other clients' latency is high.
    pub(crate) async fn write_pages(
        &self,
        WritePages { name, root, pages }: WritePages,
        effect: Effect,
    ) -> Result<(), Refusal> {
        self.check().and_then(|()| self.own_group(&name))?;
        let replica = &self.owners.replica;
        let store = async {
            let pin = replica.pin(&name, root)?;
            // A page may be stored only after its children, and the pin records which ones are there. After a restart
            // or a repeated request it has no such record, so look the children up in the store.
            replica
                .lacking_pages(&pin, pages.iter().flat_map(Page::children).map(|child| child.id).collect())
                .await?;
            replica.admit_client()?;
            replica.check_space_for(purpose_of(effect))?;
            Ok::<_, ReplicaError>(replica.done(replica.store_pages(&pin, &pages, Cause::Background)?).await?)
        };
        let began = Instant::now();
        store.await?;
        replica.pieces.give_way(began).await;
        Ok(())
    }
}

fn read(source: &dyn PageSource, command: &Command, slot: &mut Slot) -> Bytes {
    let runner = Runner::for_reads(source).with_read_len_max(memory::share(Share::LongCommands));
    runner.read(command, slot).encode()
}

fn collect(source: &dyn PageSource, request: &ReadPages) -> Vec<Page> {
    let collector = Collector { source, pages: RefCell::default(), len: Cell::new(0), work: Cell::new(0) };
    for id in request.ids.iter().take(IDS_MAX) {
        collector.page(*id);
    }
    prefetch(&request.prefetch, &collector);
    collector.pages.take().into_values().collect()
}

impl PageSource for Collector<'_> {
    fn page(&self, id: PageId) -> Option<Page> {
        if let Some(page) = self.pages.borrow().get(&id) {
            return if self.try_spend(page.bytes().len()) { Some(page.clone()) } else { None };
        }
        if self.len.get() >= PAGES_LEN_MAX {
            return None; // The answer is full.
        }
        let page = self.source.page(id)?;
        self.len.update(|len| len + page.bytes().len());
        self.pages.borrow_mut().insert(id, page.clone());
        Some(page)
    }

    fn try_spend(&self, len: usize) -> bool {
        self.work.update(|work| work.saturating_add(len));
        self.work.get() <= PREFETCH_WORK_MAX && self.source.try_spend(len)
    }
}
