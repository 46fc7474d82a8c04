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
//! Releases without bundles read bit 7 as a part of the protocol. That does no harm, since the bit is only set together
//! with a protocol that is above theirs anyway.
//!
//! A server reports its own protocol and setting in the same way: see [`Wish`].

use serde::{Deserialize, Serialize};

/// The protocol of the first release.
pub const FIRST_PROTOCOL: u16 = 1;

/// The first protocol with registers.
pub const REGISTERS_PROTOCOL: u16 = 2;

/// The protocol in which transactions run on the proposer's clock. It also adds register counts to reports, and lets a
/// proposal state its *purpose* (such as deleting a value), by which a nearly full disk decides whether to accept it.
pub const REGISTER_CLOCKS_PROTOCOL: u16 = 3;

/// The protocol in which servers report failures to their neighbors, and front ends exchange their subscriptions.
pub const NEIGHBORS_PROTOCOL: u16 = 4;

/// The protocol with datacenters.
pub const DATACENTERS_PROTOCOL: u16 = 5;

/// The protocol with watches, locks with a queue of waiters, and contexts that identify their put.
pub const WATCH_PROTOCOL: u16 = 6;

/// The protocol in which records travel with their digests.
pub const DIGESTS_PROTOCOL: u16 = 7;

/// The protocol with items and their ranges.
pub const ITEMS_PROTOCOL: u16 = 8;

/// The protocol in which large collections are trees of pages.
pub const PAGES_PROTOCOL: u16 = 9;

/// The protocol with counters and collections that merge.
pub const MERGING_PROTOCOL: u16 = 10;

/// The protocol in which an increment goes to the newest element of its name, so that older shares can be summed into
/// one.
pub const FOLDING_PROTOCOL: u16 = 11;

/// The protocol in which a transaction on a large collection commits its pages.
pub const PAGE_COMMITS_PROTOCOL: u16 = 12;

/// The protocol in which front ends confirm their cached reads with barriers.
pub const BARRIERS_PROTOCOL: u16 = 13;

/// The protocol with bundles.
pub const BUNDLES_PROTOCOL: u16 = 14;

/// The protocol with streams.
pub const STREAMS_PROTOCOL: u16 = 15;

/// The protocol in which servers report their slowest commands, their busiest keys and the capacity of their disks.
pub const ACTIVITY_PROTOCOL: u16 = 16;

/// The protocol in which a commit declares its effect on disk usage, so that a queue's workers can continue on a full
/// disk.
pub const EFFECTS_PROTOCOL: u16 = 17;

/// The protocol in which a long step reserves its register while it runs, and uploads its pages before its commit.
pub const LONG_STEPS_PROTOCOL: u16 = 17;

/// The protocol in which long strings are trees of pages.
pub const PAGED_STRINGS_PROTOCOL: u16 = 17;

/// The protocol in which a front end asks the others to end their long scripts.
pub const SCRIPT_KILL_PROTOCOL: u16 = 18;

/// The protocol in which front ends tell each other where the writes of departed clients wait.
pub const HELD_UP_PROTOCOL: u16 = 19;

/// The protocol in which front ends tell each other of lost pub/sub messages.
pub const GAPS_PROTOCOL: u16 = 19;

/// The protocol in which servers report the limit and the use of their memory.
pub const MEMORY_PROTOCOL: u16 = 18;

/// The protocol that adds sorted runs, for backups and for filling a server.
pub const RUNS_PROTOCOL: u16 = 18;

/// The protocol in which a bundle may be larger than a collection.
pub const LARGE_BUNDLES_PROTOCOL: u16 = 18;

/// The protocol in which front ends ask the owners of a bundle how much of it to evict.
pub const BUNDLE_EVICTION_PROTOCOL: u16 = 18;

/// The protocol with strings above 8 MiB, and elements above 1 MiB.
pub const LONG_VALUES_PROTOCOL: u16 = 18;

/// The protocol in which owners run `PFADD`, and a bundle's descriptor has the flags of keyspace notifications.
pub const NOTIFICATIONS_PROTOCOL: u16 = 18;

/// The protocol in which servers share the names of revoked clients.
pub const REVOCATIONS_PROTOCOL: u16 = 19;

/// The former name of [`REGISTER_CLOCKS_PROTOCOL`].
#[deprecated(note = "use `REGISTER_CLOCKS_PROTOCOL`")]
pub const THIRD_PROTOCOL: u16 = REGISTER_CLOCKS_PROTOCOL;

/// The former name of [`PAGE_COMMITS_PROTOCOL`].
#[deprecated(note = "use `PAGE_COMMITS_PROTOCOL`")]
pub const GRAFTS_PROTOCOL: u16 = PAGE_COMMITS_PROTOCOL;

const PROTOCOL: u16 = 0x7f;
const BUNDLE: u16 = 1 << 7;
const RECOVERIES_SHIFT: u32 = 8;
const RECOVERIES_MAX: u16 = 63;
const FIRST_LAYOUT: u16 = 1 << 14;
const ATOMIC: u16 = 1 << 15;

/// The flags of a [`Wish`]. Releases without bundles ignore bit 13, so they see no setting, and keep the mode.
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

    /// The first protocol that supports this mode.
    fn protocol(self) -> u16 {
        match self {
            Self::Quorum | Self::Atomic => REGISTERS_PROTOCOL,
            Self::Bundle => BUNDLES_PROTOCOL,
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
    /// database 0 changes only if the resulting protocol supports the new mode.
    #[must_use]
    pub fn granted(self, wish: Wish) -> Self {
        let protocol = self.protocol.max(wish.protocol);
        let redis_db0 = match wish.db0 {
            Some(wished) if protocol >= wished.protocol() => wished,
            _ => self.redis_db0,
        };
        Self { protocol, redis_db0, ..self }
    }

    /// The settings after one more recovery. `None` if the protocol has no registers, or the count is at its limit.
    pub(crate) fn recovered(self) -> Option<Self> {
        if self.protocol < REGISTERS_PROTOCOL || self.recoveries >= RECOVERIES_MAX {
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

    /// Whether all servers know the messages of `protocol`.
    #[must_use]
    pub fn speaks(self, protocol: u16) -> bool {
        self.protocol() >= protocol
    }

    /// Whether the protocol has registers.
    #[must_use]
    pub fn has_registers(self) -> bool {
        self.speaks(REGISTERS_PROTOCOL)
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
