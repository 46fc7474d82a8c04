//! The writes whose clients have timed out and closed their connections, here or at another front end.
//!
//! Such a client often sends its write again, and perhaps to another server. The original is called the *first copy*.
//! Each front end keeps hashes (*fingerprints*) of all abandoned writes, by which a connection [recognizes a
//! resend](crate::connection). The other front ends learn them at once, and again each second while the write still
//! waits. A lost message only lets one more copy through.

use std::collections::BTreeMap;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Mutex};
use std::time::Duration;

use dkvs_proto::message::front_end::{AbandonedEvent, AbandonedWrite};
use tokio::sync::Notify;
use tokio::time::{Instant, timeout};

use crate::lock;

/// How often a front end repeats that its abandoned writes still wait.
const RENEWAL_INTERVAL: Duration = Duration::from_secs(1);

/// Without a renewal, another front end's write is considered ended after this time.
const LEASE: Duration = Duration::from_secs(3);

/// A resend comes within this time after a timeout. The backoff of client libraries ends at 2 s.
const BACKOFF_MAX: Duration = Duration::from_millis(2_500);

/// A write that has run is forgotten after this time, even if its client keeps sending it. The client may be repeating
/// one slow script until a backlog is gone, and must make progress.
const DONE_KEPT_MAX: Duration = Duration::from_secs(10);

/// Limit on remembered fingerprints, beside those of the writes that wait here.
const REMEMBERED_MAX: usize = 65_536;

/// Limit on the fingerprints in one message.
const NEWS_MAX: usize = 4_096;

#[derive(Default)]
pub(crate) struct AbandonedWrites {
    table: Mutex<Table>,
    /// Lets writes skip the lock while the table is empty.
    has_any: AtomicBool,
    has_news: Notify,
    has_ended: Notify,
}

#[derive(Default)]
struct Table {
    /// The writes that wait at this front end.
    waiting: BTreeMap<u64, Waiting>,
    remembered: BTreeMap<u64, Remembered>,
    /// The events that have not been sent to the other front ends yet.
    news: Vec<AbandonedWrite>,
}

struct Waiting {
    connections: usize,
    /// The database of its bundle, if it has one.
    bundle: Option<u8>,
    since: Instant,
}

struct Remembered {
    /// The end of the lease of the first copy, if that waits at any front end.
    waits_until: Instant,
    /// Until this time, an identical write is treated as a resend.
    resent_until: Instant,
    /// When the first copy has run.
    done_at: Option<Instant>,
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
    /// Set if the write has met an outage, so that it may not have run.
    pub(crate) has_failed: bool,
}

impl AbandonedWrites {
    pub(crate) fn is_empty(&self) -> bool {
        !self.has_any.load(Ordering::Relaxed)
    }

    /// The state of the abandoned write with this fingerprint. `None` if no client has abandoned it recently.
    pub(crate) fn first_copy(&self, fingerprint: u64) -> Option<FirstCopy> {
        let table = lock(&self.table);
        if table.waiting.contains_key(&fingerprint) {
            return Some(FirstCopy::Waiting);
        }
        table.remembered.get(&fingerprint)?.first_copy(Instant::now())
    }

    /// The write that has waited longest at this front end for a bundle, and since when.
    pub(crate) fn oldest_in(&self, bundle: u8) -> Option<(u64, Instant)> {
        let table = lock(&self.table);
        let in_bundle = table.waiting.iter().filter(|(_, write)| write.bundle == Some(bundle));
        in_bundle.map(|(fingerprint, write)| (*fingerprint, write.since)).min_by_key(|(_, since)| *since)
    }

    pub(crate) async fn until_ended(&self, fingerprint: u64) {
        loop {
            let ended = self.has_ended.notified();
            if self.first_copy(fingerprint) != Some(FirstCopy::Waiting) {
                return;
            }
            // No notification marks the end of a lease, so the wait needs a timeout.
            let _ = timeout(RENEWAL_INTERVAL, ended).await;
        }
    }

    /// Records a write that continues here without its client.
    pub(crate) fn add(self: &Arc<Self>, fingerprint: u64, bundle: Option<u8>) -> Abandoned {
        let mut table = lock(&self.table);
        let first = Waiting { connections: 0, bundle, since: Instant::now() };
        table.waiting.entry(fingerprint).or_insert(first).connections += 1;
        self.announce(&mut table, fingerprint, AbandonedEvent::TimedOut);
        self.announce(&mut table, fingerprint, AbandonedEvent::Waits);
        Abandoned { writes: self.clone(), fingerprint, has_failed: false }
    }

    /// Notes that a client has timed out on a resend, so that another may follow.
    pub(crate) fn note_timeout(&self, fingerprint: u64) {
        self.announce(&mut lock(&self.table), fingerprint, AbandonedEvent::TimedOut);
    }

    /// Records the events that another front end has reported.
    pub(super) fn learn(&self, news: &[AbandonedWrite]) {
        let mut table = lock(&self.table);
        for write in news {
            self.remember(&mut table, *write);
        }
    }

