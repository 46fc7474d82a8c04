//! One try of `XREAD` or `XREADGROUP`. In a bundle it is one step, unless it delivers a large backlog.
//! Elsewhere each stream is a register, with a step of its own.
//!
//! Unlike a pop, a delivery needs no undo if its client leaves. Its entries stay pending, so others can claim them.

use std::borrow::Cow;
use std::sync::Arc;

use dkvs_commands::{Reply, StreamRead};
use dkvs_core::keyspace::{Keyspace, RegisterName};
use dkvs_net::join::join_all;
use dkvs_transaction::Wait;
use dkvs_transaction::failure::Failure;
use dkvs_transaction::jobs::streams::{
    CommandBuilder, STEP_CHANGED_LEN_MAX, ends_wait, enough_len, has_error, has_news, needs_check,
};
use dkvs_transaction::jobs::{Done, Job};
use tokio::time::Instant;

use crate::keyspace::atomic::Registers;
use crate::tracking::TrackedCommand;

/// The number of streams that are read concurrently. It is small, because each reply may be long.
const REGISTERS_AT_ONCE: usize = 16;

/// A step that exceeds a size limit is repeated with each of these values for `COUNT` in turn. Even the longest entry
/// fits a reply alone.
const SMALLER_COUNTS: [usize; 4] = [10_000, 500, 16, 1];

/// The replies of the first streams of a read.
type Replies = Result<Vec<Reply>, Failure>;

/// Tries a read once. Returns `None` if the streams have nothing for the client, and then replaces each `$` in `read`
/// with the last id that this try has seen.
pub(crate) async fn try_read(
    registers: &Arc<Registers>,
    keyspace: Keyspace,
    read: &mut StreamRead,
    tracked: Option<&TrackedCommand>,
) -> Result<Option<Vec<Reply>>, Failure> {
    let replies = match keyspace.shared_register() {
        Some(bundle) => read_bundle(registers, &bundle, read, tracked).await?,
        None => read_registers(registers, keyspace.db(), read).await?,
    };
    if has_news(read, &replies) {
        return Ok(Some(replies));
    }
    read.anchor(&replies);
    Ok(None)
}

/// Waits at the writer of the bundle `db` until a read that has found nothing does, or its [`Wait`] times out.
pub(crate) fn await_entries(
    registers: &Registers,
    db: u8,
    read: &StreamRead,
    since: Instant,
) -> (Wait, impl Future<Output = Result<Option<Vec<Reply>>, Failure>> + use<>) {
    let job =
        Job::ReadStreams { read: Box::new(read.clone()), first: 0, changed_len_max: STEP_CHANGED_LEN_MAX };
    let (wait, running) = registers.transactions.run_blocking(db, job, since, None);
    let read = read.clone();
    let found = async move {
        let (Done::Streams(replies), _) = running.await? else {
            unreachable!("the job is a read of streams")
        };
        Ok(ends_wait(&read, &replies).then_some(replies))
    };
    (wait, found)
}

async fn read_bundle(
    registers: &Arc<Registers>,
    bundle: &RegisterName,
    read: &StreamRead,
    tracked: Option<&TrackedCommand>,
) -> Replies {
    let run = |first| async move {
        let step = |read: Cow<'_, StreamRead>| {
            let job = Job::ReadStreams {
                read: Box::new(read.into_owned()),
                first,
                changed_len_max: STEP_CHANGED_LEN_MAX,
            };
            registers.transactions.run_pipelined(
                bundle.clone(),
                job,
                None,
                tracked.cloned().map(TrackedCommand::boxed),
            )
        };
        match within_limits(read, step).await {
            Ok((Done::Streams(replies), _)) => replies.into_iter().map(Ok).collect(),
            Ok(_) => unreachable!("the job is a read of streams"),
            // Each further stream would wait for the same failure.
            Err(failure) => vec![Err(failure); read.keys.len() - first],
        }
    };
    in_parts(read, run).await
}

async fn read_registers(registers: &Arc<Registers>, db: u8, read: &StreamRead) -> Replies {
    if needs_check(read) {
        let checked = run_on_registers(registers, db, read, StreamRead::backlog).await?;
        if has_error(&checked) {
            return Ok(checked);
        }
    }
    run_on_registers(registers, db, read, StreamRead::step).await
}

async fn run_on_registers(
    registers: &Arc<Registers>,
    db: u8,
    read: &StreamRead,
    command: CommandBuilder,
) -> Replies {
    let run = |index: usize| {
        within_limits(read, move |read| async move {
            let name = RegisterName { db, key: read.keys[index].clone() };
            Failure::unless_limit(registers.run(name, command(&read, index)?).await?.0)
        })
    };
    in_parts(read, |first| join_all((first..read.keys.len()).take(REGISTERS_AT_ONCE).map(run))).await
}

/// Calls `run` with the index of the first stream without a result, until all have one or the reply is long enough.
async fn in_parts<F>(read: &StreamRead, run: impl Fn(usize) -> F) -> Replies
where
    F: Future<Output = Vec<Result<Reply, Failure>>>,
{
    let mut results = Vec::new();
    let mut len = 0;
    while results.len() < read.keys.len() && len <= enough_len() {
        let part = run(results.len()).await;
        len += part.iter().flatten().map(Reply::carried_len).sum::<usize>();
        results.extend(part);
    }
    let has_delivered = read.group.is_some() && len > 0;
    let kept = results.into_iter().map(|result| match result {
        // The consumer must receive the entries that other streams have delivered. A lasting fault appears in a later
        // read.
        Ok(Reply::Error(_)) | Err(_) if has_delivered => Ok(Reply::Nil),
        result => result,
    });
    kept.collect()
}

/// Repeats a step with smaller counts while it meets a limit. Such a step has had no effect.
async fn within_limits<'r, A, F: Future<Output = Result<A, Failure>>>(
    read: &'r StreamRead,
    step: impl Fn(Cow<'r, StreamRead>) -> F,
) -> Result<A, Failure> {
    let mut result = step(Cow::Borrowed(read)).await;
    for count in SMALLER_COUNTS {
        if count < read.count && result.as_ref().is_err_and(Failure::is_limit) {
            let mut smaller = read.clone();
            smaller.count = count;
            result = step(Cow::Owned(smaller)).await;
        }
    }
    result
}
