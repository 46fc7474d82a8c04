//! The cluster-wide settings that a view holds beside its servers.
//!
//! One setting is the *protocol*: the version of the messages that all servers know. [`ClusterSettings`] has the
//! settings as fields. Encoded, they share the 16 bits of the view's `protocol`. A view cannot get new fields: they
//! would break released programs, both on the wire and in their source. But those programs accept any number in
//! `protocol`.
//!
//! ```text
//!   BITS           MEANING
//!   bits 0 to 6    the protocol
//!        7         Redis database 0 is a bundle
//!        8 to 13   how often registers were recovered
//!        14        no membership change has happened, although the epoch is above 1
//!        15        Redis database 0 is atomic, or a bundle
//! ```
//!
//! A server reports its own protocol and setting in the same way: see [`Wish`].

use serde::{Deserialize, Serialize};

/// The protocol of a new cluster, until its servers have [met](Features::has_met).
pub const FIRST_PROTOCOL: u16 = 1;

/// The oldest protocol that a server may speak, which is that of release 0.5.0.
///
/// A stored view may have a lower number, which counts as this one. Only Paxos raises it, because the id of a ring
/// includes it.
pub const OLDEST_PROTOCOL: u16 = 18;

/// The protocol in which front ends tell each other where the writes of departed clients wait.
pub const HELD_UP_PROTOCOL: u16 = 19;

/// The protocol in which front ends tell each other of lost pub/sub messages.
pub const GAPS_PROTOCOL: u16 = 19;

/// The protocol in which servers share the names of revoked clients.
pub const REVOCATIONS_PROTOCOL: u16 = 19;

const PROTOCOL: u16 = 0x7f;
const BUNDLE: u16 = 1 << 7;
const RECOVERIES_SHIFT: u32 = 8;
const RECOVERIES_MAX: u16 = 63;
const FIRST_LAYOUT: u16 = 1 << 14;
const ATOMIC: u16 = 1 << 15;

/// The flags of a [`Wish`].
const WISHES: [(u16, Db0); 3] = [(1 << 13, Db0::Bundle), (1 << 14, Db0::Quorum), (1 << 15, Db0::Atomic)];

/// The kind of keys in Redis database 0.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum Db0 {
    /// Quorum keys.
    Quorum,
    /// Registers.
    Atomic,
    /// The keys of database 16, which is a bundle.
    Bundle,
}

impl Db0 {
    /// The mode's name in settings and JSON.
    #[must_use]
    pub fn name(self) -> &'static str {
        match self {
            Self::Quorum => "quorum",
            Self::Atomic => "atomic",
            Self::Bundle => "bundle",
        }
    }
}

/// The settings that all servers share.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub struct ClusterSettings {
    /// The newest protocol that all servers speak.
    pub protocol: u16,
    /// The number of register *recoveries*. In a recovery, an operator lets all servers vote with the registers that
    /// they hold, even after a rollback or corruption.
    pub recoveries: u16,
    /// The mode of Redis database 0.
    pub redis_db0: Db0,
    /// Whether no membership change has happened, although the epoch is above 1.
    pub has_first_layout: bool,
}

impl ClusterSettings {
    /// The settings after applying `wish`, which all servers share. The protocol never decreases, and the mode of
    /// database 0 changes only once the servers have met.
    #[must_use]
    pub fn granted(self, wish: Wish) -> Self {
        let protocol = self.protocol.max(wish.protocol);
        let redis_db0 = match wish.db0 {
            Some(wished) if protocol > FIRST_PROTOCOL => wished,
            _ => self.redis_db0,
        };
        Self { protocol, redis_db0, ..self }
    }

    /// The settings after one more recovery. `None` if the servers have not met, or the count is at its limit.
    pub(crate) fn recovered(self) -> Option<Self> {
        if self.protocol <= FIRST_PROTOCOL || self.recoveries >= RECOVERIES_MAX {
            return None;
        }
        Some(Self { recoveries: self.recoveries + 1, has_first_layout: false, ..self })
    }

    /// Packs the settings into the 16 bits of a view's `protocol`.
    #[must_use]
    pub fn encode(self) -> u16 {
        let layout = if self.has_first_layout { FIRST_LAYOUT } else { 0 };
        let mode = match self.redis_db0 {
            Db0::Quorum => 0,
            Db0::Atomic => ATOMIC,
            Db0::Bundle => ATOMIC | BUNDLE,
        };
        self.protocol & PROTOCOL | self.recoveries << RECOVERIES_SHIFT | layout | mode
    }
}

/// [`ClusterSettings`], encoded.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Features(pub u16);

impl Features {
    /// Undoes [`ClusterSettings::encode`].
    #[must_use]
    #[inline]
    pub fn decode(self) -> ClusterSettings {
        ClusterSettings {
            protocol: self.0 & PROTOCOL,
            recoveries: self.0 >> RECOVERIES_SHIFT & RECOVERIES_MAX,
            redis_db0: match self.0 & (ATOMIC | BUNDLE) {
                0 => Db0::Quorum,
                ATOMIC => Db0::Atomic,
                _ => Db0::Bundle,
            },
            has_first_layout: self.0 & FIRST_LAYOUT != 0,
        }
    }

    /// See [`ClusterSettings::protocol`].
    #[must_use]
    pub fn protocol(self) -> u16 {
        self.decode().protocol
    }

    /// Whether all servers know the messages of `protocol`, which is above [`OLDEST_PROTOCOL`].
    #[must_use]
    pub fn speaks(self, protocol: u16) -> bool {
        self.protocol() >= protocol
    }

    /// Whether all servers have *met*: they have been in contact, and agreed on a protocol. Until then, a cluster has
    /// only plain quorum keys.
    #[must_use]
    pub fn has_met(self) -> bool {
        self.protocol() > FIRST_PROTOCOL
    }

    /// See [`ClusterSettings::redis_db0`].
    #[must_use]
    pub fn db0(self) -> Db0 {
        self.decode().redis_db0
    }

    /// See [`ClusterSettings::recoveries`].
    #[must_use]
    pub fn recoveries(self) -> u16 {
        self.decode().recoveries
    }

    /// See [`ClusterSettings::granted`].
    #[must_use]
    pub fn granted(self, wish: Wish) -> Self {
        Self(self.decode().granted(wish).encode())
    }
}

/// The protocol and the mode of database 0 that one server wants the view to have. [`Wish::and`] combines several
/// wishes into the one that all those servers share.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Wish {
    /// The newest protocol spoken.
    pub protocol: u16,
    /// The setting for Redis database 0; `None` follows the view.
    pub db0: Option<Db0>,
}

impl Wish {
    /// Reads the number that a server reports: the protocol, and a flag for its setting.
    #[must_use]
    pub fn from_bits(bits: u16) -> Self {
        let db0 = WISHES.into_iter().find(|(flag, _)| bits & flag != 0).map(|(_, db0)| db0);
        Self { protocol: bits & PROTOCOL, db0 }
    }

    /// Encodes the wish as the number that a server reports.
    #[must_use]
    pub fn bits(self) -> u16 {
        let wished = WISHES.into_iter().find(|(_, db0)| self.db0 == Some(*db0));
        self.protocol | wished.map_or(0, |(flag, _)| flag)
    }

    /// The wish that two servers share: the lower protocol, and the mode of database 0 if they agree on it.
    #[must_use]
    pub fn and(self, other: Self) -> Self {
        let db0 = if self.db0 == other.db0 { self.db0 } else { None };
        Self { protocol: self.protocol.min(other.protocol), db0 }
    }
}
