//! The first line of an export, which says what the file holds and where it comes from.
//!
//! From format 7 on, a line names its database as the new numbering does, whichever numbering its cluster has. Earlier
//! formats have stored numbers, and so do lines without a header.

use std::collections::BTreeSet;

use dkvs::{Numbering, Ring, WallMs};
use dkvs_core::keyspace::Keyspace;
use dkvs_core::numbering::{Db0, QUORUM_KEYS};
use serde::{Deserialize, Serialize};

/// The format that exports are written in.
pub(super) const FORMAT: u32 = 7;

/// The last format with stored numbers.
const FORMAT_STORED: u32 = 6;

/// The numbering in which each number up to 31 is the stored one.
const STORED_NUMBERS: Numbering = Numbering::Old(Db0::Atomic);

/// The number that an export writes for the database that is stored as `db`. For a bundle it is also the number in
/// each cluster that has the bundle, and in each earlier format.
pub(crate) fn number_of(db: u8) -> u8 {
    Numbering::Bundles.number_of_stored(db)
}

/// The format, the cluster and the time of an export.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Header {
    #[serde(rename = "dkvs_export")]
    pub(crate) format: u32,
    pub(crate) ring: String,
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub(crate) servers: Vec<String>,
    /// When the export began, if the file records it.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(crate) started: Option<WallMs>,
    /// Whether the cluster had no majority. The file then says nothing about registers, and a restore keeps them.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub(crate) registers_left_out: bool,
    /// Whether the export read from too few owners to find every write. A restore then keeps the quorum keys that the
    /// file lacks.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub(crate) may_lack_keys: bool,
    /// Whether the export has searched for items, which older clients do not see. If not, a restore keeps the items
    /// that the file lacks.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub(crate) with_items: bool,
    /// Whether the export has searched for bundles. If not, a restore keeps the bundles that the file lacks.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub(crate) with_bundles: bool,
    /// The [name](Numbering::name) of the cluster's numbering, if that was decided. Before format 7, only backups have
    /// it.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(crate) redis_db0: Option<String>,
    /// The names of the clients that the cluster had revoked. Files before release 0.7.0 have none.
    #[serde(default, skip_serializing_if = "BTreeSet::is_empty")]
    pub(crate) revoked: BTreeSet<String>,
    /// Whether the line is in the middle of an export, and only raises its format. Earlier releases wrote such a line
    /// before the first stream.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub(crate) continues: bool,
}

impl Header {
    /// Builds the header of an export that begins at `started`.
    pub(crate) fn of(ring: &Ring, started: WallMs) -> Self {
        let numbering = ring.features().numbering();
        let servers = ring.servers().iter().map(|entry| entry.name.to_string()).collect();
        Self {
            format: FORMAT,
            ring: ring.id().to_string(),
            servers,
            started: Some(started),
            redis_db0: (numbering != Numbering::Undecided).then(|| numbering.name().into()),
            ..Self::default()
        }
    }

    /// The numbering that the file's cluster had, if the file records it.
    pub(crate) fn numbering(&self) -> Option<Numbering> {
        Numbering::named(self.redis_db0.as_deref()?).filter(|numbering| *numbering != Numbering::Undecided)
    }

    /// The numbering of the field `db` in the file's lines.
    pub(crate) fn line_numbering(&self) -> Numbering {
        if self.format <= FORMAT_STORED { STORED_NUMBERS } else { Numbering::Bundles }
    }

    /// The keys that had this number in the file's cluster, or else have it in the file's lines.
    pub(crate) fn keyspace(&self, number: u8) -> Option<Keyspace> {
        self.numbering().unwrap_or(self.line_numbering()).keyspace(number)
    }

    /// The number that these keys had in the file's cluster, or else have in the file's format.
    pub(crate) fn number(&self, keyspace: Keyspace) -> u8 {
        match self.numbering().and_then(|numbering| numbering.number(keyspace)) {
            Some(number) => number,
            None if self.format <= FORMAT_STORED => keyspace.db(),
            None if keyspace == Keyspace::Quorum => QUORUM_KEYS,
            None => number_of(keyspace.db()),
        }
    }

    /// Whether both headers are from the same cluster. Membership may have changed, as long as one server remains.
    pub(crate) fn is_same(&self, other: &Self) -> bool {
        self.ring == other.ring || self.servers.iter().any(|server| other.servers.contains(server))
    }
}
