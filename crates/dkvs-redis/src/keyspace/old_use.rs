//! Records the use of the old numbering, which `dkvs-client cluster renumber` must not end under a running program.

use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Mutex};
use std::time::Duration;

use dkvs_core::numbering::{LOW_NUMBERS, Numbering};
use dkvs_proto::message::admin::OldNumbers;
use tokio::time::Instant;

use crate::lock;

/// After a command, its old number counts as in use for this long.
const IN_USE_FOR: Duration = Duration::from_secs(60);

#[derive(Debug, Default)]
pub(crate) struct OldUse {
    followed: Mutex<Numbering>,
    /// Whether a command has used it since the last [tick](Self::tick).
    is_fresh: AtomicBool,
    last: Mutex<Option<Instant>>,
    /// Each command that waits for data in the databases 0 to 15 holds a clone.
    waiters: Arc<()>,
}

impl OldUse {
    pub(crate) fn follow(&self, numbering: Numbering) {
        *lock(&self.followed) = numbering;
    }

    /// Records that a client has used a database from 0 to 15 in this numbering.
    pub(crate) fn note(&self, numbering: Numbering) {
        // All threads share the flag, so it is written only when it changes.
        if numbering.is_old() && !self.is_fresh.load(Ordering::Relaxed) {
            self.is_fresh.store(true, Ordering::Relaxed);
        }
    }

    /// Counts database `db` as used until the result is dropped.
    pub(crate) fn while_waiting(&self, db: u8) -> Option<Arc<()>> {
        LOW_NUMBERS.contains(&db).then(|| self.waiters.clone())
    }

    /// Dates the latest use. Commands leave that to this call, which saves them a look at the clock.
    pub(crate) fn tick(&self) {
        let mut last = lock(&self.last);
        if self.is_fresh.swap(false, Ordering::Relaxed) || Arc::strong_count(&self.waiters) > 1 {
            *last = Some(Instant::now());
        }
    }

    pub(crate) fn report(&self) -> OldNumbers {
        let last = lock(&self.last);
        let is_recent = last.is_some_and(|last| last.elapsed() < IN_USE_FOR);
        OldNumbers {
            followed: *lock(&self.followed),
            are_used: is_recent || self.is_fresh.load(Ordering::Relaxed),
            are_caches: false,
        }
    }
}

#[cfg(test)]
mod tests {
    use dkvs_core::numbering::Db0;
    use tokio::time::sleep;

    use super::*;

    async fn is_used_after(old_use: &OldUse, time: Duration) -> bool {
        old_use.tick();
        sleep(time).await;
        old_use.tick();
        old_use.report().are_used
    }

    #[tokio::test(start_paused = true)]
    async fn an_old_number_is_in_use_for_a_minute_after_a_command() {
        let old_use = OldUse::default();
        old_use.note(Numbering::Bundles);
        assert!(!old_use.report().are_used);
        old_use.note(Numbering::Old(Db0::Quorum));
        assert!(is_used_after(&old_use, IN_USE_FOR / 2).await);
        assert!(!is_used_after(&old_use, IN_USE_FOR).await);
    }

    #[tokio::test(start_paused = true)]
    async fn an_old_number_is_in_use_as_long_as_a_client_is_blocked_in_it() {
        let old_use = OldUse::default();
        let _elsewhere = old_use.while_waiting(101);
        let blocked = old_use.while_waiting(1);
        assert!(is_used_after(&old_use, 2 * IN_USE_FOR).await);
        drop(blocked);
        assert!(!is_used_after(&old_use, IN_USE_FOR).await);
    }
}
