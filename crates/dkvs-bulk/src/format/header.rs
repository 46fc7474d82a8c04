//! The first line of an export, which says what the file holds and where it comes from.

use dkvs::{Ring, WallMs};
use serde::{Deserialize, Serialize};

use super::section::Section;

/// The format of an export with only quorum keys, which every release reads.
pub(super) const FORMAT_KEYS: u32 = 1;

/// The format that adds registers.
const FORMAT_REGISTERS: u32 = 2;

/// The format that adds items.
const FORMAT_ITEMS: u32 = 3;

/// The format that adds collections in [several lines](super::parts).
pub(crate) const FORMAT_PARTS: u32 = 4;

/// The format that adds the databases 16 to 31.
const FORMAT_BUNDLES: u32 = 5;

/// The format that adds streams. An export [switches](Header::raised_to) to it with a second header, right before the
/// first stream.
pub(crate) const FORMAT_STREAMS: u32 = 6;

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
    /// The mode of Redis database 0, in a backup.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(crate) redis_db0: Option<String>,
    /// Whether the line is in the middle of an export, and only raises its format.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub(crate) continues: bool,
}

impl Header {
    /// Builds the header with the oldest format that can hold the `sections`.
    pub(crate) fn of(ring: &Ring, started: WallMs, sections: &[Section]) -> Self {
        let format = |section: &Section| match section {
            Section::Keys => FORMAT_KEYS,
            Section::Registers(_) if section.is_bundle() => FORMAT_BUNDLES,
            Section::Registers(_) => FORMAT_REGISTERS,
            Section::Items => FORMAT_ITEMS,
        };
        let format = sections.iter().map(format).fold(FORMAT_KEYS, u32::max);
        let servers = ring.servers().iter().map(|entry| entry.name.to_string()).collect();
        Self { format, ring: ring.id().to_string(), servers, started: Some(started), ..Self::default() }
    }

    /// Builds a header for the middle of the export, which raises the format from there on. Clients that do not know
    /// `format` stop there.
    ///
    /// The first line cannot announce streams: listings do not include types, so finding one would take a read of all
    /// registers.
    pub(crate) fn raised_to(&self, format: u32) -> Self {
        Self { format, ring: self.ring.clone(), continues: true, ..Self::default() }
    }

    /// Whether both headers are from the same cluster. Membership may have changed, as long as one server remains.
    pub(crate) fn is_same(&self, other: &Self) -> bool {
        self.ring == other.ring || self.servers.iter().any(|server| other.servers.contains(server))
    }
}
