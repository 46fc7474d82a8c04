//! The databases that are *held up*: a write waits there, at any front end, whose client has timed out and left.
//!
//! That client may come back through another server, so each front end tells the others of its own such writes: at each
//! change, and again each second. A lost notice only lets one more copy of a write through.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use dkvs_proto::message::front_end::{HeldUpDatabase, HeldUpNotice};
use parking_lot::Mutex;
use tokio::sync::Notify;
use tokio::time::{Instant, timeout_at};

/// Without a further notice, the writes of another front end count as ended after this time.
const LEASE: Duration = Duration::from_secs(3);

/// A notice counts as no older than this, so that no age is out of range for the clock.
const AGE_MAX: Duration = Duration::from_secs(60);

#[derive(Default)]
pub(crate) struct HeldUp {
    /// Tells the notices of this front end from those of the others, and from those before its restart.
    id: u64,
    table: Mutex<Table>,
    /// Lets commands skip the lock while no database is held up.
    has_any: AtomicBool,
    is_notice_due: Notify,
    has_changed: Notify,
}

#[derive(Default)]
struct Table {
    /// When each client of this front end has left, by its database and its id.
    own: BTreeMap<u8, BTreeMap<u64, Instant>>,
    /// The latest notice of each other front end, by its id.
    heard: BTreeMap<u64, Heard>,
    notices_sent: u64,
}

struct Heard {
    number: u64,
    lease_end: Instant,
    since: BTreeMap<u8, Instant>,
}

/// Keeps a database held up, until it is dropped.
pub(crate) struct LeftBehind {
    held_up: Arc<HeldUp>,
    db: u8,
    client_id: u64,
}

impl HeldUp {
    pub(super) fn new(id: u64) -> Arc<Self> {
        Arc::new(Self { id, ..Self::default() })
    }

    /// When the first of the clients has left whose writes still wait in this database.
    pub(crate) fn since(&self, db: u8) -> Option<Instant> {
        if !self.has_any.load(Ordering::Relaxed) {
            return None;
        }
        let table = self.table.lock();
        let own = table.own.get(&db).into_iter().flat_map(BTreeMap::values);
        let heard = table.heard.values().filter_map(|heard| heard.since.get(&db));
        own.chain(heard).min().copied()
    }

    /// Waits until the database is free, or has been held up for `age_max`. It never waits longer than that, although
    /// further clients may leave their writes behind.
    pub(crate) async fn until_free(&self, db: u8, age_max: Duration) {
        let start = Instant::now();
        loop {
            let changed = self.has_changed.notified();
            let Some(since) = self.since(db) else { return };
            let deadline = since.min(start) + age_max;
            if Instant::now() >= deadline || timeout_at(deadline, changed).await.is_err() {
                return;
            }
        }
    }

    /// Records that a client has left its writes behind.
    pub(crate) fn add(self: &Arc<Self>, db: u8, client_id: u64) -> LeftBehind {
        let mut table = self.table.lock();
        table.own.entry(db).or_default().insert(client_id, Instant::now());
        self.note_change(&table);
        self.is_notice_due.notify_one();
        LeftBehind { held_up: self.clone(), db, client_id }
    }

    /// Records the notice of another front end, unless a later one has overtaken it.
    pub(crate) fn learn(&self, notice: &HeldUpNotice) {
        let now = Instant::now();
        let mut table = self.table.lock();
        if table.heard.get(&notice.sender).is_some_and(|heard| heard.number > notice.number) {
            return;
        }
        let since = |held_up: &HeldUpDatabase| {
            let age = Duration::from_millis(held_up.age_ms).min(AGE_MAX);
            (held_up.db, now.checked_sub(age).unwrap_or(now))
        };
        let since = notice.databases.iter().map(since).collect();
        table.heard.insert(notice.sender, Heard { number: notice.number, lease_end: now + LEASE, since });
        self.note_change(&table);
    }

    /// Waits until the other front ends need a notice, and returns it.
    pub(super) async fn next_notice(&self) -> HeldUpNotice {
        self.is_notice_due.notified().await;
        let mut table = self.table.lock();
        table.notices_sent += 1;
        let databases = table.own.iter().filter_map(|(&db, clients)| {
            let age = clients.values().min()?.elapsed();
            Some(HeldUpDatabase { db, age_ms: age.as_millis().try_into().unwrap_or(u64::MAX) })
        });
        HeldUpNotice { sender: self.id, number: table.notices_sent, databases: databases.collect() }
    }

    /// Renews this front end's notice, and forgets those that were not renewed. It must be called once a second.
    pub(crate) fn tick(&self) {
        let now = Instant::now();
        let mut table = self.table.lock();
        table.heard.retain(|_, heard| now < heard.lease_end);
        self.note_change(&table);
        if !table.own.is_empty() {
            self.is_notice_due.notify_one();
        }
    }

    fn note_change(&self, table: &Table) {
        self.has_any.store(!table.own.is_empty() || !table.heard.is_empty(), Ordering::Relaxed);
        self.has_changed.notify_waiters();
    }
}

impl Drop for LeftBehind {
    fn drop(&mut self) {
        let mut table = self.held_up.table.lock();
        table.own.entry(self.db).or_default().remove(&self.client_id);
        table.own.retain(|_, clients| !clients.is_empty());
        self.held_up.note_change(&table);
        self.held_up.is_notice_due.notify_one();
    }
}

#[cfg(test)]
mod tests {
    use tokio::time::sleep;

    use super::*;

    #[tokio::test(start_paused = true)]
    async fn another_front_end_follows_a_write_to_its_end_whatever_the_order_of_the_notices() {
        let here = HeldUp::new(1);
        let there = HeldUp::new(2);
        let began = Instant::now();
        let write = here.add(16, 7);
        for _ in 0..5 {
            there.learn(&here.next_notice().await);
            sleep(Duration::from_secs(1)).await;
            here.tick();
            there.tick();
            assert_eq!([there.since(16), there.since(17)], [Some(began), None]);
        }
        let late = here.next_notice().await;
        drop(write);
        there.learn(&here.next_notice().await);
        there.learn(&late);
        assert_eq!([here.since(16), there.since(16)], [None, None]);
    }

    #[tokio::test(start_paused = true)]
    async fn clients_that_leave_one_after_another_do_not_prolong_a_wait() {
        let held_up = HeldUp::new(1);
        let start = Instant::now();
        let leave = async {
            let mut writes = vec![held_up.add(16, 0)];
            for client in 1..60 {
                sleep(Duration::from_secs(1)).await;
                writes.push(held_up.add(16, client));
                writes.remove(0);
            }
        };
        tokio::select! {
            biased;
            () = leave => {}
            () = held_up.until_free(16, Duration::from_secs(5)) => {}
        }
        assert_eq!(start.elapsed(), Duration::from_secs(5));
    }

    #[tokio::test(start_paused = true)]
    async fn the_write_of_a_front_end_that_has_died_ends_with_its_lease() {
        let dead = HeldUp::new(1);
        let there = HeldUp::new(2);
        let _write = dead.add(16, 7);
        there.learn(&dead.next_notice().await);
        assert!(there.since(16).is_some());
        sleep(LEASE).await;
        there.tick();
        assert_eq!(there.since(16), None);
    }
}
