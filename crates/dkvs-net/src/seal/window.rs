//! The anti-replay window: no datagram is accepted twice.
//!
//! ```text
//!   ... too old │ 2,048 counters: taken or not │ new ...
//!                                              ^ next
//! ```
//! The network reorders datagrams, so a bitmap tracks the latest counters. Older ones count as seen. IPsec and
//! WireGuard do the same (RFC 6479).

/// A datagram that is overtaken by this many others is dropped.
const WINDOW_LEN: u64 = 2_048;

pub(crate) struct Window {
    /// One more than the highest counter accepted.
    next: u64,
    /// One bit per counter, indexed modulo `WINDOW_LEN`.
    taken: [u64; (WINDOW_LEN / 64) as usize],
}

impl Window {
    pub(crate) fn new() -> Self {
        Self { next: 0, taken: [0; (WINDOW_LEN / 64) as usize] }
    }

    pub(crate) fn is_new(&self, counter: u64) -> bool {
        if counter >= self.next {
            // The last counter is never used, so that `next` does not overflow.
            return counter < u64::MAX;
        }
        let (word, bit) = word_and_bit(counter);
        self.next - counter <= WINDOW_LEN && self.taken[word] & bit == 0
    }

    /// Remembers a counter that [is new](Self::is_new).
    pub(crate) fn take(&mut self, counter: u64) {
        if counter >= self.next {
            // Clear the bits that the window slides over: they belonged to counters that are now too old.
            let first = self.next.max(counter.saturating_sub(WINDOW_LEN - 1));
            for passed in first..=counter {
                let (word, bit) = word_and_bit(passed);
                self.taken[word] &= !bit;
            }
            self.next = counter + 1;
        }
        let (word, bit) = word_and_bit(counter);
        self.taken[word] |= bit;
    }
}

/// The word index and bit mask of a counter.
fn word_and_bit(counter: u64) -> (usize, u64) {
    let at = counter % WINDOW_LEN;
    (usize::try_from(at / 64).unwrap_or_default(), 1 << (at % 64))
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeSet;

    use proptest::prelude::*;

    use super::*;

    #[test]
    fn a_counter_is_new_once_and_until_the_window_has_passed() {
        let mut window = Window::new();
        assert!(window.is_new(0) && window.is_new(5));
        window.take(5);
        assert!(!window.is_new(5) && window.is_new(4) && window.is_new(6));
        window.take(WINDOW_LEN + 4);
        assert!(!window.is_new(4) && !window.is_new(5) && window.is_new(6));
        window.take(u64::MAX - 1);
        assert!(!window.is_new(u64::MAX) && !window.is_new(u64::MAX - 1) && window.is_new(u64::MAX - 2));
    }

    proptest! {
        #[test]
        fn it_takes_what_a_set_of_all_counters_would(
            moves in prop::collection::vec((0..4_u64, 0..2_100_u64), 1..300),
        ) {
            let (mut window, mut taken, mut next) = (Window::new(), BTreeSet::new(), 0_u64);
            for (forward, back) in moves {
                let counter = (next + forward * forward * 400).saturating_sub(back);
                let is_new = !taken.contains(&counter) && counter + WINDOW_LEN >= next;
                prop_assert_eq!(window.is_new(counter), is_new, "{} of {}", counter, next);
                if is_new {
                    window.take(counter);
                    taken.insert(counter);
                    next = next.max(counter + 1);
                }
            }
        }
    }
}
