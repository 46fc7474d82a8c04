//! Size-tiered compaction: chooses neighbouring tables of a similar length.
//!
//! ```text
//!   newest  1 1 1 1 4 4 4 64  oldest     ──>     16 64
//! ```
//! An entry is rewritten once each time that its table grows fourfold, and each such tier has up to three tables. So
//! ten times as much data costs one or two more rewrites, and adds two or three filters to each get.

use std::ops::Range;

const TABLES_MIN: usize = 4;

/// Shorter tables are all in one tier.
const LEN_MIN: u64 = 64 << 10;

/// Chooses the tables of the next merge, of at most `bytes_max` in all. `lens` has the tables' lengths, newest first.
pub(super) fn choose(lens: &[u64], bytes_max: u64) -> Option<Range<usize>> {
    let candidates = (0..lens.len()).map(|first| first..first + similar(&lens[first..], bytes_max));
    candidates.into_iter().find(|tables| tables.len() >= TABLES_MIN)
}

/// Counts tables until one is much longer than those before it.
fn similar(lens: &[u64], bytes_max: u64) -> usize {
    let mut longest = lens.first().map_or(0, |len| LEN_MIN.max(*len));
    let mut sum = 0;
    let joins = |&&len: &&u64| {
        // A table joins if it is at most twice the longest so far, or hardly longer than all of them together.
        let is_similar = len <= (2 * longest).max(sum + sum / 8);
        longest = longest.max(len);
        sum += len;
        is_similar && sum <= bytes_max
    };
    lens.iter().take_while(joins).count()
}

#[cfg(test)]
mod tests {
    use super::*;

    const MIB: u64 = 1 << 20;

    #[test]
    fn a_merge_takes_all_tiers_that_it_fills_as_far_as_they_fit() {
        let lens = [1, 1, 1, 1, 4, 4, 4, 64].map(|len| len * MIB);
        assert_eq!(choose(&lens, u64::MAX), Some(0..7));
        assert_eq!(choose(&lens, 5 * MIB), Some(0..4));
        assert_eq!(choose(&lens, 3 * MIB), None);
        assert_eq!(choose(&lens[1..], u64::MAX), None);
    }

    #[test]
    fn a_tree_of_a_terabyte_store_has_three_tables_and_one_rewrite_for_each_tier() {
        const TIERS: u32 = 8;
        let mut lens = Vec::new();
        let mut rewritten = 0;
        for flush in 0..4_u64.pow(TIERS) {
            lens.insert(0, 2 * MIB - xxhash_rust::xxh3::xxh3_64(&flush.to_le_bytes()) % (MIB / 4));
            while let Some(tables) = choose(&lens, u64::MAX) {
                let merged = lens[tables.clone()].iter().sum();
                lens.splice(tables, [merged]);
                rewritten += merged;
            }
            assert!(lens.len() <= 3 * TIERS as usize, "{lens:?}");
        }
        assert!(rewritten <= u64::from(TIERS) * lens.iter().sum::<u64>(), "{rewritten} for {lens:?}");
    }
}
