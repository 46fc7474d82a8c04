//! A transaction and its *jobs*, such as commands and scripts: what they do to the working copy of their register.

pub mod calls;
pub mod streams;

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use dkvs_commands::transaction::WorkingCopy;
use dkvs_commands::{BlockingPop, Class, Command, Reply, StreamRead};
use dkvs_core::eviction::EvictionGoal;
use dkvs_proto::message::front_end::{BatchId, Published};
use dkvs_proto::message::register::Effect;
use dkvs_proto::wire;
use serde::{Deserialize, Serialize};
use tokio::sync::oneshot;
use tokio::time::Instant;

use self::calls::ScriptCalls;
use self::streams::read_copy;
use crate::failure::Failure;
use crate::reply_budget::{Charged, values_len_max};
use crate::tracked::Tracked;

/// The most *chunks*, bounded groups of keys, that one [`Job::Purge`] deletes. More would save syncs, but keep clients
/// waiting longer.
pub(crate) const PURGE_CHUNKS_MAX: usize = 4;

/// Jobs that run in one step.
pub(crate) struct Transaction {
    pub(crate) jobs: Vec<Job>,
    pub(crate) watched: Option<Watched>,
    /// Whether the commit's outcome must be learned although the replies carry no data. Set when popped elements are
    /// put back.
    pub(crate) must_be_known: bool,
    /// Set if the client caches what the transaction reads, or wants no invalidations for what it writes.
    pub(crate) tracked: Option<Box<dyn Tracked>>,
    /// Set if another front end has [forwarded](crate::forwarding) the transaction.
    pub(crate) forwarded: Option<BatchMember>,
}

/// A transaction's place in a forwarded batch.
#[derive(Clone, Copy)]
pub(crate) struct BatchMember {
    pub(crate) batch: BatchId,
    pub(crate) index: usize,
}

/// A transaction that waits in the queue of its register.
pub(crate) struct QueuedTransaction {
    pub(crate) transaction: Arc<Transaction>,
    pub(crate) caller: oneshot::Sender<Result<Charged<Results>, Failure>>,
    /// The id of the client's connection, if that may have other transactions in the queue.
    pub(crate) pipeline: Option<u64>,
    pub(crate) size: StepSize,
    /// When a client of this front end has sent it. `None` if it has no such client.
    pub(crate) arrived: Option<Instant>,
}

/// How a transaction runs. It begins as `Shared`, and the [decision table](crate::step::repeat) may move it to a later
/// variant.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum StepSize {
    /// In a batch with others.
    Shared,
    /// In a batch of its own, so that it gets only its own error.
    Alone,
    /// As a [long step](crate::long_step).
    Long,
}

/// What `WATCH` has seen.
#[derive(Clone, Serialize, Deserialize)]
pub enum Watched {
    /// The version of a register.
    Version(u64),
    /// Keys of a bundle.
    Revisions(#[serde(with = "wire::keyed")] Revisions),
}

/// Watched keys of a bundle, each with its revision, which the key's next write changes.
pub type Revisions = BTreeMap<Bytes, u64>;

/// One piece of work in a transaction. On its way to another front end, `P` is an encoded procedure.
#[derive(Clone, Serialize, Deserialize)]
pub enum Job<P = Arc<dyn Procedure>> {
    /// Runs a command.
    Command {
        /// The key of the register, or one in the bundle.
        #[serde(with = "wire::bytes")]
        key: Bytes,
        /// What to do with its value.
        command: Command,
        /// How often the client's reply will have its result, as in `MGET a a`.
        count: usize,
    },
    /// Runs code with several commands.
    Procedure(P),
    /// Finds the revisions of these keys of a bundle.
    Watch {
        /// The keys to watch.
        #[serde(with = "wire::keys")]
        keys: Vec<Bytes>,
        /// Whether the client may write, so that absent keys get an entry.
        may_write: bool,
    },
    /// Pops from the first of these keys of a bundle that has more elements than the number beside it.
    Pop(Box<BlockingPop>, #[serde(with = "wire::keyed")] Vec<(Bytes, usize)>),
    /// Reads streams of a bundle.
    ReadStreams {
        /// The streams, and what to read of them.
        read: Box<StreamRead>,
        /// The index of the first stream to read.
        first: usize,
        /// The job begins no further stream once it has changed this many bytes.
        changed_len_max: usize,
    },
    /// Deletes all keys of a bundle.
    Flush,
    /// Deletes a bundle's expired keys, evicts others, and checkpoints its log if that is idle.
    Purge {
        /// The most chunks to delete of each sort.
        chunks: usize,
        /// What to evict.
        goals: Vec<EvictionGoal>,
    },
}

/// Code that runs several commands on the working copy: a script with its arguments, or a command such as `LMOVE`.
pub trait Procedure: Send + Sync {
    /// The length of the longest argument, which the procedure may store.
    fn carried_len(&self) -> usize;

