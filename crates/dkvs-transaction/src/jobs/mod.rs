//! A transaction and its *jobs*, such as commands and scripts: what they do to the working copy of their register.

pub(crate) mod absent_keys;
pub mod calls;
pub mod streams;
pub mod watched;

use std::sync::Arc;

use bytes::Bytes;
use dkvs_commands::transaction::WorkingCopy;
use dkvs_commands::{BlockingPop, Class, Command, Reply, StreamRead};
use dkvs_core::eviction::EvictionGoal;
use dkvs_proto::message::front_end::Published;
use dkvs_proto::message::register::Effect;
use dkvs_proto::wire;
use serde::{Deserialize, Serialize};

use self::calls::ScriptCalls;
use self::streams::{ends_wait, read_copy};
use self::watched::{Watched, WatchedKey};
use crate::failure::Failure;
use crate::jobs::absent_keys::AbsentKeys;
use crate::reply_budget::values_len_max;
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
}

/// What a transaction needs beside its working copy.
pub(crate) struct Surroundings<'a> {
    /// The register's key.
    pub(crate) key: &'a Bytes,
    /// The register's version before any transaction of the batch has changed it.
    pub(crate) version: u64,
    /// `None` unless this front end is the bundle's writer.
    pub(crate) absent_keys: Option<&'a AbsentKeys>,
    /// Whether the transaction has waited for its keys before.
    pub(crate) has_blocked: bool,
}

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
    /// Begins to watch these keys of a bundle.
    Watch(#[serde(with = "wire::keys")] Vec<Bytes>),
    /// Pops from the first of its keys of a bundle that has elements.
    Pop(Box<BlockingPop>),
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
    /// Counts the keys of a bundle that have an expiry.
    CountExpiring,
    /// Deletes a bundle's expired keys, and evicts others.
    Purge {
        /// The most chunks to delete of each sort.
        chunks: usize,
        /// What to evict.
        goals: Vec<EvictionGoal>,
        /// Whether it also checkpoints the log, if that is idle.
        checkpoints: bool,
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

    /// The procedure as a bundle's writer can run it. `None` if its program never relays.
    fn encode(&self) -> Option<Bytes> {
        None
    }

    /// What the procedure has learned at the writer, beside its result, such as its run time.
    fn report(&self) -> Bytes {
        Bytes::new()
    }

    /// Takes the [report](Self::report) of its copy at the writer.
    fn absorb(&self, _report: &[u8]) {}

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
    /// The watched keys.
    Watched(Vec<WatchedKey>),
    /// The key that had the elements, and the pop's reply.
    Popped(#[serde(with = "wire::bytes")] Bytes, Reply),
    /// A reply for each stream that was read.
    Streams(Vec<Reply>),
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
            Self::Watched(_) | Self::Purged { .. } => 0,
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
            Self::Watched(_) | Self::Purged { .. } => false,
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
        Self { jobs, watched: None, must_be_known: false, tracked: None }
    }

    /// Runs the jobs. After an error, the caller must roll back the changes.
    pub(crate) fn run(&self, copy: &mut WorkingCopy<'_>, surroundings: &Surroundings<'_>) -> Outcome {
        let is_unchanged =
            self.watched.as_ref().map_or(Ok(true), |watched| watched.holds(copy, surroundings));
        // After a page miss the watch's result is unreliable, so the jobs run anyway to report the pages that they
        // need.
        if !copy.has_missed() && !is_unchanged? {
            return Ok(Applied { results: None, replies_len: 0, effect: copy.effect() });
        }
        let mut results = Vec::with_capacity(self.jobs.len());
        let mut replies_len = 0;
        for job in &self.jobs {
            let (done, len) = job.run(copy, surroundings)?;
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

    /// Whether it needs a writer even in a bundle that does not exist. Other transactions leave that as it is.
    pub(crate) fn needs_writer(&self) -> bool {
        let may_create = |job: &Job| job.may_write() && !matches!(job, Job::Flush | Job::Purge { .. });
        self.jobs.iter().any(may_create) || self.tracked.as_ref().is_some_and(|tracked| tracked.is_cached())
    }

    /// Whether this is the outcome of a blocking command whose keys have nothing for it.
    pub(crate) fn has_found_nothing(&self, outcome: &Outcome) -> bool {
        let Ok(Applied { results: Some(results), .. }) = outcome else { return false };
        match (&self.jobs[..], &results[..]) {
            ([Job::Pop(_)], [Done::Popped(_, reply)]) => *reply == Reply::NilArray,
            ([Job::ReadStreams { read, .. }], [Done::Streams(replies)]) => !ends_wait(read, replies),
            _ => false,
        }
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

    pub(crate) fn is_purge(&self) -> bool {
        matches!(self.jobs[..], [Job::Purge { .. }])
    }

    /// What the client loses if an attempt with this outcome is committed and the commit's result stays unknown.
    pub(crate) fn risk(&self, outcome: &Outcome) -> Risk {
        let Ok(Applied { results: Some(results), effect: Some(_), .. }) = outcome else {
            return Risk::Nothing;
        };
        if !self.jobs.iter().zip(results).any(|(job, done)| job.may_have_written(done)) {
            Risk::Nothing
        } else if self.must_be_known || results.iter().any(Done::has_data) {
            Risk::Data
        } else {
            Risk::Write
        }
    }

    /// What the client may lose, if not even its reply is known.
    pub(crate) fn worst_risk(&self) -> Risk {
        let has_no_data = |job: &Job| match job {
            Job::Command { command, .. } => command.class() == Class::Short,
            Job::Flush => true,
            Job::Procedure(_)
            | Job::Watch(_)
            | Job::Pop(_)
            | Job::ReadStreams { .. }
            | Job::CountExpiring
            | Job::Purge { .. } => false,
        };
        let may_have_written = |job: &Job| match job {
            Job::ReadStreams { read, .. } => read.group.is_some(),
            Job::Watch(_) | Job::Purge { .. } => false,
            Job::Command { .. } | Job::Procedure(_) | Job::Pop(_) | Job::Flush | Job::CountExpiring => {
                job.may_write()
            }
        };
        if !self.jobs.iter().any(may_have_written) {
            Risk::Nothing
        } else if self.jobs.iter().all(has_no_data) && !self.must_be_known {
            Risk::Write
        } else {
            Risk::Data
        }
    }
}

impl Job {
    /// Whether the job may change its register.
    pub fn may_write(&self) -> bool {
        match self {
            Self::Command { command, .. } => command.class() != Class::Read,
            Self::Procedure(procedure) => !procedure.is_read_only(),
            Self::Watch(_) | Self::Pop(_) | Self::ReadStreams { .. } | Self::Flush | Self::Purge { .. } => {
                true
            }
            Self::CountExpiring => false,
        }
    }

    /// The length of the value that it may store.
    pub(crate) fn carried_len(&self) -> usize {
        match self {
            Self::Command { command, .. } => command.carried_len(),
            Self::Procedure(procedure) => procedure.carried_len(),
            Self::Watch(_)
            | Self::Pop(_)
            | Self::ReadStreams { .. }
            | Self::Flush
            | Self::CountExpiring
            | Self::Purge { .. } => 0,
        }
    }

    /// Whether the job may have made a write that matters to its client. The expired keys that a read deletes do
    /// not.
    fn may_have_written(&self, done: &Done) -> bool {
        match self {
            Self::Command { command, .. } => command.class() != Class::Read,
            Self::Procedure(_) => matches!(done, Done::Procedure(returned) if returned.may_have_written),
            Self::Pop(_) => done.has_data(),
            Self::ReadStreams { read, .. } => read.group.is_some(),
            Self::Watch(_) | Self::CountExpiring | Self::Purge { .. } => false,
            Self::Flush => true,
        }
    }

    fn run(
        &self,
        copy: &mut WorkingCopy<'_>,
        surroundings: &Surroundings<'_>,
    ) -> Result<(Done, usize), Failure> {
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
                let returned = procedure.run(surroundings.key, copy)?;
                let messages = returned.messages.iter().map(|message| message.payload.len());
                let len = returned.reply_len() + messages.sum::<usize>();
                Ok((Done::Procedure(returned), len))
            }
            Self::Watch(keys) => {
                let watched = keys.iter().map(|key| WatchedKey::of(key, copy, surroundings));
                Ok((Done::Watched(watched.collect::<Result<_, _>>()?), 0))
            }
            Self::Pop(pop) => pop_first(copy, pop, surroundings.has_blocked),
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
            Self::CountExpiring => {
                Ok((Done::Command(Reply::Integer(copy.count_expiring()?.cast_signed())), 0))
            }
            Self::Purge { chunks, goals, checkpoints } => {
                // By this number the writer knows whether further purges may find anything.
                copy.count_expiring()?;
                let has_more_expired = copy.purge_chunks(*chunks)?;
                let evicted = copy.evict(goals, *chunks)?;
                let has_more_logged = *checkpoints && copy.checkpoint();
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

/// As in Redis, a key of another type is an error at first, but does not end a wait.
fn pop_first(
    copy: &mut WorkingCopy<'_>,
    pop: &BlockingPop,
    has_blocked: bool,
) -> Result<(Done, usize), Failure> {
    for key in &pop.keys {
        if !copy.has(key)? {
            continue;
        }
        let length = Failure::unless_limit(copy.run(key, &pop.length()))?;
        if let Reply::Integer(1..) = length {
            let reply = copy.run_pop(pop, key)?;
            let len = reply.carried_len();
            return Ok((Done::Popped(key.clone(), reply), len));
        } else if matches!(length, Reply::Error(_)) && !has_blocked {
            return Ok((Done::Popped(key.clone(), length), 0));
        }
    }
    Ok((Done::Popped(Bytes::new(), Reply::NilArray), 0))
}
