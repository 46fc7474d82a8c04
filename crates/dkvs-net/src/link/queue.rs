//! The messages that wait for a link.
//!
//! A link sends its messages in batches, called *records*. Each record draws from two queues: one of medium messages,
//! and one of long ones. So a backlog of long messages delays a medium one by a record at most, and neither kind
//! starves.

use std::collections::VecDeque;

/// The longest medium message, in bytes.
const MEDIUM_LEN_MAX: usize = 16 << 10;

/// A record takes messages from each queue until it has this many bytes of them.
pub(crate) const SHARE_LEN: usize = 96 << 10;

/// Bytes added to each message's length, for its frame header and that of a `Busy` frame before it.
pub(crate) const OVERHEAD_LEN: usize = 64;

pub(crate) struct SendQueue<T> {
    /// Medium and long messages, each with its length.
    queues: [VecDeque<(usize, T)>; 2],
    len: usize,
}

impl<T> Default for SendQueue<T> {
    fn default() -> Self {
        Self { queues: Default::default(), len: 0 }
    }
}

impl<T> SendQueue<T> {
    pub(crate) fn push(&mut self, body_len: usize, message: T) {
        let len = OVERHEAD_LEN + body_len;
        self.len += len;
        self.queues[usize::from(body_len > MEDIUM_LEN_MAX)].push_back((len, message));
    }

    /// Bytes of all messages.
    pub(crate) fn len(&self) -> usize {
        self.len
    }

    pub(crate) fn is_empty(&self) -> bool {
        self.len == 0
    }

    /// Removes the messages of the next record, and passes them to `each`.
    pub(crate) fn take_record(&mut self, mut each: impl FnMut(T)) {
        for queue in &mut self.queues {
            let mut taken = 0;
            while taken < SHARE_LEN
                && let Some((len, message)) = queue.pop_front()
            {
                taken += len;
                each(message);
            }
            self.len -= taken;
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_medium_message_overtakes_a_backlog_of_long_ones_and_starves_none() {
        let mut queue = SendQueue::default();
        (0..100).for_each(|_| queue.push(200_000, "long"));
        (0..100).for_each(|_| queue.push(MEDIUM_LEN_MAX, "medium"));
        let mut record = Vec::new();
        queue.take_record(|message| record.push(message));
        assert_eq!(record, [&["medium"; 6][..], &["long"]].concat());
        while !queue.is_empty() {
            queue.take_record(|message| record.push(message));
        }
        assert_eq!(record.len(), 200);
    }
}
