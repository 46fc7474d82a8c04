//! Size limits of datagrams and messages.

use dkvs_core::limits::{RECORD_LEN_MAX, SIBLINGS_LEN_MAX};
use dkvs_core::ring::servers::SERVERS_MAX;

/// Default datagram limit, in bytes. With IP and UDP headers it fits IPv6's minimum MTU of 1,280, so it never
/// fragments.
pub const DATAGRAM_LEN_DEFAULT: usize = 1_200;

/// Smallest configurable datagram limit, in bytes. Every IPv4 host must accept this length.
pub const DATAGRAM_LEN_MIN: usize = 508;

/// Largest configurable datagram limit, in bytes: the maximum of UDP over IPv4.
pub const DATAGRAM_LEN_MAX: usize = 65_507;

/// Longest message body, in bytes. It exceeds the record limit because merges are never refused for size, and several
/// coordinators may each have grown a key to that limit.
pub const BODY_LEN_MAX: usize = 4 * RECORD_LEN_MAX;

/// Longest message body on a link, in bytes: a value of 256 KiB with its key and record. A longer message takes a
/// connection of its own, so that it holds up no others.
pub const LINK_BODY_LEN_MAX: usize = 320 << 10;

/// Longest command or reply that one front end relays to another, in bytes. It travels in many messages.
pub const FRAME_LEN_MAX: usize = 1 << 31;

/// Most elements of a list in a message. One byte on the wire can take dozens in memory, so the body limit alone does
/// not bound a decoder's memory.
pub const LIST_LEN_MAX: usize = 65_536;

const _: () = assert!(SIBLINGS_LEN_MAX <= LIST_LEN_MAX, "all siblings of a record must fit an answer");
const _: () = assert!(SERVERS_MAX <= LIST_LEN_MAX, "all servers of a ring must fit an answer");
const _: () = assert!(DATAGRAM_LEN_MIN <= DATAGRAM_LEN_DEFAULT && DATAGRAM_LEN_DEFAULT <= DATAGRAM_LEN_MAX);
const _: () = assert!(BODY_LEN_MAX <= u32::MAX as usize, "a body's length travels in 32 bits");

/// Budget for the copies in the answer to a batch read, in bytes. The whole answer then fits a default datagram.
pub const COPIES_LEN_MAX: usize = DATAGRAM_LEN_DEFAULT - 100;

/// The longest copy in the answer to a batch read, in bytes. An answer with only that copy fits a link.
pub const LONG_COPY_LEN_MAX: usize = LINK_BODY_LEN_MAX - 100;
