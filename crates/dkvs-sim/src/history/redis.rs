//! The part of the history that Redis clients see.
//!
//! Redis replies carry no versions. So each change writes a *token* of its own, and a reply tells which changes it has
//! seen.

use dkvs_core::causal::hlc::WallMs;

use super::Micros;
pub use super::bank::Token;
use super::bank::{Snapshot, Step};
use super::register_name::Name;
use super::stream::{Consumer, EntryId, GroupStep, StreamEntry, StreamSnapshot, StreamStep};

/// In the reply to a change that has left its register's list of changes.
const FORGOTTEN: &str = "too many changes have followed";

/// In the reply to a step for which its bundle has no space.
const BUNDLE_FULL: &str = "OOM this database is full";

/// The use that clients make of a key.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum KeyUse {
    /// A string to which tokens are appended.
    Journal,
    /// A list of tokens, pushed at one end and popped at the other.
    Queue,
    /// A string with the token of its holder, and an expiry.
    Lock,
    /// All keys of the [bank](super::bank), under the name of their bundle. Its tokens are the receipts.
    Bank,
    /// A [stream](super::stream) with consumer groups.
    Stream,
}

/// One command, script or transaction on one key.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Call {
    /// The position in the history. A connection sends its calls in this order.
    pub number: usize,
    /// The connection, unique in the run.
    pub connection: u32,
    /// The key.
    pub name: Name,
    /// The use of the key.
    pub kind: KeyUse,
    /// The time at which the client began to send it.
    pub called: Micros,
    /// The time of the reply, or at which the client gave up.
    pub returned: Micros,
    /// The request.
    pub request: Request,
    /// The reply.
    pub outcome: Outcome,
}

/// A reply that a client still caches, long after another client has read the key.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct CachedValue {
    /// The key.
    pub key: String,
    /// The reply in the cache.
    pub cached: String,
    /// The reply to the other client.
    pub stored: String,
}

/// What has become of a pipeline that its client sent again after each timeout, while all scripts stalled.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Resent {
    /// How often it was sent.
    pub attempts: u64,
    /// How often each of its writes has counted.
    pub counts: [u64; 2],
    /// The equal writes of other clients meanwhile, which sent them once and never read a reply.
    pub silent_writes: u64,
    /// How many of those have counted.
    pub silent_count: u64,
}

/// What has become of the only job of a queue, which a client popped in an outage. The client waited for its reply.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct OutagePop {
    /// Whether the client has got the job.
    pub is_received: bool,
    /// Whether the queue has the job afterwards.
    pub is_left: bool,
}

/// A client that has given up a write at an absent front end, and has then written its key through another one. That
/// write was acknowledged before the absence ended.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct FailedOver {
    /// The key, which no other client writes.
    pub key: String,
    /// Whether the key has the value of the write that was given up, long after the absence.
    pub is_abandoned_write_read: bool,
}

/// What a call asks for, in whatever form.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Request {
    /// Reads all tokens of a key of any kind.
    Read,
    /// Appends to a journal.
    Append(Token),
    /// Pushes to a queue.
    Push(Token),
    /// Pops from a queue.
    Pop,
    /// Takes a free lock for so many milliseconds.
    Lock(Token, u64),
    /// Frees a lock that this token holds.
    Unlock(Token),
    /// Changes or watches the bank.
    Step(Step),
    /// Adds, reads or consumes the entries of a stream.
    Stream(StreamStep),
}

/// The reply as the client sees it.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Outcome {
    /// The call has run.
    Done(Answer),
    /// `EXEC` has run nothing, because the watched key had changed. Or a consumer has not found its group.
    Aborted,
    /// The call has no effect, now or later. The text is the error.
    NothingDone(String),
    /// The call may take effect once, at any later time, or never. The text is the reason.
    Unknown(String),
    /// The reply cannot be one to this call.
    Malformed(String),
}

impl Outcome {
    /// Whether a new connection was refused, because long steps of clients that have left are still to run.
    pub(crate) fn is_busy(&self) -> bool {
        matches!(self, Self::NothingDone(error) if error.starts_with("BUSY"))
    }
}

