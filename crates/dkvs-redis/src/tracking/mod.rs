//! `CLIENT TRACKING`: notifies the clients that cache a key when it may have changed.
//!
//! A front end has one [table] of the keys that its clients have read. Servers keep nothing. An invalidation takes its
//! key out of the table, until the client reads it again. A connection with tracking on is a *reader*. Each bundle has
//! a *follower*, a task that compares its versions. Keys outside bundles have none, and are called *unfollowed*.
//!
//! | a key of | enters the table | a write through this front end | a write through another one |
//! |---|---|---|---|
//! | a bundle | when its transaction is decided | invalidates it at the commit | is found by the bundle's [follower](crate::keyspace::atomic) |
//! | any other database | with the reply | invalidates it before the write's reply | goes unnoticed, so the key is invalidated after [`UNFOLLOWED_FOR`] in any case |
//!
//! A key is also invalidated when it expires, and when the table is full and it is the oldest. With
//! [`NOLOOP`](no_loop), a client's own write does not invalidate it. Clients with [broadcasts] need no table.

mod reader;

mod table;

mod no_loop;

mod broadcasts;

use std::collections::BTreeSet;
use std::ops::RangeInclusive;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, AtomicUsize, Ordering};
use std::time::Duration;

use bytes::Bytes;
use dkvs::register::BUNDLES;
use dkvs_commands::transaction::Sighting;
use dkvs_metrics::Budget;
use dkvs_metrics::memory::{self, Share};
use parking_lot::Mutex;
use tokio::sync::Notify;
use tokio::task::yield_now;
use tokio::time::{Instant, timeout_at};

pub(crate) use self::broadcasts::{Broadcasts, Written};
pub(crate) use self::reader::{Reader, TrackedCommand};
pub(crate) use self::table::Serial;
use self::table::{Entry, Scope, Table};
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
    /// One signal for each database, which wakes its follower.
    has_new_keys: [Notify; BUNDLES.end as usize],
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
            has_new_keys: std::array::from_fn(|_| Notify::new()),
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
        if let Some(outdated) = table.insert(scope, key, entry) {
            self.invalidate(table, outdated);
        }
        while table.is_overfull()
            && let Some(oldest) = table.oldest()
        {
            self.invalidate(table, oldest);
        }
    }

    fn invalidate_key(&self, scope: Scope, key: &Bytes, spared: Option<&TrackedCommand>) {
        let mut table = self.table.lock();
        let spared =
            spared.and_then(|spared| table.find(scope, key, spared.reader.id)).map(|(serial, _)| serial);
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
        self.add(
            &mut self.table.lock(),
            Scope::Unfollowed,
            key,
            Entry::new(tracked, 0, Some(UNFOLLOWED_FOR)),
        );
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

    /// Whether the bundle has a tracked key with one of these [orders](dkvs_commands::transaction::key_order), the
    /// hashes by which its directory sorts keys.
    pub(crate) fn has_key_among(&self, db: u8, orders: RangeInclusive<u64>) -> bool {
        self.table.lock().among(Scope::Bundle(db), orders).next().is_some()
    }

    pub(crate) fn add_sighted(&self, db: u8, key: &[u8], tracked: &TrackedCommand, sighting: Sighting) {
        self.add_followed(&mut self.table.lock(), db, key, Entry::sighted(tracked, sighting));
    }

    /// Adds an entry, which the bundle's follower checks in its next pass.
    fn add_followed(&self, table: &mut Table, db: u8, key: &[u8], entry: Entry) {
        self.add(table, Scope::Bundle(db), key, entry);
        self.has_new_keys[usize::from(db)].notify_one();
    }

    /// Completes when a key has been added since the last time.
    pub(crate) async fn until_added(&self, db: u8) {
        self.has_new_keys[usize::from(db)].notified().await;
    }

    /// Invalidates a key for all clients but that of `spared`.
    pub(crate) fn invalidate_written(&self, db: u8, key: &Bytes, spared: Option<&TrackedCommand>) {
        self.invalidate_key(Scope::Bundle(db), key, spared);
    }

    pub(crate) async fn invalidate_bundle(&self, db: u8) {
        self.invalidate_each(|table| table.first_in(Scope::Bundle(db))).await;
    }

    /// The *serial*, or sequence number, of the newest entry. All later entries get a higher one.
    pub(crate) fn last_serial(&self) -> Serial {
        self.table.lock().last_serial()
    }

    /// The orders of the keys whose entries have these serials.
    pub(crate) async fn orders_of(&self, db: u8, mut serials: RangeInclusive<Serial>) -> BTreeSet<u64> {
        let mut orders = BTreeSet::new();
        while !serials.is_empty() {
            let chunk = Vec::from_iter(self.table.lock().places(serials.clone()).take(CHUNK_COUNT));
            let Some((last, ..)) = chunk.last() else { break };
            serials = last + 1..=*serials.end();
            let own = chunk.iter().filter(|(_, scope, _)| *scope == Scope::Bundle(db));
            orders.extend(own.map(|(.., order)| order));
            yield_now().await;
        }
        orders
    }

    /// The keys that have these orders, each once.
    pub(crate) fn keys_with(&self, db: u8, orders: &[u64]) -> Vec<Bytes> {
        let table = self.table.lock();
        let entries = orders.iter().flat_map(|order| table.among(Scope::Bundle(db), *order..=*order));
        let mut keys = Vec::from_iter(entries.map(|(key, _)| key.clone()));
        keys.dedup();
        keys
    }

    /// Invalidates the entries of a key that have read another `revision`, a number that each write of the key changes.
    /// Entries after `last_serial` may have seen a later state than the caller, so they stay.
    pub(crate) fn compare(&self, db: u8, key: &Bytes, revision: u64, last_serial: Serial) {
        let mut table = self.table.lock();
        for serial in table.serials_of(Scope::Bundle(db), key) {
            let is_stale = |entry: &Entry| entry.revision != revision && !entry.is_shielded;
            if serial <= last_serial && table.get(serial).is_some_and(is_stale) {
                self.invalidate(&mut table, serial);
            }
        }
    }
}
