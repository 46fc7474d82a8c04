//! `CLIENT TRACKING`: notifies the clients that cache a key when it may have changed.
//!
//! A front end has one [table] of the keys that its clients have read. Servers keep nothing. An invalidation takes its
//! key out of the table, until the client reads it again. A connection with tracking on is a *reader*. The writer of a
//! bundle tells each such front end of all its writes. Keys outside bundles have no writer, and are called
//! *unfollowed*.
//!
//! | a key of | enters the table | a write through this front end | a write through another one |
//! |---|---|---|---|
//! | a bundle | when its transaction is decided | invalidates it before the reply | does so by the writer's notes |
//! | any other database | with the reply | invalidates it before the write's reply | goes unnoticed, so the key is invalidated after [`UNFOLLOWED_FOR`] in any case |
//!
//! A key is also invalidated when it expires, when its bundle gets another writer, and when the table is full and it is
//! the oldest. With `NOLOOP`, a client's own write does not invalidate it. Clients with [broadcasts] need no table.

mod broadcasts;
mod reader;
mod table;

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, AtomicUsize, Ordering};
use std::time::Duration;

use bytes::Bytes;
use dkvs_commands::transaction::KeyUse;
use dkvs_metrics::Budget;
use dkvs_metrics::memory::{self, Share};
use parking_lot::Mutex;
use tokio::sync::Notify;
use tokio::task::yield_now;
use tokio::time::{Instant, timeout_at};

pub(crate) use self::broadcasts::{Broadcasts, Written};
pub(crate) use self::reader::{Reader, TrackedCommand};
use self::table::{Entry, Scope, Serial, Table};
use crate::clients::Client;

/// How long a client may cache a key outside a bundle.
const UNFOLLOWED_FOR: Duration = Duration::from_millis(100);

/// The most entries that are removed or listed under one lock.
const CHUNK_COUNT: usize = 512;

pub(crate) struct Tracking {
    table: Mutex<Table>,
    pub(crate) broadcasts: Broadcasts,
    /// The memory of the invalidations that wait for their connections.
    undelivered: Budget,
    /// Whether the table has keys outside bundles. While it has none, writes skip the lock.
    has_unfollowed: AtomicBool,
    /// The readers whose entries are still to be removed.
    gone: Mutex<Vec<u64>>,
    has_chores: Notify,
    /// The number of readers now, and since the start.
    readers: AtomicUsize,
    admitted: AtomicU64,
}

impl Tracking {
    pub(crate) fn new() -> Arc<Self> {
        let half = memory::share(Share::Tracking) / 2;
        let undelivered = Budget::new(half);
        Arc::new(Self {
            table: Mutex::new(Table::new(half)),
            broadcasts: Broadcasts::new(undelivered.clone()),
            undelivered,
            has_unfollowed: AtomicBool::new(false),
            gone: Mutex::default(),
            has_chores: Notify::new(),

            readers: AtomicUsize::new(0),
            admitted: AtomicU64::new(0),
        })
    }

    /// Begins the tracking of a connection.
    pub(crate) fn admit(&self, client: Arc<Client>) -> Arc<Reader> {
        self.readers.fetch_add(1, Ordering::Relaxed);
        Reader::new(self.admitted.fetch_add(1, Ordering::Relaxed), client)
    }

    /// Ends the tracking of a connection. It gets no further invalidations.
    pub(crate) fn forget(&self, reader: &Reader) {
        reader.turn_off();
        self.broadcasts.remove(reader);
        self.readers.fetch_sub(1, Ordering::Relaxed);
        self.gone.lock().push(reader.id);
        self.has_chores.notify_one();
    }

    /// The number of connections that track.
    pub(crate) fn reader_count(&self) -> usize {
        self.readers.load(Ordering::Relaxed)
    }

    /// The number of keys in the table. A key counts for each connection that has read it.
    pub(crate) fn entry_count(&self) -> usize {
        self.table.lock().count()
    }

    /// Invalidates the keys whose time is over, and removes those of ended connections. It never returns.
    pub(crate) async fn run(self: Arc<Self>) {
        loop {
            let gone = std::mem::take(&mut *self.gone.lock());
            for reader in gone {
                self.invalidate_each(|table| table.first_of_reader(reader)).await;
            }
            self.invalidate_each(|table| table.first_due(Instant::now())).await;
            let deadline = self.table.lock().first_deadline();
            match deadline {
                Some(deadline) => drop(timeout_at(deadline, self.has_chores.notified()).await),
                None => self.has_chores.notified().await,
            }
        }
    }

    /// Invalidates all keys, for a front end that can no longer learn of changes.
    pub(crate) async fn invalidate_all(&self) {
        self.broadcasts.tell_all_stale(None);
        self.invalidate_each(Table::oldest).await;
    }

