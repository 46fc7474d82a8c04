//! Chooses the databases of a Redis that become bundles.

use std::collections::BTreeMap;

use dkvs::register::{BUNDLE_LEN_MAX, BUNDLES, DATABASES, Kind};

use super::Database;
use crate::redis::measure::Measured;

/// The largest database that becomes a bundle. A larger one would have too little space to grow.
pub(super) const LEN_MAX: u64 = BUNDLE_LEN_MAX / 4 * 3;

/// What the directory adds to a key with an expiry, besides a second copy of its name.
const KEY_OVERHEAD: usize = 44;

/// The approximate size of a key in a bundle.
pub(super) fn len_of(found: &Measured) -> u64 {
    // The tree of a sorted set has each member twice.
    let copies = if found.kind() == Some(Kind::SORTED_SET) { 2 } else { 1 };
    found.len.saturating_mul(copies).saturating_add(KEY_OVERHEAD + 2 * found.key.len()) as u64
}

/// Chooses a bundle for each database that fits into one. Only a bundle runs all that an application may send, and
/// the statistics of Redis do not show the options or the keys of its commands.
pub(super) fn choose(databases: &BTreeMap<i64, Database>) -> BTreeMap<i64, u8> {
    let fitting = databases.iter().filter(|(_, database)| database.bundled_len <= LEN_MAX);
    let numbers = fitting.filter_map(|(number, _)| u8::try_from(*number).ok());
    let mut numbers: Vec<_> = numbers.filter(|number| *number < BUNDLES.end).collect();
    // Database 0 chooses first, because only the bundle 16 can stand in for it. The databases above 16 follow, so that
    // they keep their numbers.
    numbers.sort_by_key(|&number| (1..=BUNDLES.start).contains(&number));
    let mut chosen = BTreeMap::new();
    for number in numbers {
        let mut candidates = [BUNDLES.start + number % DATABASES].into_iter().chain(BUNDLES);
        if let Some(free) = candidates.find(|bundle| !chosen.values().any(|taken| taken == bundle)) {
            chosen.insert(number.into(), free);
        }
    }
    chosen
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn each_database_that_fits_gets_a_bundle_of_its_own() {
        let lens = [(0, 1), (2, LEN_MAX + 1), (3, 1), (4, 1), (20, 1), (32, 1)];
        let databases = lens
            .map(|(number, bundled_len)| (number, Database { bundled_len, ..Database::default() }))
            .into();
        assert_eq!(choose(&databases), [(0, 16), (3, 19), (4, 17), (20, 20)].into());
    }

    #[test]
    fn no_database_takes_the_number_of_one_that_can_stay() {
        let databases = [0, 16, 17].map(|number| (number, Database::default())).into();
        assert_eq!(choose(&databases), [(0, 16), (16, 18), (17, 17)].into());
    }
}
