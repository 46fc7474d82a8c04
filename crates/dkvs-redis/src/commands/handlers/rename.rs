//! `RENAME` and `RENAMENX` of registers: read, write the new key, delete the old one.
//!
//! The keys may have different owners, so this is not one step. A failure in between leaves both keys, never none. The
//! old key is deleted only if it is unchanged, so a write in between is not lost.

use bytes::Bytes;
use dkvs::register::RegisterError;
use dkvs_commands::Command;
use dkvs_resp::Reply;

use crate::commands::plan::answer;
use crate::commands::spec::Running;
use crate::commands::tasks::start;
use crate::failure::Failure;
use crate::requests::RegisterName;
use crate::session::Caller;

const NO_KEY: Failure = Failure::fixed("ERR no such key");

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
    let registers = caller.front_end.registers.clone();
    let cluster = caller.front_end.cluster.clone();
    caller.note_register_change();
    async move {
        let (fetched, _charge) = registers.fetch_for(&from, &to).await?;
        let value @ Some(_) = fetched.value else { return Err(NO_KEY) };
        if from == to {
            return Ok(false);
        }
        let write = if replaces { Command::Store { value, ttl_ms: None } } else { Command::Create(value) };
        let (written, _) = registers.run_directly(&to, &write).await?;
        // `Store` counts the old values, and `Create` the new ones.
        let was_free = (answer(&written.result)? == Reply::Integer(0)) == replaces;
        if !replaces && !was_free {
            return Ok(false);
        }
        let failed = |error: RegisterError| Failure::other(error).after_others();
        match from.register(&cluster, None).delete().if_version(fetched.version).await {
            // Another client has taken the value, so only one of the two may succeed.
            Err(RegisterError::Conflict { version: None }) if was_free => {
                match to.register(&cluster, None).delete().if_version(written.version).await {
                    Ok(_) | Err(RegisterError::Conflict { .. }) => Err(NO_KEY),
                    Err(error) => Err(failed(error)),
                }
            }
            Ok(_) | Err(RegisterError::Conflict { .. }) => Ok(true),
            Err(error) => Err(failed(error)),
        }
    }
}
