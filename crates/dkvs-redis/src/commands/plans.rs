//! The [plans](Plan) of commands on values. `dkvs-commands` knows what each step does.

use std::collections::HashMap;

use bytes::Bytes;
use dkvs_commands::{Command, CommandError, KeyCommand, Reply as StepReply, StringCommand, integer, is};

use crate::failure::Failure;
use crate::plan::{Distinct, Plan, Step, answer};
use crate::protocol::Reply;

const EXISTS: Command = Command::Key(KeyCommand::Exists);
const YES: StepReply = StepReply::Integer(1);

/// Any command whose first argument is its only key.
pub(super) fn one(arguments: &[Bytes]) -> Result<Plan, Failure> {
    Ok(Plan::one(&arguments[1], Command::parse(&arguments[0], &arguments[2..])?, answer))
}

/// `MGET key [key …]`: a value that is no string is nil.
pub(super) fn mget(arguments: &[Bytes]) -> Result<Plan, Failure> {
    Ok(Plan::each(&arguments[1..], &Command::String(StringCommand::Get), |replies| {
        Ok(Reply::Array(replies.into_iter().map(|reply| answer(reply).unwrap_or(Reply::Null)).collect()))
    }))
}

/// `EXISTS key [key …]` and `TOUCH key [key …]`: a key counts each time that it is named.
pub(super) fn exists(arguments: &[Bytes]) -> Result<Plan, Failure> {
    Ok(Plan::each(&arguments[1..], &EXISTS, count))
}

/// `DEL key [key …]` and `UNLINK key [key …]`
pub(super) fn del(arguments: &[Bytes]) -> Result<Plan, Failure> {
    Ok(Plan::each(&Distinct::of(&arguments[1..]).names, &Command::DELETE, count))
}

fn count(replies: Vec<&StepReply>) -> Result<Reply, Failure> {
    Ok(Reply::count(replies.into_iter().filter(|reply| **reply == YES).count()))
}

/// The keys and values of `MSET`. The last value of a key wins.
pub(super) fn pairs(arguments: &[Bytes]) -> Result<HashMap<Bytes, Bytes>, Failure> {
    let pairs = arguments[1..].chunks_exact(2);
    if !pairs.remainder().is_empty() {
        return Err(Failure::arity(&String::from_utf8_lossy(&arguments[0]).to_lowercase()));
    }
    Ok(pairs.map(|pair| (pair[0].clone(), pair[1].clone())).collect())
}

/// `MSET key value [key value …]`
pub(super) fn mset(arguments: &[Bytes]) -> Result<Plan, Failure> {
    let step = |(key, value)| {
        let command = Command::parse(b"set", &[value])?;
        // No key is written if one value is too long.
        if command.is_too_long() {
            return Err(Failure::from(CommandError::TooLong));
        }
        Ok(Step { key, command, count: 1 })
    };
    let steps = pairs(arguments)?.into_iter().map(step).collect::<Result<_, _>>()?;
    Ok(Plan {
        steps,
        finish: Box::new(|replies| replies.iter().try_fold(Reply::OK, |_, reply| answer(reply))),
    })
}

/// `MSETNX key value [key value …]`
pub(super) fn msetnx(arguments: &[Bytes]) -> Result<Plan, Failure> {
    match &Vec::from_iter(pairs(arguments)?)[..] {
        [(key, value)] => Ok(Plan::one(key, Command::String(StringCommand::SetNx(value.clone())), answer)),
        _ => {
            Err(Failure::fixed("ERR MSETNX takes one key here: DKVS cannot change several keys in one step"))
        }
    }
}

/// `OBJECT ENCODING key`: values are kept as they come.
pub(super) fn encoding(arguments: &[Bytes]) -> Result<Plan, Failure> {
    if_any(&arguments[2], Ok(Reply::text("raw")))
}

/// `OBJECT REFCOUNT key`: no two keys share a value.
pub(super) fn refcount(arguments: &[Bytes]) -> Result<Plan, Failure> {
    if_any(&arguments[2], Ok(Reply::Integer(1)))
}

/// `OBJECT IDLETIME key`
pub(super) fn idletime(arguments: &[Bytes]) -> Result<Plan, Failure> {
    if_any(&arguments[2], Err(Failure::fixed("ERR DKVS does not remember when a key was read")))
}

/// `OBJECT FREQ key`
pub(super) fn freq(arguments: &[Bytes]) -> Result<Plan, Failure> {
    if_any(&arguments[2], Err(Failure::fixed("ERR DKVS does not count how often a key is read")))
}

/// Replies with `reply`, or nil if the key has no value.
fn if_any(key: &Bytes, reply: Result<Reply, Failure>) -> Result<Plan, Failure> {
    Ok(Plan::one(key, EXISTS, |exists| if *exists == YES { reply } else { Ok(Reply::Null) }))
}

/// `MEMORY USAGE key [SAMPLES count]`: the bytes of the key and its value. Strings have no parts to sample.
pub(super) fn memory_usage(arguments: &[Bytes]) -> Result<Plan, Failure> {
    let key = &arguments[2];
    for option in arguments[3..].chunks(2) {
        match option {
            [name, count] if is(name, "SAMPLES") => {
                if integer(count).ok_or(Failure::NO_INTEGER)? < 0 {
                    return Err(Failure::SYNTAX);
                }
            }
            _ => return Err(Failure::SYNTAX),
        }
    }
    let key_len = key.len();
    Ok(Plan::one(key, Command::FetchShort(0), move |reply| {
        let len = if let StepReply::Integer(len) = reply { usize::try_from(*len).unwrap_or(0) } else { 0 };
        Ok(if *reply == StepReply::Whole(None) { Reply::Null } else { Reply::count(key_len + len) })
    }))
}
