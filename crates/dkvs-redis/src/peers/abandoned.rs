//! The writes whose clients have timed out and closed their connections, here or at another front end.
//!
//! Such a client often sends its write again, and perhaps to another server. So each front end keeps the fingerprints
//! of all abandoned writes, by which a connection [recognizes a resend](crate::connection). The others learn them at
//! once, and again each second while the write still waits. A lost message only lets one more copy through.

use std::collections::BTreeMap;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Mutex};
use std::time::Duration;

use dkvs_proto::message::front_end::AbandonedWrite;
use tokio::sync::Notify;
use tokio::time::{Instant, timeout};

use crate::lock;

/// How often a front end repeats that its abandoned writes still wait.
const RENEWAL_INTERVAL: Duration = Duration::from_secs(1);

/// Without a renewal, another front end's write counts as ended after this time.
const LEASE: Duration = Duration::from_secs(3);

/// How long a write is remembered after its end or its last resend. That covers the backoff of client libraries.
const MEMORY: Duration = Duration::from_secs(10);

/// Most fingerprints that are remembered, beside those of the writes that wait here.
const REMEMBERED_MAX: usize = 65_536;

/// Most fingerprints in one message.
const NEWS_MAX: usize = 4_096;

#[derive(Default)]
pub(crate) struct AbandonedWrites {
    table: Mutex<Table>,
    /// Spares all writes the lock while the table is empty.
    has_any: AtomicBool,
    has_news: Notify,
    has_ended: Notify,
}

#[derive(Default)]
struct Table {
    /// The writes that wait at this front end, each with its number of connections.
    waiting: BTreeMap<u64, usize>,
    remembered: BTreeMap<u64, Remembered>,
    /// What the other front ends have not been told yet.
    news: Vec<AbandonedWrite>,
}

struct Remembered {
    /// The end of the lease of a write that waits at another front end.
    waits_until: Instant,
    kept_until: Instant,
}

/// What has become of an abandoned write.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum FirstCopy {
    Waiting,
    Ended,
}

/// Marks a write as waiting, until it is dropped.
pub(crate) struct Abandoned {
    writes: Arc<AbandonedWrites>,
    fingerprint: u64,
}

impl AbandonedWrites {
    /// `None` if no client has abandoned such a write of late.
    pub(crate) fn first_copy(&self, fingerprint: u64) -> Option<FirstCopy> {
        if !self.has_any.load(Ordering::Relaxed) {
            return None;
        }
        let table = lock(&self.table);
        if table.waiting.contains_key(&fingerprint) {
            return Some(FirstCopy::Waiting);
        }
        let now = Instant::now();
        let remembered = table.remembered.get(&fingerprint).filter(|write| now < write.kept_until)?;
        Some(if now < remembered.waits_until { FirstCopy::Waiting } else { FirstCopy::Ended })
    }

    pub(crate) async fn until_ended(&self, fingerprint: u64) {
        loop {
            let ended = self.has_ended.notified();
            if self.first_copy(fingerprint) != Some(FirstCopy::Waiting) {
                return;
            }
            // Nobody announces the end of a lease.
            let _ = timeout(RENEWAL_INTERVAL, ended).await;
        }
    }

    /// Notes a write that goes on here without its client.
    pub(crate) fn add(self: &Arc<Self>, fingerprint: u64) -> Abandoned {
        let mut table = lock(&self.table);
        *table.waiting.entry(fingerprint).or_default() += 1;
        self.has_any.store(true, Ordering::Relaxed);
        self.queue_news(&mut table, AbandonedWrite { fingerprint, is_waiting: true });
        Abandoned { writes: self.clone(), fingerprint }
    }

    /// Keeps a write in memory, because its client is still sending it again.
    pub(crate) fn note_resend(&self, fingerprint: u64) {
        self.remember(&mut lock(&self.table), fingerprint);
    }