    /// Whether the procedure may run without a worker, because its work is bounded by the pages that it touches.
    fn is_quick(&self) -> bool {
        false
    }

    /// Whether the procedure is certain to write nothing.
    fn is_read_only(&self) -> bool;

    /// The SHA-1 of its script. `None` for a command.
    fn script_sha(&self) -> Option<&str> {
        None
    }

    /// The source of its script. `None` for a command.
    fn script_source(&self) -> Option<&[u8]> {
        None
    }

    /// The procedure as another front end can run it, if one can.
    fn encode(&self) -> Option<Bytes> {
        None
    }

    /// Adds to its [`run_time`](Self::run_time) what it has taken at another front end.
    fn add_run_time(&self, _time: Duration) {}

    /// How long its Lua code has run so far, in all attempts.
    fn run_time(&self) -> Duration {
        Duration::ZERO
    }

    /// Runs the procedure on the register with this `key`. After an error, the caller must roll back its changes.
    fn run(&self, key: &Bytes, copy: &mut WorkingCopy<'_>) -> Result<Returned, Failure>;
}

/// A procedure's result.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub struct Returned {
    /// The reply. An error here rolls nothing back.
    pub answer: Result<dkvs_resp::Reply, Failure>,
    /// The messages to publish once the procedure's writes are committed.
    pub messages: Vec<Published>,
    /// Whether the procedure has run a command that may write.
    pub may_have_written: bool,
    /// The commands of a script. Any other procedure has none.
    pub calls: Option<Box<ScriptCalls>>,
}

/// What a transaction's client loses if it never learns the outcome of the commit.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Risk {
    /// The transaction has written nothing, so it can simply be repeated.
    Nothing,
    /// The client does not learn whether its write has happened.
    Write,
    /// The client loses data that exists nowhere else: the reply to a pop is the only record of what it has removed.
    /// That also covers `GETDEL`, and any script or `MULTI` that writes and replies with a string.
    Data,
}

pub(crate) type Outcome = Result<Applied, Failure>;

/// What a transaction has done to the working copy.
#[derive(Clone, Debug, PartialEq)]
pub(crate) struct Applied {
    pub(crate) results: Results,
    /// The bytes that the client will get.
    pub(crate) replies_len: usize,
    /// How the transaction changes the use of disk space, by which a nearly full disk admits it. `None` if it has
    /// changed nothing, like a pop of an empty list.
    pub(crate) effect: Option<Effect>,
}

/// The results of a transaction's jobs. `None` if the watched key has changed, so that none ran.
pub type Results = Option<Vec<Done>>;

/// The result of a [`Job`].
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub enum Done {
    /// The reply of a command or a flush.
    Command(Reply),
    /// The result of a procedure.
    Procedure(Returned),
    /// The revisions of the watched keys.
    Revisions(#[serde(with = "wire::keyed")] Revisions),
    /// The key that had the elements, and the pop's reply.
    Popped(#[serde(with = "wire::bytes")] Bytes, Reply),
    /// A reply for each stream that was read.
    Streams(Vec<Reply>),
    /// The encoded results of a forwarded transaction.
    Forwarded(#[serde(with = "wire::bytes")] Bytes),
    /// The result of a purge.
    Purged {
        /// What another purge would do.
        backlog: PurgeBacklog,
        /// The keys that were deleted before their expiry.
        evicted_count: u64,
    },
}

/// The most urgent work that a purge has left.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum PurgeBacklog {
    /// Keys are due for deletion.
    Keys,
    /// The checkpoint of an idle log may be behind.
    Checkpoint,
    /// Another purge would do nothing.
    Nothing,
}

impl QueuedTransaction {
    /// Whether nobody waits for the transaction any more. Its commit must not begin then, because its client may have
    /// resent it.
    pub(crate) fn is_withdrawn(&self) -> bool {
        self.caller.is_closed()
    }
}

impl Returned {
    fn reply_len(&self) -> usize {
        self.answer.as_ref().map_or_else(|failure| failure.text().len(), dkvs_resp::Reply::payload_len)
    }
}

impl Done {
    /// The bytes of values in its reply.
    pub fn reply_len(&self) -> usize {
        match self {
            Self::Command(reply) | Self::Popped(_, reply) => reply.carried_len(),
            Self::Procedure(returned) => returned.reply_len(),
            Self::Streams(replies) => replies.iter().map(Reply::carried_len).sum(),
            Self::Forwarded(results) => results.len(),
            Self::Revisions(_) | Self::Purged { .. } => 0,
        }
    }

    /// Whether its reply has a value or an element, even an empty one.
    fn has_data(&self) -> bool {
        match self {
            Self::Command(reply) | Self::Popped(_, reply) => {
                matches!(reply, Reply::Bulk(_)) || reply.carried_len() > 0
            }
            Self::Procedure(returned) => returned.answer.as_ref().is_ok_and(has_string),
            Self::Streams(_) => self.reply_len() > 0,
            Self::Revisions(_) | Self::Forwarded(_) | Self::Purged { .. } => false,
        }
    }
}

/// Whether the reply contains a string. A status, such as `OK`, does not count.
fn has_string(reply: &dkvs_resp::Reply) -> bool {
    use dkvs_resp::Reply as Resp;
    match reply {
        Resp::Bulk(_) | Resp::Verbatim(_) | Resp::BigNumber(_) => true,
        Resp::Packed(_) => reply.payload_len() > 0,
        Resp::Array(replies) | Resp::Set(replies) | Resp::Push(replies) => replies.iter().any(has_string),
        Resp::Map(pairs) | Resp::Pairs(pairs) | Resp::NestedMap(pairs) => !pairs.is_empty(),
        Resp::Status(_) | Resp::Error(_) | Resp::Null | Resp::NullArray => false,
        Resp::Integer(_) | Resp::Double(_) | Resp::Boolean(_) => false,
    }
}

impl Transaction {
    pub(crate) fn of(jobs: Vec<Job>) -> Self {
        Self { jobs, watched: None, must_be_known: false, tracked: None, forwarded: None }
    }

    /// Runs the jobs. `version` is the register's version before any transaction of the batch changed it. After an
    /// error, the caller must roll back the changes.
    pub(crate) fn run(&self, key: &Bytes, copy: &mut WorkingCopy<'_>, version: u64) -> Outcome {
        // After a page miss the watch's result is unreliable, so the jobs run anyway to report the pages that they
        // need.
        if !self.is_unchanged(copy, version)? && !copy.has_missed() {
            return Ok(Applied { results: None, replies_len: 0, effect: copy.effect() });
        }
        let mut results = Vec::with_capacity(self.jobs.len());
        let mut replies_len = 0;
        for job in &self.jobs {
            let (done, len) = job.run(key, copy)?;
            replies_len += len;
            if replies_len > values_len_max() {
                return Err(Failure::too_many_bytes("replies", values_len_max()));
            }
            results.push(done);
        }
        // Popped elements that are being put back exist nowhere else, so a full bundle must accept them.
        if !self.must_be_known {
            copy.check_capacity()?;
        }
        Ok(Applied { results: Some(results), replies_len, effect: copy.effect() })
    }

    pub(crate) fn may_write(&self) -> bool {
        self.jobs.iter().any(Job::may_write)
    }

    /// The SHA-1 of its first script.
    pub(crate) fn script_sha(&self) -> Option<&str> {
        self.procedures().find_map(Procedure::script_sha)
    }

    pub(crate) fn procedures(&self) -> impl Iterator<Item = &dyn Procedure> {
        self.jobs
            .iter()
            .filter_map(|job| if let Job::Procedure(procedure) = job { Some(&**procedure) } else { None })
    }

    /// Its command, if the client wants no invalidations for its own writes.
    pub(crate) fn no_loop(&self) -> Option<&dyn Tracked> {
        self.tracked.as_deref().filter(|tracked| tracked.has_no_loop())
    }

    pub(crate) fn is_purge(&self) -> bool {
        matches!(self.jobs[..], [Job::Purge { .. }])
    }

    /// What the client loses if an attempt with this outcome is committed and the commit's result stays unknown.
    pub(crate) fn risk(&self, outcome: &Outcome) -> Risk {
        let Ok(Applied { results: Some(results), effect: Some(_), .. }) = outcome else {
            return Risk::Nothing;
        };
        // The origin of a forwarded transaction learns its outcome from the receipt.
        if self.forwarded.is_some()
            || !self.jobs.iter().zip(results).any(|(job, done)| job.may_have_written(done))
        {
            Risk::Nothing
        } else if self.must_be_known || results.iter().any(Done::has_data) {
            Risk::Data
        } else {
            Risk::Write
        }
    }

    /// Whether nobody has written a watched key.
    fn is_unchanged(&self, copy: &mut WorkingCopy<'_>, version: u64) -> Result<bool, Failure> {
        match &self.watched {
            None => Ok(true),
            Some(Watched::Version(watched)) => Ok(*watched == version && !copy.is_changed()),
            Some(Watched::Revisions(revisions)) => {
                let mut all_hold = true;
                for (key, revision) in revisions {
                    all_hold &= copy.has_revision(key, *revision)?;
                }
                Ok(all_hold)
            }
        }
    }
}

impl Job {
    /// Whether the job may change its register.
    pub fn may_write(&self) -> bool {
        match self {
            Self::Command { command, .. } => command.class() != Class::Read,
            Self::Procedure(procedure) => !procedure.is_read_only(),
            Self::Watch { .. }
            | Self::Pop(..)
            | Self::ReadStreams { .. }
            | Self::Flush
            | Self::Purge { .. } => true,
        }
    }

    /// The length of the value that it may store.
    pub(crate) fn carried_len(&self) -> usize {
        match self {
            Self::Command { command, .. } => command.carried_len(),
            Self::Procedure(procedure) => procedure.carried_len(),
            Self::Watch { .. }
            | Self::Pop(..)
            | Self::ReadStreams { .. }
            | Self::Flush
            | Self::Purge { .. } => 0,
        }
    }

    /// Whether the job may have made a write that matters to its client. The entries that `WATCH` writes for absent
    /// keys do not matter, nor do the expired keys that a read deletes.
    fn may_have_written(&self, done: &Done) -> bool {
        match self {
            Self::Command { command, .. } => command.class() != Class::Read,
            Self::Procedure(_) => matches!(done, Done::Procedure(returned) if returned.may_have_written),
            Self::Pop(..) => done.has_data(),
            Self::ReadStreams { read, .. } => read.group.is_some(),
            Self::Watch { .. } | Self::Purge { .. } => false,
            Self::Flush => true,
        }
    }

    fn run(&self, key: &Bytes, copy: &mut WorkingCopy<'_>) -> Result<(Done, usize), Failure> {
        match self {
            Self::Command { key, command, count } => {
                let reply = Failure::unless_limit(copy.run(key, command))?;
                if copy.tracks_reads() && command.class() == Class::Read {
                    copy.note_read(key)?;
                }
                let len = reply.carried_len() * count;
                Ok((Done::Command(reply), len))
            }
            Self::Procedure(procedure) => {
                let returned = procedure.run(key, copy)?;
                let messages = returned.messages.iter().map(|message| message.payload.len());
                let len = returned.reply_len() + messages.sum::<usize>();
                Ok((Done::Procedure(returned), len))
            }
            Self::Watch { keys, may_write } => {
                let watch = if *may_write { WorkingCopy::watch } else { WorkingCopy::watch_for_reads };
                let with_revision = |key: &Bytes| watch(copy, key).map(|revision| (key.clone(), revision));
                Ok((Done::Revisions(keys.iter().map(with_revision).collect::<Result<_, _>>()?), 0))
            }
            Self::Pop(pop, claims) => pop_first(copy, pop, claims),
            Self::ReadStreams { read, first, changed_len_max } => {
                let done = Done::Streams(read_copy(copy, read, *first, *changed_len_max)?);
                if read.group.is_none() {
                    read.keys.iter().try_for_each(|key| copy.note_read(key))?;
                }
                let len = done.reply_len();
                Ok((done, len))
            }
            Self::Flush => {
                copy.flush();
                Ok((Done::Command(Reply::Ok), 0))
            }
            Self::Purge { chunks, goals } => {
                let has_more_expired = copy.purge_chunks(*chunks)?;
                let evicted = copy.evict(goals, *chunks)?;
                let has_more_logged = copy.checkpoint();
                let backlog = if has_more_expired || evicted.has_more {
                    PurgeBacklog::Keys
                } else if has_more_logged {
                    PurgeBacklog::Checkpoint
                } else {
                    PurgeBacklog::Nothing
                };
                Ok((Done::Purged { backlog, evicted_count: evicted.count }, 0))
            }
        }
    }
}

fn pop_first(
    copy: &mut WorkingCopy<'_>,
    pop: &BlockingPop,
    claims: &[(Bytes, usize)],
) -> Result<(Done, usize), Failure> {
    for (key, claimed) in claims {
        let length = Failure::unless_limit(copy.run(key, &pop.length()))?;
        let Reply::Integer(count) = length else { return Ok((Done::Popped(key.clone(), length), 0)) };
        if usize::try_from(count).is_ok_and(|count| count > *claimed) {
            let reply = copy.run_pop(pop, key)?;
            let len = reply.carried_len();
            return Ok((Done::Popped(key.clone(), reply), len));
        }
    }
    Ok((Done::Popped(Bytes::new(), Reply::NilArray), 0))
}
