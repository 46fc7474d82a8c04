//! All messages, in three groups. A request has an answer of the same group.
//!
//! Processes on different rings place keys differently. So each request that depends on placement carries a ring id,
//! and servers refuse requests for another ring.

pub mod activity;
pub mod admin;
pub mod barrier;
pub mod channels;
pub mod client;
pub mod edit;
mod explain;
pub mod front_end;
pub mod health;
mod list;
mod memory;
pub mod pages;
pub mod range;
pub mod reap;
pub mod refused;
pub mod register;
pub mod relay;
pub mod repair;
pub mod replica;
pub mod run;
mod value;
pub mod view;
pub mod watch;

use admin::{AdminAnswer, AdminRequest};
use client::{ClientAnswer, ClientRequest};
pub use dkvs_core::durability::Durability;
use dkvs_core::ring::RingId;
use replica::{Ask, ReplicaAnswer, ReplicaRequest};
use serde::{Deserialize, Serialize};

use crate::codec::{self, CodecError};
use crate::frame::Kind;
use crate::wire;

/// A request to a server.
#[derive(Clone, Debug, PartialEq, Eq, Serialize)]
#[serde(untagged)]
pub enum Request {
    /// A client's operation on a key.
    Client(ClientRequest),
    /// A coordinator's request to an owner.
    Replica(ReplicaRequest),
    /// A question about the server itself.
    Admin(AdminRequest),
}

/// A server's answer.
#[derive(Clone, Debug, PartialEq, Eq, Serialize)]
#[serde(untagged)]
pub enum Answer {
    /// The answer to a [`Request::Client`].
    Client(ClientAnswer),
    /// The answer to a [`Request::Replica`].
    Replica(ReplicaAnswer),
    /// The answer to a [`Request::Admin`].
    Admin(AdminAnswer),
}

impl Request {
    /// Encodes the request as a frame's kind and body.
    #[must_use]
    pub fn encode(&self) -> (Kind, Vec<u8>) {
        (self.kind(), codec::to_vec(self))
    }

    /// Appends the encoded body if it has at most `len_max` bytes. Returns whether it did.
    pub fn encode_within(&self, into: &mut Vec<u8>, len_max: usize) -> bool {
        codec::encode_within(self, into, len_max)
    }

    /// Appends the byte range `part` of the encoded body.
    pub fn encode_part(&self, part: std::ops::Range<usize>, into: &mut Vec<u8>) {
        codec::encode_part(self, part, into);
    }

    /// The length of the encoded body, in bytes.
    #[must_use]
    pub fn encoded_len(&self) -> usize {
        codec::encoded_len(self)
    }

    /// The kind of the frame that the request travels in.
    #[must_use]
    pub fn kind(&self) -> Kind {
        match self {
            Self::Client(_) => Kind::ClientRequest,
            Self::Replica(_) => Kind::ReplicaRequest,
            Self::Admin(_) => Kind::AdminRequest,
        }
    }

    /// Reads a body of the given kind; `None` when the kind is not a request's.
    ///
    /// # Errors
    /// [`CodecError`] when the body is malformed.
    pub fn decode(kind: Kind, body: &[u8]) -> Option<Result<Self, CodecError>> {
        match kind {
            Kind::ClientRequest | Kind::LinkedRequest => Some(codec::decode(body).map(Self::Client)),
            Kind::ReplicaRequest => Some(codec::decode(body).map(Self::Replica)),
            Kind::AdminRequest => Some(codec::decode(body).map(Self::Admin)),
            Kind::ClientAnswer
            | Kind::ReplicaAnswer
            | Kind::AdminAnswer
            | Kind::Expired
            | Kind::Working
            | Kind::UseStream
            | Kind::Overloaded
            | Kind::Busy => None,
        }
    }