    /// Takes the news of another front end.
    pub(super) fn learn(&self, news: &[AbandonedWrite]) {
        let now = Instant::now();
        let mut table = lock(&self.table);
        for write in news {
            if let Some(remembered) = self.remember(&mut table, write.fingerprint) {
                remembered.waits_until = if write.is_waiting { now + LEASE } else { now };
            }
        }
        self.has_ended.notify_waiters();
    }

    /// Waits until there is something to tell the other front ends.
    pub(super) async fn next_news(&self) -> Vec<AbandonedWrite> {
        loop {
            let news = std::mem::take(&mut lock(&self.table).news);
            if !news.is_empty() {
                return news;
            }
            self.has_news.notified().await;
        }
    }

    /// Renews the leases of the waiting writes, and forgets old ones. It must be called once a second.
    pub(crate) fn tick(&self) {
        let now = Instant::now();
        let mut table = lock(&self.table);
        table.remembered.retain(|_, write| now < write.kept_until);
        let waiting: Vec<u64> = table.waiting.keys().copied().take(NEWS_MAX / 2).collect();
        for fingerprint in waiting {
            self.queue_news(&mut table, AbandonedWrite { fingerprint, is_waiting: true });
        }
        self.has_any.store(!table.waiting.is_empty() || !table.remembered.is_empty(), Ordering::Relaxed);
    }

    /// `None` if the table is full.
    fn remember<'a>(&self, table: &'a mut Table, fingerprint: u64) -> Option<&'a mut Remembered> {
        if table.remembered.len() >= REMEMBERED_MAX && !table.remembered.contains_key(&fingerprint) {
            return None;
        }
        self.has_any.store(true, Ordering::Relaxed);
        let now = Instant::now();
        let remembered =
            table.remembered.entry(fingerprint).or_insert(Remembered { waits_until: now, kept_until: now });
        remembered.kept_until = now + MEMORY;
        Some(remembered)
    }

    fn queue_news(&self, table: &mut Table, write: AbandonedWrite) {
        if table.news.len() < NEWS_MAX {
            table.news.push(write);
            self.has_news.notify_one();
        }
    }
}

impl Drop for Abandoned {
    fn drop(&mut self) {
        let Self { writes, fingerprint } = self;
        let mut table = lock(&writes.table);
        let connections = table.waiting.entry(*fingerprint).or_insert(1);
        *connections -= 1;
        if *connections == 0 {
            table.waiting.remove(fingerprint);
            writes.remember(&mut table, *fingerprint);
            writes.queue_news(&mut table, AbandonedWrite { fingerprint: *fingerprint, is_waiting: false });
            writes.has_ended.notify_waiters();
        }
    }
}

#[cfg(test)]
mod tests {
    use tokio::time::sleep;

    use super::*;

    #[tokio::test(start_paused = true)]
    async fn another_front_end_follows_a_write_until_it_is_forgotten() {
        let here = Arc::<AbandonedWrites>::default();
        let there = AbandonedWrites::default();
        let write = here.add(7);
        for _ in 0..5 {
            there.learn(&here.next_news().await);
            sleep(RENEWAL_INTERVAL).await;
            here.tick();
            assert_eq!([7, 8].map(|other| there.first_copy(other)), [Some(FirstCopy::Waiting), None]);
        }
        drop(write);
        there.learn(&here.next_news().await);
        assert_eq!([here.first_copy(7), there.first_copy(7)], [Some(FirstCopy::Ended); 2]);

        sleep(MEMORY / 2).await;
        there.note_resend(7);
        sleep(MEMORY / 2).await;
        assert_eq!([here.first_copy(7), there.first_copy(7)], [None, Some(FirstCopy::Ended)]);
    }

    #[tokio::test(start_paused = true)]
    async fn the_write_of_a_front_end_that_has_died_ends_with_its_lease() {
        let writes = AbandonedWrites::default();
        let began = Instant::now();
        writes.learn(&[AbandonedWrite { fingerprint: 7, is_waiting: true }]);
        writes.until_ended(7).await;
        assert_eq!(began.elapsed(), LEASE);
    }
}
