//! Finds the prefixes of names that take the most space, in bounded memory.
//!
//! A name has a prefix for each of its separators: `bull:mail:17` has `bull:` and `bull:mail:`. A table sums the bytes
//! of the keys with each prefix. Ids make most prefixes rare, so a full table drops the half with the smaller sums, as
//! in lossy counting (Manku and Motwani, 2002). A prefix that returns is ranked as if it had had the largest sum that
//! was ever dropped. So a prefix with many bytes stays, and its sum is too low by at most that amount.

use std::cmp::Reverse;
use std::collections::HashMap;

/// The capacity of the table. In a full bundle, a sum is then too low by at most about 256 KiB.
const PREFIXES_MAX: usize = 1 << 16;

/// Limits for the prefixes of one name.
const DEPTH_MAX: usize = 8;
const PREFIX_LEN_MAX: usize = 128;

pub(super) struct Prefixes {
    tallies: HashMap<Vec<u8>, Tally>,
    count_max: usize,
    /// The most bytes that a prefix without a tally may have had.
    dropped_len: u64,
}

#[derive(Debug, PartialEq, Eq)]
pub(super) struct PrefixSize {
    pub(super) prefix: Vec<u8>,
    pub(super) keys: u64,
    pub(super) len: u64,
}

struct Tally {
    keys: u64,
    len: u64,
    /// The most bytes that the prefix may have had before this tally began.
    missed_len: u64,
}

impl Default for Prefixes {
    fn default() -> Self {
        Self { tallies: HashMap::new(), count_max: PREFIXES_MAX, dropped_len: 0 }
    }
}

impl Prefixes {
    pub(super) fn add(&mut self, name: &[u8], len: u64) {
        for prefix in prefixes_of(name) {
            if let Some(tally) = self.tallies.get_mut(prefix) {
                tally.keys += 1;
                tally.len += len;
            } else {
                self.tallies.insert(prefix.to_vec(), Tally { keys: 1, len, missed_len: self.dropped_len });
            }
        }
        if self.tallies.len() > self.count_max {
            self.drop_lighter_half();
        }
    }

    /// The prefixes with several keys, largest first. A prefix is left out if a longer one has nine tenths of its
    /// bytes.
    pub(super) fn largest(self, count: usize) -> Vec<PrefixSize> {
        let shared = self.tallies.into_iter().filter(|(_, tally)| tally.keys > 1);
        let mut sizes: Vec<_> =
            shared.map(|(prefix, Tally { keys, len, .. })| PrefixSize { prefix, keys, len }).collect();
        sizes.sort_by_cached_key(|size| (Reverse(size.len), size.prefix.clone()));
        sizes.truncate(count * DEPTH_MAX);
        let is_needless: Vec<_> =
            sizes.iter().map(|size| sizes.iter().any(|it| it.stands_for(size))).collect();
        let needed = sizes.into_iter().zip(is_needless).filter(|(_, is_needless)| !is_needless);
        needed.map(|(size, _)| size).take(count).collect()
    }

    fn drop_lighter_half(&mut self) {
        let mut lens: Vec<_> = self.tallies.values().map(Tally::len_max).collect();
        let (_, &mut median, _) = lens.select_nth_unstable(self.tallies.len() / 2);
        self.tallies.retain(|_, tally| tally.len_max() > median);
        self.dropped_len = median;
    }
}

impl PrefixSize {
    fn stands_for(&self, other: &Self) -> bool {
        let is_longer = self.prefix.len() > other.prefix.len() && self.prefix.starts_with(&other.prefix);
        is_longer && 10 * self.len >= 9 * other.len
    }
}

impl Tally {
    fn len_max(&self) -> u64 {
        self.len + self.missed_len
    }
}

/// Any punctuation is a separator. The first word may also end in an id, so `user17:name` has `user` too.
fn prefixes_of(name: &[u8]) -> impl Iterator<Item = &[u8]> {
    let name = &name[..name.len().min(PREFIX_LEN_MAX)];
    let mut first_word = name.iter().take_while(|byte| !byte.is_ascii_punctuation());
    let before_id = first_word.position(u8::is_ascii_digit).filter(|end| *end > 0);
    let ends = (1..=name.len()).filter(|end| name[end - 1].is_ascii_punctuation());
    before_id.into_iter().chain(ends).take(DEPTH_MAX).map(|end| &name[..end])
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_prefix_ends_at_punctuation_or_before_an_id_in_the_first_word() {
        for (name, expected) in
            [("bull:mail:17", "bull: bull:mail:"), ("user17:name", "user user17:"), ("17", "")]
        {
            let prefixes = Vec::from_iter(prefixes_of(name.as_bytes()).map(String::from_utf8_lossy));
            assert_eq!(prefixes.join(" "), expected);
        }
    }

    #[test]
    fn many_small_keys_are_found_among_more_prefixes_than_fit() {
        let mut prefixes = Prefixes { count_max: 64, ..Prefixes::default() };
        for number in 0..10_000 {
            prefixes.add(format!("{number}:data").as_bytes(), 100);
            if number >= 5_000 {
                prefixes.add(format!("app:session:{number}").as_bytes(), 20);
            }
            assert!(prefixes.tallies.len() <= 64);
        }
        let missed_len = prefixes.tallies[&b"app:session:"[..]].missed_len;
        let [sessions] = &prefixes.largest(10)[..] else { panic!("the other prefixes have one key each") };
        assert_eq!(sessions.prefix, b"app:session:");
        assert_eq!(sessions.len, 20 * sessions.keys);
        assert!((100_000 - missed_len..=100_000).contains(&sessions.len), "{sessions:?}");
    }
}
