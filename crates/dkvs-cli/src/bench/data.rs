//! The keys and values of a benchmark.
//!
//! ```text
//!   key     "bench", then the key's number in 11 digits
//!   value   number | version | filling            words of 8 bytes, the last one cut short
//! ```
//! The filling is derived from number and version, so a reader recognises every value that a benchmark wrote for this
//! key. It also detects values of other keys, and torn values.

use bytes::Bytes;
use rand::{Rng, SeedableRng};
use rand_xoshiro::SplitMix64;

use crate::args::bench::KEYS_MAX;

/// Keys of benchmarks stay in the cluster. This prefix tells them from other keys.
const PREFIX: [u8; 5] = *b"bench";
const KEY_LEN: usize = 16;

const _: () = assert!(KEYS_MAX.ilog10() as usize == KEY_LEN - PREFIX.len());

/// Shorter values have no whole word of filling to reveal a torn write, so they all have version 0.
const VERSIONED_LEN_MIN: usize = 24;

const WORD_LEN: usize = size_of::<u64>();

/// Returns the key with this number, which is below [`KEYS_MAX`].
pub(super) fn key(number: u64) -> Bytes {
    let mut key = [b'0'; KEY_LEN];
    key[..PREFIX.len()].copy_from_slice(&PREFIX);
    let mut rest = number;
    for digit in key[PREFIX.len()..].iter_mut().rev() {
        *digit += (rest % 10) as u8;
        rest /= 10;
    }
    Bytes::copy_from_slice(&key)
}

/// Returns one of the values of a key.
pub(super) fn value(number: u64, version: u64, len: usize) -> Bytes {
    let mut value = vec![0; len];
    let mut filling = words(number, if len < VERSIONED_LEN_MIN { 0 } else { version });
    for word in value.chunks_mut(WORD_LEN) {
        word.copy_from_slice(&filling()[..word.len()]);
    }
    value.into()
}

/// Whether a benchmark may have written this value for the key with this number.
pub(super) fn is_value(value: &[u8], number: u64, len: usize) -> bool {
    let (whole, last) = value.as_chunks::<WORD_LEN>();
    let version = match whole.get(1) {
        Some(version) if len >= VERSIONED_LEN_MIN => u64::from_le_bytes(*version),
        _ => 0,
    };
    let mut filling = words(number, version);
    value.len() == len && whole.iter().all(|word| *word == filling()) && *last == filling()[..last.len()]
}

/// A hash of a number.
pub(super) fn scrambled(number: u64) -> u64 {
    SplitMix64::seed_from_u64(number).next_u64()
}

/// Returns the next word of a value at each call.
fn words(number: u64, version: u64) -> impl FnMut() -> [u8; WORD_LEN] {
    let mut head = [number, version].into_iter();
    // The generator is part of the format: a cluster may hold the values of an earlier release's benchmark.
    let mut filling = SplitMix64::seed_from_u64(scrambled(number) ^ version);
    move || head.next().unwrap_or_else(|| filling.next_u64()).to_le_bytes()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn keys_have_16_bytes_and_name_their_number() {
        for (number, expected) in [
            (0, "bench00000000000"),
            (17, "bench00000000017"),
            (1_234_567, "bench00001234567"),
            (KEYS_MAX - 1, "bench99999999999"),
        ] {
            assert_eq!(key(number), expected);
        }
    }

    #[test]
    fn every_value_written_for_a_key_is_right_for_it_alone() {
        for len in [1, 7, 8, 9, 16, 23, 24, 25, 100, 1_000] {
            for version in [0, 1, u64::MAX] {
                let written = value(5, version, len);
                assert_eq!(written.len(), len);
                assert!(is_value(&written, 5, len), "{len} {version}");
                assert!(!is_value(&written, 6, len), "{len} {version}: another key");
                assert!(!is_value(&written, 5, len + 1), "{len} {version}: another length");
            }
        }
        assert!(is_value(&value(5, 1, 0), 5, 0));
        assert_eq!(scrambled(0), 0xe220_a839_7b1d_cdaf);
    }

    #[test]
    fn a_mixture_of_two_values_is_wrong() {
        let [one, other] = [1, 2].map(|version| value(5, version, 100));
        for cut in 1..100 {
            let mixed = [&one[..cut], &other[cut..]].concat();
            let is_whole = mixed == one || mixed == other;
            assert_eq!(is_value(&mixed, 5, 100), is_whole, "cut at {cut}");
        }
    }
}
