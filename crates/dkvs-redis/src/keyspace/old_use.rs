//! Records the use of the old numbering, which `dkvs-client cluster renumber` must not end under a running program.

use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Mutex};
use std::time::Duration;

use dkvs_commands::glob;
use dkvs_core::numbering::{LOW_NUMBERS, Numbering};
use dkvs_proto::message::admin::OldNumbers;
use dkvs_proto::message::front_end::TopicKind;
use tokio::time::Instant;

use crate::lock;

/// The channels of keyspace events begin with one of these, and go on with their database.
pub(crate) const EVENT_PREFIXES: [&[u8]; 2] = [b"__keyspace@", b"__keyevent@"];

/// After its use has ended, an old number counts as in use for this long.
const IN_USE_FOR: Duration = Duration::from_secs(60);

/// Only so many bytes of a pattern are searched for a number, because the time grows with their square.
const PATTERN_HEAD_LEN_MAX: usize = 64;

#[derive(Debug, Default)]
pub(crate) struct OldUse {
    followed: Mutex<Numbering>,
    /// Whether a connection has begun to use it since the last [tick](Self::tick).
    is_fresh: AtomicBool,
    last: Mutex<Option<Instant>>,
    /// Each connection and each subscription that uses it holds a clone.
    connections: Arc<()>,
}

impl OldUse {
    pub(crate) fn follow(&self, numbering: Numbering) {
        *lock(&self.followed) = numbering;
    }

    /// Records that a client uses a database from 0 to 15, until the result is dropped.
    pub(crate) fn begin(&self) -> Arc<()> {
        self.is_fresh.store(true, Ordering::Relaxed);
        self.connections.clone()
    }

    /// Dates the latest use.
    pub(crate) fn tick(&self) {
        let mut last = lock(&self.last);
        if self.is_fresh.swap(false, Ordering::Relaxed) || Arc::strong_count(&self.connections) > 1 {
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

/// Whether a subscription asks for keyspace events by a number from 0 to 15. A pattern for any number does not, because
/// it also matches the events after a renumbering.
pub(crate) fn names_low_number(kind: TopicKind, name: &[u8]) -> bool {
    EVENT_PREFIXES.into_iter().any(|prefix| {
        let channel_start = |db: u8| [prefix, format!("{db}__:").as_bytes()].concat();
        let mut low_starts = LOW_NUMBERS.map(channel_start);
        match kind {
            TopicKind::Channel => name.starts_with(prefix) && low_starts.any(|low| name.starts_with(&low)),
            TopicKind::Pattern => {
                let high = channel_start(LOW_NUMBERS.end);
                let heads = || (1..=name.len().min(PATTERN_HEAD_LEN_MAX)).map(|len| &name[..len]);
                low_starts
                    .any(|low| heads().any(|head| glob::matches(head, &low) && !glob::matches(head, &high)))
            }
            TopicKind::Shard => false,
        }
    })
}

#[cfg(test)]
mod tests {
    use tokio::time::sleep;

    use super::*;

    async fn is_used_after(old_use: &OldUse, time: Duration) -> bool {
        old_use.tick();
        sleep(time).await;
        old_use.tick();
        old_use.report().are_used
    }

    #[tokio::test(start_paused = true)]
    async fn an_old_number_is_in_use_for_a_minute_after_a_short_connection() {
        let old_use = OldUse::default();
        assert!(!old_use.report().are_used);
        drop(old_use.begin());
        assert!(is_used_after(&old_use, IN_USE_FOR / 2).await);
        assert!(!is_used_after(&old_use, IN_USE_FOR).await);
    }

    #[tokio::test(start_paused = true)]
    async fn an_old_number_is_in_use_as_long_as_its_connection_is_open() {
        let old_use = OldUse::default();
        let connection = old_use.begin();
        assert!(is_used_after(&old_use, 2 * IN_USE_FOR).await);
        drop(connection);
        assert!(!is_used_after(&old_use, IN_USE_FOR).await);
    }
}
