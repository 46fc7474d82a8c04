//! `RENAME` and `RENAMENX` of registers. The client library moves the value.
//!
//! The keys may have different owners, so a rename is not atomic. A failure halfway leaves both keys, never neither,
//! and its error begins with `UNKNOWN`.

use bytes::Bytes;
use dkvs_resp::Reply;
use dkvs_transaction::failure::{Failure, FailureKind};
use dkvs_transaction::keyspace::RegisterName;
use dkvs_transaction::reply_budget;

use crate::commands::spec::Running;
use crate::commands::tasks::start;
use crate::keyspace::atomic::rename::{self, Renamed};
use crate::session::Caller;

const NO_KEY: Failure = Failure::fixed("ERR no such key");
const OUTPACED: Failure = Failure::of(
    FailureKind::Conflict,
    "TRYAGAIN nothing was renamed: the key changes faster than it can be copied",
);
const ONLY_COPIED: Failure = Failure::of(
    FailureKind::Unknown,
    "UNKNOWN the new key has got a copy, but the old key has changed since, and this command has not deleted it",
);

/// `RENAME key newkey`
pub(crate) fn rename(caller: &Caller, db: u8, arguments: &[Bytes]) -> Result<Running, Failure> {
    let moving = move_value(caller, db, arguments, true);
    start(async { moving.await.map(|_| Reply::OK) })
}

/// `RENAMENX key newkey`
pub(crate) fn renamenx(caller: &Caller, db: u8, arguments: &[Bytes]) -> Result<Running, Failure> {
    let moving = move_value(caller, db, arguments, false);
    start(async { moving.await.map(|has_moved| Reply::Integer(has_moved.into())) })
}

/// Returns whether the value has moved.
fn move_value(
    caller: &Caller,
    db: u8,
    arguments: &[Bytes],
    replaces: bool,
) -> impl Future<Output = Result<bool, Failure>> + use<> {
    let [from, to] = [1, 2].map(|index| RegisterName { db, key: arguments[index].clone() });
    let front_end = caller.front_end.clone();
    caller.note_register_change();
    async move {
        reply_budget::admit(&front_end.budget).await?;
        let value = from.register(front_end.cluster.driver(), None).open().await?.slot.value.ok_or(NO_KEY)?;
        if from == to {
            return Ok(false);
        }
        let _charge = reply_budget::charge(&front_end.budget, value.bytes.len());
        let permit = front_end.backpressure.admit_write(value.bytes.len()).await;
        let timeout = permit.as_ref().map(|permit| permit.timeout);
        let [source, target] = [from, to].map(|name| front_end.cluster.driver().register_named(&name, timeout));
        match rename::rename(&source, &value, &target, replaces).await? {
            Renamed::Moved => Ok(true),
            Renamed::TargetTaken => Ok(false),
            Renamed::NoValue => Err(NO_KEY),
            Renamed::Outpaced => Err(OUTPACED),
            Renamed::OnlyCopied => Err(ONLY_COPIED),
            Renamed::Interrupted(error) => Err(Failure::from(error).after_others()),
        }
    }
}
