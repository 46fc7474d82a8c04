//! The keys that the user has chosen, and which of the choices have matched a key.

use std::collections::BTreeSet;

use dkvs::Bytes;

use crate::error::Error;
use crate::terminal::shell_word;

/// The keys to restore. Without a prefix and names, these are all.
pub struct Selection {
    pub prefix: Option<Bytes>,
    pub names: BTreeSet<Bytes>,
    /// The number that a database had in the file's cluster.
    pub number: Option<u8>,
    /// Whether all programs know the new numbers of the keys of a file with old ones.
    pub has_new_numbers: bool,
}

/// The parts of a [`Selection`] for which the file or the cluster has a key.
#[derive(Clone, Default)]
pub(super) struct Matches {
    has_any: bool,
    has_prefix: bool,
    names: BTreeSet<Bytes>,
}

impl Selection {
    /// Whether it has only some keys of each database.
    pub(super) fn is_partial(&self) -> bool {
        self.prefix.is_some() || !self.names.is_empty()
    }

    pub(super) fn has(&self, key: &[u8]) -> bool {
        !self.is_partial() || self.has_by_prefix(key) || self.names.contains(key)
    }

    /// Fails, and names them, if some options have matched no key.
    pub(super) fn check_matched(&self, matches: &Matches) -> Result<(), Error> {
        let names = self.names.difference(&matches.names).map(|name| format!("--key {}", shell_word(name)));
        let prefix = self.prefix.iter().filter(|_| !matches.has_prefix);
        let prefix = prefix.map(|prefix| format!("--prefix {}", shell_word(prefix)));
        let options = names.chain(prefix).collect::<Vec<_>>().join(", ");
        let unmatched = match self.number {
            Some(number) if !options.is_empty() => format!("{options} with --db {number}"),
            Some(number) if !matches.has_any => format!("--db {number}"),
            None if !options.is_empty() => options,
            Some(_) | None => return Ok(()),
        };
        Err(Error::NotChanged(format!(
            "no key of the file or the cluster matches {unmatched}. Nothing was changed"
        )))
    }

    fn has_by_prefix(&self, key: &[u8]) -> bool {
        self.prefix.as_ref().is_some_and(|prefix| key.starts_with(prefix))
    }
}

impl Matches {
    /// Records a key that the restore covers.
    pub(super) fn add(&mut self, selection: &Selection, key: &[u8]) {
        self.has_any = true;
        self.has_prefix |= selection.has_by_prefix(key);
        self.names.extend(selection.names.get(key).cloned());
    }
}
