//! Parses the commands on values into [plans](Plan): lists of operations on single keys, which `dkvs-commands`
//! implements.

use std::collections::BTreeMap;

use bytes::Bytes;
use dkvs::register::Kind;
use dkvs_commands::{
    BlockingPop, Command, KeyCommand, ParseError, Reply as OperationReply, SeveralKeys, StringCommand,
    integer, integer_argument, is,
};
use dkvs_resp::{Grouping, Reply};
use dkvs_transaction::failure::Failure;
use dkvs_transaction::machine;

use crate::commands::plan::{Distinct, KeyOperation, Plan, answer};

const EXISTS: Command = Command::Key(KeyCommand::Exists);
const YES: OperationReply = OperationReply::Integer(1);

/// Redis's limit on the length of a string.
const REDIS_STRING_LEN_MAX: usize = 512 << 20;

/// Any command whose first argument is its only key.
pub(crate) fn one(arguments: &[Bytes]) -> Result<Plan, Failure> {
    Ok(Plan::one(&arguments[1], Command::parse(&arguments[0], &arguments[2..])?, answer))
}

/// Like [`one`], for a command that draws random elements.
pub(crate) fn random(arguments: &[Bytes]) -> Result<Plan, Failure> {
    let command = Command::parse(&arguments[0], &arguments[2..])?;
    Ok(Plan::one(&arguments[1], command.seeded(machine::random()), answer))
}

/// `SETRANGE key offset value`: a string that is too long even for Redis gets Redis's error, which does not count as a
/// limit of DKVS.
pub(crate) fn setrange(arguments: &[Bytes]) -> Result<Plan, Failure> {
    let plan = one(arguments)?;
    let offset = integer(&arguments[2]).and_then(|offset| usize::try_from(offset).ok()).unwrap_or(usize::MAX);
    if arguments[3].is_empty() || offset.saturating_add(arguments[3].len()) <= REDIS_STRING_LEN_MAX {
        return Ok(plan);
    }
    // Redis checks the kind of the value first.
    Ok(Plan::one(&arguments[1], Command::parse(b"strlen", &[])?, |len| {
        answer(len).and(Err(Failure::fixed("ERR string exceeds maximum allowed size (proto-max-bulk-len)")))
    }))
}

/// A command on collections with several keys. A read fetches the keys one by one, and a change requires them all to be
/// the same key.
pub(crate) fn several(arguments: &[Bytes]) -> Result<Plan, Failure> {
    Ok(match SeveralKeys::parse(&arguments[0], &arguments[1..])? {
        SeveralKeys::Same(key, command) => Plan::one(key, command, answer),
        SeveralKeys::Combined(keys, combination) => Plan::each(keys, &Command::Fetch, move |replies| {
            if let Some(error) = replies.iter().find(|reply| matches!(reply, OperationReply::Error(_))) {
                return answer(error);
            }
            let values = replies
                .into_iter()
                .map(|reply| if let OperationReply::Whole(value) = reply { value.as_ref() } else { None });
            answer(&combination.run(&Vec::from_iter(values)))
        }),
    })
}

/// `LMPOP` and `ZMPOP`: a pop whose reply names the key.
pub(crate) fn mpop(arguments: &[Bytes]) -> Result<Plan, Failure> {
    let Plan { operations, finish } = several(arguments)?;
    let key = operations[0].key.clone();
    let named = move |replies: &[OperationReply]| Ok(with_key(key, finish(replies)?, true));
    Ok(Plan { operations, finish: Box::new(named) })
}

/// `BLPOP` and the other blocking pops in a script or a transaction, where they do not block.
pub(crate) fn blocking_pop(arguments: &[Bytes]) -> Result<Plan, Failure> {
    let pop = BlockingPop::parse(&arguments[0], &arguments[1..])?;
    let key = pop.keys[0].clone();
    if pop.keys.iter().any(|other| *other != key) {
        return Err(ParseError::SeveralKeys(String::from_utf8_lossy(&arguments[0]).to_uppercase()).into());
    }
    let is_nested = pop.count.is_some();
    Ok(Plan::one(&pop.keys[0], pop.pop(), move |popped| Ok(with_key(key, answer(popped)?, is_nested))))
}

/// Adds the key to the reply of a pop. With `is_nested` the elements form an array of their own, as in `LMPOP`.
/// Otherwise they follow the key, as in `BLPOP`.
pub(crate) fn with_key(key: Bytes, popped: Reply, is_nested: bool) -> Reply {
    // A packed reply has very many elements. Only a pop with a count returns that many, so the reply is nested.
    if let Reply::Packed(mut packed) = popped {
        if packed.grouping == Grouping::Pairs {
            packed.grouping = Grouping::NestedPairs;
        }
        return Reply::Array(vec![Reply::Bulk(key), Reply::Packed(packed)]);
    }
    let group = |replies| if is_nested { vec![Reply::Array(replies)] } else { replies };
    let popped = if let Reply::Pairs(pairs) = popped {
        // These pairs are nested in RESP2 too.
        pairs.into_iter().flat_map(|(member, score)| group(vec![member, score])).collect()
    } else if let Reply::Array(elements) = popped {
        elements
    } else {
        Vec::new()
    };
    if popped.is_empty() {
        Reply::NullArray
    } else {
        Reply::Array([vec![Reply::Bulk(key)], group(popped)].concat())
    }
}