    /// Whether the answer may wait for other servers or the disk. A retransmission then gets [`Kind::Working`].
    #[must_use]
    pub fn takes_time(&self) -> bool {
        match self {
            Self::Client(
                ClientRequest::Read(_)
                | ClientRequest::ReadMany(_)
                | ClientRequest::ReadRegisters(_)
                | ClientRequest::Barrier(_)
                | ClientRequest::OutcomesSoFar(_)
                | ClientRequest::CheckContext { .. },
            ) => false,
            // A watch does wait, but its session handles retransmissions.
            Self::Client(ClientRequest::Watch(_)) => false,
            Self::Client(
                ClientRequest::Put(..)
                | ClientRequest::Edit(_)
                | ClientRequest::WriteRun(_)
                | ClientRequest::Get(..)
                | ClientRequest::List(..)
                | ClientRequest::ReadRun(_)
                | ClientRequest::ReadRange(_)
                | ClientRequest::ReadPages(_)
                | ClientRequest::WritePages(..)
                | ClientRequest::LargestCollections
                | ClientRequest::Propose(_)
                | ClientRequest::FrontEnd(_),
            ) => true,
            Self::Replica(request) => match request.ask {
                Ask::Ping | Ask::Suspects(_) | Ask::Quiet => false,
                Ask::Merge { .. } | Ask::Fetch { .. } => true,
                Ask::View { .. } | Ask::Join(_) | Ask::Vote { .. } | Ask::Revoked(_) => true,
                Ask::CountOf(_) => false,
                Ask::Count | Ask::Counts(_) => true,
                Ask::MergeHint { .. }
                | Ask::FetchHints { .. }
                | Ask::Repair(_)
                | Ask::Reap { .. }
                | Ask::MergeRun(_)
                | Ask::DigestRun { .. }
                | Ask::ReplicateRun { .. }
                | Ask::Relay { .. }
                | Ask::FetchMany(_)
                | Ask::Digests(_)
                | Ask::Register(_) => true,
            },
            Self::Admin(
                AdminRequest::Ring
                | AdminRequest::Status
                | AdminRequest::Registers
                | AdminRequest::RegisterCounts
                | AdminRequest::DiskCapacity
                | AdminRequest::Memory
                | AdminRequest::EvictionGoal(_)
                | AdminRequest::OldNumbers
                | AdminRequest::Revoked
                | AdminRequest::Lag,
            ) => false,
            Self::Admin(
                AdminRequest::Scan { .. }
                | AdminRequest::Explain { .. }
                | AdminRequest::Cluster
                | AdminRequest::Activity
                | AdminRequest::Change(_)
                | AdminRequest::Recover { .. }
                | AdminRequest::ExplainRegister { .. }
                | AdminRequest::RecoverRegisters { .. }
                | AdminRequest::Revoke(_)
                | AdminRequest::Renumber { .. },
            ) => true,
        }
    }

    /// Whether the request may be executed twice without harm. Other requests are executed at most once.
    #[must_use]
    pub fn is_idempotent(&self) -> bool {
        match self {
            Self::Client(ClientRequest::Put(..) | ClientRequest::Edit(_) | ClientRequest::WriteRun(_)) => {
                false
            }
            Self::Client(ClientRequest::FrontEnd(ask)) => ask.is_idempotent(),
            Self::Client(ClientRequest::Propose(propose)) => {
                !propose.orders.iter().any(|order| order.action.is_first_copy())
            }
            Self::Client(
                ClientRequest::Get(..)
                | ClientRequest::Read(_)
                | ClientRequest::List(..)
                | ClientRequest::ReadRun(_)
                | ClientRequest::ReadRange(_)
                | ClientRequest::ReadPages(_)
                | ClientRequest::WritePages(..)
                | ClientRequest::OutcomesSoFar(_)
                | ClientRequest::LargestCollections
                | ClientRequest::ReadMany(_)
                | ClientRequest::ReadRegisters(_)
                | ClientRequest::Barrier(_)
                | ClientRequest::Watch(_)
                | ClientRequest::CheckContext { .. },
            )
            | Self::Replica(_)
            | Self::Admin(_) => true,
        }
    }
}

