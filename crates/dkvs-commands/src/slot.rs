//! The state that a command works on.

use bytes::Bytes;
use dkvs_core::causal::hlc::WallMs;
use dkvs_core::register::Value;
use dkvs_core::register::state::Reading;

use crate::expiry::{Time, Unit};

/// A register's value while commands run on it.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Slot {
    /// The value, which the proposer has found not to be expired. After a failover `now` may be up to 500 ms past its
    /// expiry, and the value still exists.
    pub value: Option<Value>,
    /// Whether a command has written, even if it wrote the same value again.
    pub is_changed: bool,
    /// The proposer's time.
    pub now: WallMs,
    /// How much earlier it may really be, while two clocks disagree.
    pub doubt_ms: u64,
}

impl Slot {
    /// An unchanged slot.
    #[must_use]
    pub fn new(value: Option<Value>, now: WallMs) -> Self {
        Self { value, is_changed: false, now, doubt_ms: 0 }
    }

    /// An unchanged slot, at a time that may be uncertain.
    #[must_use]
    pub fn at(value: Option<Value>, clock: Reading) -> Self {
        Self { doubt_ms: clock.now.saturating_sub(clock.earliest), ..Self::new(value, clock.now) }
    }

    /// Sets or deletes the value. Deleting nothing is no change.
    pub fn replace(&mut self, value: Option<Value>) {
        self.is_changed |= self.value.is_some() || value.is_some();
        self.value = value;
    }

    pub(crate) fn replace_if_different(&mut self, value: Option<Value>) {
        if self.value != value {
            self.replace(value);
        }
    }

    /// Writes a string that keeps the present expiry.
    pub(crate) fn rewrite(&mut self, bytes: Bytes) {
        self.replace(Some(Value { expires: self.expires(), ..Value::string(bytes) }));
    }

    pub(crate) fn expires(&self) -> Option<WallMs> {
        self.value.as_ref()?.expires
    }

    /// Gives the value the expiry `time`, which was computed from `asked`. A time that has surely passed deletes it.
    pub(crate) fn expire_at(&mut self, time: i64, asked: Time) {
        let passed = match asked.unit {
            Unit::Seconds | Unit::Milliseconds => self.now,
            Unit::UnixSeconds | Unit::UnixMilliseconds => self.now.saturating_sub(self.doubt_ms),
        };
        let expires = WallMs::try_from(time).ok().filter(|time| *time > passed);
        if expires.is_none() {
            return self.replace(None);
        }
        self.replace(self.value.clone().map(|value| Value { expires, ..value }));
    }

    /// Removes the expiry. Returns whether there was one.
    pub(crate) fn persist(&mut self) -> bool {
        let had_expiry = self.value.as_mut().and_then(|value| value.expires.take()).is_some();
        self.is_changed |= had_expiry;
        had_expiry
    }

    /// The time `ttl_ms` from now, capped at the latest time that Redis can represent.
    pub(crate) fn after(&self, ttl_ms: u64) -> WallMs {
        signed(self.now.saturating_add(ttl_ms)).unsigned_abs()
    }
}

/// A time as the signed milliseconds that Redis uses.
pub(crate) fn signed(time: WallMs) -> i64 {
    i64::try_from(time).unwrap_or(i64::MAX)
}

/// The encoding of an `Option<Value>`, for `#[serde(with)]`.
pub(crate) mod optional_value {
    use bytes::Bytes;
    use dkvs_core::causal::hlc::WallMs;
    use dkvs_core::register::{Kind, Value};
    use dkvs_proto::wire;
    use serde::de::Error;
    use serde::{Deserialize, Deserializer, Serialize, Serializer};

    #[derive(Serialize, Deserialize)]
    struct Encoded(Kind, #[serde(with = "wire::bytes")] Bytes, Option<WallMs>);

    pub(crate) fn serialize<S: Serializer>(value: &Option<Value>, to: S) -> Result<S::Ok, S::Error> {
        value.as_ref().map(|value| Encoded(value.kind, value.bytes.clone(), value.expires)).serialize(to)
    }

    pub(crate) fn deserialize<'de, D: Deserializer<'de>>(from: D) -> Result<Option<Value>, D::Error> {
        match Option::deserialize(from)? {
            Some(Encoded(Kind(0), ..)) => Err(D::Error::custom("0 is no kind of value")),
            encoded => Ok(encoded.map(|Encoded(kind, bytes, expires)| Value { kind, bytes, expires })),
        }
    }
}
