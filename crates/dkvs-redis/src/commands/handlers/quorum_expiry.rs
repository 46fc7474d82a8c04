//! Commands that change the expiry of a quorum key.
//!
//! A change reads the values and rewrites them with the read's context and their original timestamps. So a session that
//! is refreshed while its user logs out stays deleted, and an old value never replaces a concurrent write.

use std::time::Duration;

use bytes::Bytes;
use dkvs::EXPIRES_MAX;
use dkvs_commands::{Command, CommandError, KeyCommand, Lifetime, StringCommand, Time, Unit};
use dkvs_resp::Reply;
use dkvs_transaction::failure::Failure;
use dkvs_transaction::machine::time;

use crate::commands::spec::Running;
use crate::keyspace::quorum::{Returns, UpdateAction, plain, shown};
use crate::requests::Expiry;
use crate::session::Caller;

/// `EXPIRE`, `PEXPIRE`, `EXPIREAT` and `PEXPIREAT`, each with `key time [NX | XX | GT | LT]`
pub(crate) fn expire(caller: &Caller, arguments: &[Bytes]) -> Result<Running, Failure> {
    let Command::Key(KeyCommand::Expire(time, conditions)) = Command::parse(&arguments[0], &arguments[2..])?
    else {
        unreachable!("the table has this handler only for EXPIRE and its kin");
    };
    let action = action(time, caller.passed())?;
    let time = time.at(caller.now())?.min(i64::try_from(EXPIRES_MAX).unwrap_or(i64::MAX));
    count_update(
        caller,
        &arguments[1],
        move |end| if conditions.allow(end, time) { action } else { UpdateAction::Keep },
    )
}

/// `PERSIST key`
pub(crate) fn persist(caller: &Caller, arguments: &[Bytes]) -> Result<Running, Failure> {
    count_update(caller, &arguments[1], remove_end)
}

/// `GETEX key [EX seconds | PX milliseconds | EXAT time | PXAT time | PERSIST]`
pub(crate) fn getex(caller: &Caller, arguments: &[Bytes]) -> Result<Running, Failure> {
    let Command::String(StringCommand::GetEx(lifetime)) = Command::parse(b"getex", &arguments[2..])? else {
        unreachable!("GETEX is parsed as itself");
    };
    let action = lifetime.and_then(|lifetime| match lifetime {
        Lifetime::Keep => Ok(UpdateAction::Keep),
        Lifetime::Forever => Ok(UpdateAction::Expire(None)),
        Lifetime::Until(time) => action(time, caller.passed()),
    });
    let updated = caller.update(arguments[1].clone(), Returns::Value, move |end| match action {
        Ok(UpdateAction::Expire(None)) => remove_end(end),
        action => action.unwrap_or(UpdateAction::Keep),
    });
    Ok(Box::pin(async move {
        let updated = updated.await?;
        let Some((value, _)) = updated.found.as_ref().map(|got| plain(got)).transpose()?.and_then(shown)
        else {
            return Ok(Reply::Null);
        };
        // Like Redis, report an invalid time only if there is a value.
        Ok(action.map(|_| Reply::Bulk(value.clone()))?)
    }))
}

/// The expiry that a command asks for. `None` if it has passed. A duration stays relative, so that it counts from
/// the write.
pub(crate) fn expiry(asked: Time, now: i64) -> Result<Option<Expiry>, CommandError> {
    let time = asked.at(now)?;
    if time <= now {
        return Ok(None);
    }
    let number = asked.number.unsigned_abs();
    Ok(Some(match asked.unit {
        Unit::Seconds => Expiry::After(Duration::from_secs(number)),
        Unit::Milliseconds => Expiry::After(Duration::from_millis(number)),
        Unit::UnixSeconds | Unit::UnixMilliseconds => Expiry::At(time::wall(time)),
    }))
}

/// Replies 1 if the value was changed, and otherwise 0.
fn count_update(
    caller: &Caller,
    key: &Bytes,
    decide: impl Fn(Option<i64>) -> UpdateAction + Send + 'static,
) -> Result<Running, Failure> {
    let updated = caller.update(key.clone(), Returns::Count, decide);
    Ok(Box::pin(async move { Ok(Reply::Integer(updated.await?.acked.is_some().into())) }))
}

fn action(time: Time, now: i64) -> Result<UpdateAction, CommandError> {
    Ok(expiry(time, now)?.map_or(UpdateAction::ExpireNow, |expiry| UpdateAction::Expire(Some(expiry))))
}

/// Removes the value's expiry, `end`. A value without one needs no write.
fn remove_end(end: Option<i64>) -> UpdateAction {
    end.map_or(UpdateAction::Keep, |_| UpdateAction::Expire(None))
}
