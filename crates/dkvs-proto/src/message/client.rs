//! Messages between a client and a coordinator or owner.

use bytes::Bytes;
use dkvs_core::causal::hlc::{Hlc, WallMs};
use dkvs_core::causal::record::OpId;
use dkvs_core::merkle::EntryHash;
use dkvs_core::quorum::scope::Scoped;
use dkvs_core::ring::RingId;
use dkvs_core::ring::servers::ServerIndex;
use serde::{Deserialize, Serialize};

use super::barrier::{Barrier, ChangesSince};
use super::edit::{Edit, EditDone};
use super::front_end::{FrontEndAnswer, FrontEndAsk};
pub use super::list::{List, Listed, ListedKey};
use super::pages::{CollectionSize, ReadPages, WritePages};
use super::range::{OwnRange, ReadRange};
use super::register::{Effect, Held, Outcome, Propose, ReadRegisters};
use super::run::{OwnRun, ReadRun, RunNames, RunOutcome, WriteRun};
pub use super::value::{Found, OwnCopy, PutBody, Token};
use super::watch::{Notices, Watch};
use super::{Durability, Refusal};
use crate::page::Page;
use crate::twins::twins;
use crate::wire;

/// The namespace that a listing of a client before 0.6.0 has in place of 0. Servers refuse it, because each backup by
/// such a client begins with that listing, and would omit the databases 0 to 15. On the wire the two are swapped.
pub const OUTDATED_NAMESPACE: u8 = 116;

fn swapped(namespace: u8) -> u8 {
    match namespace {
        0 => OUTDATED_NAMESPACE,
        OUTDATED_NAMESPACE => 0,
        other => other,
    }
}

/// A client's operation.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(remote = "Self")]
pub enum ClientRequest {
    /// Read one owner's copy, without asking others.
    Read(Read),
    /// Batch read of one owner's copies.
    ReadMany(ReadMany),
    /// Read one owner's states of registers.
    ReadRegisters(ReadRegisters),
    /// Have an owner propose commands on registers. Executed at most once if the request has a change that is sent for
    /// the first time.
    Propose(Propose),
    /// A request for the server's Redis front end.
    FrontEnd(FrontEndAsk),
    /// Write a value or a deletion. Not idempotent: executed at most once for each session and request id. On a ring
    /// with datacenters, N and W are 0 unless the caller has chosen them.
    Put(Put, Scoped),
    /// Read the value. On a ring with datacenters, N and R are 0 unless the caller has chosen them.
    Get(Get, Scoped),
    /// Wait until one owner's copies of some keys change.
    Watch(Watch),
    /// Ask any server whether it would accept a context.
    CheckContext {
        /// The key.
        #[serde(with = "wire::bytes")]
        key: Bytes,
        /// The context.
        context: Token,
    },
    /// Read one owner's copies of a range of items.
    ReadRange(ReadRange),
    /// Read pages of a large collection.
    ReadPages(ReadPages),
    /// List the server's largest collections.
    LargestCollections,
    /// Change a counter or a collection that merges. Executed at most once.
    Edit(Edit),
    /// Ask for the outcomes so far of a `Propose` that is not answered yet. The id is that of its earliest change that
    /// is not a retry.
    OutcomesSoFar(OpId),
    /// Ask one owner which keys have changed.
    Barrier(Barrier),
    /// Upload pages of a large collection. Their effect on disk usage decides whether a nearly full disk accepts them.
    WritePages(WritePages, Effect),
    /// Read one owner's copies of a range of partitions, or the XOR of their digests.
    ReadRun(ReadRun),
    /// Write many keys.
    WriteRun(WriteRun),
    /// List the names that one owner holds.
    #[serde(skip)]
    List(List, RunNames),
}

twins! {
    ClientRequest,
    reads {
        0 put, Put => Self::Put(put, Scoped::default()),
        1 get, Get => Self::Get(get, Scoped::default()),
        3 list, List => Self::List(list, RunNames::Keys),
        7 (list, db), (List, u8) => Self::List(list, RunNames::Registers(swapped(db))),
        14 list, List => Self::List(list, RunNames::Items),
        16 write, WritePages => Self::WritePages(write, Effect::Put),
    }
    writes {
        Self::List(list, RunNames::Keys) => (3_u32, list),
        Self::List(list, RunNames::Registers(db)) => (7_u32, list, swapped(*db)),
        Self::List(list, RunNames::Items) => (14_u32, list),
    }
}

/// A read of one owner's copy. If R owners return equal digests, the client has its quorum without a coordinator.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Read {
    /// The ring the client knows.
    pub ring: RingId,
    /// The owner that is asked. Another server may have taken over its address since, and must refuse.
    pub owner: ServerIndex,
    /// The key, 1..=32,768 bytes.
    #[serde(with = "wire::bytes")]
    pub key: Bytes,
    /// Whether to return the values as well as the digest.
    pub with_values: bool,
}

/// A batch read of one owner's copies. It is cheaper than one read per key.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct ReadMany {
    /// The ring the client knows.
    pub ring: RingId,
    /// The owner that is asked.
    pub owner: ServerIndex,
    /// The keys, each of 1..=32,768 bytes.
    #[serde(with = "wire::keys")]
    pub keys: Vec<Bytes>,
    /// Whether to return the values as well as the digests.
    pub with_values: bool,
}

