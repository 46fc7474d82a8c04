//! The pages of one attempt at a long step, a transaction that is too large to keep its pages in memory, or to begin
//! again after each page miss.
//!
//! A long step has a thread of its own, and so may wait for the register's owners:
//!
//! | when | a short step | a long step |
//! |---|---|---|
//! | it lacks a page | notes a miss, and is repeated | fetches the page, and continues |
//! | it has read many pages | fails | evicts some |
//! | it has made many pages | fails | uploads them. No state names them before the commit, so nobody sees them |

use std::cell::{Cell, RefCell};
use std::collections::VecDeque;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};

use dkvs_core::register::SHORT_STRING_LEN_MAX;
use dkvs_proto::message::pages::PAGES_LEN_MAX;
use dkvs_proto::message::register::Effect;
use dkvs_proto::page::{Page, PageId, total_len};

use super::cache::PageCache;
use super::limits::SizeLimits;
use super::read::FILL_MAX;
use super::source::{PageLookup, PageMap, PageSource};
use crate::error::LONG_STEP_LEN_MAX;

/// The number of recent parents that are remembered. A second miss below one of them indicates a pass over its
/// children.
const RECENT_PARENTS: usize = 8;

/// The sizes of steps. Tests lower them, so that a few commands make a long step.
#[derive(Clone, Copy, Debug)]
pub struct StepLimits {
    /// A transaction with more commands than this, summed over all its attempts, becomes a long step.
    pub short_commands_max: usize,
    /// A long step uploads its new pages once they have this many bytes.
    pub new_len_max: usize,
    /// The bytes of stored pages that a long step keeps in memory.
    pub kept_len_max: usize,
    /// A long step writes its touched keys to the bundle's directory once there are this many.
    pub touched_keys_max: usize,
}

/// What a long step asks of the register's owners.
#[derive(Debug)]
pub enum PageRequest {
    /// Fetch at least one of these pages.
    Fetch(Vec<PageId>),
    /// Store pages whose children the owners already have. The [`Effect`] says whether the attempt frees or fills
    /// space, by which a nearly full disk admits the pages.
    Upload(Vec<Page>, Effect),
    /// Store the root of the result, after which a commit may name it.
    UploadRoot(Page, Effect),
}

/// Sends a request to the owners, and waits for their answer, which has the pages of a fetch. `None` ends the attempt.
pub type AskOwners = Box<dyn Fn(PageRequest) -> Option<Vec<Page>> + Send>;

/// The source of a long step's stored pages, which also uploads its new pages.
pub struct LongAttempt {
    pub(crate) limits: StepLimits,
    /// The most bytes that a command holds in one piece: its sources, its result or its reply.
    value_len_max: usize,
    ask_owners: AskOwners,
    pub(crate) is_cancelled: Arc<AtomicBool>,
    has_failed: Cell<bool>,
    kept: PageCache,
    /// The page cache that the front end's other transactions share.
    pub(crate) shared: Option<PageCache>,
    /// The total bytes that have been inserted into `kept`, including pages that it has evicted since.
    given_len: Cell<usize>,
    recent_parents: RefCell<VecDeque<PageId>>,
    /// The stored pages with children that the attempt has read, which a page commit needs. `None` once the attempt
    /// must upload.
    parents: RefCell<Option<PageMap>>,
    parents_len: Cell<usize>,
    /// What the attempt has done to the disk so far.
    pub(crate) effect: Cell<Effect>,
}

impl Default for StepLimits {
    fn default() -> Self {
        Self {
            short_commands_max: 50_000,
            new_len_max: 64 << 20,
            kept_len_max: 256 << 20,
            touched_keys_max: 1 << 17,
        }
    }
}

impl StepLimits {
    /// The limits of a long step that has `len` bytes of memory for its pages and keys.
    #[must_use]
    pub fn within(len: usize) -> Self {
        /// The approximate memory of a touched key until it is in the directory.
        const TOUCHED_KEY_LEN: usize = 1_400;

        let full = Self::default();
        // Keys get their share first, because each write of the directory replaces most of their leaves, so it should
        // be rare.
        let touched_keys_max = full.touched_keys_max.min(len / 2 / TOUCHED_KEY_LEN);
        let pages_len = len - touched_keys_max * TOUCHED_KEY_LEN;
        let new_len_max = full.new_len_max.min(pages_len / 4);
        let kept_len_max = full.kept_len_max.min(pages_len - new_len_max);
        Self { new_len_max, kept_len_max, touched_keys_max, ..full }
    }

    /// The most bytes of a page commit, of the pages that it replaces, and of the keys that wait for the directory.
    pub(crate) fn change_len_max(self) -> usize {
        self.new_len_max / 4
    }
}

impl LongAttempt {
    /// Another thread may end the attempt with `is_cancelled`. Its result then means nothing.
    #[must_use]
    pub fn new(limits: StepLimits, ask_owners: AskOwners, is_cancelled: Arc<AtomicBool>) -> Self {
        Self {
            limits,
            value_len_max: LONG_STEP_LEN_MAX,
            ask_owners,
            is_cancelled,
            has_failed: Cell::new(false),
            kept: PageCache::new(limits.kept_len_max),
            shared: None,
            given_len: Cell::new(0),
            recent_parents: RefCell::default(),
            parents: RefCell::new(Some(PageMap::new())),
            parents_len: Cell::new(0),
            // A step that removes a backlog must get through a nearly full disk, even before its first command ends.
            effect: Cell::new(Effect::Removal),
        }
    }

