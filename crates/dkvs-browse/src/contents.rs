//! One page of what a key holds.

use bytes::Bytes;
use dkvs_commands::Contender;
use dkvs_core::causal::hlc::WallMs;

use super::summary::Summary;

/// An opened key.
#[derive(Debug)]
pub struct ContentsPage {
    /// The summary of the whole key.
    pub summary: Summary,
    /// The part of the key that is on this page.
    pub contents: Contents,
    /// The cursor of the next page; `None` at the end.
    pub next: Option<String>,
}

/// The values or elements of a key.
#[derive(Debug)]
pub enum Contents {
    /// The values of a string or a counter, the latest first.
    Values(Vec<Sibling>),
    /// Sort keys in their order, each with its siblings.
    Items(Vec<(Bytes, Vec<Sibling>)>),
    /// A row for each element. Its cells are field and value for a hash, the member for a set, index and value for a
    /// list, and member and score for a sorted set.
    Elements(Vec<Vec<Bytes>>),
    /// The entries and groups of a stream.
    Stream(StreamPage),
    /// The holder of a lock, followed by its waiters.
    Lock(Vec<Contender>),
}

/// One of the values of a key.
#[derive(Debug)]
pub struct Sibling {
    /// `None` is a deletion.
    pub value: Option<Bytes>,
    /// When the value was written. `None` for a register, which does not store that time.
    pub written: Option<WallMs>,
    /// The time at which the value expires.
    pub expires: Option<WallMs>,
}

/// Some entries of a stream, and its groups.
#[derive(Debug)]
pub struct StreamPage {
    /// The entries, the oldest first. A reverse page has the newest first.
    pub entries: Vec<StreamEntry>,
    /// The consumer groups. Empty if there are too many to read.
    pub groups: Vec<ConsumerGroup>,
    /// The number of groups if there were too many to read, and otherwise 0.
    pub groups_left_out: i64,
}

/// An entry of a stream.
#[derive(Debug)]
pub struct StreamEntry {
    /// The entry's id, such as `1700000000000-0`.
    pub id: String,
    /// Names and values.
    pub fields: Vec<[Bytes; 2]>,
}

/// A consumer group of a stream, as in `XINFO GROUPS`.
#[derive(Debug)]
pub struct ConsumerGroup {
    /// The group's name, which may be any bytes.
    pub name: Bytes,
    /// The number of its consumers.
    pub consumers: i64,
    /// The entries that were delivered and not acknowledged.
    pub pending: i64,
    /// The id of the last entry that was delivered.
    pub last_delivered: String,
    /// The entries that are not delivered yet, if that is known.
    pub lag: Option<i64>,
}
