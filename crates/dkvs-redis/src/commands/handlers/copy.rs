//! `COPY` of a register: a read, and then a write of the value with its expiry.

use bytes::Bytes;
use dkvs_commands::{Command, Reply as OperationReply, is};
use dkvs_proto::message::refused::RefusalReason;
use dkvs_resp::Reply;
use dkvs_transaction::failure::{Failure, FailureKind};
use dkvs_transaction::keyspace::{Keyspace, RegisterName};

use crate::commands::plan::answer;
use crate::commands::spec::Running;
use crate::commands::tasks::start;
use crate::keyspace::databases;
use crate::session::Caller;

/// `COPY source destination [DB number] [REPLACE]`
pub(super) struct CopyRequest {
    pub(super) from: RegisterName,
    pub(super) to: RegisterName,
    pub(super) replaces: bool,
}

impl CopyRequest {
    pub(super) const BEYOND_BUNDLE: Failure = Failure::of(
        FailureKind::Refused(RefusalReason::Limit),
        "ERR DKVS does not copy a key into or out of the databases 16 to 31: read its value, and write that",
    );

    pub(super) fn parse(db: u8, arguments: &[Bytes]) -> Result<Self, Failure> {
        let [from, mut to] = [1, 2].map(|index| RegisterName { db, key: arguments[index].clone() });
        let mut replaces = false;
        let mut options = arguments[3..].iter();
        while let Some(option) = options.next() {
            if is(option, "REPLACE") {
                replaces = true;
            } else if is(option, "DB") {
                to.db = databases::parse(options.next().ok_or(Failure::SYNTAX)?)?;
            } else {
                return Err(Failure::SYNTAX);
            }
        }
        if from == to {
            return Err(Failure::fixed("ERR source and destination objects are the same"));
        }
        Ok(Self { from, to, replaces })
    }
}

pub(crate) fn copy(caller: &Caller, db: u8, arguments: &[Bytes]) -> Result<Running, Failure> {
    let CopyRequest { from, to, replaces } = CopyRequest::parse(db, arguments)?;
    let front_end = caller.front_end.clone();
    caller.note_register_change();
    start(async move {
        match front_end.databases.await_keyspace(to.db).await? {
            Keyspace::Quorum => return Err(front_end.refuse("COPY")),
            Keyspace::Bundle(_) => return Err(CopyRequest::BEYOND_BUNDLE),
            Keyspace::Registers(_) => {}
        }
        // This check only avoids a useless copy: the write checks again that the destination is free.
        if !replaces
            && front_end.registers.run(to.clone(), Command::FetchShort(0)).await?.0
                != OperationReply::Whole(None)
        {
            return Ok(Reply::Integer(0));
        }
        let (fetched, _charge) = front_end.registers.fetch_for(&from, &to).await?;
        let value @ Some(_) = fetched else { return Ok(Reply::Integer(0)) };
        let write = if replaces { Command::Store { value, ttl_ms: None } } else { Command::Create(value) };
        let created = answer(&front_end.registers.run(to, write).await?.0)?;
        Ok(if replaces { Reply::Integer(1) } else { created })
    })
}
