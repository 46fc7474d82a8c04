//! Fetches the pages of one version of a collection, from any of its owners.
//!
//! A *pin* keeps an owner from deleting this version of the tree after a change has replaced it.

use std::pin::pin;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use dkvs_commands::CommandError;
use dkvs_commands::transaction::{AttemptPages, FetchedPages, Miss};
use dkvs_commands::tree::{PageLimits, PageMap};
use dkvs_core::register::bundle::is_bundle;
use dkvs_core::register::{Kind, VALUE_LEN_MAX, Value, partition_of};
use dkvs_core::ring::servers::{ServerIndex, ServerName};
use dkvs_metrics::Permit;
use dkvs_metrics::memory::{self, Share};
use dkvs_net::CallOptions;
use dkvs_proto::message::Answer;
use dkvs_proto::message::client::{ClientAnswer, ClientRequest, Failure};
use dkvs_proto::message::pages::{IDS_MAX, ReadPages};
use dkvs_proto::page::{Descriptor, Page, PageId, Walk, WalkStep, total_len};
use futures::future::BoxFuture;
use tokio::sync::OwnedSemaphorePermit;
use tokio::time::{Instant, sleep, timeout};

use crate::driver::silent;
use crate::error::{Error, OwnerReport, no_server};
use crate::failure_reason::FailureReason;
use crate::register::{PageMemory, RegisterDriver};
use crate::routing::progress::OVERLOAD_PAUSE;
use crate::routing::snapshot::Snapshot;

/// A reader that is older than this pins its tree. Without a pin, owners keep a replaced tree for only two seconds.
const PIN_AFTER: Duration = Duration::from_millis(200);

/// A reader that waits for memory renews its pin this often.
const PIN_PAUSE: Duration = Duration::from_secs(1);

/// A reader that keeps more bytes than this must reserve them in the front end's memory budget.
const FREE_LEN_MAX: usize = 512 << 10;

/// A reader that keeps more bytes than this is *large*, and bypasses the cache.
const SMALL_LEN_MAX: usize = 8 << 20;

/// How often each owner is asked for the same pages.
const TRIES: usize = 3;

/// The pages of one tree that were fetched so far.
pub struct PageReader {
    pub(super) register: RegisterDriver,
    pub(super) root: Option<PageId>,
    fetched: FetchedPages,
    /// The reader stops fetching once it has this many bytes of pages.
    len_max: usize,
    /// The bytes to reserve before the first fetch. Without that, any number of readers could each hold a long element.
    advance_len: usize,
    large_permit: Option<OwnedSemaphorePermit>,
    shares: Vec<Permit>,
    began: Instant,
    /// The owner that has answered last, and so has the pin.
    source: Option<ServerName>,
    bypasses_cache: bool,
}

impl PageReader {
    /// A reader of the tree that `value` names.
    pub fn new(register: RegisterDriver, value: Option<&Value>) -> Self {
        Self {
            register,
            root: Descriptor::root_of(value),
            fetched: FetchedPages::default(),
            len_max: memory::share(Share::LargeReader),
            advance_len: value.and_then(long_element_len).unwrap_or(0),
            large_permit: None,
            shares: Vec::new(),
            began: Instant::now(),
            source: None,
            bypasses_cache: false,
        }
    }

    /// Switches to another version of the collection. Most of the fetched pages will belong to that version too.
    pub fn move_to(&mut self, value: Option<&Value>) {
        self.root = Descriptor::root_of(value);
        self.began = Instant::now();
        self.fetched.missed_attempts = 0;
    }

    /// Adds the pages of an undecided commit, for a batch that builds on it.
    pub fn add_new_pages(&mut self, pages: &[Page]) {
        Arc::make_mut(&mut self.fetched.pages).extend(pages.iter().map(|page| (page.id(), page.clone())));
    }

    /// Runs `code` until it misses no page, and fetches what each attempt has missed. This terminates, because the tree
    /// never changes and each fetch adds to its pages.
    ///
    /// # Errors
    /// As for [`fetch`](Self::fetch).
    pub async fn run<T, F: Future<Output = Result<T, Miss>>>(
        &mut self,
        mut code: impl FnMut(AttemptPages) -> F,
    ) -> Result<T, Error> {
        self.fetched.missed_attempts = 0;
        loop {
            let miss = match code(self.attempt_pages()).await {
                Ok(result) => return Ok(result),
                Err(miss) => miss,
            };
            self.fetch_missed(miss).await?;
        }
    }

    /// Like [`fetch`](Self::fetch), and counts the miss, so that later attempts read further ahead.
    pub(crate) async fn fetch_missed(&mut self, miss: Miss) -> Result<(), Error> {
        self.fetched.missed_attempts += 1;
        self.fetch(miss).await
    }

    /// The pages fetched so far. Drop the result before the next fetch, which would otherwise have to copy the map.
    #[must_use]
    pub fn pages(&self) -> Arc<PageMap> {
        self.fetched.pages.clone()
    }

