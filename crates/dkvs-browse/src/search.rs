//! Decides from its name whether a key is listed, counted in a group, or skipped.

use bytes::Bytes;
use dkvs_commands::glob;

use super::summary::KeyKind;

/// This byte ends the name of a group, as is the custom among Redis's users.
const SEPARATOR: u8 = b':';

/// The keys that a listing looks for.
#[derive(Clone, Copy, Debug)]
pub struct Search<'a> {
    /// The names that match.
    pub names: Names<'a>,
    /// Only keys of this kind match. A bundle's directory has the kinds, and elsewhere each key must be read.
    pub kind: Option<KeyKind>,
}

/// The names that a search matches.
#[derive(Clone, Copy, Debug)]
pub enum Names<'a> {
    /// Names begin with these bytes, which may be empty.
    Prefix(&'a Bytes),
    /// Names begin with these bytes. A name with a `:` after them is only counted, in the group that ends there.
    Grouped(&'a Bytes),
    /// Names match this glob pattern, as in `SCAN … MATCH`.
    Pattern(&'a [u8]),
}

impl<'a> Names<'a> {
    /// Returns the prefix as a key's name. That key is read before the scan, so that a whole name is found at once.
    pub(super) fn whole(self) -> Option<&'a Bytes> {
        match self {
            Self::Prefix(prefix) | Self::Grouped(prefix) if !prefix.is_empty() => Some(prefix),
            Self::Prefix(_) | Self::Grouped(_) | Self::Pattern(_) => None,
        }
    }

    /// Returns whether the scan takes this key. It skips the [whole name](Self::whole).
    pub(super) fn matches(self, key: &Bytes) -> bool {
        match self {
            Self::Prefix(prefix) | Self::Grouped(prefix) => {
                key.starts_with(prefix) && self.whole() != Some(key)
            }
            Self::Pattern(pattern) => glob::matches(pattern, key),
        }
    }

    /// Returns the group of a matching key, with its separator.
    pub(super) fn group_of(self, key: &[u8]) -> Option<&[u8]> {
        let Self::Grouped(prefix) = self else { return None };
        let len = key.get(prefix.len()..)?.iter().position(|&byte| byte == SEPARATOR)?;
        Some(&key[..=prefix.len() + len])
    }

    pub(super) fn is_grouped(self) -> bool {
        matches!(self, Self::Grouped(_))
    }
}
