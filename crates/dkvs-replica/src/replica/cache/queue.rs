//! A chunked FIFO queue.
//!
//! A growing `VecDeque` copies all its elements. With a million keys, that blocks the event loop for 30 ms.

use std::collections::VecDeque;

const PIECE_LEN: usize = 1_024;

#[derive(Debug)]
pub(crate) struct Queue<T>(VecDeque<VecDeque<T>>);

impl<T> Queue<T> {
    pub(crate) fn new() -> Self {
        Self(VecDeque::new())
    }

    pub(crate) fn push_back(&mut self, entry: T) {
        match self.0.back_mut() {
            Some(last) if last.len() < PIECE_LEN => last.push_back(entry),
            Some(_) | None => self.0.push_back(VecDeque::from([entry])),
        }
    }

    pub(crate) fn pop_front(&mut self) -> Option<T> {
        let first = self.0.front_mut()?;
        let entry = first.pop_front();
        if first.is_empty() {
            self.0.pop_front();
        }
        entry
    }

    #[cfg(test)]
    pub(crate) fn len(&self) -> usize {
        self.0.iter().map(VecDeque::len).sum()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn entries_leave_in_the_order_in_which_they_came() {
        let mut queue = Queue::new();
        let (mut expected, mut next) = (0, 0);
        for pass in 0..10 {
            (0..pass * 500).for_each(|_| {
                queue.push_back(next);
                next += 1;
            });
            for _ in 0..pass * 400 {
                assert_eq!(queue.pop_front(), Some(expected));
                expected += 1;
            }
        }
        assert_eq!(queue.len(), next - expected);
        while let Some(entry) = queue.pop_front() {
            assert_eq!(entry, expected);
            expected += 1;
        }
        assert_eq!((expected, queue.len()), (next, 0));
    }
}
