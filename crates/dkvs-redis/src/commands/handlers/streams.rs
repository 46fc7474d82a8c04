//! The [plans](Plan), or lists of single-key operations, for the commands on streams that have several keys, or whose
//! errors name a consumer group.

use bytes::Bytes;
use dkvs_commands::transaction::WorkingCopy;
use dkvs_commands::{Command, CommandError, Reply as OperationReply, StreamError, StreamRead};
use dkvs_resp::Reply;
use dkvs_transaction::failure::{Failure, FailureKind};
use dkvs_transaction::jobs::streams::read_copy;

use crate::commands::plan::{KeyOperation, Plan, answer};
use crate::commands::spec::{Answer, CallContext};

const NO_GROUP: OperationReply = OperationReply::Error(CommandError::Stream(StreamError::NoGroup));

/// `XPENDING`, `XCLAIM` and `XAUTOCLAIM`, which begin with a key and a group.
pub(crate) fn in_group(arguments: &[Bytes]) -> Result<Plan, Failure> {
    let key = arguments[1].clone();
    let group = arguments[2].clone();
    Ok(Plan::one(&arguments[1], Command::parse(&arguments[0], &arguments[2..])?, move |reply| {
        if *reply == NO_GROUP { Err(no_group(&key, &group, "")) } else { answer(reply) }
    }))
}

/// `XGROUP` and `XINFO`, whose key follows a subcommand.
pub(crate) fn subcommand(arguments: &[Bytes]) -> Result<Plan, Failure> {
    let key = arguments[2].clone();
    let group = arguments.get(3).cloned().unwrap_or_default();
    let command = Command::parse(&arguments[0], &[&arguments[1..2], &arguments[3..]].concat())?;
    Ok(Plan::one(&arguments[2], command, move |reply| {
        if *reply != NO_GROUP {
            return answer(reply);
        }
        let [group, key] = [&group[..], &key].map(String::from_utf8_lossy);
        Err(Failure::new(
            FailureKind::Invalid,
            format!("NOGROUP No such consumer group '{group}' for key name '{key}'"),
        ))
    }))
}

/// `XREAD` and `XREADGROUP` in a script or a transaction, where they do not block.
pub(crate) fn read(arguments: &[Bytes]) -> Result<Plan, Failure> {
    let read = StreamRead::parse(&arguments[0], &arguments[1..])?;
    let operation = |(key, index): (&Bytes, _)| {
        read.step(index).map(|command| KeyOperation { key: key.clone(), command, count: 1 })
    };
    let operations = read.keys.iter().zip(0..).map(operation).collect::<Result<_, _>>()?;
    Ok(Plan { operations, finish: Box::new(move |replies| reply_to(&read, replies)) })
}

/// Like [`read`], for `XREADGROUP` in a bundle. It delivers nothing unless all streams have the group.
pub(crate) fn read_group(copy: &mut WorkingCopy<'_>, words: &[Bytes], _: CallContext) -> Answer {
    let read = StreamRead::parse(&words[0], &words[1..])?;
    reply_to(&read, &read_copy(copy, &read, 0, usize::MAX)?)
}

/// Builds the reply to `XREAD` or `XREADGROUP` from the reply for each stream.
pub(crate) fn reply_to(read: &StreamRead, replies: &[OperationReply]) -> Answer {
    let mut streams = Vec::new();
    for (key, reply) in read.keys.iter().zip(replies) {
        let entries = match &read.group {
            Some(group) if *reply == NO_GROUP => {
                return Err(no_group(key, group, " in XREADGROUP with GROUP option"));
            }
            Some(_) | None => answer(reply)?,
        };
        if read.shows(reply) {
            streams.push((Reply::Bulk(key.clone()), entries));
        }
    }
    Ok(if streams.is_empty() { Reply::NullArray } else { Reply::NestedMap(streams) })
}

fn no_group(key: &[u8], group: &[u8], place: &str) -> Failure {
    let [key, group] = [key, group].map(String::from_utf8_lossy);
    Failure::new(
        FailureKind::Invalid,
        format!("NOGROUP No such key '{key}' or consumer group '{group}'{place}"),
    )
}
