//! Limits on sibling explosion.
//!
//! Each put with a stale context adds a sibling, and every get and put moves the whole record. At the soft limit the
//! server logs a warning. At the hard limit it refuses the put and tells the client how to resolve the key. A put that
//! reduces the siblings is never refused. Neither is a merge, which may carry writes acknowledged elsewhere.
//!
//! The same holds for the bytes of the siblings. Their limit follows the memory, because a server holds about five
//! copies of a record while it merges and stores it.

use std::cell::Cell;
use std::time::Duration;

use dkvs_core::limits::RECORD_LEN_MAX;
use dkvs_metrics::memory;
use tokio::time::Instant;

/// The shortest time between two logged warnings. All warnings are counted.
const LOG_INTERVAL: Duration = Duration::from_secs(10);

/// The limits for the siblings of one key.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct SiblingLimits {
    /// A key with this number of siblings causes a warning.
    pub warn: usize,
    /// The most siblings that a client's put may leave.
    pub max: usize,
    /// The most bytes to which a client's put may raise the values of several siblings.
    pub len_max: usize,
}

impl Default for SiblingLimits {
    fn default() -> Self {
        Self { warn: 25, max: 100, len_max: RECORD_LEN_MAX.min(memory::of_process().siblings_len()) }
    }
}

/// Counts warnings, and logs some of them.
#[derive(Debug, Default)]
pub(crate) struct SiblingWarnings {
    count: Cell<u64>,
    logged: Cell<Option<Instant>>,
}

impl SiblingWarnings {
    pub(crate) fn count(&self) -> u64 {
        self.count.get()
    }

    /// Warns if a write has raised a key's siblings to the soft limit or beyond.
    pub(crate) fn warn_if_many(&self, limits: SiblingLimits, key: &[u8], before: usize, after: usize) {
        if after < limits.warn || after <= before {
            return;
        }
        let count = self.count.get() + 1;
        self.count.set(count);
        let now = Instant::now();
        if self.logged.get().is_none_or(|at| now - at >= LOG_INTERVAL) {
            self.logged.set(Some(now));
            tracing::warn!(
                key = format_args!("{:?}", String::from_utf8_lossy(key)),
                siblings = after,
                count,
                "a key has many siblings; to resolve them, get the key, merge its values, and put the result \
                 with the context of the get"
            );
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test]
    async fn a_warning_is_counted_when_a_key_gets_more_siblings_than_it_had() {
        let (warnings, limits) =
            (SiblingWarnings::default(), SiblingLimits { warn: 2, ..SiblingLimits::default() });
        for (before, after, counted) in [(0, 1, 0), (1, 2, 1), (2, 2, 1), (3, 2, 1), (2, 3, 2)] {
            warnings.warn_if_many(limits, b"k", before, after);
            assert_eq!(warnings.count(), counted, "{before}, then {after}");
        }
    }
}
