//! A client and the server that coordinates for it.

use bytes::Bytes;
use dkvs_core::causal::hlc::{Hlc, WallMs};
use dkvs_core::causal::record::OpId;
use dkvs_core::merkle::EntryHash;
use dkvs_core::ring::RingId;
use dkvs_core::ring::position::Partition;
use dkvs_core::ring::servers::ServerIndex;
use serde::{Deserialize, Serialize};

use super::{Durability, Refusal};
use crate::wire;

/// An operation on one key.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum ClientRequest {
    /// Write a value or a deletion. Not idempotent: executed at most once for each session and request id.
    Put(Put),
    /// Read the value.
    Get(Get),
    /// Read one owner's copy, without asking others.
    Read(Read),
    /// List keys that one owner holds.
    List(List),
    /// Asks an owner for its copies of several keys.
    ReadMany(ReadMany),
}

/// A request for the keys that one owner holds in a range of partitions, in the order of their partitions and
/// bytes. The keys of `from` begin after `after`.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct List {
    /// The ring the client knows.
    pub ring: RingId,
    /// The owner that is asked, as in [`Read`].
    pub owner: ServerIndex,
    /// The first partition.
    pub from: Partition,
    /// The last key that the client knows already; empty at the start of a partition.
    #[serde(with = "wire::bytes")]
    pub after: Bytes,
    /// The last partition.
    pub last: Partition,
    /// How many records to look at, about.
    pub records_max: u32,
}

/// A read of one owner's copy. If R owners send equal fingerprints, the client has its quorum and needs no
/// coordinator.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Read {
    /// The ring the client knows.
    pub ring: RingId,
    /// The owner that is asked. Another server may have taken over its address since, and must refuse.
    pub owner: ServerIndex,
    /// 1..=32,768 bytes.
    #[serde(with = "wire::bytes")]
    pub key: Bytes,
    /// Whether to send the values, and not the fingerprint alone.
    pub with_values: bool,
}

/// A read of one owner's copies of several keys. It costs less than one read for each.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct ReadMany {
    /// The ring the client knows.
    pub ring: RingId,
    /// The owner that is asked.
    pub owner: ServerIndex,
    /// Each has 1..=32,768 bytes.
    #[serde(with = "wire::keys")]
    pub keys: Vec<Bytes>,
    /// Whether to send the values, and not the fingerprints alone.
    pub with_values: bool,
}

/// A put, or a delete.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Put {
    /// The ring the client knows.
    pub ring: RingId,
    /// 1..=32,768 bytes.
    #[serde(with = "wire::bytes")]
    pub key: Bytes,
    /// The value, or a deletion.
    pub body: PutBody,
    /// The values that the client has seen, in the encoding of [`crate::context`]: the put replaces these.
    /// Without a context it replaces everything that was acknowledged before it began.
    pub context: Option<Token>,
    /// Copies.
    pub n: u16,
    /// Owners that must hold it before the answer.
    pub w: u16,
    /// The operation, the same in every retry.
    pub op: OpId,
    /// How long the coordinator may take, in milliseconds.
    pub timeout_ms: u32,
    /// Passed on by a server that does not own the key; not to be passed on again.
    pub forwarded: bool,
    /// How durable each owner makes it before it acknowledges, at least.
    pub durability: Durability,
    /// The end of the value. `None` if it does not expire, and for a deletion.
    pub expires: Option<Expiry>,
    /// Whether other servers may stand in for owners that do not answer, and count.
    pub sloppy: bool,
    /// The timestamp of the value that this put writes again, for example with another expiry. So the value
    /// does not come to stand before a later one. `None` for a new value: the coordinator's clock decides.
    pub written: Option<Hlc>,
}

/// The end of a value.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum Expiry {
    /// So many milliseconds after the coordinator has written it: 1 to
    /// [`TTL_MS_MAX`](dkvs_core::limits::TTL_MS_MAX).
    After(u64),
    /// At this time: up to [`EXPIRES_MAX`](dkvs_core::limits::EXPIRES_MAX). It may have passed.
    At(WallMs),
}

/// A context as it travels.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Token(#[serde(with = "wire::bytes")] pub Bytes);

/// The value of a put, or a deletion.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum PutBody {
    /// A value, possibly empty.
    Value(#[serde(with = "wire::bytes")] Bytes),
    /// A deletion.
    Tombstone,
}

/// A get.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Get {
    /// The ring the client knows.
    pub ring: RingId,
    /// 1..=32,768 bytes.
    #[serde(with = "wire::bytes")]
    pub key: Bytes,
    /// Copies.
    pub n: u16,
    /// Owners that must agree before the answer.
    pub r: u16,
    /// How long the coordinator may take, in milliseconds.
    pub timeout_ms: u32,
    /// Whether other servers may stand in for owners that do not answer, and count.
    pub sloppy: bool,
}

