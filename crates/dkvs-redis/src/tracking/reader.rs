//! A connection with tracking on, and the routing of its invalidations.

use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::sync::{Arc, Weak};

use bytes::Bytes;
use dkvs_metrics::Budget;
use dkvs_transaction::tracked::Tracked;
use parking_lot::Mutex;

use crate::clients::Client;
use crate::invalidations::Notice;

/// A connection's tracking, from `CLIENT TRACKING ON` to the next `OFF`.
pub(crate) struct Reader {
    /// An id that is unique within the front end, even among the readers of one connection.
    pub(super) id: u64,
    client: Arc<Client>,
    redirect: Mutex<Option<Redirect>>,
    is_off: AtomicBool,
    /// The number of the last command that may have read a key. Only broadcasts need it.
    pub(super) last_read: AtomicU64,
}

/// A command that tracking must know of.
#[derive(Clone)]
pub(crate) struct TrackedCommand {
    pub(crate) reader: Arc<Reader>,
    /// The number of the command on its connection.
    pub(crate) number: u64,
    /// Whether the client caches what the command reads.
    pub(crate) is_cached: bool,
    /// `NOLOOP`: whether the client wants no invalidations for what the command writes.
    pub(crate) has_no_loop: bool,
}

/// Another connection, which gets the invalidations.
#[derive(Clone)]
struct Redirect {
    id: u64,
    client: Weak<Client>,
}

impl Reader {
    pub(super) fn new(id: u64, client: Arc<Client>) -> Arc<Self> {
        Arc::new(Self {
            id,
            client,
            redirect: Mutex::default(),
            is_off: AtomicBool::new(false),
            last_read: AtomicU64::new(0),
        })
    }

    pub(crate) fn redirect_to(&self, target: Option<&Arc<Client>>) {
        *self.redirect.lock() =
            target.map(|client| Redirect { id: client.id, client: Arc::downgrade(client) });
    }

    /// The id of the connection that gets its invalidations, if that is another one.
    pub(crate) fn redirect(&self) -> Option<u64> {
        self.redirect.lock().as_ref().map(|redirect| redirect.id)
    }

    pub(crate) fn is_redirect_broken(&self) -> bool {
        self.redirect.lock().as_ref().is_some_and(|redirect| self.target(redirect).is_none())
    }

    /// The connection of a redirect, unless it has closed, or `AUTH` has put the two into different teams.
    fn target(&self, redirect: &Redirect) -> Option<Arc<Client>> {
        let limit = self.client.about.lock().limit();
        redirect.client.upgrade().filter(|target| target.about.lock().limit() == limit)
    }

    /// Keeps later broadcasts behind the reply to the command with this number, which they may make stale.
    pub(crate) fn note_read(&self, number: u64) {
        self.last_read.store(number, Ordering::SeqCst);
    }

    /// Tells the client that these keys, or else all, are stale in the replies up to that of the command `after`.
    pub(super) fn invalidate(&self, keys: Option<Vec<Bytes>>, after: u64, budget: &Budget) {
        if self.is_off() {
            return;
        }
        let redirect = self.redirect.lock().clone();
        match redirect.map(|redirect| self.target(&redirect).ok_or(redirect.id)) {
            None => tell(&self.client, Notice::Stale(keys), after, budget),
            // The reply goes to another connection, so this notice has none to wait for.
            Some(Ok(target)) => tell(&target, Notice::Stale(keys), 0, budget),
            Some(Err(id)) => tell(&self.client, Notice::RedirectBroken(id), 0, budget),
        }
    }

    pub(super) fn turn_off(&self) {
        self.is_off.store(true, Ordering::SeqCst);
    }

    pub(super) fn is_off(&self) -> bool {
        self.is_off.load(Ordering::SeqCst)
    }
}

impl Tracked for TrackedCommand {
    fn is_cached(&self) -> bool {
        self.is_cached
    }

    fn has_no_loop(&self) -> bool {
        self.has_no_loop
    }
}

impl TrackedCommand {
    /// The form in which a transaction carries the command.
    pub(crate) fn boxed(self) -> Box<dyn Tracked> {
        Box::new(self)
    }
}

/// Queues a notice, or closes the connection if the client does not read. That is safe, because a client empties its
/// cache when its connection ends.
fn tell(client: &Client, notice: Notice, after: u64, budget: &Budget) {
    if !client.about.lock().takes_pushes() || client.closed.is_cancelled() {
        return;
    }
    if client.invalidations.push(notice, after, budget).is_err() {
        tracing::warn!(
            client = %client.address,
            "a Redis client does not read its invalidations, so its connection is closed"
        );
        client.closed.cancel();
    }
}
