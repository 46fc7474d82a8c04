//! `COPY`, which works within one bundle.

use bytes::Bytes;
use dkvs_commands::is;
use dkvs_commands::transaction::WorkingCopy;
use dkvs_proto::message::refused::RefusalReason;
use dkvs_resp::Reply;
use dkvs_transaction::failure::{Failure, FailureKind};

use crate::commands::spec::{Answer, CallContext};
use crate::keyspace::databases;

const BEYOND_BUNDLE: Failure = Failure::of(
    FailureKind::Refused(RefusalReason::SeveralKeys),
    "ERR DKVS does not copy a key to another database: leave out DB, or read the value and write it there",
);

/// `COPY source destination [DB number] [REPLACE]`
pub(crate) fn copy(bundle: &mut WorkingCopy<'_>, words: &[Bytes], context: CallContext) -> Answer {
    let mut db = context.db;
    let mut replaces = false;
    let mut options = words[3..].iter();
    while let Some(option) = options.next() {
        if is(option, "REPLACE") {
            replaces = true;
        } else if is(option, "DB") {
            db = databases::parse(options.next().ok_or(Failure::SYNTAX)?)?;
        } else {
            return Err(Failure::SYNTAX);
        }
    }
    if db != context.db {
        return Err(BEYOND_BUNDLE);
    }
    let [from, to] = [&words[1], &words[2]];
    if from == to {
        return Err(Failure::fixed("ERR source and destination objects are the same"));
    }
    let copies = (!bundle.has(to)? || replaces) && bundle.has(from)?;
    if copies {
        bundle.copy(from, to)?;
    }
    Ok(Reply::Integer(copies.into()))
}
