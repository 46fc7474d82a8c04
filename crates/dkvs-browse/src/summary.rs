//! The kind, size and expiry of a key.

use std::str::FromStr;

use bytes::Bytes;
use dkvs_core::causal::hlc::WallMs;
use dkvs_core::register::Kind;
use dkvs_driver::error::Error;

/// A key without its contents.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Summary {
    /// The key's name.
    pub key: Bytes,
    /// The type of the key's value.
    pub kind: KeyKind,
    /// The length of the key's values, as the size limits count it.
    pub bytes: Option<u64>,
    /// The number of the key's siblings, elements or items. For a lock, it counts the holder and the waiters.
    pub count: Option<u64>,
    /// Whether `bytes` and `count` cover only the first items of a partition key.
    pub has_more: bool,
    /// The time at which the last of its values expires.
    pub expires: Option<WallMs>,
    /// The reason why the key is [unreadable](KeyKind::Unreadable).
    pub error: Option<String>,
}

/// What a key holds.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum KeyKind {
    /// Bytes. A quorum key may have several siblings.
    String,
    /// A counter that merges. A counter in a register is a string, as in Redis.
    Counter,
    /// Fields with values.
    Hash,
    /// Elements in order.
    List,
    /// Members.
    Set,
    /// Members with scores.
    SortedSet,
    /// Entries and consumer groups.
    Stream,
    /// A lock, with its holder and its waiters.
    Lock,
    /// The items of a partition key.
    Items,
    /// A value that is corrupt, or was written by a newer release.
    Unreadable,
}

impl Summary {
    pub(super) fn new(key: Bytes, kind: KeyKind) -> Self {
        Self { key, kind, bytes: None, count: None, has_more: false, expires: None, error: None }
    }
}

impl KeyKind {
    const ALL: [Self; 10] = [
        Self::String,
        Self::Counter,
        Self::Hash,
        Self::List,
        Self::Set,
        Self::SortedSet,
        Self::Stream,
        Self::Lock,
        Self::Items,
        Self::Unreadable,
    ];

    /// Returns the kind's name in JSON. Kinds that Redis has too are named as in `TYPE`.
    #[must_use]
    pub fn name(self) -> &'static str {
        match self {
            Self::String => "string",
            Self::Counter => "counter",
            Self::Hash => "hash",
            Self::List => "list",
            Self::Set => "set",
            Self::SortedSet => "zset",
            Self::Stream => "stream",
            Self::Lock => "lock",
            Self::Items => "items",
            Self::Unreadable => "unreadable",
        }
    }

    pub(super) fn of(kind: Kind) -> Result<Self, Error> {
        Ok(match kind.shown() {
            Kind::STRING => Self::String,
            Kind::HASH => Self::Hash,
            Kind::LIST => Self::List,
            Kind::SET => Self::Set,
            Kind::SORTED_SET => Self::SortedSet,
            Kind::STREAM => Self::Stream,
            _ => return Err(unreadable()),
        })
    }
}

impl FromStr for KeyKind {
    type Err = Error;

    fn from_str(name: &str) -> Result<Self, Error> {
        let found = Self::ALL.into_iter().find(|kind| kind.name() == name);
        found.ok_or_else(|| {
            Error::Usage(format!(
                "there is no such kind: give one of {}",
                Self::ALL.map(Self::name).join(", ")
            ))
        })
    }
}

pub(super) fn unreadable() -> Error {
    Error::Usage("the value has a form that this release cannot read: try a newer one".into())
}
