//! Messages of watches. They need protocol 6.
//!
//! ```text
//!   client ── revision 1: add key 7 ─────────> owner
//!          <─ notices 40: key 7 is "red" ─────
//!          ── revision 1, heard 40 ──────────> parked until a key changes, or for PARKED_MAX
//!          <─ notices 41: key 7 is "green" ───
//! ```
//! A client has one *session* at an owner for all its keys, and one request under way. A notice tells a key's present
//! copy, not an event. So notices that the client has not heard are simply made again.

use std::time::Duration;

use bytes::Bytes;
use dkvs_core::ring::RingId;
use dkvs_core::ring::servers::ServerIndex;
use serde::{Deserialize, Serialize};

use super::register::Held;
use super::value::{Found, Token};
use crate::wire;

/// An owner answers a parked request after this time, even without notices.
pub const PARKED_MAX: Duration = Duration::from_secs(10);

/// Asks for notices. A request that adds or removes keys is answered at once.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Watch {
    /// The ring the client knows. A session ends with its ring.
    pub ring: RingId,
    /// The owner that is asked.
    pub owner: ServerIndex,
    /// The session, as its client numbers it.
    pub session: u64,
    /// Counts the session's requests. A later one replaces the parked one.
    pub sequence: u64,
    /// Counts those that have added or removed keys, including this one.
    pub revision: u64,
    /// The number of the last [`Notices`] that the client has.
    pub heard: u64,
    /// Keys to watch from now on, each with its number in notices.
    #[serde(with = "wire::list")]
    pub add: Vec<(u64, Interest)>,
    /// The numbers of keys to watch no longer.
    #[serde(with = "wire::list")]
    pub remove: Vec<u64>,
}

/// What a client watches.
#[derive(Clone, Debug, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub enum Interest {
    /// A quorum key.
    Key(#[serde(with = "wire::bytes")] Bytes),
    /// A register, as a command shows it.
    Register {
        /// Its name.
        #[serde(with = "wire::bytes")]
        name: Bytes,
        /// A command that changes nothing.
        #[serde(with = "wire::bytes")]
        command: Bytes,
        /// Whether only another reply is worth a notice, and not another version.
        is_reply_only: bool,
    },
}

/// The copies that have changed, as many as fit a datagram.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Notices {
    /// Rises with each answer of the owner.
    pub number: u64,
    /// Each with the number of its key.
    #[serde(with = "wire::list")]
    pub notices: Vec<(u64, Notice)>,
}

/// One owner's committed copy of a watched key.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum Notice {
    /// That of a quorum key.
    Key {
        /// Empty without a record.
        context: Token,
        /// The number of values that have not expired.
        live: u32,
        /// All siblings, or none if they are long.
        #[serde(with = "wire::list")]
        values: Vec<Found>,
    },
    /// That of a register. A long reply is left out.
    Register(Held),
    /// Only a read can tell: a register is due to expire, or a context is too long.
    Unread,
    /// The copy is corrupt, or the owner does not vote.
    Unusable,
    /// The owner watches too many keys to add this one.
    Full,
}
