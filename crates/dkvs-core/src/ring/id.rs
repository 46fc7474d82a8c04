//! The id that two processes compare to check that they place keys alike.

use std::fmt;

use serde::{Deserialize, Serialize};
use sha2::{Digest, Sha256};

use super::Node;
use super::servers::ServerList;
use crate::membership::view::View;

/// The name and version of the placement rule, hashed into the [`RingId`], so that builds that place keys differently
/// get different ids.
const PLACEMENT_RULE: &str = "dkvs ring 1\n";

/// Replaces [`PLACEMENT_RULE`] in the ids of rings after epoch 0.
const VIEW_RULE: &str = "dkvs view 1\n";

/// A digest of a ring: its servers, their node counts and the placement rule. Rings with equal ids agree on all owners
/// and on every server index. It is 8 bytes of a SHA-256, which detects misconfiguration but not forgery.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
pub struct RingId(u64);

impl RingId {
    /// The id with these bits.
    #[must_use]
    pub const fn from_bits(bits: u64) -> Self {
        Self(bits)
    }

    /// The id's 64 bits.
    #[must_use]
    pub const fn bits(self) -> u64 {
        self.0
    }

    /// Hashes the canonical text of the list, and any nodes with explicit tokens.
    pub(super) fn of(servers: &ServerList, placed_by_hand: &[Node]) -> Self {
        let mut hash = Sha256::new();
        hash.update(PLACEMENT_RULE);
        hash.update(servers.to_string());
        for node in placed_by_hand {
            hash.update(node.token.as_bytes());
            hash.update(node.server.number().to_be_bytes());
        }
        Self::first_bytes(hash)
    }

    /// Hashes the whole view, or only the list of servers in epoch 0.
    #[must_use]
    pub fn of_view(view: &View) -> Self {
        if view.epoch == 0 {
            return Self::of(&view.old.servers, &[]);
        }
        let mut hash = Sha256::new();
        hash.update(VIEW_RULE);
        let mut line = |text: &dyn fmt::Display| hash.update(format!("{text}\n"));
        line(&view.epoch);
        for layout in std::iter::once(&view.old).chain(&view.new) {
            line(&format_args!("{} {}\n{}", layout.copies, layout.servers.len(), layout.servers));
        }
        view.disks.iter().for_each(|(name, disk)| line(&format_args!("{name} {disk:?}")));
        for name in &view.lost {
            line(name);
        }
        line(&view.protocol);
        Self::first_bytes(hash)
    }

    fn first_bytes(hash: Sha256) -> Self {
        let digest: [u8; 32] = hash.finalize().into();
        let [a, b, c, d, e, f, g, h, ..] = digest;
        Self(u64::from_be_bytes([a, b, c, d, e, f, g, h]))
    }
}

/// 16 hexadecimal digits.
impl fmt::Display for RingId {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{:016x}", self.0)
    }
}

impl fmt::Debug for RingId {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        fmt::Display::fmt(self, f)
    }
}
