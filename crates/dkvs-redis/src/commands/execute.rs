//! Starts a command in the keyspace of the selected database.

use std::sync::Arc;

use bytes::Bytes;
use dkvs_commands::{Class, Command, Reply as StepReply, Slot};
use dkvs_resp::Reply;
use futures::future::Either;
use futures::{FutureExt, StreamExt, stream};

use super::merging;
use super::tasks::{BESIDE_MAX, all_written, check_keys, each, start};
use crate::commands::plan::{Finish, Plan, Step};
use crate::commands::spec::{Answer, Handler, Running, Spec};
use crate::failure::Failure;
use crate::front_end::FrontEnd;
use crate::keyspace::atomic::{Charged, Done, Job, Returned};
use crate::keyspace::databases::Keyspace;
use crate::keyspace::quorum::Fetched;
use crate::machine::time;
use crate::reply_budget::ReplyValues;
use crate::requests::RegisterName;
use crate::session::Caller;

/// A worker makes the reply from items with more bytes.
const INLINE_ITEMS_LEN_MAX: usize = 512 << 10;

/// Starts a command, whether or not the result is polled.
pub(crate) fn begin(
    caller: &Caller,
    spec: &Spec,
    handler: Handler,
    keyspace: Keyspace,
    arguments: &[Bytes],
) -> Result<Running, Failure> {
    match (handler, keyspace) {
        // `SET`, `EXPIRE` and the like on a key that merges.
        (Handler::Both(plan, plain), Keyspace::Quorum)
            if merging::is_edit(&caller.front_end, spec, arguments) =>
        {
            let plan = plan(arguments)?;
            // The handler for plain keys names the option that it refuses.
            if plan.merges() { run(caller, keyspace, plan) } else { plain(caller, arguments) }
        }
        (Handler::Own(start), _) | (Handler::Both(_, start), Keyspace::Quorum) => start(caller, arguments),
        (Handler::Database(start), _) => start(caller, keyspace, arguments),
        // `INCR`, `HSET` and the like, which quorum keys run only if they merge.
        (Handler::Atomic(planner), Keyspace::Quorum) => {
            // Another database would not cure a mistake in the arguments, so that is reported first.
            let plan = planner(arguments)?;
            let plan = merging::admitted(&caller.front_end, spec, plan)?;
            run(caller, keyspace, plan)
        }
        (Handler::Sequence(_), Keyspace::Quorum) => Err(caller.front_end.refuse(&spec.name.to_uppercase())),
        (Handler::Sequence(start), Keyspace::Atomic(db)) => start(caller, db, arguments),
        (Handler::Reads(plan), _) | (Handler::Both(plan, _) | Handler::Atomic(plan), Keyspace::Atomic(_)) => {
            run(caller, keyspace, plan(arguments)?)
        }
    }
}

/// Starts a command on one register as a transaction, behind the earlier transactions of that key.
pub(crate) fn begin_in_line(
    caller: &Caller,
    db: u8,
    Plan { mut steps, finish }: Plan,
) -> Result<Running, Failure> {
    let Step { key, command, count } = steps.remove(0);
    enqueue(caller, RegisterName { db, key: key.clone() }, Job::Command { key, command, count }, Some(finish))
}

/// Queues a job as a transaction of its own. A command needs its plan's `finish`. A script's messages leave when the
/// connection takes the reply, and so in the order of its pipeline.
pub(crate) fn enqueue(
    caller: &Caller,
    name: RegisterName,
    job: Job,
    finish: Option<Finish>,
) -> Result<Running, Failure> {
    caller.note_register_change();
    let front_end = caller.front_end.clone();
    let transaction = front_end.registers.run_pipelined(name, job, Some(caller.client_id));
    Ok(Box::pin(async move {
        let (done, _charge) = transaction.await?;
        reply_of(&front_end, done, finish).await
    }))
}

/// The client's reply for a job that is done.
pub(crate) async fn reply_of(front_end: &FrontEnd, done: Done, finish: Option<Finish>) -> Answer {
    match done {
        Done::Command(reply) => finished(front_end, finish.expect("a command has a plan"), [reply]).await,
        Done::Procedure(returned) => finish_script(front_end, returned).await,
        Done::Revisions(_) | Done::Popped(..) => {
            unreachable!("`WATCH` and blocking pops make their own replies")
        }
    }
}

/// Publishes a script's messages at once. The result is its reply, once they have arrived.
pub(crate) fn finish_script(
    front_end: &FrontEnd,
    returned: Returned,
) -> impl Future<Output = Result<Reply, Failure>> + use<> {
    // The script's writes are done, so a message that finds no room is lost: delivery is at most once.
    let sent: Vec<_> =
        returned.messages.into_iter().filter_map(|message| front_end.publish(message).ok()).collect();
    async move {
        futures::future::join_all(sent).await;
        returned.answer
    }
}

