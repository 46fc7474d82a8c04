//! Messages of watches, by which a client long-polls an owner for changes of keys.
//!
//! ```text
//!   client ── revision 1: add key 7 ─────────> owner
//!          <─ notices 40: key 7 is "red" ─────
//!          ── revision 1, heard 40 ──────────> parked until a key changes, or for PARKED_MAX
//!          <─ notices 41: key 7 is "green" ───
//! ```
//! A client has one *session* at an owner for all its keys, and one request under way. The *revision* counts the
//! changes of that set of keys. A request is *parked* while the owner holds its answer back. A *notice* carries a key's
//! current copy, not an event. So notices that the client has not received are simply generated again.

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
    /// The session's id, chosen by its client.
    pub session: u64,
    /// The request's number within the session. A later request replaces the parked one.
    pub sequence: u64,
    /// The number of the session's requests that have added or removed keys, including this one.
    pub revision: u64,
    /// The number of the last [`Notices`] that the client has received.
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
    /// A register, as seen through the reply of a command.
    Register {
        /// The register's name.
        #[serde(with = "wire::bytes")]
        name: Bytes,
        /// A command that changes nothing.
        #[serde(with = "wire::bytes")]
        command: Bytes,
        /// Whether to send a notice only when the reply changes, rather than with every new version.
        is_reply_only: bool,
    },
}

/// The copies that have changed, as many as fit a datagram.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Notices {
    /// A sequence number, which increases with each answer of the owner.
    pub number: u64,
    /// The notices, each with the number of its key.
    #[serde(with = "wire::list")]
    pub notices: Vec<(u64, Notice)>,
}

/// One owner's committed copy of a watched key.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum Notice {
    /// The copy of a quorum key.
    Key {
        /// The record's context; empty without a record.
        context: Token,
        /// The number of values that have not expired.
        live: u32,
        /// All siblings, or none if they are long.
        #[serde(with = "wire::list")]
        values: Vec<Found>,
    },
    /// The state of a register. A long reply is left out.
    Register(Held),
    /// The client has to read the key itself: a register is due to expire, or a context is too long.
    Unread,
    /// The copy is corrupt, or the owner does not vote.
    Unusable,
    /// The owner watches too many keys to add this one.
    Full,
}
