//! Serializes work by key. All work that arrives while a request for a key is in flight can share the next request.
//!
//! ```text
//!   idle ──push──> busy ──take──> a batch is under way ──try_release──> idle
//!                   ^                                         │
//!                   └───────────── more has arrived ──────────┘
//! ```
//! The caller that finds a key idle must *serve* it: take batches, until it can release the key. So one batch of a key
//! is under way at a time, and keys never wait for each other. Callers bring their own tasks, locks and limits.

use std::collections::VecDeque;
use std::hash::{Hash, RandomState};

use hashbrown::HashMap;
use hashbrown::hash_map::{Entry, EntryRef};

/// The work that waits for each busy key, oldest first.
pub struct KeyQueue<K, T> {
    /// Clients choose the keys, so the hash has a secret seed. No method iterates, so no result depends on that seed.
    busy: HashMap<K, VecDeque<T>, RandomState>,
}

impl<K: Hash + Eq, T> KeyQueue<K, T> {
    /// Queues `work`. Returns whether the key was idle.
    #[must_use = "the caller must serve a key that was idle"]
    pub fn push(&mut self, key: K, work: T) -> bool {
        match self.busy.entry(key) {
            Entry::Occupied(waiting) => {
                waiting.into_mut().push_back(work);
                false
            }
            Entry::Vacant(idle) => {
                idle.insert(VecDeque::from([work]));
                true
            }
        }
    }

    /// Like [`push`](Self::push), but if the key was idle, `work` comes back as its first batch. That saves an
    /// allocation.
    #[must_use = "the caller must serve a key that was idle"]
    pub fn start_or_push(&mut self, key: K, work: T) -> Option<T> {
        match self.busy.entry(key) {
            Entry::Occupied(waiting) => {
                waiting.into_mut().push_back(work);
                None
            }
            Entry::Vacant(idle) => {
                idle.insert(VecDeque::new());
                Some(work)
            }
        }
    }

    /// Removes and returns the oldest items for as long as `fits` accepts them. The first item is always taken, or it
    /// would block its key for ever. The key stays busy.
    pub fn take(&mut self, key: &K, mut fits: impl FnMut(&T) -> bool) -> Vec<T> {
        let Some(waiting) = self.busy.get_mut(key) else { return Vec::new() };
        let count = waiting.iter().take_while(|work| fits(work)).count().max(1);
        if count < waiting.len() { waiting.drain(..count).collect() } else { std::mem::take(waiting).into() }
    }

    /// Makes the key idle, unless work waits for it. Returns whether it is idle now.
    #[must_use = "the caller must go on serving a key that stays busy"]
    pub fn try_release(&mut self, key: &K) -> bool {
        if let EntryRef::Occupied(waiting) = self.busy.entry_ref(key) {
            if !waiting.get().is_empty() {
                return false;
            }
            waiting.remove();
        }
        true
    }
}

impl<K, T> Default for KeyQueue<K, T> {
    fn default() -> Self {
        Self { busy: HashMap::default() }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_the_first_caller_serves_a_key() {
        let mut queue = KeyQueue::default();
        assert!(queue.push('a', 1));
        assert!(!queue.push('a', 2));
        assert!(queue.push('b', 3));
        assert_eq!(queue.take(&'a', |_| true), [1, 2]);
        assert!(!queue.push('a', 4), "a batch is under way");
    }

    #[test]
    fn a_key_is_released_only_when_nothing_waits() {
        let mut queue = KeyQueue::default();
        assert_eq!(queue.start_or_push('a', 1), Some(1));
        assert_eq!(queue.start_or_push('a', 2), None);
        assert!(!queue.try_release(&'a'));
        assert_eq!(queue.take(&'a', |_| true), [2]);
        assert!(queue.try_release(&'a'));
        assert!(queue.busy.is_empty());
    }

    #[test]
    fn work_that_does_not_fit_goes_alone_and_is_not_overtaken() {
        let mut queue = KeyQueue::default();
        for len in [1, 2, 100, 3] {
            let _ = queue.push('a', len);
        }
        let batches = [(); 4].map(|()| queue.take(&'a', |len| *len < 10));
        assert_eq!(batches, [vec![1, 2], vec![100], vec![3], vec![]]);
    }
}