    fn add(&self, table: &mut Table, scope: Scope, key: &[u8], entry: Entry) {
        // This check is under the lock, so that no entry is added after its reader's entries were removed.
        if entry.tracked.reader.is_off() {
            return;
        }
        if entry.deadline.is_some_and(|deadline| table.first_deadline().is_none_or(|first| deadline < first))
        {
            self.has_chores.notify_one();
        }
        table.insert(scope, key, entry);
        while table.is_overfull()
            && let Some(oldest) = table.oldest()
        {
            self.invalidate(table, oldest);
        }
    }

    fn invalidate_key(&self, scope: Scope, key: &Bytes, spared: Option<&TrackedCommand>) {
        let mut table = self.table.lock();
        let spared = spared.and_then(|spared| table.find(scope, key, spared.reader.id));
        for serial in table.serials_of(scope, key) {
            if Some(serial) != spared {
                self.invalidate(&mut table, serial);
            }
        }
    }

    /// Invalidates the entries that `next` finds, until it finds none. Other tasks run in between.
    async fn invalidate_each(&self, next: impl Fn(&Table) -> Option<Serial>) {
        while self.invalidate_chunk(&next) {
            yield_now().await;
        }
    }

    /// Returns whether `next` may find more.
    fn invalidate_chunk(&self, next: impl Fn(&Table) -> Option<Serial>) -> bool {
        let mut table = self.table.lock();
        for _ in 0..CHUNK_COUNT {
            let Some(serial) = next(&table) else {
                self.has_unfollowed.store(table.first_in(Scope::Unfollowed).is_some(), Ordering::Relaxed);
                return false;
            };
            self.invalidate(&mut table, serial);
        }
        true
    }

    fn invalidate(&self, table: &mut Table, serial: Serial) {
        if let Some((key, entry)) = table.remove(serial) {
            entry.tracked.reader.invalidate(Some(vec![key]), entry.tracked.number, &self.undelivered);
        }
    }
}

/// The keys outside bundles. As in Redis, those of all databases are known by their names alone.
impl Tracking {
    pub(crate) fn has_unfollowed(&self) -> bool {
        self.has_unfollowed.load(Ordering::Relaxed)
    }

    pub(crate) fn add_unfollowed(&self, key: &[u8], tracked: &TrackedCommand) {
        self.add(&mut self.table.lock(), Scope::Unfollowed, key, Entry::new(tracked, Some(UNFOLLOWED_FOR)));
        self.has_unfollowed.store(true, Ordering::Relaxed);
    }

    /// Invalidates a key for all clients but that of `spared`.
    pub(crate) fn invalidate_unfollowed(&self, key: &Bytes, spared: Option<&TrackedCommand>) {
        self.invalidate_key(Scope::Unfollowed, key, spared);
    }

    /// Invalidates all keys outside bundles. They are tracked only briefly, so there are few, and this does not yield.
    pub(crate) fn invalidate_all_unfollowed(&self) {
        while self.invalidate_chunk(|table| table.first_in(Scope::Unfollowed)) {}
    }
}

/// The keys of the bundle with the number `db`.
impl Tracking {
    pub(crate) fn has_keys_in(&self, db: u8) -> bool {
        self.reader_count() > 0 && self.table.lock().first_in(Scope::Bundle(db)).is_some()
    }

    pub(crate) fn add_read(&self, db: u8, read: &KeyUse, tracked: &TrackedCommand) {
        self.add(
            &mut self.table.lock(),
            Scope::Bundle(db),
            &read.key,
            Entry::until_expiry(tracked, read.ttl_ms),
        );
    }

    pub(crate) fn invalidate_written(&self, db: u8, key: &Bytes) {
        self.invalidate_key(Scope::Bundle(db), key, None);
    }

    /// Invalidates a key for all clients but its writer, which has said `NOLOOP`. That one still hears of the next
    /// change.
    pub(crate) fn follow_own_write(&self, db: u8, write: &KeyUse, writer: &TrackedCommand) {
        let scope = Scope::Bundle(db);
        self.invalidate_key(scope, &write.key, Some(writer));
        let table = &mut *self.table.lock();
        if table.find(scope, &write.key, writer.reader.id).and_then(|serial| table.remove(serial)).is_some() {
            self.add(table, scope, &write.key, Entry::until_expiry(writer, write.ttl_ms));
        }
    }

    pub(crate) async fn invalidate_bundle(&self, db: u8) {
        self.invalidate_each(|table| table.first_in(Scope::Bundle(db))).await;
    }

    /// Empties a client's cache behind the reply to a command whose keys have not entered the table.
    pub(crate) fn invalidate_reply(&self, command: &TrackedCommand) {
        command.reader.invalidate(None, command.number, &self.undelivered);
    }
}
