//! `SLOWLOG`: reads and resets the front end's [slow log](crate::slow_log).

use bytes::Bytes;
use dkvs_commands::{ParseError, integer};
use dkvs_resp::Reply;
use dkvs_transaction::failure::Failure;

use crate::commands::spec::Answer;
use crate::session::Session;
use crate::slow_log::SlowEntry;

const COUNT_DEFAULT: usize = 10;

/// `SLOWLOG GET [count]`: -1 means all entries.
pub(crate) fn get(session: &mut Session, arguments: &[Bytes]) -> Answer {
    let count = match &arguments[2..] {
        [] => COUNT_DEFAULT,
        [count] => match integer(count) {
            Some(count @ -1..) => usize::try_from(count).unwrap_or(usize::MAX),
            Some(_) | None => return Err(Failure::fixed("ERR count should be greater than or equal to -1")),
        },
        _ => return Err(ParseError::subcommand("SLOWLOG", &arguments[1]).into()),
    };
    let entries = session.front_end().slow_log.latest(count);
    Ok(Reply::Array(entries.iter().map(|entry| describe(entry)).collect()))
}

/// `SLOWLOG LEN`
pub(crate) fn len(session: &mut Session, _: &[Bytes]) -> Answer {
    Ok(Reply::count(session.front_end().slow_log.len()))
}

/// `SLOWLOG RESET`
pub(crate) fn reset(session: &mut Session, _: &[Bytes]) -> Answer {
    session.front_end().slow_log.clear();
    Ok(Reply::OK)
}

fn describe(SlowEntry { id, command, .. }: &SlowEntry) -> Reply {
    let number = |number: u64| Reply::Integer(i64::try_from(number).unwrap_or(i64::MAX));
    Reply::Array(vec![
        Reply::Integer(*id),
        number(command.time_ms / 1_000),
        number(command.duration_us),
        Reply::Array(command.words.iter().cloned().map(Reply::Bulk).collect()),
        Reply::text(command.client.clone()),
        Reply::Bulk(command.client_name.clone()),
    ])
}