    /// Like [`pages`](Self::pages), but adds the client's cache and ids for new pages. Each commit needs fresh ids.
    pub fn attempt_pages(&self) -> AttemptPages {
        let driver = &self.register.driver;
        let cache = self.memory().map(|memory| memory.cache.clone());
        let limits = self.memory().map_or_else(PageLimits::default, |memory| memory.limits);
        if !is_bundle(&self.register.name) {
            return AttemptPages::new(self.fetched.clone(), cache, driver.page_ids(), limits);
        }
        let lap_len = self.memory().map_or(0, |memory| memory.limits().lap_len);
        let registers = driver.registers();
        let logs = registers.page_memory.get().map_or(&registers.logs, |memory| &memory.logs);
        AttemptPages::new(self.fetched.clone(), cache, driver.page_ids(), PageLimits { lap_len, ..limits })
            .with_logs(logs.clone(), self.register.name[0])
    }

    /// Whether it keeps any fetched page.
    pub fn has_fetched(&self) -> bool {
        self.fetched.len > 0
    }

    /// Stops using the client's page cache. This is for a caller that bounds its reads by
    /// [`fetched_len`](Self::fetched_len), and whose pages nobody else needs.
    pub fn bypass_cache(&mut self) {
        self.bypasses_cache = true;
    }

    /// Makes further fetches fail once the reader has `len_max` bytes. `None` restores the default limit.
    pub fn set_len_max(&mut self, len_max: Option<usize>) {
        self.len_max = len_max.unwrap_or(usize::MAX).min(memory::share(Share::LargeReader));
    }

    /// The bytes of the fetched pages that it keeps.
    pub fn fetched_len(&self) -> usize {
        self.fetched.len
    }

    /// Frees the fetched pages, but keeps its share of memory.
    pub fn forget(&mut self) {
        self.fetched = FetchedPages::default();
    }

