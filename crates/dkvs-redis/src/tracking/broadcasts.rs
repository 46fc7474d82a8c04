//! `CLIENT TRACKING ON BCAST`: tells clients of each written key with one of their prefixes, whether or not they have
//! read it.
//!
//! Such a client is a *listener*. As in Redis, it hears of all databases, here of all bundles that it may see. The
//! writer of each bundle sends the names. Whenever some may have been missed, a confirmed listener is told that all
//! keys are stale.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};

use bytes::Bytes;
use dkvs::register::BUNDLES;
use dkvs_metrics::Budget;
use parking_lot::Mutex;

use super::Reader;

/// Written keys. Each has the reader that alone has written it, if that one has said `NOLOOP`.
pub(crate) type Written = BTreeMap<Bytes, Option<Arc<Reader>>>;

pub(crate) struct Broadcasts {
    /// By the id of their reader.
    listeners: Mutex<BTreeMap<u64, Listener>>,
    /// The number of listeners of each bundle.
    counts: [AtomicUsize; BUNDLES.end as usize],
    undelivered: Budget,
}

struct Listener {
    reader: Arc<Reader>,
    bundles: Vec<u8>,
    prefixes: Vec<Bytes>,
    /// Whether the client has its `OK`, and so may have cached something.
    is_confirmed: bool,
}

impl Broadcasts {
    pub(super) fn new(undelivered: Budget) -> Self {
        Self {
            listeners: Mutex::default(),
            counts: std::array::from_fn(|_| AtomicUsize::new(0)),
            undelivered,
        }
    }

    /// Makes a reader a listener of just these `bundles`, and gives it more prefixes.
    pub(crate) fn listen(&self, reader: &Arc<Reader>, bundles: Vec<u8>, prefixes: Vec<Bytes>) {
        for db in &bundles {
            self.counts[usize::from(*db)].fetch_add(1, Ordering::SeqCst);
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

    /// The bundles of a listener.
    pub(crate) fn bundles_of(&self, reader: &Reader) -> Vec<u8> {
        self.listeners.lock().get(&reader.id).map(|listener| listener.bundles.clone()).unwrap_or_default()
    }

    /// Notes that a listener gets its `OK`.
    pub(crate) fn confirm(&self, reader: &Reader) {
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
        self.counts.get(usize::from(db)).is_some_and(|count| count.load(Ordering::SeqCst) > 0)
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

    fn leave(&self, bundles: Vec<u8>) {
        for db in bundles {
            self.counts[usize::from(db)].fetch_sub(1, Ordering::SeqCst);
        }
    }

    fn invalidate(&self, Listener { reader, .. }: &Listener, keys: Option<Vec<Bytes>>) {
        reader.invalidate(keys, reader.last_read.load(Ordering::SeqCst), &self.undelivered);
    }
}
