//! `RENAME` and `RENAMENX` of registers: read, write the new key, delete the old one.
//!
//! The keys may have different owners, so this is not one step. A failure in between leaves both keys, never none.

use bytes::Bytes;
use dkvs_commands::{Command, Reply as StepReply};

use super::start;
use crate::failure::Failure;
use crate::plan::answer;
use crate::protocol::Reply;
use crate::registers::Name;
use crate::session::Keys;
use crate::spec::Running;

/// `RENAME key newkey`
pub(super) fn rename(keys: &Keys, db: u8, arguments: &[Bytes]) -> Result<Running, Failure> {
    let moving = move_value(keys, db, arguments, true);
    start(async { moving.await.map(|_| Reply::OK) })
}

/// `RENAMENX key newkey`
pub(super) fn renamenx(keys: &Keys, db: u8, arguments: &[Bytes]) -> Result<Running, Failure> {
    let moving = move_value(keys, db, arguments, false);
    start(async { moving.await.map(|has_moved| Reply::Integer(has_moved.into())) })
}

/// Returns whether the value has moved.
fn move_value(
    keys: &Keys,
    db: u8,
    arguments: &[Bytes],
    replaces: bool,
) -> impl Future<Output = Result<bool, Failure>> + use<> {
    let [from, to] = [1, 2].map(|place| Name { db, key: arguments[place].clone() });
    let registers = keys.front_end.registers.clone();
    keys.unsettled.add_register();
    async move {
        let (StepReply::Whole(value @ Some(_)), _charge) =
            registers.run(from.clone(), Command::Fetch).await?
        else {
            return Err(Failure::fixed("ERR no such key"));
        };
        if from == to {
            return Ok(false);
        }
        let write = if replaces { Command::Store { value, ttl_ms: None } } else { Command::Create(value) };
        let written = answer(&registers.run(to, write).await?.0)?;
        if !replaces && written == Reply::Integer(0) {
            return Ok(false);
        }
        registers.run(from, Command::DELETE).await.map_err(Failure::after_others)?;
        Ok(true)
    }
}
