//! Starts a command in the keyspace of the selected database. Most commands are first parsed into a [`Plan`], a list of
//! operations on single keys, which this file runs. In a bundle, every command becomes a [job](super::job) instead.

use std::sync::Arc;

use bytes::Bytes;
use dkvs::Client;
use dkvs_commands::{Class, Command, Reply as OperationReply, Slot};
use dkvs_core::keyspace::{Keyspace, RegisterName};
use dkvs_transaction::failure::Failure;
use dkvs_transaction::reply_budget::{Charged, ReplyValues};
use futures::future::Either;
use futures::{FutureExt, StreamExt, stream};

use super::job::RegisterJob;
use super::merging;
use super::tasks::{CONCURRENT_KEYS_MAX, all_written, check_keys, each, spawn, start};
use crate::commands::plan::{Finish, KeyOperation, Plan, finished};
use crate::commands::spec::{Handler, Running, Spec};
use crate::front_end::FrontEnd;
use crate::keyspace::quorum::Fetched;
use crate::session::{Caller, Session};

/// Starts a command, whether or not the result is polled. If `should_transact` is set, a command on one register joins
/// the transactions of that key. Otherwise it is sent straight to the proposer, which saves a round trip.
pub(crate) fn begin(
    session: &Session,
    spec: &'static Spec,
    handler: Handler,
    keyspace: Keyspace,
    arguments: &[Bytes],
    should_transact: bool,
) -> Result<Running, Failure> {
    let caller = &session.caller;
    let transact = || {
        let job = RegisterJob::of_command(session, caller.db, keyspace, spec, arguments)?;
        Ok(job.ok_or_else(|| Failure::needs_bundle(spec.name))?.enqueue(caller))
    };
    match (handler, keyspace) {
        (_, Keyspace::Bundle(_)) => transact(),
        // `SET`, `EXPIRE` and the like on a key that merges.
        (Handler::Both(plan, plain), Keyspace::Quorum)
            if merging::is_edit(&caller.front_end, spec, arguments) =>
        {
            let plan = plan(arguments)?;
            // If the plan cannot merge, the handler for plain quorum keys gives the error, because it names the
            // offending option.
            if plan.merges() { run(caller, keyspace, plan) } else { plain(caller, arguments) }
        }
        (Handler::Own(start), _) | (Handler::Both(_, start), Keyspace::Quorum) => start(caller, arguments),
        (Handler::Database(start), _) => start(caller, keyspace, arguments),
        // `INCR`, `HSET` and the like, which quorum keys run only if they merge.
        (Handler::Atomic(planner), Keyspace::Quorum) => {
            // A mistake in the arguments is reported before the refusal, whose advice to use another database would not
            // cure it.
            let plan = planner(arguments)?;
            let plan = merging::admitted(&caller.front_end, spec, plan)?;
            run(caller, keyspace, plan)
        }
        (Handler::Reads(planner), Keyspace::Quorum) => run(caller, keyspace, planner(arguments)?),
        (
            Handler::Reads(planner) | Handler::Both(planner, _) | Handler::Atomic(planner),
            Keyspace::Registers(_),
        ) => {
            if should_transact {
                return transact();
            }
            let plan = planner(arguments)?;
            if plan.needs_transaction() { transact() } else { run(caller, keyspace, plan) }
        }
    }
}

/// Spawns a plan's operations. Their replies stay in compact form until the connection takes the result, and `H`, which
/// holds their memory charges, lives as long.
fn start_operations<R: AsRef<[OperationReply]> + Send + 'static, H: Send + 'static>(
    front_end: Arc<FrontEnd>,
    finish: Finish,
    operations: impl Future<Output = Result<(R, H), Failure>> + Send + 'static,
) -> Running {
    let task = spawn(operations);
    Box::pin(async move {
        let (replies, _held) = task.await.map_err(|_| Failure::STOPPING)??;
        finished(&front_end, finish, replies).await
    })
}

