//! How a front end, the *origin*, relays commands to the writer of a bundle. Needs protocol 20.
//!
//! A *link* is a stream of bytes in each direction. Calls carry the origin's stream, and their answers the writer's.
//! Nothing is sent twice on a link: after any failed call, the origin begins a new one.

use bytes::Bytes;
use serde::{Deserialize, Serialize};

use crate::wire;

/// One call of a link.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct RelayCall {
    /// The stored number of the bundle.
    pub db: u8,
    /// The writer's term. A call counts in no other.
    pub term: u64,
    /// On a detour, the writer's server, to which the receiver passes the call. Otherwise it is empty.
    #[serde(with = "wire::text")]
    pub onward: String,
    /// `None` in a *probe*, which only asks whether the term lasts.
    pub link: Option<LinkCall>,
}

/// What a call carries for its link.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct LinkCall {
    /// The origin's session.
    pub session: SessionId,
    /// Counts the session's links from 1. A link ends all earlier ones.
    pub number: u64,
    /// The next part of the origin's stream.
    pub chunk: Chunk,
    /// How many bytes of the writer's stream the origin has taken.
    pub received: u64,
    /// Whether clients of the origin cache keys, so that it needs the names of all written ones.
    pub is_listening: bool,
}

/// Names the commands of one origin for one bundle, through all terms.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub struct SessionId {
    /// A version that the bundle had before the session's first command.
    pub since: u64,
    /// A random number.
    pub nonce: u64,
}

/// A part of a stream. Parts may arrive in any order.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Chunk {
    /// How many bytes of the stream precede it.
    pub offset: u64,
    /// It may be empty.
    #[serde(with = "wire::bytes")]
    pub bytes: Bytes,
}

/// The answer to a [`RelayCall`].
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum RelayAnswer {
    /// The term lasts, or the link still has bytes for the origin.
    Open(Chunk),
    /// The term or the link has ended.
    Ended,
    /// The bundle may have dropped the session's receipts, so nobody can tell which of its commands have run.
    Forgotten,
    /// The writer has not answered. Only the front end of a detour sends this.
    Silent,
}
