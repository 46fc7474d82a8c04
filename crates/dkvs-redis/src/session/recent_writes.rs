//! The writes of a connection that some owners may not have yet.

use std::collections::VecDeque;

use smallvec::SmallVec;

/// How many writes `WAIT` can recheck. For older writes it uses the acknowledgements that they had at the time.
const KEYS_MAX: usize = 64;

/// A copy of a key, because a slice would pin the whole request buffer.
pub(crate) type WrittenKey = SmallVec<[u8; 32]>;

#[derive(Default)]
pub(crate) struct RecentWrites {
    /// The keys, and the number of owners that had acknowledged when the write was answered.
    pub(crate) keys: VecDeque<(WrittenKey, usize)>,
    /// The lowest such count among the writes dropped from `keys`.
    pub(crate) fewest_before: Option<usize>,
    /// Whether the connection has changed a register. A majority of the owners holds such a write.
    pub(crate) has_registers: bool,
}

impl RecentWrites {
    pub(super) fn add(&mut self, key: &[u8], acked: usize) {
        self.keys.push_back((WrittenKey::from_slice(key), acked));
        if self.keys.len() > KEYS_MAX
            && let Some((_, acked)) = self.keys.pop_front()
        {
            self.add_unnamed(acked);
        }
    }

    /// Counts writes whose keys are not kept.
    pub(crate) fn add_unnamed(&mut self, acked: usize) {
        self.fewest_before = Some(self.fewest_before.map_or(acked, |fewest| fewest.min(acked)));
    }
}