/// Refuses a command such as `RENAME` or `BLMOVE` outside a bundle.
pub(crate) fn needs_bundle(arguments: &[Bytes]) -> Result<Plan, Failure> {
    Err(Failure::needs_bundle(&String::from_utf8_lossy(&arguments[0])))
}

/// `MGET key [key …]`: a value that is not a string is nil.
pub(crate) fn mget(arguments: &[Bytes]) -> Result<Plan, Failure> {
    Ok(Plan::each(&arguments[1..], &Command::String(StringCommand::Get), |replies| {
        Ok(Reply::Array(replies.into_iter().map(|reply| answer(reply).unwrap_or(Reply::Null)).collect()))
    }))
}

/// `EXISTS key [key …]` and `TOUCH key [key …]`: a key counts each time that it is named.
pub(crate) fn exists(arguments: &[Bytes]) -> Result<Plan, Failure> {
    Ok(Plan::each(&arguments[1..], &EXISTS, count))
}

/// `DEL key [key …]` and `UNLINK key [key …]`
pub(crate) fn del(arguments: &[Bytes]) -> Result<Plan, Failure> {
    Ok(Plan::each(&Distinct::of(&arguments[1..]).names, &Command::DELETE, count))
}

fn count(replies: Vec<&OperationReply>) -> Result<Reply, Failure> {
    Ok(Reply::count(replies.into_iter().filter(|reply| **reply == YES).count()))
}

/// The keys and values of `MSET`. The last value of a key wins.
pub(crate) fn pairs(arguments: &[Bytes]) -> Result<BTreeMap<Bytes, Bytes>, Failure> {
    let pairs = arguments[1..].chunks_exact(2);
    if !pairs.remainder().is_empty() {
        return Err(Failure::arity(&String::from_utf8_lossy(&arguments[0]).to_lowercase()));
    }
    Ok(pairs.map(|pair| (pair[0].clone(), pair[1].clone())).collect())
}

/// `MSET key value [key value …]`
pub(crate) fn mset(arguments: &[Bytes]) -> Result<Plan, Failure> {
    let operation = |(key, value)| {
        let command = Command::parse(b"set", &[value])?;
        // No key is written if one value is too long.
        if command.is_too_long() {
            return Err(Failure::value_too_long());
        }
        Ok(KeyOperation { key, command, count: 1 })
    };
    let operations = pairs(arguments)?.into_iter().map(operation).collect::<Result<_, _>>()?;
    Ok(Plan {
        operations,
        finish: Box::new(|replies| replies.iter().try_fold(Reply::OK, |_, reply| answer(reply))),
    })
}

/// `MSETNX key value [key value …]`
pub(crate) fn msetnx(arguments: &[Bytes]) -> Result<Plan, Failure> {
    match &Vec::from_iter(pairs(arguments)?)[..] {
        [(key, value)] => Ok(Plan::one(key, Command::String(StringCommand::SetNx(value.clone())), answer)),
        _ => Err(Failure::several_keys("MSETNX takes one key here")),
    }
}

/// `OBJECT ENCODING key`: reports one of Redis's encodings for each kind of value, whatever its size.
pub(crate) fn encoding(arguments: &[Bytes]) -> Result<Plan, Failure> {
    Ok(Plan::one(&arguments[2], Command::Key(KeyCommand::Type), |kind| {
        let OperationReply::Kind(Some(kind)) = kind else { return Ok(Reply::Null) };
        Ok(Reply::text(match *kind {
            Kind::STRING => "raw",
            Kind::STREAM => "stream",
            _ => "listpack",
        }))
    }))
}

/// `OBJECT REFCOUNT key`: no two keys share a value.
pub(crate) fn refcount(arguments: &[Bytes]) -> Result<Plan, Failure> {
    if_any(&arguments[2], Ok(Reply::Integer(1)))
}

/// `OBJECT IDLETIME key`
pub(crate) fn idletime(arguments: &[Bytes]) -> Result<Plan, Failure> {
    if_any(&arguments[2], Err(Failure::unsupported("DKVS does not remember when a key was read")))
}

/// `OBJECT FREQ key`
pub(crate) fn freq(arguments: &[Bytes]) -> Result<Plan, Failure> {
    if_any(
        &arguments[2],
        Err(Failure::unsupported("DKVS does not count how often a key is read. Use dkvs-client top")),
    )
}

/// Replies with `reply`, or nil if the key has no value.
fn if_any(key: &Bytes, reply: Result<Reply, Failure>) -> Result<Plan, Failure> {
    Ok(Plan::one(key, EXISTS, |exists| if *exists == YES { reply } else { Ok(Reply::Null) }))
}

/// `MEMORY USAGE key [SAMPLES count]`: the bytes of the key and its value. The length is known without samples.
pub(crate) fn memory_usage(arguments: &[Bytes]) -> Result<Plan, Failure> {
    let key = &arguments[2];
    for option in arguments[3..].chunks(2) {
        match option {
            [name, count] if is(name, "SAMPLES") => {
                if integer_argument(count)? < 0 {
                    return Err(Failure::SYNTAX);
                }
            }
            _ => return Err(Failure::SYNTAX),
        }
    }
    let key_len = key.len();
    Ok(Plan::one(key, Command::FetchShort(0), move |reply| {
        let len =
            if let OperationReply::Integer(len) = reply { usize::try_from(*len).unwrap_or(0) } else { 0 };
        Ok(if *reply == OperationReply::Whole(None) { Reply::Null } else { Reply::count(key_len + len) })
    }))
}
