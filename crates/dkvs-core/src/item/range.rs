//! Ranges of sort keys, for reading the items of one partition key.
//!
//! Every range is normalized to a half-open one: the lowest key in the range, and the lowest key above it. That is
//! possible because every key has a successor, which is the key with a zero byte appended.

use std::cmp::Ordering;

use bytes::Bytes;
use serde::{Deserialize, Serialize};

/// The order in which a range is read.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub enum Direction {
    /// Ascending by sort key.
    #[default]
    Forward,
    /// Descending by sort key.
    Reverse,
}

impl Direction {
    /// Compares two sort keys in reading order.
    #[must_use]
    pub fn order(self, one: &[u8], other: &[u8]) -> Ordering {
        match self {
            Self::Forward => one.cmp(other),
            Self::Reverse => other.cmp(one),
        }
    }
}

/// The sort keys from `start`, inclusive, to `end`, exclusive. The default range has all keys, and each method can only
/// narrow it.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct SortRange {
    /// The lowest key in the range.
    pub start: Bytes,
    /// The lowest key above the range; `None` if there is no upper bound.
    pub end: Option<Bytes>,
}

impl SortRange {
    /// Excludes the keys below `key`.
    #[must_use]
    pub fn at_least(self, key: Bytes) -> Self {
        Self { start: self.start.max(key), ..self }
    }

    /// Excludes `key` and the keys below it.
    #[must_use]
    pub fn above(self, key: &[u8]) -> Self {
        self.at_least(successor(key))
    }

    /// Excludes the keys above `key`.
    #[must_use]
    pub fn at_most(self, key: &[u8]) -> Self {
        self.below(successor(key))
    }

    /// Excludes `key` and the keys above it.
    #[must_use]
    pub fn below(self, key: Bytes) -> Self {
        Self { end: self.end.into_iter().chain([key]).min(), ..self }
    }

    /// Excludes the keys that do not begin with `prefix`.
    #[must_use]
    pub fn with_prefix(self, prefix: Bytes) -> Self {
        let Some(last) = prefix.iter().rposition(|&byte| byte < u8::MAX) else {
            return self.at_least(prefix);
        };
        let end = [&prefix[..last], &[prefix[last] + 1]].concat();
        self.at_least(prefix).below(end.into())
    }

    /// The rest of the range, for a reader that has read up to and including `key`.
    #[must_use]
    pub fn beyond(self, key: &Bytes, direction: Direction) -> Self {
        match direction {
            Direction::Forward => self.above(key),
            Direction::Reverse => self.below(key.clone()),
        }
    }

    /// Whether the range has this key.
    #[must_use]
    pub fn contains(&self, key: &[u8]) -> bool {
        *self.start <= *key && self.end.as_ref().is_none_or(|end| *key < **end)
    }
}

fn successor(key: &[u8]) -> Bytes {
    [key, &[0]].concat().into()
}

#[cfg(test)]
mod tests {
    use super::*;

    /// All keys of up to three bytes, of those at which ranges can go wrong.
    fn keys() -> Vec<Bytes> {
        let mut keys = vec![Bytes::new()];
        for index in 0..1 + 4 + 16 {
            let longer = [0, 1, 254, 255].map(|byte| Bytes::from([&keys[index][..], &[byte]].concat()));
            keys.extend(longer);
        }
        keys
    }

    #[test]
    fn each_bound_keeps_the_keys_that_it_names() {
        let all = SortRange::default;
        for bound in keys() {
            for key in keys() {
                assert_eq!(all().at_least(bound.clone()).contains(&key), key >= bound);
                assert_eq!(all().above(&bound).contains(&key), key > bound);
                assert_eq!(all().at_most(&bound).contains(&key), key <= bound);
                assert_eq!(all().below(bound.clone()).contains(&key), key < bound);
                assert_eq!(all().with_prefix(bound.clone()).contains(&key), key.starts_with(&bound));
            }
        }
    }

    #[test]
    fn a_wider_bound_changes_nothing() {
        let narrow = SortRange::default().with_prefix("ab".into());
        assert_eq!(narrow.clone().with_prefix("a".into()).above(b"a").at_most(b"b"), narrow);
    }
}
