//! Makes a command into a *job*, the unit of work in the [transactions](dkvs_transaction) of one register. A job
//! is either one operation on one key, or a *procedure*, which may run several and builds its own reply.
//!
//! Both pipelines and `EXEC` use this module. A bundle is one register, so every command in a bundle has a job.

use std::sync::Arc;

use bytes::Bytes;
use dkvs_commands::Command;
use dkvs_core::keyspace::{Keyspace, RegisterName};
use dkvs_proto::limits::LIST_LEN_MAX;
use dkvs_proto::message::channels::{Post, Team};
use dkvs_transaction::failure::Failure;
use dkvs_transaction::jobs::{Done, Job, Returned};

use super::call::Call;
use super::plan::{Finish, KeyOperation, Plan, finished};
use super::spec::{Answer, Running, Spec};
use crate::front_end::FrontEnd;
use crate::session::{Caller, Session};
use crate::tracking::TrackedCommand;

/// A job, with the register that it runs on.
pub(crate) struct RegisterJob {
    pub(crate) register: RegisterName,
    pub(crate) job: Job,
    /// Makes the reply of a [`Job::Command`], after the commit. A procedure makes its own.
    pub(crate) finish: Option<Finish>,
}

impl RegisterJob {
    /// Returns `None` if no single register holds all keys of the command. `db` is the database as the client has named
    /// it.
    pub(crate) fn of_command(
        session: &Session,
        db: u8,
        keyspace: Keyspace,
        spec: &'static Spec,
        words: &[Bytes],
    ) -> Result<Option<Self>, Failure> {
        let procedure = |register| {
            let job: Job = Job::Procedure(Arc::new(Call::new(session, db, spec, words)));
            Ok(Some(Self { register, job, finish: None }))
        };
        // In a bundle, a command runs as a procedure if it has no [`Plan`], or has a special handler for bundles. So
        // does one with more words than a list in a message may have, because it may be relayed.
        if let Some(bundle) = keyspace.shared_register()
            && (spec.planner().is_none() || spec.in_bundle.is_some() || words.len() > LIST_LEN_MAX)
        {
            return procedure(bundle);
        }
        let Some(planner) = spec.planner().filter(|_| keyspace != Keyspace::Quorum) else { return Ok(None) };
        let Plan { operations, finish } = planner(words)?;
        let Some(register) = keyspace.register_of(operations.iter().map(|operation| &operation.key)) else {
            return Ok(None);
        };
        match operations.into_inner() {
            Ok([KeyOperation { command, .. }]) if command.is_too_long() => Err(Failure::value_too_long()),
            // `LCS`, `SUNION` and similar commands can hit a limit while they build their reply, so they build it
            // before the commit.
            Ok([KeyOperation { command: Command::Fetch, .. }]) | Err(_) => procedure(register),
            Ok([KeyOperation { key, command, count }]) => {
                Ok(Some(Self { register, job: Job::Command { key, command, count }, finish: Some(finish) }))
            }
        }
    }

    /// Queues the job as a transaction of its own, behind the earlier transactions of its register. A script's messages
    /// are published when the connection takes the reply, and so in pipeline order.
    pub(crate) fn enqueue(self, caller: &Caller) -> Running {
        let Self { register, job, finish } = self;
        if job.may_write() {
            caller.note_register_change(register.db, &register.key);
        }
        let front_end = caller.front_end.clone();
        let team = caller.team();
        let tracked = caller.tracked.clone().map(TrackedCommand::boxed);
        let transaction =
            front_end.registers.transactions.run_pipelined(register, job, Some(caller.client_id), tracked);
        Box::pin(async move {
            let (done, _charge) = transaction.await?;
            reply_of(&front_end, team, done, finish).await
        })
    }
}

/// The client's reply for a job that is done.
pub(crate) async fn reply_of(front_end: &FrontEnd, team: Team, done: Done, finish: Option<Finish>) -> Answer {
    match done {
        Done::Command(reply) => finished(front_end, finish.expect("a command has a plan"), [reply]).await,
        // Boxed, to keep the future of every plain command small.
        Done::Procedure(returned) => Box::pin(finish_script(front_end, team, returned)).await,
        Done::Watched(_) | Done::Popped(..) | Done::Streams(_) | Done::Purged { .. } => {
            unreachable!(
                "`WATCH` and blocking commands make their own replies, and the others have no client"
            )
        }
    }
}

/// Publishes a script's messages to its caller's team, and returns its reply once they are delivered.
pub(crate) async fn finish_script(front_end: &FrontEnd, team: Team, returned: Returned) -> Answer {
    if let Some(calls) = &returned.calls {
        front_end.command_stats.count_script(calls);
        if let Some(reason) = calls.caught_refusal {
            front_end.note_refusal("EVAL", reason);
        }
    }
    let mut sent = Vec::new();
    for message in returned.messages {
        // Boxed, to keep the future of every other job small.
        Box::pin(front_end.peers.wait_for_outboxes(&message.topic)).await;
        sent.push(front_end.peers.publish(Post::Message(team, message)));
    }
    futures::future::join_all(sent).await;
    returned.answer
}