    /// Fetches what an attempt has missed.
    ///
    /// # Errors
    /// Fails if no owner can supply a page, or the pages exceed the reader's limit.
    pub fn fetch(&mut self, Miss { ids, mut prefetch }: Miss) -> BoxFuture<'_, Result<(), Error>> {
        Box::pin(async move {
            for ids in ids.chunks(IDS_MAX) {
                loop {
                    let lacking: Vec<_> =
                        ids.iter().copied().filter(|id| !self.fetched.pages.contains_key(id)).collect();
                    if lacking.is_empty() {
                        break;
                    }
                    self.fetch_some(&lacking, std::mem::take(&mut prefetch)).await?;
                }
            }
            Ok(())
        })
    }

    /// Fetches as many of these pages as one answer has.
    async fn fetch_some(&mut self, ids: &[PageId], prefetch: Bytes) -> Result<(), Error> {
        if self.fetched.len >= self.len_max {
            return Err(Error::Rejected(CommandError::ReadTooLarge));
        }
        let advance_len = std::mem::take(&mut self.advance_len);
        if advance_len > 0 {
            self.await_memory(self.fetched.len + advance_len, advance_len).await?;
        }
        let mut pages = self.ask(ids, prefetch).await?;
        pages.retain(|page| !self.fetched.pages.contains_key(&page.id()));
        let added_len = total_len(&pages);
        self.keep(pages);
        self.await_memory(self.fetched.len, added_len.saturating_sub(advance_len)).await
    }

    /// Fetches the whole tree.
    pub async fn fetch_all(mut self) -> Result<PageMap, Error> {
        let mut all = PageMap::new();
        let Some(mut walk) = self.root.map(Walk::new) else { return Ok(all) };
        while let Some(step) = walk.step() {
            match step {
                WalkStep::Fetch(ids) => {
                    let pages = self.ask(&ids, Bytes::new()).await?;
                    walk.fetched(ids, pages);
                }
                WalkStep::Store(pages) => all.extend(pages.into_iter().map(|page| (page.id(), page))),
            }
        }
        Ok(all)
    }

    /// Requests these pages from one owner after another, and returns at least one of them. Without ids, it only renews
    /// the pin.
    pub async fn ask(&mut self, ids: &[PageId], prefetch: Bytes) -> Result<Vec<Page>, Error> {
        let start = Instant::now();
        let needs_pin = prefetch.is_empty() || self.began.elapsed() > PIN_AFTER;
        let pin = if needs_pin { self.root } else { None };
        let request = ReadPages { name: self.register.name.clone(), pin, ids: ids.to_vec(), prefetch };
        let mut reports = Vec::new();
        for _ in 0..TRIES {
            reports.clear();
            let snapshot = self.register.driver.snapshot();
            for owner in self.owners(&snapshot) {
                let report = match self
                    .register
                    .call_owner(&snapshot, owner, ClientRequest::ReadPages(request.clone()))
                    .await
                {
                    Ok(ClientAnswer::Pages(pages))
                        if ids.is_empty() || pages.iter().any(|page| ids.contains(&page.id())) =>
                    {
                        self.source = Some(snapshot.name(owner));
                        return Ok(pages);
                    }
                    Ok(_) => OwnerReport::Failed("it lacks pages of the collection".into()),
                    Err(report) => report,
                };
                reports.push((snapshot.name(owner), report));
            }
            if start.elapsed() > self.register.timeout {
                break;
            }
            sleep(OVERLOAD_PAUSE).await;
        }
        Err(Error::Unavailable(no_server(reports, start)))
    }

    /// Keeps the owner from deleting this version of the tree.
    pub async fn renew_pin(&mut self) -> Result<(), Error> {
        let Some(root) = self.root else { return Ok(()) };
        // A root that is a leaf is not requested, because it may be one long element.
        let ids = if root.level() == 0 { &[][..] } else { &[root] };
        self.ask(ids, Bytes::new()).await.map(drop)
    }

    fn keep(&mut self, pages: Vec<Page>) {
        self.fetched.len += total_len(&pages);
        if self.fetched.len <= SMALL_LEN_MAX
            && let Some(memory) = self.memory()
        {
            memory.cache.insert(&pages);
        }
        Arc::make_mut(&mut self.fetched.pages).extend(pages.into_iter().map(|page| (page.id(), page)));
    }

    /// Waits until the reader may keep `len` bytes, of which `added_len` are new.
    async fn await_memory(&mut self, len: usize, added_len: usize) -> Result<(), Error> {
        if len <= FREE_LEN_MAX || self.large_permit.is_some() {
            return Ok(());
        }
        let Some(memory) = self.memory().cloned() else { return Ok(()) };
        // A large reader should take `large_permit`, and leave the shared budget to small readers. It uses that budget
        // only if another reader has the permit, because that reader may be slow.
        if (len <= SMALL_LEN_MAX || memory.large_permit.available_permits() == 0)
            && let Some(share) = memory.shared_budget.try_take(added_len)
        {
            self.shares.push(share);
            return Ok(());
        }
        let mut waiting = pin!(memory.large_permit.acquire_owned());
        loop {
            if let Ok(permit) = timeout(PIN_PAUSE, &mut waiting).await {
                self.large_permit = permit.ok();
                self.shares.clear();
                return Ok(());
            }
            self.renew_pin().await?;
        }
    }

    fn memory(&self) -> Option<&PageMemory> {
        self.register.driver.registers().page_memory.get().filter(|_| !self.bypasses_cache)
    }

    /// The register's owners, the best one first.
    fn owners(&self, snapshot: &Snapshot) -> Vec<ServerIndex> {
        let local = self.register.driver.local_servers(snapshot);
        let mut owners = snapshot.ring.group(partition_of(&self.register.name)).owners.to_vec();
        owners.sort_by_key(|owner| !local.contains(owner));
        snapshot.nearest_first(&mut owners);
        snapshot.suspects_last(&mut owners);
        if let Some(source) = &self.source {
            owners.sort_by_key(|owner| snapshot.name(*owner) != *source);
        }
        owners
    }
}

/// The mean length of a collection's elements, if that exceeds the limit for a whole value without pages.
fn long_element_len(value: &Value) -> Option<usize> {
    // A bundle needs no such reservation of memory, because it has only one transaction at a time.
    let root = Descriptor::of(value).filter(|_| value.kind != Kind::BUNDLE)?.root;
    root.len.checked_div(root.count).filter(|len| *len > VALUE_LEN_MAX)
}

impl RegisterDriver {
    /// Sends a request about pages. It uses the TCP link, because the request or its answer is too long for a datagram.
    pub(super) async fn call_owner(
        &self,
        snapshot: &Snapshot,
        owner: ServerIndex,
        request: ClientRequest,
    ) -> Result<ClientAnswer, OwnerReport> {
        let now = Instant::now();
        let options = CallOptions {
            silence: Some(self.driver.silence(self.timeout)),
            ..CallOptions::until(now + self.timeout)
        };
        let call = async {
            let call = self.driver.call(snapshot, owner, request, options, true)?;
            call.with_extension(self.driver.extension(now, self.timeout)).over_link(true).await
        };
        match call.await.map(|answered| answered.answer) {
            Ok(Answer::Client(ClientAnswer::Failed(Failure::Refused(refusal)))) => {
                Err(OwnerReport::Failed(FailureReason::from(&refusal)))
            }
            Ok(Answer::Client(answer)) => Ok(answer),
            Ok(Answer::Replica(_) | Answer::Admin(_)) => {
                Err(OwnerReport::Failed(FailureReason::UnexpectedAnswer))
            }
            Err(error) => {
                let report = silent(&error);
                if report == OwnerReport::TimedOut {
                    snapshot.suspect(owner);
                }
                Err(report)
            }
        }
    }
}