/// What a reply tells.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Answer {
    /// What a read has found, what a pop has taken, or the journal after an append. `None` if the reply does not tell.
    pub tokens: Option<Vec<Token>>,
    /// The number of tokens in a journal after an append.
    pub len: Option<usize>,
    /// Whether a lock was taken or freed, a step has changed the bank, or `XACK` has found its entry pending.
    pub is_granted: bool,
    /// The `TIME` of a script.
    pub time_ms: Option<WallMs>,
    /// The expiry of the lock that was taken or read.
    pub expires: Option<WallMs>,
    /// The first receipt of the bank, after a step that has appended one.
    pub first_receipt: Option<Token>,
    /// What a read of the bank has found.
    pub snapshot: Option<Box<Snapshot>>,
    /// The entries of a stream that the call has added, read or claimed.
    pub entries: Vec<StreamEntry>,
    /// The groups that a read of a stream has found.
    pub groups: StreamSnapshot,
}

impl Request {
    pub(crate) fn stream_step(self) -> Option<StreamStep> {
        if let Self::Stream(step) = self { Some(step) } else { None }
    }

    /// Whether it may block for [`AWAIT_TIMEOUT`](super::bank::AWAIT_TIMEOUT).
    pub(crate) fn waits_long(self) -> bool {
        matches!(
            self,
            Self::Step(Step::Await)
                | Self::Stream(StreamStep::Tail(_) | StreamStep::InGroup(_, GroupStep::Await))
        )
    }
}

impl Outcome {
    pub(crate) fn of_error(text: &str) -> Self {
        if text.starts_with("UNKNOWN") { Self::Unknown(text.into()) } else { Self::NothingDone(text.into()) }
    }
}

impl Call {
    /// The answer, if the call is known to have run.
    #[must_use]
    pub fn answer(&self) -> Option<&Answer> {
        if let Outcome::Done(answer) = &self.outcome { Some(answer) } else { None }
    }

    /// The tokens of the answer, if it tells any.
    #[must_use]
    pub fn tokens(&self) -> Option<&[Token]> {
        self.answer()?.tokens.as_deref()
    }

    pub(crate) fn shows(&self, token: Token) -> bool {
        self.tokens().is_some_and(|tokens| tokens.contains(&token))
    }

    pub(crate) fn snapshot(&self) -> Option<&Snapshot> {
        self.answer()?.snapshot.as_deref()
    }

    /// The [era](super::bank) of the bank in which the call has run, if its reply tells.
    pub(crate) fn era(&self) -> Option<Token> {
        if self.snapshot().is_some() { self.tokens()?.first().copied() } else { self.answer()?.first_receipt }
    }

    pub(crate) fn step(&self) -> Option<Step> {
        if let Request::Step(step) = self.request { Some(step) } else { None }
    }

    pub(crate) fn group_step(&self) -> Option<(Consumer, GroupStep)> {
        let StreamStep::InGroup(consumer, step) = self.request.stream_step()? else { return None };
        Some((consumer, step))
    }

    pub(crate) fn entries(&self) -> &[StreamEntry] {
        self.answer().map_or(&[], |answer| &answer.entries)
    }

    pub(crate) fn ids(&self) -> impl Iterator<Item = EntryId> {
        self.entries().iter().map(|entry| entry.id)
    }

    pub(crate) fn has_entry(&self, id: EntryId) -> bool {
        self.ids().any(|shown| shown == id)
    }

    pub(crate) fn is_granted(&self) -> bool {
        self.answer().is_some_and(|answer| answer.is_granted)
    }

    pub(crate) fn may_be_granted(&self) -> bool {
        self.may_have_run() && self.answer().is_none_or(|answer| answer.is_granted)
    }

    /// Whether the call has run, or may have.
    #[must_use]
    pub fn may_have_run(&self) -> bool {
        !matches!(self.outcome, Outcome::Aborted | Outcome::NothingDone(_))
    }

    /// Whether the front end has answered `UNKNOWN`, although the register could still have told the outcome.
    #[must_use]
    pub fn is_given_up(&self) -> bool {
        let Outcome::Unknown(reason) = &self.outcome else { return false };
        reason.starts_with("UNKNOWN") && !reason.contains(FORGOTTEN)
    }

    pub(crate) fn has_found_bundle_full(&self) -> bool {
        matches!(&self.outcome, Outcome::NothingDone(error) if error.contains(BUNDLE_FULL))
    }

    /// Whether this call has run before another one on its key: it returned first, or was ahead in their pipeline.
    #[must_use]
    pub fn precedes(&self, other: &Self) -> bool {
        let is_ahead = self.connection == other.connection && self.number < other.number;
        self.answer().is_some() && (self.returned < other.called || is_ahead)
    }
}
