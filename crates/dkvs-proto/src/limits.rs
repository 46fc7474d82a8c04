//! Limits of the wire.

use dkvs_core::limits::{RECORD_LEN_MAX, SIBLINGS_LEN_MAX};
use dkvs_core::ring::servers::SERVERS_MAX;

/// Longest datagram by default, in bytes. With its headers it fits an MTU of 1,280, the minimum of IPv6, so
/// no path has to fragment it.
pub const DATAGRAM_LEN_DEFAULT: usize = 1_200;

/// The least that can be configured for it, in bytes. Every IPv4 host must accept a datagram of this length.
pub const DATAGRAM_LEN_MIN: usize = 508;

/// The most that can be configured for it, in bytes. UDP over IPv4 carries no more.
pub const DATAGRAM_LEN_MAX: usize = 65_507;

/// Longest body of a message, in bytes. No merge is refused for its length, and several coordinators may each
/// have let a key grow to its limit, so a body may have several times that length.
pub const BODY_LEN_MAX: usize = 4 * RECORD_LEN_MAX;

/// Most elements of a list in a message: servers, siblings, dots, the entries of a page. An element of one
/// byte takes dozens of bytes in memory, so the length of the body alone does not limit the memory of a
/// reader.
pub const LIST_LEN_MAX: usize = 65_536;

const _: () = assert!(SIBLINGS_LEN_MAX <= LIST_LEN_MAX, "all siblings of a record must fit an answer");
const _: () = assert!(SERVERS_MAX <= LIST_LEN_MAX, "all servers of a ring must fit an answer");
const _: () = assert!(DATAGRAM_LEN_MIN <= DATAGRAM_LEN_DEFAULT && DATAGRAM_LEN_DEFAULT <= DATAGRAM_LEN_MAX);
const _: () = assert!(BODY_LEN_MAX <= u32::MAX as usize, "a body's length travels in 32 bits");

/// Bytes of copies in the answer to a read of many keys. With its headers, the answer fits the shortest usual datagram.
pub const COPIES_LEN_MAX: usize = DATAGRAM_LEN_DEFAULT - 100;
