//! The commands on several HyperLogLogs. They read whole values, which have at most 12 KiB.

use bytes::Bytes;
use dkvs_commands::transaction::WorkingCopy;
use dkvs_commands::{BitCommand, Command, HyperLogLog, Reply as OperationReply, StringCommand};
use dkvs_resp::Reply;
use dkvs_transaction::failure::Failure;

use crate::commands::plan::{Plan, answer};
use crate::commands::spec::{Answer, CallContext};

const GET: Command = Command::String(StringCommand::Get);

/// `PFCOUNT key [key …]`
pub(crate) fn pfcount(arguments: &[Bytes]) -> Result<Plan, Failure> {
    Ok(Plan::each(&arguments[1..], &GET, |replies| {
        if let [OperationReply::Bulk(value)] = replies[..] {
            return Ok(Reply::Integer(HyperLogLog::count_of(value)?));
        }
        let mut union = HyperLogLog::default();
        replies.into_iter().try_for_each(|reply| merge(&mut union, reply))?;
        Ok(Reply::Integer(union.count()))
    }))
}

/// `PFMERGE destination [source …]`: the destination is a source too.
pub(crate) fn pfmerge(bundle: &mut WorkingCopy<'_>, words: &[Bytes], _: CallContext) -> Answer {
    let mut union = HyperLogLog::default();
    for key in &words[1..] {
        merge(&mut union, &bundle.run(key, &GET))?;
    }
    answer(&bundle.run(&words[1], &Command::Bits(BitCommand::merge(&union))))
}

/// Adds the reply to a `GET`. A key without a value counts as empty.
fn merge(union: &mut HyperLogLog, reply: &OperationReply) -> Result<(), Failure> {
    if let Reply::Bulk(value) = answer(reply)? {
        union.merge(&value)?;
    }
    Ok(())
}
