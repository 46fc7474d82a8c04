//! The *slots* by which a Redis Cluster divides its keys among its masters.

use crc16::{State, XMODEM};
use memchr::memchr;

/// The number of slots.
pub const SLOTS: u16 = 16_384;

/// The slot of a key. If the key has a *tag*, some bytes in its first braces, only these count.
#[must_use]
pub fn key_slot(key: &[u8]) -> u16 {
    let tag = memchr(b'{', key).and_then(|open| {
        let rest = &key[open + 1..];
        rest.get(..memchr(b'}', rest)?).filter(|tag| !tag.is_empty())
    });
    State::<XMODEM>::calculate(tag.unwrap_or(key)) % SLOTS
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_the_first_braces_make_a_tag() {
        assert_eq!([key_slot(b"a"), key_slot(b"b"), key_slot(b"")], [15_495, 3_300, 0]);
        assert_eq!([key_slot(b"x{b}{a}"), key_slot(b"}{b}")], [3_300; 2]);
        assert_ne!(key_slot(b"{}{b}"), 3_300);
        assert_ne!(key_slot(b"{b"), 3_300);
    }
}