/// Runs the operations of a plan concurrently. On quorum keys they must be reads, or changes that merge.
fn run(caller: &Caller, keyspace: Keyspace, mut plan: Plan) -> Result<Running, Failure> {
    let is_read = plan.is_read();
    if !is_read && keyspace != Keyspace::Quorum {
        for operation in &plan.operations {
            caller.note_register_change(keyspace.db(), &operation.key);
        }
    }
    if plan.operations.len() > 1 {
        return if is_read {
            Ok(read_all(caller.clone(), keyspace, plan))
        } else {
            write_all(caller.clone(), keyspace, plan)
        };
    }
    let KeyOperation { key, command, count } = plan.operations.remove(0);
    let finish = plan.finish;
    let operation = run_operation(caller, keyspace, key, command);
    let front_end = caller.front_end.clone();
    // A key that is named several times is read once, but its value fills the reply each time.
    let mut reply_values = if count > 1 { Some(ReplyValues::new(&front_end.budget)) } else { None };
    let operation = async move {
        let (reply, charge) = operation.await?;
        if let Some(reply_values) = &mut reply_values {
            reply_values.add(reply.carried_len(), count).await?;
        }
        Ok::<_, Failure>(([reply], (charge, reply_values)))
    };
    Ok(match keyspace {
        // The operation has already started, and needs no task.
        Keyspace::Quorum => Box::pin(async move { finished(&front_end, finish, operation.await?.0).await }),
        Keyspace::Registers(_) | Keyspace::Bundle(_) => start_operations(front_end, finish, operation),
    })
}

fn read_all(caller: Caller, keyspace: Keyspace, Plan { operations, finish }: Plan) -> Running {
    start_operations(caller.front_end.clone(), finish, async move {
        let mut reply_values = ReplyValues::new(&caller.front_end.budget);
        let mut replies = Vec::with_capacity(operations.len());
        let counts: Vec<usize> = operations.iter().map(|operation| operation.count).collect();
        let read = |KeyOperation { key, command, .. }| run_operation(&caller, keyspace, key, command);
        let mut reads = stream::iter(operations).map(read).buffered(CONCURRENT_KEYS_MAX);
        while let Some(read) = reads.next().await {
            let (reply, _) = read?;
            reply_values.add(reply.carried_len(), counts[replies.len()]).await?;
            replies.push(reply);
        }
        Ok((replies, reply_values))
    })
}

fn write_all(
    caller: Caller,
    keyspace: Keyspace,
    Plan { operations, finish }: Plan,
) -> Result<Running, Failure> {
    // A bad key must not fail the command halfway. A register's key may be empty.
    check_keys(operations.iter().map(|operation| &operation.key).filter(|key| !key.is_empty()))?;
    start(async move {
        let write = |KeyOperation { key, command, .. }| {
            let written = run_operation(&caller, keyspace, key.clone(), command);
            async move { written.await.map(|(reply, _)| reply).map_err(|failure| failure.of_key(&key)) }
        };
        finish(&all_written(each(operations, write).await)?)
    })
}

/// Runs a command on one key. For a quorum key it starts before the future is polled.
pub(crate) fn run_operation(
    caller: &Caller,
    keyspace: Keyspace,
    key: Bytes,
    command: Command,
) -> impl Future<Output = Result<Charged<OperationReply>, Failure>> + use<> {
    match keyspace {
        // Only keys that merge are changed here. Changes of plain quorum keys have handlers of their own.
        Keyspace::Quorum if command.class() != Class::Read => {
            let replies = caller.edit(key, vec![command]);
            Either::Right(async move { Ok((replies.await?.remove(0), None)) }.boxed())
        }
        Keyspace::Quorum => {
            let got = caller.get(&key);
            let front_end = caller.front_end.clone();
            Either::Left(async move { Ok((command.run(&mut slot(&*got.await?, &front_end.cluster)), None)) })
        }
        Keyspace::Registers(db) | Keyspace::Bundle(db) => {
            let registers = caller.front_end.registers.clone();
            // Boxed, to keep the future of a quorum read small.
            Either::Right(async move { registers.run(RegisterName { db, key }, command).await }.boxed())
        }
    }
}

/// Runs commands on a quorum key in one step. They must all be reads, or else all merge.
pub(crate) async fn run_on_quorum_key(
    caller: Caller,
    key: Bytes,
    commands: Vec<Command>,
) -> Result<Vec<OperationReply>, Failure> {
    if commands.iter().any(|command| command.class() != Class::Read) {
        return caller.edit(key, commands).await;
    }
    let got = caller.get(&key).await?;
    let mut slot = slot(&got, &caller.front_end.cluster);
    Ok(commands.iter().map(|command| command.run(&mut slot)).collect())
}

/// A quorum key as commands see it.
fn slot(got: &Fetched, cluster: &Client) -> Slot {
    let value = got.last_write();
    // A read needs the time only to tell how long a value has left.
    let has_expiry = value.as_ref().is_some_and(|value| value.expires.is_some());
    Slot::new(value, if has_expiry { cluster.driver().wall_ms() } else { 0 })
}
