//! A blocked Bloom filter: all bits of a key are in one line of 32 bytes, so a probe costs one CPU cache miss.
//!
//! The top 24 bits of a hash choose the line. The other 40 choose one bit in each of its eight words.

use xxhash_rust::xxh3::{xxh3_64, xxh3_64_with_seed};

const LINE_LEN: usize = 32;

/// This gives about eleven bits for each key, and a false positive rate of about 1%.
const KEYS_PER_LINE: usize = 23;

#[derive(Clone, Copy, Debug)]
pub(crate) struct KeyHash(u64);

impl KeyHash {
    pub(crate) fn of(key: &[u8]) -> Self {
        Self(xxh3_64(key))
    }

    /// A second hash, which a table's filter has if the key's value is in a blob file.
    pub(crate) fn of_separated(key: &[u8]) -> Self {
        Self(xxh3_64_with_seed(key, 1))
    }

    fn line(self, lines: usize) -> usize {
        usize::try_from(((self.0 >> 40) * lines as u64) >> 24).expect("it is less than the number of lines")
    }

    fn masks(self) -> [u32; LINE_LEN / 4] {
        std::array::from_fn(|word| 1 << (self.0 >> (5 * word) & 31))
    }
}

/// An empty filter for this many keys.
pub(crate) fn new(keys: usize) -> Vec<u8> {
    vec![0; keys.div_ceil(KEYS_PER_LINE).max(1) * LINE_LEN]
}

pub(crate) fn insert(filter: &mut [u8], hash: KeyHash) {
    let (lines, _) = filter.as_chunks_mut::<LINE_LEN>();
    let (words, _) = lines[hash.line(lines.len())].as_chunks_mut();
    for (word, mask) in words.iter_mut().zip(hash.masks()) {
        *word = (u32::from_le_bytes(*word) | mask).to_le_bytes();
    }
}

pub(crate) fn may_have(filter: &[u8], hash: KeyHash) -> bool {
    let (lines, _) = filter.as_chunks::<LINE_LEN>();
    let Some(line) = lines.get(hash.line(lines.len())) else { return true };
    let words = line.as_chunks().0.iter().zip(hash.masks());
    words.fold(0, |missing, (word, mask)| missing | mask & !u32::from_le_bytes(*word)) == 0
}
