//! Sections: the kinds of keys that bulk operations process one after another.

use dkvs::Partition;
use dkvs::register::BUNDLES;
use dkvs_core::item::has_mark;
use dkvs_core::keyspace::Keyspace;
use dkvs_driver::listing::Listing;

/// A kind of keys. Files and listings have the sections in this order.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum Section {
    Keys,
    /// Items, whose keys are their encoded names. They are read and written like quorum keys.
    Items,
    /// The registers of a database. Or the keys of a [bundle](crate::bundle), which listings omit.
    Registers(u8),
}

impl Section {
    pub(crate) fn of_quorum_key(key: &[u8]) -> Self {
        if has_mark(key) { Self::Items } else { Self::Keys }
    }

    pub(crate) fn of(keyspace: Keyspace) -> Self {
        match keyspace {
            Keyspace::Quorum => Self::Keys,
            Keyspace::Registers(db) | Keyspace::Bundle(db) => Self::Registers(db),
        }
    }

    /// Undoes [`of`](Self::of). No Redis database has the items.
    pub(crate) fn keyspace(self) -> Option<Keyspace> {
        match self {
            Self::Keys => Some(Keyspace::Quorum),
            Self::Items => None,
            Self::Registers(db) => Some(Keyspace::stored(db)),
        }
    }

    /// The database, for a section of registers.
    pub(crate) fn db(self) -> Option<u8> {
        if let Self::Registers(db) = self { Some(db) } else { None }
    }

    pub(crate) fn is_bundle(self) -> bool {
        self.db().is_some_and(|db| BUNDLES.contains(&db))
    }

    /// The key's partition within the section. A bundle is treated as one partition, so no export resumes within it.
    pub(crate) fn partition_of(self, key: &[u8]) -> Partition {
        if self.is_bundle() { Partition::new(0) } else { Partition::of_key(key) }
    }

    pub(crate) fn listing(self) -> Listing {
        match self {
            Self::Keys => Listing::Keys,
            Self::Items => Listing::Items,
            Self::Registers(db) => Listing::Registers(db),
        }
    }
}

/// A partition of a section. An export writes them in this order.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct Cursor {
    pub(crate) section: Section,
    pub(crate) partition: Partition,
}

impl Cursor {
    pub(crate) const FIRST: Self = Self { section: Section::Keys, partition: Partition::new(0) };
}
