//! What the transaction that reads a key of Redis has found.

use dkvs::WallMs;

use crate::bulk::large::Payload;

pub(super) enum Content {
    Value(Payload, Option<WallMs>),
    Gone,
    /// The reason why it is left out. It may have changed since it was measured.
    Misfit(String),
}