    /// Waits for events to send to the other front ends, and returns them.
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
        table.remembered.retain(|_, write| now < write.waits_until.max(write.resent_until));
        let waiting: Vec<u64> = table.waiting.keys().copied().take(NEWS_MAX / 2).collect();
        for fingerprint in waiting {
            self.announce(&mut table, fingerprint, AbandonedEvent::Waits);
        }
        self.has_any.store(!table.waiting.is_empty() || !table.remembered.is_empty(), Ordering::Relaxed);
    }

    fn announce(&self, table: &mut Table, fingerprint: u64, event: AbandonedEvent) {
        let write = AbandonedWrite { fingerprint, event };
        self.remember(table, write);
        if table.news.len() < NEWS_MAX {
            table.news.push(write);
            self.has_news.notify_one();
        }
    }

    fn remember(&self, table: &mut Table, AbandonedWrite { fingerprint, event }: AbandonedWrite) {
        self.has_any.store(true, Ordering::Relaxed);
        if matches!(event, AbandonedEvent::Done | AbandonedEvent::Failed) {
            self.has_ended.notify_waiters();
        }
        if table.remembered.len() < REMEMBERED_MAX || table.remembered.contains_key(&fingerprint) {
            let now = Instant::now();
            let unknown = Remembered { waits_until: now, resent_until: now, done_at: None };
            table.remembered.entry(fingerprint).or_insert(unknown).note(event, now);
        }
    }
}

impl Remembered {
    fn note(&mut self, event: AbandonedEvent, now: Instant) {
        match event {
            AbandonedEvent::TimedOut => self.resent_until = now + BACKOFF_MAX,
            AbandonedEvent::Waits => {
                self.waits_until = now + LEASE;
                self.done_at = None;
            }
            AbandonedEvent::Done => {
                self.waits_until = now;
                self.done_at = Some(now);
            }
            AbandonedEvent::Failed => self.waits_until = now,
        }
    }

    fn first_copy(&self, now: Instant) -> Option<FirstCopy> {
        if now < self.waits_until {
            Some(FirstCopy::Waiting)
        } else if now < self.resent_until && self.done_at.is_none_or(|done| now < done + DONE_KEPT_MAX) {
            Some(FirstCopy::Ended)
        } else {
            None
        }
    }
}

impl Drop for Abandoned {
    fn drop(&mut self) {
        let mut table = lock(&self.writes.table);
        let Some(waiting) = table.waiting.get_mut(&self.fingerprint) else { return };
        waiting.connections -= 1;
        if waiting.connections == 0 {
            table.waiting.remove(&self.fingerprint);
            let event = if self.has_failed { AbandonedEvent::Failed } else { AbandonedEvent::Done };
            self.writes.announce(&mut table, self.fingerprint, event);
        }
    }
}

#[cfg(test)]
mod tests {
    use tokio::time::sleep;

    use super::*;

    #[tokio::test(start_paused = true)]
    async fn another_front_end_follows_a_write_to_its_end() {
        let here = Arc::<AbandonedWrites>::default();
        let there = AbandonedWrites::default();
        let write = here.add(7, None);
        for _ in 0..5 {
            there.learn(&here.next_news().await);
            sleep(RENEWAL_INTERVAL).await;
            here.tick();
            assert_eq!([7, 8].map(|other| there.first_copy(other)), [Some(FirstCopy::Waiting), None]);
        }
        here.note_timeout(7);
        drop(write);
        there.learn(&here.next_news().await);
        assert_eq!([here.first_copy(7), there.first_copy(7)], [Some(FirstCopy::Ended); 2]);
        sleep(BACKOFF_MAX).await;
        assert_eq!([here.first_copy(7), there.first_copy(7)], [None; 2]);
    }

    #[tokio::test(start_paused = true)]
    async fn timeouts_keep_a_failed_write_in_memory_but_not_one_that_has_run() {
        let writes = Arc::<AbandonedWrites>::default();
        drop(writes.add(7, None));
        writes.add(8, None).has_failed = true;
        for _ in 0..DONE_KEPT_MAX.as_secs() {
            assert_eq!(writes.first_copy(7), Some(FirstCopy::Ended));
            sleep(Duration::from_secs(1)).await;
            writes.note_timeout(7);
            writes.note_timeout(8);
        }
        assert_eq!([7, 8].map(|write| writes.first_copy(write)), [None, Some(FirstCopy::Ended)]);
    }

    #[tokio::test(start_paused = true)]
    async fn the_write_of_a_front_end_that_has_died_ends_with_its_lease() {
        let writes = AbandonedWrites::default();
        let began = Instant::now();
        writes.learn(&[AbandonedWrite { fingerprint: 7, event: AbandonedEvent::Waits }]);
        writes.until_ended(7).await;
        assert_eq!(began.elapsed(), LEASE);
    }
}
