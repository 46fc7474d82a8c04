//! Packs the items of a batch into messages that each fit a datagram.
//!
//! A message costs far more than one more item in it. Items that are too long for a datagram get messages of their own,
//! so a short item never has to go by TCP.

use dkvs_proto::datagram::ENVELOPE_LEN;
use dkvs_proto::frame::{EXPIRY_LEN, FRAME_HEADER_LEN};
use dkvs_proto::limits::DATAGRAM_LEN_DEFAULT;
use smallvec::SmallVec;

/// The most bytes that a request has beside its list of items.
const HEAD_LEN_MAX: usize = 48;

/// The limits of one message.
#[derive(Clone, Copy, Debug)]
pub struct Capacity {
    /// The most items.
    pub items: usize,
    /// The most encoded bytes of all items together.
    pub bytes: usize,
    /// The byte limit for a message of long items, each of which exceeds `bytes`. If it is 0, each long item travels
    /// alone.
    pub long_bytes: usize,
}

/// Messages under construction. Items can share a message if their keys `K` are equal.
#[derive(Debug)]
pub struct Packer<K, I>(SmallVec<[Packed<K, I>; 2]>);

/// The contents of one message.
#[derive(Debug)]
pub struct Packed<K, I> {
    /// What its items have in common, such as their destination.
    pub key: K,
    /// The items, in the order in which they were added.
    pub items: SmallVec<[I; 4]>,
    /// The encoded bytes of all items.
    pub bytes: usize,
    is_long: bool,
}

impl Capacity {
    /// The capacity for a server of this process, whose messages are not encoded.
    pub const UNLIMITED: Self = Self { items: usize::MAX, bytes: usize::MAX, long_bytes: 0 };

    /// The capacity of one datagram. It never exceeds the default length, because some path may not carry more.
    pub(crate) fn of_datagram(datagram_len_max: usize) -> Self {
        let headers_len = ENVELOPE_LEN + FRAME_HEADER_LEN + EXPIRY_LEN + HEAD_LEN_MAX;
        Self { bytes: datagram_len_max.min(DATAGRAM_LEN_DEFAULT) - headers_len, ..Self::UNLIMITED }
    }
}

impl<K, I> Default for Packer<K, I> {
    fn default() -> Self {
        Self(SmallVec::new())
    }
}

impl<K: PartialEq, I> Packer<K, I> {
    /// Adds an item of `len` bytes to the last message of its key, or begins a new one.
    pub fn add(&mut self, key: K, item: I, len: usize, capacity: Capacity) {
        let is_long = len > capacity.bytes;
        let bytes_max = if is_long { capacity.long_bytes } else { capacity.bytes };
        match self.0.iter_mut().rfind(|message| message.key == key && message.is_long == is_long) {
            Some(last) if last.items.len() < capacity.items && last.bytes + len <= bytes_max => {
                last.items.push(item);
                last.bytes += len;
            }
            Some(_) | None => {
                self.0.push(Packed { key, items: SmallVec::from_iter([item]), bytes: len, is_long });
            }
        }
    }

    /// Whether no item was added.
    #[must_use]
    pub fn is_empty(&self) -> bool {
        self.0.is_empty()
    }
}

impl<K, I> IntoIterator for Packer<K, I> {
    type Item = Packed<K, I>;
    type IntoIter = smallvec::IntoIter<[Packed<K, I>; 2]>;

    fn into_iter(self) -> Self::IntoIter {
        self.0.into_iter()
    }
}

#[cfg(test)]
mod tests {
    use dkvs_core::membership::view::DiskId;
    use dkvs_core::ring::Ring;
    use dkvs_core::ring::servers::{ServerIndex, parse};
    use dkvs_proto::message::Request;
    use dkvs_proto::message::register::{RegisterAsk, VoteCount};
    use dkvs_proto::message::replica::{Ask, ReplicaRequest};

    use super::*;

    #[test]
    fn items_share_a_message_by_key_and_by_length_until_it_is_full() {
        let mut packer = Packer::default();
        let capacity = Capacity { items: 3, bytes: 10, long_bytes: 30 };
        for (key, len) in [
            ('a', 4),
            ('b', 1),
            ('a', 11),
            ('a', 6),
            ('a', 1),
            ('a', 12),
            ('a', 13),
            ('a', 2),
            ('a', 3),
            ('a', 4),
        ] {
            packer.add(key, len, len, capacity);
        }
        let messages: Vec<_> =
            packer.into_iter().map(|message| format!("{} {:?}", message.key, message.items)).collect();
        assert_eq!(messages, ["a [4, 6]", "b [1]", "a [11, 12]", "a [1, 2, 3]", "a [13]", "a [4]"]);
    }

    #[test]
    fn the_request_with_the_longest_head_leaves_the_whole_capacity_to_its_items() {
        let ring = Ring::new(parse("a 1 1", "test").unwrap()).id();
        let count = VoteCount { disk: DiskId::from_bits(u64::MAX), count: u64::MAX };
        let ask = Ask::Register(RegisterAsk::Votes { count, votes: Vec::new() });
        let server = ServerIndex::new(u16::MAX);
        let request = Request::Replica(ReplicaRequest { ring, from: server, to: server, ask });
        // A long list takes two bytes more for its length.
        assert!(request.encoded_len() + 2 <= HEAD_LEN_MAX, "{}", request.encoded_len());
    }
}
