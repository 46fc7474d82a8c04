//! One try of `XREAD` or `XREADGROUP`. In a bundle it is one step. Elsewhere each stream is a register, with a step of
//! its own.
//!
//! Unlike a pop, a delivery needs no undo if its client leaves. Its entries stay pending, so others can claim them.

use std::borrow::Cow;
use std::sync::Arc;

use dkvs_commands::transaction::WorkingCopy;
use dkvs_commands::{Command, ParseError, Reply, StreamRead};
use dkvs_net::join::join_all;

use crate::failure::Failure;
use crate::keyspace::atomic::{Done, Job, Registers};
use crate::reply_budget::VALUES_LEN_MAX;
use crate::requests::RegisterName;

/// Few, because the reply of each may be long.
const REGISTERS_AT_ONCE: usize = 16;

/// A step that meets a limit is repeated with these counts. No entry has over 1 MiB, so 16 fit the reply of one stream.
const SMALLER_COUNTS: [usize; 4] = [10_000, 500, 16, 1];

/// A read with so many bytes of entries leaves its further streams to the next one.
const ENOUGH_LEN: usize = VALUES_LEN_MAX / 2;

/// Makes the command for the stream with an index.
type StreamStep = fn(&StreamRead, usize) -> Result<Command, ParseError>;

/// The replies of the first streams of a read.
type Replies = Result<Vec<Reply>, Failure>;

/// `None` if the streams have nothing for the client. Each `$` then stands for the last id that this try has seen.
pub(crate) async fn try_read(
    registers: &Arc<Registers>,
    db: u8,
    is_bundle: bool,
    read: &mut StreamRead,
) -> Result<Option<Vec<Reply>>, Failure> {
    let replies = if is_bundle {
        read_bundle(registers, db, read).await?
    } else {
        read_registers(registers, db, read).await?
    };
    if has_error(&replies) || replies.iter().any(|reply| read.shows(reply)) {
        return Ok(Some(replies));
    }
    read.anchor(&replies);
    Ok(None)
}

/// Reads all streams in one transaction.
pub(crate) fn read_copy(copy: &mut WorkingCopy<'_>, read: &StreamRead) -> Replies {
    let mut run = |step: StreamStep| -> Replies {
        let mut replies = Vec::new();
        let mut len = 0;
        while replies.len() < read.keys.len() && len <= ENOUGH_LEN {
            let index = replies.len();
            let reply = Failure::unless_limit(copy.run(&read.keys[index], &step(read, index)?))?;
            len += reply.carried_len();
            replies.push(reply);
        }
        Ok(replies)
    };
    if needs_check(read) {
        let checked = run(StreamRead::backlog)?;
        if has_error(&checked) {
            return Ok(checked);
        }
    }
    run(StreamRead::step)
}

async fn read_bundle(registers: &Arc<Registers>, db: u8, read: &StreamRead) -> Replies {
    within_limits(read, |read| async move {
        let job = Job::ReadStreams(Box::new(read.into_owned()));
        let (Done::Streams(replies), _) = registers.run_job(RegisterName::of_bundle(db), job).await? else {
            unreachable!("the job is a read of streams")
        };
        Ok(replies)
    })
    .await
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
    step: StreamStep,
) -> Replies {
    let run = |index: usize| {
        within_limits(read, move |read| async move {
            let name = RegisterName { db, key: read.keys[index].clone() };
            Failure::unless_limit(registers.run(name, step(&read, index)?).await?.0)
        })
    };
    let mut results: Vec<Result<Reply, Failure>> = Vec::new();
    let len =
        |results: &[Result<Reply, Failure>]| results.iter().flatten().map(Reply::carried_len).sum::<usize>();
    while results.len() < read.keys.len() && len(&results) <= ENOUGH_LEN {
        results.extend(join_all((results.len()..read.keys.len()).take(REGISTERS_AT_ONCE).map(run)).await);
    }
    let has_delivered = read.group.is_some() && len(&results) > 0;
    let kept = results.into_iter().map(|result| match result {
        // The consumer must learn of those entries. A fault that lasts shows in a later read.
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

/// No stream may deliver entries if another one lacks the group.
fn needs_check(read: &StreamRead) -> bool {
    read.group.is_some() && read.keys.len() > 1
}

fn has_error(replies: &[Reply]) -> bool {
    replies.iter().any(|reply| matches!(reply, Reply::Error(_)))
}