/// The answer to a client.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum ClientAnswer {
    /// `w` owners hold the put, or as many owners and stand-ins together.
    Put(PutDone),
    /// `r` owners agree, or as many owners and stand-ins have answered.
    Get(GetDone),
    /// Neither.
    Failed(Failure),
    /// One owner's copy.
    Copy(OwnCopy),
    /// Keys of one owner.
    List(Listed),
    /// One owner's copies of the first keys that were asked for, as many as fit a datagram. `None` if the owner
    /// cannot tell at once: ask for that key alone.
    Copies(#[serde(with = "wire::list")] Vec<Option<OwnCopy>>),
}

/// A value of a key, as a get finds it.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Found {
    /// The value. An expired one has lost its bytes: it is a tombstone that expires.
    pub body: PutBody,
    /// When it was written, by its coordinator's clock.
    pub written: Hlc,
    /// The wall time from which it is hidden.
    pub expires: Option<WallMs>,
}

impl Found {
    /// Whether it is a value that readers do not see any more.
    #[must_use]
    pub fn has_expired(&self) -> bool {
        self.expires.is_some() && self.body == PutBody::Tombstone
    }
}

/// Some keys of one owner.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Listed {
    /// Keys with a value that has not expired. A key whose record is damaged is also here, with
    /// [`EntryHash::ZERO`].
    #[serde(with = "wire::list")]
    pub keys: Vec<ListedKey>,
    /// The last key that was looked at, whether or not it is in the list; `None` if the range is done.
    pub reached: Option<Token>,
}

/// A key in a list.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct ListedKey {
    /// The key.
    #[serde(with = "wire::bytes")]
    pub key: Bytes,
    /// As in [`OwnCopy`].
    pub fingerprint: EntryHash,
}

/// One owner's copy of a key.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct OwnCopy {
    /// Equal at two owners exactly when their copies are; [`EntryHash::ZERO`] when the key was never written.
    pub fingerprint: EntryHash,
    /// Whether the bytes of an expired value were dropped here: another owner may still show them.
    pub has_dropped: bool,
    /// As in [`GetDone`]; empty if only the fingerprint was asked for.
    #[serde(with = "wire::list")]
    pub values: Vec<Found>,
    /// As in [`GetDone`]; `None` if only the fingerprint was asked for.
    pub context: Option<Token>,
}

impl OwnCopy {
    /// The bytes of this copy in an answer, at most.
    #[must_use]
    pub fn len_max(&self) -> usize {
        const FIXED: usize = 24;
        let value = |found: &Found| match &found.body {
            PutBody::Value(value) => FIXED + value.len(),
            PutBody::Tombstone => FIXED,
        };
        let context = self.context.as_ref().map_or(0, |Token(context)| context.len());
        FIXED + context + self.values.iter().map(value).sum::<usize>()
    }
}

/// A put that succeeded.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct PutDone {
    /// The owners that had acknowledged it when the answer was sent.
    #[serde(with = "wire::list")]
    pub acked: Vec<ServerIndex>,
    /// The context for the client's next put: it also covers this one, if it can.
    pub context: Token,
    /// The servers that counted in the place of an owner; empty unless the put was sloppy.
    #[serde(with = "wire::list")]
    pub stand_ins: Vec<StandIn>,
}

/// A server that counted in the place of an owner.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct StandIn {
    /// The server that stood in. It does not own the key.
    pub server: ServerIndex,
    /// The owner in whose place it counted. After a put it keeps a hint for that owner.
    pub owner: ServerIndex,
}

/// A get that succeeded.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct GetDone {
    /// All values that no other has replaced, latest first. Empty when the key was never written.
    #[serde(with = "wire::list")]
    pub values: Vec<Found>,
    /// Covers the values here and those they have replaced; `None` when the key was never written.
    pub context: Option<Token>,
    /// The owners that had answered.
    #[serde(with = "wire::list")]
    pub answered: Vec<ServerIndex>,
    /// The servers that counted in the place of an owner; empty unless the get was sloppy.
    #[serde(with = "wire::list")]
    pub stand_ins: Vec<StandIn>,
}

/// A request that did not succeed.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum Failure {
    /// Nothing was done.
    Refused(Refusal),
    /// Too few owners answered. A put's outcome is then unknown: it may take effect now, later or never.
    Quorum(QuorumMissed),
}

/// The owners that answered, and those that did not.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct QuorumMissed {
    /// How many owners had to answer.
    pub needed: u16,
    /// The part of each owner that was asked. A coordinator that fails at its own part asks no other owner.
    #[serde(with = "wire::list")]
    pub owners: Vec<(ServerIndex, OwnerAnswer)>,
    /// How long the coordinator waited, in milliseconds.
    pub waited_ms: u32,
    /// The servers that counted in the place of an owner.
    #[serde(with = "wire::list")]
    pub stand_ins: Vec<StandIn>,
}

/// One owner's part in a request that missed its quorum.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum OwnerAnswer {
    /// It did its part.
    Ok,
    /// It did not answer in time.
    TimedOut,
    /// It refused.
    Refused(Refusal),
    /// It answers by UDP, but no connection to it can be opened.
    NoStream {
        /// The TCP port that does not answer.
        port: u16,
    },
    /// It closed the connection instead of answering.
    Closed,
}