impl Answer {
    /// Encodes the answer as a frame's kind and body.
    #[must_use]
    pub fn encode(&self) -> (Kind, Vec<u8>) {
        // The capacity just fits the answer to a put, because a server caches many of those.
        let mut body = Vec::with_capacity(64);
        self.encode_into(&mut body);
        (self.kind(), body)
    }

    /// The kind of the frame that the answer travels in.
    #[must_use]
    pub fn kind(&self) -> Kind {
        match self {
            Self::Client(_) => Kind::ClientAnswer,
            Self::Replica(_) => Kind::ReplicaAnswer,
            Self::Admin(_) => Kind::AdminAnswer,
        }
    }

    /// Appends the encoded body.
    pub fn encode_into(&self, into: &mut Vec<u8>) {
        self.encode_within(into, usize::MAX);
    }

    /// Appends the encoded body if it has at most `len_max` bytes. Returns whether it did.
    pub fn encode_within(&self, into: &mut Vec<u8>, len_max: usize) -> bool {
        codec::encode_within(self, into, len_max)
    }

    /// The length of the encoded body, in bytes.
    #[must_use]
    pub fn encoded_len(&self) -> usize {
        codec::encoded_len(self)
    }

    /// Reads a body of the given kind; `None` when the kind is not an answer's.
    ///
    /// # Errors
    /// [`CodecError`] when the body is malformed.
    pub fn decode(kind: Kind, body: &[u8]) -> Option<Result<Self, CodecError>> {
        match kind {
            Kind::ClientAnswer => Some(codec::decode(body).map(Self::Client)),
            Kind::ReplicaAnswer => Some(codec::decode(body).map(Self::Replica)),
            Kind::AdminAnswer => Some(codec::decode(body).map(Self::Admin)),
            Kind::ClientRequest
            | Kind::ReplicaRequest
            | Kind::AdminRequest
            | Kind::LinkedRequest
            | Kind::Expired
            | Kind::Working
            | Kind::UseStream
            | Kind::Overloaded
            | Kind::Busy => None,
        }
    }
}

/// Why a server refused a request. Nothing was done.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum Refusal {
    /// The server is overloaded. Retry later, or elsewhere.
    Overloaded,
    /// The request is for another ring: the sender has another view or `servers.txt`.
    WrongRing {
        /// The ring the server is on.
        ring: RingId,
    },
    /// The server does not own the key, and may not forward the request.
    NotOwner,
    /// The context is corrupt, belongs to another key, or was made with a retired secret.
    BadContext,
    /// Something is longer than the server accepts.
    TooLong {
        /// What is too long: `key`, `value` or `record`.
        #[serde(with = "wire::text")]
        what: String,
        /// The length, in bytes.
        len: u64,
        /// The longest accepted, in bytes.
        len_max: u64,
    },
    /// The request is invalid; the text says why.
    Invalid(#[serde(with = "wire::text")] String),
    /// The server's storage failed; the text is for the operator.
    Storage(#[serde(with = "wire::text")] String),
    /// The server is stopping.
    Stopping,
    /// Too little space is left on the server's disk. Deletes, reads and repairs go on.
    DiskFull {
        /// The data directory.
        #[serde(with = "wire::text")]
        path: String,
        /// Bytes free.
        free: u64,
        /// Free bytes that this request requires.
        needed: u64,
    },
    /// The server's copy of the key is corrupt, and awaits repair. Ask the other owners.
    Damaged,
    /// The put would leave the key with too many siblings.
    TooManySiblings {
        /// The key's current number of siblings.
        siblings: u32,
        /// The most siblings that a put may leave.
        siblings_max: u32,
        /// A context that covers all the siblings, so that a put with it replaces them.
        context: client::Token,
    },
    /// The request was meant for another server, and this one has taken over its address.
    AnotherServer,
    /// The server does not vote on registers: it has just started, or its disk has lost votes. Ask the other owners. A
    /// proposer also gives this answer while it lacks the pages of a command, or the cluster's time.
    NoVote,
}

impl Refusal {
    /// A [`Self::Invalid`] with the text of `reason`.
    pub fn invalid(reason: impl ToString) -> Self {
        Self::Invalid(reason.to_string())
    }
}