/// Makes a plan's reply, on a worker if that may take long: `LCS`, `SINTER` and the like combine whole values, and a
/// long reply may have millions of items.
pub(crate) async fn finished(
    front_end: &FrontEnd,
    finish: Finish,
    replies: impl AsRef<[StepReply]> + Send + 'static,
) -> Answer {
    let takes_long = |reply: &StepReply| {
        matches!(reply, StepReply::Whole(Some(_)))
            || matches!(reply, StepReply::Items(_, items) if items.bytes().len() > INLINE_ITEMS_LEN_MAX)
    };
    if replies.as_ref().iter().any(takes_long) {
        Box::pin(front_end.workers.run(move || finish(replies.as_ref()))).await?
    } else {
        finish(replies.as_ref())
    }
}

/// Spawns a plan's steps. Their replies stay packed, and `H` stays alive, until the connection takes the result.
fn start_steps<R: AsRef<[StepReply]> + Send + 'static, H: Send + 'static>(
    front_end: Arc<FrontEnd>,
    finish: Finish,
    steps: impl Future<Output = Result<(R, H), Failure>> + Send + 'static,
) -> Running {
    let task = tokio::spawn(steps);
    Box::pin(async move {
        let (replies, _held) = task.await.map_err(|_| Failure::STOPPING)??;
        finished(&front_end, finish, replies).await
    })
}

/// Runs the steps of a plan concurrently. On quorum keys they must be reads, or merge.
fn run(caller: &Caller, keyspace: Keyspace, mut plan: Plan) -> Result<Running, Failure> {
    let is_read = plan.is_read();
    if !is_read && keyspace != Keyspace::Quorum {
        caller.note_register_change();
    }
    if plan.steps.len() > 1 {
        return if is_read {
            Ok(read_all(caller.clone(), keyspace, plan))
        } else {
            write_all(caller.clone(), keyspace, plan)
        };
    }
    let Step { key, command, count } = plan.steps.remove(0);
    let finish = plan.finish;
    let step = run_step(caller, keyspace, key, command);
    let front_end = caller.front_end.clone();
    // A key that is named several times is read once, but its value fills the reply each time.
    let mut reply_values = if count > 1 { Some(ReplyValues::new(&front_end.budget)) } else { None };
    let step = async move {
        let (reply, charge) = step.await?;
        if let Some(reply_values) = &mut reply_values {
            reply_values.add(reply.carried_len(), count).await?;
        }
        Ok::<_, Failure>(([reply], (charge, reply_values)))
    };
    Ok(match keyspace {
        // The step is under way, and needs no task.
        Keyspace::Quorum => Box::pin(async move { finished(&front_end, finish, step.await?.0).await }),
        Keyspace::Atomic(_) => start_steps(front_end, finish, step),
    })
}

fn read_all(caller: Caller, keyspace: Keyspace, Plan { steps, finish }: Plan) -> Running {
    start_steps(caller.front_end.clone(), finish, async move {
        let mut reply_values = ReplyValues::new(&caller.front_end.budget);
        let mut replies = Vec::with_capacity(steps.len());
        let counts: Vec<usize> = steps.iter().map(|step| step.count).collect();
        let read = |Step { key, command, .. }| run_step(&caller, keyspace, key, command);
        let mut reads = stream::iter(steps).map(read).buffered(BESIDE_MAX);
        while let Some(read) = reads.next().await {
            let (reply, _) = read?;
            reply_values.add(reply.carried_len(), counts[replies.len()]).await?;
            replies.push(reply);
        }
        Ok((replies, reply_values))
    })
}

fn write_all(caller: Caller, keyspace: Keyspace, Plan { steps, finish }: Plan) -> Result<Running, Failure> {
    // A bad key must not fail the command halfway. A register's key may be empty.
    check_keys(steps.iter().map(|step| &step.key).filter(|key| !key.is_empty()))?;
    start(async move {
        let write = |Step { key, command, .. }| {
            let written = run_step(&caller, keyspace, key.clone(), command);
            async move { written.await.map(|(reply, _)| reply).map_err(|failure| failure.of_key(&key)) }
        };
        finish(&all_written(each(steps, write).await)?)
    })
}

/// Runs a command on one key. For a quorum key it starts before the future is polled.
pub(crate) fn run_step(
    caller: &Caller,
    keyspace: Keyspace,
    key: Bytes,
    command: Command,
) -> impl Future<Output = Result<Charged<StepReply>, Failure>> + use<> {
    match keyspace {
        // The key merges: changes of plain quorum keys have handlers of their own.
        Keyspace::Quorum if command.class() != Class::Read => {
            let replies = caller.edit(key, vec![command]);
            Either::Right(async move { Ok((replies.await?.remove(0), None)) }.boxed())
        }
        Keyspace::Quorum => {
            let got = caller.get(&key);
            Either::Left(async move { Ok((command.run(&mut slot(&*got.await?)), None)) })
        }
        Keyspace::Atomic(db) => {
            let registers = caller.front_end.registers.clone();
            // Boxed, to keep the future of a quorum read small.
            Either::Right(async move { registers.run(RegisterName { db, key }, command).await }.boxed())
        }
    }
}

/// A quorum key as commands see it.
fn slot(got: &Fetched) -> Slot {
    Slot::new(got.last_write(), time::now().unsigned_abs())
}
