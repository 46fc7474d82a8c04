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
//!        7, 15     the numbering of the Redis databases. They are open if only bit 7 is set
//!        8 to 13   how often registers were recovered
//!        14        no membership change has happened, although the epoch is above 1
//! ```
//!
//! A server reports its own protocol and numbering in the same way: see [`Wish`].

use crate::numbering::Numbering;

/// The protocol of a new cluster, until its servers have [met](Features::has_met).
pub const FIRST_PROTOCOL: u16 = 1;

/// The oldest protocol that a server may speak, which is that of release 0.6.0.
///
/// A stored view may have a lower number, which counts as this one. Only Paxos raises it, because the id of a ring
/// includes it.
pub const OLDEST_PROTOCOL: u16 = 19;

/// The protocol in which the channels of limited credentials are kept apart.
pub const CHANNEL_SCOPES_PROTOCOL: u16 = 20;

/// The protocol in which front ends share their scripts.
pub const SHARED_SCRIPTS_PROTOCOL: u16 = 20;

/// The protocol in which a change can exceed a version that lies in the future.
pub const CHANGE_ABOVE_PROTOCOL: u16 = 20;

/// The protocol in which an administrator can list and add revoked names.
pub const REVOKED_NAMES_PROTOCOL: u16 = 20;

/// The protocol in which an import can seal a bundle.
pub const SEALS_PROTOCOL: u16 = 20;

/// The protocol in which a bundle names its writer, and the other front ends relay to that.
pub const WRITERS_PROTOCOL: u16 = 20;

/// The protocol in which no server has quorum keys or registers in the Redis databases 0 to 15.
pub const ONE_NUMBERING_PROTOCOL: u16 = 20;

const PROTOCOL: u16 = 0x7f;
const OPEN: u16 = 1 << 7;
const RECOVERIES_SHIFT: u32 = 8;
const RECOVERIES_MAX: u16 = 63;
const FIRST_LAYOUT: u16 = 1 << 14;
const NUMBERING: u16 = OPEN | 1 << 15;

/// The flag of a [`Wish`] for new data.
const WISH_NEW: u16 = 1 << 12;

/// The settings that all servers share.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub struct ClusterSettings {
    /// The newest protocol that all servers speak.
    pub protocol: u16,
    /// The number of register *recoveries*. In a recovery, an operator lets all servers vote with the registers that
    /// they hold, even after a rollback or corruption.
    pub recoveries: u16,
    /// They must stay as they are while the numbers are closed: to a server of protocol 19, they tell what its Redis
    /// database 0 holds.
    pub(crate) numbering_bits: u16,
    /// Whether no membership change has happened, although the epoch is above 1.
    pub has_first_layout: bool,
}

impl ClusterSettings {
    /// The settings after applying `wish`, which all servers share. The protocol never decreases. A wish decides the
    /// numbering only once, when the servers meet.
    #[must_use]
    pub fn granted(self, wish: Wish) -> Self {
        let next = Self { protocol: self.protocol.max(wish.protocol), ..self };
        let is_meeting = self.protocol <= FIRST_PROTOCOL && next.protocol > FIRST_PROTOCOL;
        if is_meeting { next.renumbered(wish.is_new) } else { next }
    }

    /// Whether the cluster serves the Redis databases 0 to 15.
    #[must_use]
    pub fn numbering(self) -> Numbering {
        match self.numbering_bits {
            _ if self.protocol <= FIRST_PROTOCOL => Numbering::Undecided,
            OPEN => Numbering::Bundles,
            _ => Numbering::Closed,
        }
    }

    pub(crate) fn renumbered(self, is_open: bool) -> Self {
        Self { numbering_bits: if is_open { OPEN } else { 0 }, ..self }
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
        self.protocol & PROTOCOL | self.recoveries << RECOVERIES_SHIFT | layout | self.numbering_bits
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
            numbering_bits: self.0 & NUMBERING,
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

    /// See [`ClusterSettings::numbering`].
    #[must_use]
    pub fn numbering(self) -> Numbering {
        self.decode().numbering()
    }

    /// The setting `redis_db0` of a cluster with old numbers, while it may have servers that still serve those.
    #[must_use]
    pub fn old_mode(self) -> Option<&'static str> {
        let has_old_numbers = self.numbering() == Numbering::Closed && !self.speaks(ONE_NUMBERING_PROTOCOL);
        has_old_numbers.then_some(match self.0 & NUMBERING {
            0 => "quorum",
            NUMBERING => "bundle",
            _ => "atomic",
        })
    }

    /// The field `redis_db0` of a status or a backup.
    #[must_use]
    pub fn numbering_name(self) -> &'static str {
        self.old_mode().unwrap_or(self.numbering().name())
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

/// The protocol and the numbering that one server wants the view to have. [`Wish::and`] combines several
/// wishes into the one that all those servers share.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Wish {
    /// The newest protocol spoken.
    pub protocol: u16,
    /// Whether no release before 0.6.0 has written its data. Only if that holds for all founders do they open the Redis
    /// databases 0 to 15.
    pub is_new: bool,
}

impl Wish {
    /// Undoes [`Wish::bits`].
    #[must_use]
    pub fn from_bits(bits: u16) -> Self {
        Self { protocol: bits & PROTOCOL, is_new: bits & WISH_NEW != 0 }
    }

    /// Encodes the wish as the number that a server reports.
    #[must_use]
    pub fn bits(self) -> u16 {
        self.protocol | if self.is_new { WISH_NEW } else { 0 }
    }

    /// The wish that two servers share.
    #[must_use]
    pub fn and(self, other: Self) -> Self {
        Self { protocol: self.protocol.min(other.protocol), is_new: self.is_new && other.is_new }
    }
}
