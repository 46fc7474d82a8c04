//! `CLIENT TRACKING ON BCAST`: tells clients of each written key with one of their prefixes, whether or not they have
//! read it.
//!
//! Such a client is a *listener*. As in Redis, it hears of all databases, here of all bundles that it may see. A commit
//! of this front end tells its keys before any reply. Those of other front ends are found by a task for each bundle,
//! which [compares its states](crate::keyspace::atomic).
//!
//! # Invariants
//! - A bundle is *followed* once its task has a first state. A listener that was confirmed before then, or while the
//!   task has failed, is told that all keys are stale.
//! - The task skips a comparison only if this front end has made all commits between the two states.

use std::collections::{BTreeMap, VecDeque};
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use bytes::Bytes;
use dkvs::register::BUNDLES;
use dkvs_metrics::Budget;
use dkvs_proto::page::PageId;
use dkvs_transaction::hooks::Roots;
use parking_lot::Mutex;
use tokio::sync::watch;
use tokio::time::timeout;

use super::Reader;

/// A listener is confirmed after this time, even if some of its bundles are not followed yet.
const CONFIRMATION_MAX: Duration = Duration::from_millis(500);

/// How many of its own commits a front end remembers for each bundle.
const OWN_COMMITS_MAX: usize = 1_024;

/// Written keys. Each has the reader that alone has written it, if that one has said `NOLOOP`.
pub(crate) type Written = BTreeMap<Bytes, Option<Arc<Reader>>>;

pub(crate) struct Broadcasts {
    /// By the id of their reader.
    listeners: Mutex<BTreeMap<u64, Listener>>,
    bundles: [Bundle; BUNDLES.end as usize],
    undelivered: Budget,
}

struct Listener {
    reader: Arc<Reader>,
    bundles: Vec<u8>,
    prefixes: Vec<Bytes>,
    /// Whether the client has its `OK`, and so may have cached something.
    is_confirmed: bool,
}

#[derive(Default)]
struct Bundle {
    listener_count: watch::Sender<usize>,
    is_followed: watch::Sender<bool>,
    /// The last commits of this front end, the newest first. They may still be in flight.
    own_commits: Mutex<VecDeque<Roots>>,
}

impl Broadcasts {
    pub(super) fn new(undelivered: Budget) -> Self {
        let bundles = std::array::from_fn(|_| Bundle::default());
        Self { listeners: Mutex::default(), bundles, undelivered }
    }

    /// Makes a reader a listener of just these `bundles`, and gives it more prefixes.
    pub(crate) fn listen(&self, reader: &Arc<Reader>, bundles: Vec<u8>, prefixes: Vec<Bytes>) {
        for db in &bundles {
            self.bundle(*db).listener_count.send_modify(|count| *count += 1);
        }
        let mut listeners = self.listeners.lock();
        let listener = listeners.entry(reader.id).or_insert_with(|| Listener {
            reader: reader.clone(),
            bundles: Vec::new(),
            prefixes: Vec::new(),
            is_confirmed: false,
        });
        listener.prefixes.extend(prefixes);
        self.leave(std::mem::replace(&mut listener.bundles, bundles));
    }

    /// Waits until a listener's bundles are followed. Its client may get its `OK` afterwards.
    pub(crate) async fn confirm(&self, reader: &Reader) {
        let Some(bundles) = self.listeners.lock().get(&reader.id).map(|it| it.bundles.clone()) else {
            return;
        };
        let all_followed = async {
            for db in bundles {
                drop(self.bundle(db).is_followed.subscribe().wait_for(|is_followed| *is_followed).await);
            }
        };
        let _ = timeout(CONFIRMATION_MAX, all_followed).await;
        self.listeners.lock().entry(reader.id).and_modify(|listener| listener.is_confirmed = true);
    }

    pub(super) fn remove(&self, reader: &Reader) {
        if let Some(listener) = self.listeners.lock().remove(&reader.id) {
            self.leave(listener.bundles);
        }
    }

    pub(crate) fn prefixes_of(&self, reader: &Reader) -> Vec<Bytes> {
        self.listeners.lock().get(&reader.id).map(|listener| listener.prefixes.clone()).unwrap_or_default()
    }

    pub(crate) fn has_listeners(&self, db: u8) -> bool {
        self.bundles.get(usize::from(db)).is_some_and(|bundle| *bundle.listener_count.borrow() > 0)
    }

    /// Completes when [`has_listeners`](Self::has_listeners) is as `expected`.
    pub(crate) async fn until_listeners(&self, db: u8, expected: bool) {
        drop(self.bundle(db).listener_count.subscribe().wait_for(|count| (*count > 0) == expected).await);
    }

    /// Records that the task of a bundle has its first state, or has ended. Changes may go unnoticed in between.
    pub(crate) fn set_followed(&self, db: u8, is_followed: bool) {
        self.tell_all_stale(Some(db));
        self.bundle(db).is_followed.send_replace(is_followed);
    }

    /// Sends each listener of a bundle one invalidation for each of its prefixes that these keys have.
    pub(crate) fn tell(&self, db: u8, written: &Written) {
        for listener in self.listeners.lock().values().filter(|listener| listener.bundles.contains(&db)) {
            let is_own = |writer: &Arc<Reader>| writer.id == listener.reader.id;
            for prefix in &listener.prefixes {
                let matching = written.range(prefix.clone()..).take_while(|(key, _)| key.starts_with(prefix));
                let others = matching.filter(|(_, writer)| !writer.as_ref().is_some_and(is_own));
                // A slice would pin the request or the page that has the name.
                let keys = Vec::from_iter(others.map(|(key, _)| Bytes::copy_from_slice(key)));
                if !keys.is_empty() {
                    self.invalidate(listener, Some(keys));
                }
            }
        }
    }

    /// Tells the listeners of one bundle, or of all, to empty their caches.
    pub(crate) fn tell_all_stale(&self, db: Option<u8>) {
        for listener in self.listeners.lock().values() {
            if listener.is_confirmed && db.is_none_or(|db| listener.bundles.contains(&db)) {
                self.invalidate(listener, None);
            }
        }
    }

    /// Records a commit that will tell its keys by itself.
    pub(crate) fn add_own_commit(&self, db: u8, roots: Roots) {
        let mut commits = self.bundle(db).own_commits.lock();
        commits.truncate(OWN_COMMITS_MAX - 1);
        commits.push_front(roots);
    }

    /// Forgets a commit that has failed, or that may take effect after it has told its keys.
    pub(crate) fn remove_own_commit(&self, db: u8, roots: Roots) {
        self.bundle(db).own_commits.lock().retain(|own| *own != roots);
    }

    /// Whether commits of this front end alone lead from one root to another.
    pub(crate) fn are_all_own(&self, db: u8, first: Option<PageId>, last: Option<PageId>) -> bool {
        let mut root = last;
        for commit in self.bundle(db).own_commits.lock().iter() {
            if root != first && root == Some(commit.after) {
                root = commit.before;
            }
        }
        root == first
    }

    fn leave(&self, bundles: Vec<u8>) {
        for db in bundles {
            self.bundle(db).listener_count.send_modify(|count| *count -= 1);
        }
    }

    fn invalidate(&self, Listener { reader, .. }: &Listener, keys: Option<Vec<Bytes>>) {
        reader.invalidate(keys, reader.last_read.load(Ordering::SeqCst), &self.undelivered);
    }

    fn bundle(&self, db: u8) -> &Bundle {
        &self.bundles[usize::from(db)]
    }
}
