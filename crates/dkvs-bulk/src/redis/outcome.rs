//! The outcome of reading one key from Redis.

use dkvs::register::Kind;
use dkvs::{Bytes, EXPIRES_MAX, WallMs};

use super::destination::Keyspace;
use crate::large::Payload;

/// What `PTTL` replies for a key that does not exist.
const GONE: i64 = -2;

pub(super) enum Outcome {
    Value(Payload, Option<WallMs>),
    Gone,
    /// The key is left out, for this reason. It may have changed since it was measured.
    Misfit(String),
    /// The key has changed during the read, so the result is not a consistent snapshot. A retry may succeed.
    Torn,
}

impl Outcome {
    pub(super) fn of_string(value: Bytes, into: Keyspace) -> Self {
        if value.len() > into.value_len_max(Kind::STRING) {
            return Self::Misfit(into.too_long(Kind::STRING));
        }
        Self::Value(Payload::Flat(value), None)
    }

    /// Applies `ttl_ms`, the reply to a `PTTL` that ran at `ran_at`.
    pub(super) fn expiring(self, ran_at: WallMs, ttl_ms: i64) -> Self {
        let expires = u64::try_from(ttl_ms).ok().map(|ttl_ms| ran_at.saturating_add(ttl_ms).min(EXPIRES_MAX));
        match self {
            _ if ttl_ms == GONE => Self::Gone,
            Self::Value(value, _) => Self::Value(value, expires),
            Self::Gone | Self::Misfit(_) | Self::Torn => self,
        }
    }
}
