//! The first line of an export, which says what the file holds and where it comes from.
//!
//! From format 7 on, a line has the present number of its database, whichever numbers its cluster had. Earlier formats
//! have stored numbers, and so do lines without a header.

use std::collections::BTreeSet;

use dkvs::{Numbering, Ring, WallMs};
use dkvs_core::keyspace::Keyspace;
use dkvs_core::numbering::{self, LOW_NUMBERS};
use dkvs_core::register::bundle::BUNDLES;
use serde::{Deserialize, Serialize};

/// The format that exports are written in.
pub(super) const FORMAT: u32 = 7;

/// The last format with stored numbers.
const FORMAT_STORED: u32 = 6;

/// What the numbers 0 to 15 mean in a file, or have meant in its cluster.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Numbers {
    /// The same as in every cluster.
    Present,
    /// 1 to 15 are the registers of these namespaces, and 0 has these keys.
    Old(Keyspace),
}

impl Numbers {
    pub(crate) fn keyspace(self, number: u8) -> Option<Keyspace> {
        match self {
            Self::Old(db0) if number == 0 => Some(db0),
            Self::Old(_) if LOW_NUMBERS.contains(&number) => Some(Keyspace::Registers(number)),
            Self::Old(_) | Self::Present => numbering::keyspace(number),
        }
    }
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
    /// The [name](Numbering::name) of the cluster's numbering, if that was decided, or what database 0 held among its
    /// old numbers. Before format 7, only backups have it.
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
        let features = ring.features();
        let servers = ring.servers().iter().map(|entry| entry.name.to_string()).collect();
        Self {
            format: FORMAT,
            ring: ring.id().to_string(),
            servers,
            started: Some(started),
            redis_db0: features.has_met().then(|| features.numbering_name().into()),
            ..Self::default()
        }
    }

    /// Whether the file's cluster has kept its databases 0 to 15 closed.
    pub(crate) fn is_of_closed_cluster(&self) -> bool {
        self.redis_db0.as_deref() == Some(Numbering::Closed.name())
    }

    /// The numbers of the field `db` in the file's lines.
    pub(crate) fn line_numbers(&self) -> Numbers {
        if self.format <= FORMAT_STORED { Numbers::Old(Keyspace::Registers(0)) } else { Numbers::Present }
    }

    /// The numbers that the file's cluster had, or else those of its lines.
    pub(crate) fn cluster_numbers(&self) -> Numbers {
        match self.redis_db0.as_deref() {
            Some("quorum") => Numbers::Old(Keyspace::Quorum),
            Some("atomic") => Numbers::Old(Keyspace::Registers(0)),
            Some("bundle") => Numbers::Old(Keyspace::Bundle(BUNDLES.start)),
            Some(_) | None => self.line_numbers(),
        }
    }

    /// The lowest number that these keys had in the file's cluster. If the file does not tell what database 0 held,
    /// that may have been the quorum keys too.
    pub(crate) fn number(&self, keyspace: Keyspace) -> u8 {
        let numbers = self.cluster_numbers();
        if keyspace == Keyspace::Quorum && numbers != Numbers::Present && self.redis_db0.is_none() {
            return 0;
        }
        let low = LOW_NUMBERS.into_iter().find(|number| numbers.keyspace(*number) == Some(keyspace));
        low.unwrap_or_else(|| numbering::number(keyspace))
    }

    /// Names the database that has these keys now, unless that is the one that had them in the file's cluster.
    pub(crate) fn move_in_words(&self, keyspace: Keyspace) -> Option<String> {
        let before = self.number(keyspace);
        let now = numbering::number(keyspace);
        let keys = match keyspace {
            Keyspace::Quorum => "the file's quorum keys".into(),
            Keyspace::Registers(_) | Keyspace::Bundle(_) => {
                format!("the keys of the file's database {before}")
            }
        };
        (before != now).then(|| format!("Redis clients find {keys} in database {now}"))
    }

    /// Whether both headers are from the same cluster. Membership may have changed, as long as one server remains.
    pub(crate) fn is_same(&self, other: &Self) -> bool {
        self.ring == other.ring || self.servers.iter().any(|server| other.servers.contains(server))
    }
}
