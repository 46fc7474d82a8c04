//! The index from watched keys to the sessions that watch them. After a commit, the index marks the key as changed in
//! each of those sessions.

use std::cell::{Cell, RefCell};
use std::collections::{BTreeSet, HashMap};
use std::rc::Rc;

use bytes::Bytes;
use dkvs_replica::{CommitObserver, PerKind, RecordKind};
use tokio::sync::Notify;

#[derive(Default)]
pub(super) struct Index {
    watchers: PerKind<RefCell<Watchers>>,
    entries: Cell<u64>,
}

/// The watchers of each key, sorted by entry number.
type Watchers = HashMap<Bytes, Vec<Watcher>>;

struct Watcher {
    entry: u64,
    marks: Rc<Marks>,
    /// The key's number in that session.
    id: u64,
}

/// The keys of one session that may have changed.
#[derive(Default)]
pub(super) struct Marks {
    marked: RefCell<BTreeSet<u64>>,
    /// The position of the round-robin scan over marked keys, so that hot keys do not starve the others.
    cursor: Cell<u64>,
    news: Notify,
}

/// Keeps a key in the index until it is dropped.
pub(super) struct IndexEntry {
    index: Rc<Index>,
    kind: RecordKind,
    key: Bytes,
    number: u64,
}

impl Index {
    pub(super) fn add(
        self: &Rc<Self>,
        kind: RecordKind,
        key: Bytes,
        marks: Rc<Marks>,
        id: u64,
    ) -> IndexEntry {
        let number = self.entries.replace(self.entries.get() + 1);
        let watcher = Watcher { entry: number, marks, id };
        self.watchers[kind]
            .borrow_mut()
            .entry(key.clone())
            .or_insert_with(|| Vec::with_capacity(1))
            .push(watcher);
        IndexEntry { index: self.clone(), kind, key, number }
    }
}

impl CommitObserver for Index {
    fn committed(&self, kind: RecordKind, key: &[u8]) {
        if let Some(sessions) = self.watchers[kind].borrow().get(key) {
            for watcher in sessions {
                watcher.marks.mark(watcher.id);
            }
        }
    }
}

impl Drop for IndexEntry {
    fn drop(&mut self) {
        let mut watchers = self.index.watchers[self.kind].borrow_mut();
        let Some(sessions) = watchers.get_mut(&self.key) else { return };
        sessions.remove(sessions.partition_point(|watcher| watcher.entry < self.number));
        if sessions.is_empty() {
            watchers.remove(&self.key);
        }
    }
}

impl Marks {
    pub(super) fn mark(&self, id: u64) {
        self.marked.borrow_mut().insert(id);
        self.news.notify_waiters();
    }

    pub(super) fn unmark(&self, id: u64) {
        self.marked.borrow_mut().remove(&id);
    }

    pub(super) fn pop(&self) -> Option<u64> {
        let mut marked = self.marked.borrow_mut();
        let id = *marked.range(self.cursor.get()..).next().or(marked.first())?;
        self.cursor.set(id.wrapping_add(1));
        marked.take(&id)
    }

    /// Undoes [`Marks::pop`].
    pub(super) fn put_back(&self, id: u64) {
        self.cursor.set(id);
        self.mark(id);
    }

    /// Waits until a key is marked.
    pub(super) async fn any(&self) {
        while self.marked.borrow().is_empty() {
            self.news.notified().await;
        }
    }
}