    /// Lowers the bytes that a command holds in one piece, for a server with little memory.
    #[must_use]
    pub fn with_value_len_max(self, len_max: usize) -> Self {
        Self { value_len_max: self.value_len_max.min(len_max), ..self }
    }

    /// A long step evicts and uploads pages, so only what a command holds in one piece has a limit.
    pub(crate) fn size_limits(&self) -> SizeLimits {
        SizeLimits {
            commands_max: usize::MAX,
            arguments_len_max: usize::MAX,
            read_len_max: usize::MAX,
            pass_len_max: usize::MAX,
            change_len_max: usize::MAX,
            shrinking_len_max: usize::MAX,
            string_write_len_max: self.value_len_max.max(SHORT_STRING_LEN_MAX),
            unpaged_len_max: usize::MAX,
            reply_len_max: self.value_len_max,
            sources_len_max: self.value_len_max,
            result_len_max: self.value_len_max,
            looked_up_len_max: self.value_len_max,
            touched_keys_max: self.limits.touched_keys_max,
            touched_len_max: self.limits.change_len_max(),
        }
    }

    /// Whether the attempt was cancelled, or a request to the owners has failed.
    pub(crate) fn is_over(&self) -> bool {
        self.has_failed.get() || self.is_cancelled.load(Ordering::Relaxed)
    }

    /// Uploads new pages to the owners, children first.
    pub(crate) fn upload(&self, pages: PageMap) {
        self.parents.take();
        let mut pages = pages.into_values().rev().peekable();
        while let Some(level) = pages.peek().map(|page| page.id().level()) {
            let mut batch = Vec::new();
            let mut len = 0;
            while let Some(page) = pages.next_if(|page| page.id().level() == level && len < PAGES_LEN_MAX) {
                len += page.bytes().len();
                batch.push(page);
            }
            self.keep(&batch);
            self.ask(PageRequest::Upload(batch, self.effect.get()));
        }
    }

    pub(crate) fn upload_root(&self, root: Page) {
        self.ask(PageRequest::UploadRoot(root, self.effect.get()));
    }

    /// The pages for a page commit. `None` if the result must be uploaded instead.
    pub(crate) fn take_parents(&self) -> Option<PageMap> {
        self.parents.take()
    }

    fn fetch(&self, id: PageId, parent: Option<&Page>) -> Option<Page> {
        let mut ids = vec![id];
        ids.extend(
            parent
                .filter(|parent| self.reads_ahead_in(parent))
                .map_or_else(Vec::new, |it| self.siblings(id, it)),
        );
        loop {
            let pages = self.ask(PageRequest::Fetch(ids))?;
            self.keep(&pages);
            if let Some(page) = pages.into_iter().find(|page| page.id() == id) {
                return Some(page);
            }
            ids = vec![id];
        }
    }

    /// Whether to fetch a missing page's siblings too. A request costs more than a few pages do. But once the memory is
    /// full, scattered lookups would evict most siblings before they need them.
    fn reads_ahead_in(&self, parent: &Page) -> bool {
        let mut recent = self.recent_parents.borrow_mut();
        let is_pass = recent.contains(&parent.id());
        recent.push_front(parent.id());
        recent.truncate(RECENT_PARENTS);
        is_pass || self.given_len.get() < self.limits.kept_len_max
    }

    /// The other children of `parent` that are worth fetching, which excludes leaves with a long entry.
    fn siblings(&self, id: PageId, parent: &Page) -> Vec<PageId> {
        let short = parent.subtrees().filter(|child| child.id.level() > 0 || child.len <= FILL_MAX);
        short.map(|child| child.id).filter(|other| *other != id && self.kept.page(*other).is_none()).collect()
    }

    fn keep(&self, pages: &[Page]) {
        self.given_len.update(|len| len + total_len(pages));
        self.kept.insert(pages);
    }

    fn note_if_parent(&self, page: &Page) {
        let mut parents = self.parents.borrow_mut();
        if let Some(known) = &mut *parents
            && page.children().next().is_some()
            && known.insert(page.id(), page.clone()).is_none()
        {
            self.parents_len.update(|len| len + page.bytes().len());
            parents.take_if(|_| self.parents_len.get() > self.limits.change_len_max());
        }
    }

    fn ask(&self, request: PageRequest) -> Option<Vec<Page>> {
        let answer = if self.is_over() { None } else { (self.ask_owners)(request) };
        self.has_failed.set(answer.is_none());
        answer
    }
}

impl PageSource for LongAttempt {
    fn page(&self, id: PageId) -> Option<Page> {
        self.kept.page(id).or_else(|| self.shared.as_ref()?.page(id))
    }

    fn try_spend(&self, _: usize) -> bool {
        !self.is_over()
    }

    /// Fetches a page that is not cached, so no page is ever missing.
    fn look_up(&self, id: PageId, parent: Option<&Page>) -> PageLookup {
        match self.page(id).or_else(|| self.fetch(id, parent)) {
            Some(page) if !self.is_over() => {
                self.note_if_parent(&page);
                PageLookup::Found(page)
            }
            Some(_) | None => PageLookup::Ended,
        }
    }

    fn take_new_pages(&self, pages: &mut PageMap, len: usize) -> bool {
        let are_many = len > self.limits.new_len_max;
        if are_many {
            self.upload(std::mem::take(pages));
        }
        are_many
    }
}

impl std::fmt::Debug for LongAttempt {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        write!(f, "LongAttempt within {:?}", self.limits)
    }
}
