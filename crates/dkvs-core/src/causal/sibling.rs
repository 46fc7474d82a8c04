//! The result of one put or delete, as a [record](super::record) holds it.

use std::fmt;

use bytes::Bytes;
use serde::{Deserialize, Serialize};

use crate::causal::hlc::{Hlc, WallMs};
use crate::causal::version::Dot;

/// Identifies a client's operation, so that retries can be deduplicated. 16 bytes.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
pub struct OpId {
    /// The client's id, which it draws at random.
    pub client: u64,
    /// The operation's sequence number at that client.
    pub sequence: u64,
}

impl fmt::Debug for OpId {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{:016x}/{}", self.client, self.sequence)
    }
}

/// The result of a put or delete.
#[derive(Clone, PartialEq, Eq, Hash)]
pub enum Body {
    /// A value, possibly empty.
    Value(Bytes),
    /// A deletion, kept as a sibling so that replicas can tell "deleted" from "never written".
    Tombstone,
}

impl Body {
    /// The value's bytes; `None` for a tombstone.
    #[must_use]
    pub fn value(&self) -> Option<&Bytes> {
        match self {
            Self::Value(bytes) => Some(bytes),
            Self::Tombstone => None,
        }
    }

    /// Length of the value in bytes; 0 for a tombstone.
    #[must_use]
    pub fn len(&self) -> usize {
        self.value().map_or(0, Bytes::len)
    }

    /// Whether there are no value bytes.
    #[must_use]
    pub fn is_empty(&self) -> bool {
        self.len() == 0
    }
}

impl fmt::Debug for Body {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Value(bytes) if bytes.len() <= 32 => write!(f, "{bytes:?}"),
            Self::Value(bytes) => write!(f, "{} bytes", bytes.len()),
            Self::Tombstone => f.write_str("tombstone"),
        }
    }
}

/// The contents of a put or delete, before it gets a dot.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Write {
    /// The operation, so that a retry writes one value.
    pub op: OpId,
    /// The coordinator's timestamp.
    pub hlc: Hlc,
    /// Absolute wall time from which the value is hidden, chosen once by the coordinator.
    pub expires: Option<WallMs>,
    /// The value or tombstone. A tombstone with an expiry is an expired value whose bytes were dropped.
    pub body: Body,
}

/// A value or tombstone that no later write has replaced.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Sibling {
    /// The event that wrote the sibling.
    pub dot: Dot,
    /// The value or deletion.
    pub write: Write,
}

impl Sibling {
    /// The sort key by which concurrent siblings are shown, latest first.
    ///
    /// A change of the expiry keeps the timestamp of its value, so concurrent changes of the expiry tie. The later
    /// expiry wins then, or a session would end although it was renewed. The dot breaks the remaining ties, so that all
    /// replicas agree.
    pub(crate) fn recency(&self) -> (Hlc, WallMs, Dot) {
        (self.write.hlc, self.write.expires.unwrap_or(WallMs::MAX), self.dot)
    }

    /// Whether the sibling has expired at `now`. A sibling whose bytes were dropped is expired at any time.
    #[must_use]
    pub fn is_expired(&self, now: WallMs) -> bool {
        self.write.expires.is_some_and(|at| at <= now) || self.is_dropped()
    }

    /// Whether the sibling has a value that has not expired at `now`.
    #[doc(hidden)]
    #[must_use]
    pub fn is_live(&self, now: WallMs) -> bool {
        self.write.body.value().is_some() && !self.is_expired(now)
    }

    /// Whether this is an expired value whose bytes were dropped.
    #[must_use]
    pub fn is_dropped(&self) -> bool {
        self.write.expires.is_some() && self.write.body == Body::Tombstone
    }
}
