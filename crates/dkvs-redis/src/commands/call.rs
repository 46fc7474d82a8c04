//! Runs a whole Redis command on the working copy of a transaction: either for a script, or by itself as a *procedure*,
//! which is code that a transaction runs to build a reply before its commit.
//!
//! Most commands consist of one operation on one key, and need none of this: they are plain [jobs](super::job), whose
//! replies are built after the commit.

use bytes::Bytes;
use dkvs_commands::ParseError;
use dkvs_commands::transaction::WorkingCopy;
use dkvs_transaction::failure::Failure;
use dkvs_transaction::jobs::{Procedure, Returned};
use dkvs_transaction::machine;
use dkvs_transaction::reply_budget::values_len_max;
use smallvec::SmallVec;

use super::plan::{KeyOperation, Plan};
use super::relayed::RelayedProcedure;
use super::spec::{Answer, CallContext, Spec};
use crate::session::Session;

/// A [quick](Spec::is_quick) command with at most this many words runs on the front end's own thread, and not on a
/// worker thread.
const QUICK_WORDS_MAX: usize = 16;

/// A command as a procedure. It keeps the command's words, because a transaction may run several times and each attempt
/// must parse them into a new [`Plan`].
pub(crate) struct Call {
    spec: &'static Spec,
    words: Vec<Bytes>,
    context: CallContext,
}

impl Call {
    /// `db` is the database as the client has named it.
    pub(super) fn new(session: &Session, db: u8, spec: &'static Spec, words: &[Bytes]) -> Self {
        let may_write = session.caller.may_write();
        let flush_right = session.caller.flush_right(true);
        let context = CallContext { db, seed: machine::random(), may_write, flush_right };
        Self { spec, words: words.to_vec(), context }
    }

    /// The call that another front end has relayed.
    pub(crate) fn relayed(spec: &'static Spec, words: Vec<Bytes>, context: CallContext) -> Self {
        Self { spec, words, context }
    }
}

impl Procedure for Call {
    fn carried_len(&self) -> usize {
        self.words.iter().map(Bytes::len).max().unwrap_or(0)
    }

    fn is_quick(&self) -> bool {
        self.spec.is_quick && self.words.len() <= QUICK_WORDS_MAX
    }

    fn is_read_only(&self) -> bool {
        !self.spec.may_write(&self.words)
    }

    fn encode(&self) -> Option<Bytes> {
        Some(RelayedProcedure::Call(self.words.clone(), self.context).encode())
    }

    fn run(&self, _: &Bytes, copy: &mut WorkingCopy<'_>) -> Result<Returned, Failure> {
        match call(self.spec, &self.words, self.context, copy) {
            Err(failure) if failure.is_limit() => Err(failure),
            answer => Ok(Returned {
                answer,
                messages: Vec::new(),
                may_have_written: self.spec.may_write(&self.words),
                calls: None,
            }),
        }
    }
}

/// Runs a command whose keys are all in `copy`.
pub(crate) fn call(spec: &Spec, words: &[Bytes], context: CallContext, copy: &mut WorkingCopy<'_>) -> Answer {
    let answer = match spec.in_bundle.filter(|_| copy.is_bundle()) {
        Some(handler) => handler(copy, words, context),
        None => run_plan(spec.planner().ok_or(ParseError::Unknown)?(words)?, context.seed, copy),
    };
    if copy.tracks_reads() && !spec.may_write(words) {
        spec.all_keys(words).try_for_each(|key| copy.note_read(key))?;
    }
    answer
}

pub(crate) fn run_plan(plan: Plan, seed: u64, copy: &mut WorkingCopy<'_>) -> Answer {
    let mut replies = SmallVec::<[_; 1]>::new();
    let mut len = 0;
    for KeyOperation { key, command, count } in plan.operations {
        let reply = Failure::unless_limit(copy.run(&key, &command.seeded(seed)))?;
        len += reply.carried_len() * count;
        if !replies.is_empty() && len > values_len_max() {
            return Err(Failure::too_many_bytes("values", values_len_max()));
        }
        replies.push(reply);
    }
    (plan.finish)(&replies)
}