/// A put, or a delete.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Put {
    /// The ring the client knows.
    pub ring: RingId,
    /// The key, 1..=32,768 bytes.
    #[serde(with = "wire::bytes")]
    pub key: Bytes,
    /// The value, or a deletion.
    pub body: PutBody,
    /// The values that the client has seen, in the encoding of [`crate::context`]: the put replaces these.
    /// Without a context it replaces everything that was acknowledged before it began.
    pub context: Option<Token>,
    /// The number of copies.
    pub n: u16,
    /// Owners that must hold the put before the answer.
    pub w: u16,
    /// The operation, the same in every retry.
    pub op: OpId,
    /// How long the coordinator may take, in milliseconds.
    pub timeout_ms: u32,
    /// Set when a non-owner has forwarded the put. It must not be forwarded again.
    pub forwarded: bool,
    /// The minimum durability at each owner before it acknowledges.
    pub durability: Durability,
    /// When the value expires. `None` for never, and for a deletion.
    pub expires: Option<Expiry>,
    /// Whether the quorum is sloppy: other servers count for owners that do not answer.
    pub sloppy: bool,
    /// The original timestamp of a value that this put rewrites, for example to change its expiry. Keeping it stops the
    /// value from sorting ahead of a later sibling. `None` for a new value, which the coordinator timestamps.
    pub written: Option<Hlc>,
}

/// When a value expires.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum Expiry {
    /// A TTL in milliseconds, from the coordinator's write: 1 to [`TTL_MS_MAX`](dkvs_core::limits::TTL_MS_MAX).
    After(u64),
    /// At this time: up to [`EXPIRES_MAX`](dkvs_core::limits::EXPIRES_MAX). It may have passed.
    At(WallMs),
}

/// A get.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Get {
    /// The ring the client knows.
    pub ring: RingId,
    /// The key, 1..=32,768 bytes.
    #[serde(with = "wire::bytes")]
    pub key: Bytes,
    /// The number of copies.
    pub n: u16,
    /// Owners that must agree before the answer.
    pub r: u16,
    /// How long the coordinator may take, in milliseconds.
    pub timeout_ms: u32,
    /// Whether the quorum is sloppy: stand-ins count for owners that do not answer.
    pub sloppy: bool,
}

/// The answer to a client.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum ClientAnswer {
    /// `w` owners hold the put, or as many owners and stand-ins together.
    Put(PutDone),
    /// `r` owners agree, or as many owners and stand-ins have answered.
    Get(GetDone),
    /// The request was refused, or missed its quorum.
    Failed(Failure),
    /// One owner's copy.
    Copy(OwnCopy),
    /// Keys of one owner.
    List(Listed),
    /// One owner's copies of a prefix of the requested keys, as many as fit a datagram, or one long copy on a link.
    /// `None` marks a key that the owner cannot serve at once: read that key alone.
    Copies(#[serde(with = "wire::list")] Vec<Option<OwnCopy>>),
    /// One owner's states of a prefix of the requested registers. `None` marks a register that only the proposer can
    /// read.
    Held(#[serde(with = "wire::list")] Vec<Option<Held>>),
    /// The outcome of each action in a `Propose`.
    Proposed(#[serde(with = "wire::list")] Vec<Outcome>),
    /// The answer of the server's Redis front end.
    FrontEnd(FrontEndAnswer),
    /// One owner's changed copies of watched keys. `None` if the owner has lost the session.
    Watched(Option<Notices>),
    /// Whether the context is valid.
    Checked(bool),
    /// One owner's copies of items.
    Range(OwnRange),
    /// Pages of a large collection.
    Pages(#[serde(with = "wire::list")] Vec<Page>),
    /// The pages are stored.
    PagesWritten,
    /// The server's largest collections, the largest first.
    LargestCollections(#[serde(with = "wire::list")] Vec<CollectionSize>),
    /// The result of an edit. The error is a missed read quorum, so nothing was written.
    Edited(Result<EditDone, QuorumMissed>),
    /// The keys that one owner has changed.
    Changes(ChangesSince),
    /// One owner's keys with their values.
    Run(OwnRun),
    /// The XOR of one owner's digests. `None` if the owner cannot determine all of them.
    RunSum(Option<EntryHash>),
    /// The outcome of each write of a `WriteRun`.
    RunWritten(#[serde(with = "wire::list")] Vec<RunOutcome>),
}

/// A put that succeeded.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct PutDone {
    /// The owners that had acknowledged it when the answer was sent.
    #[serde(with = "wire::list")]
    pub acked: Vec<ServerIndex>,
    /// The context for the client's next put. It also covers this put, unless it would then cover a sibling that the
    /// client has not seen.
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
    /// The outcome at each owner that was asked. A coordinator that fails locally asks no other owner.
    #[serde(with = "wire::list")]
    pub owners: Vec<(ServerIndex, OwnerAnswer)>,
    /// How long the coordinator waited, in milliseconds.
    pub waited_ms: u32,
    /// The servers that counted in the place of an owner.
    #[serde(with = "wire::list")]
    pub stand_ins: Vec<StandIn>,
}

/// One owner's outcome in a request that missed its quorum.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum OwnerAnswer {
    /// The owner succeeded.
    Ok,
    /// The owner did not answer in time.
    TimedOut,
    /// The owner refused.
    Refused(Refusal),
    /// The owner answers by UDP, but no TCP connection to it can be opened.
    NoStream {
        /// The TCP port that does not answer.
        port: u16,
    },
    /// The owner closed the connection instead of answering.
    Closed,
}
