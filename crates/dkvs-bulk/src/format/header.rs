//! The first line of an export, which says what the file holds and where it comes from.

use dkvs::{Ring, WallMs};
use serde::{Deserialize, Serialize};

/// The format that exports are written in. Each earlier one is a subset of it.
pub(super) const FORMAT: u32 = 6;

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
    /// Whether the line is in the middle of an export, and only raises its format. Earlier releases wrote such a line
    /// before the first stream.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub(crate) continues: bool,
}

impl Header {
    /// Builds the header of an export that begins at `started`.
    pub(crate) fn of(ring: &Ring, started: WallMs) -> Self {
        let servers = ring.servers().iter().map(|entry| entry.name.to_string()).collect();
        Self {
            format: FORMAT,
            ring: ring.id().to_string(),
            servers,
            started: Some(started),
            ..Self::default()
        }
    }

    /// Whether both headers are from the same cluster. Membership may have changed, as long as one server remains.
    pub(crate) fn is_same(&self, other: &Self) -> bool {
        self.ring == other.ring || self.servers.iter().any(|server| other.servers.contains(server))
    }
}
