//! The kinds of keys that bulk operations take one after another.

use dkvs::Listing;
use dkvs_core::item::has_mark;

/// Files and listings have them in this order.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Section {
    Keys,
    /// Their keys are their encoded names, and they are read and written like quorum keys.
    Items,
    Registers(u8),
}

impl Section {
    pub(super) fn of_quorum_key(key: &[u8]) -> Self {
        if has_mark(key) { Self::Items } else { Self::Keys }
    }

    /// The database, if they are registers.
    pub(super) fn db(self) -> Option<u8> {
        if let Self::Registers(db) = self { Some(db) } else { None }
    }

    pub(super) fn listing(self) -> Listing {
        match self {
            Self::Keys => Listing::Keys,
            Self::Items => Listing::Items,
            Self::Registers(db) => Listing::Registers(db),
        }
    }
}
