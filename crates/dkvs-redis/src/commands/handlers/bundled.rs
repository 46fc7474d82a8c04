//! The commands that work differently in a bundle, where one step reaches all keys. All others run as they do on
//! registers.

use bytes::Bytes;
use dkvs::register::Value;
use dkvs_commands::transaction::{SortAcross, WorkingCopy};
use dkvs_commands::{BlockingPop, Command, CommandError, Event, StringCommand, glob, is};
use dkvs_resp::Reply;
use dkvs_transaction::failure::{Failure, FailureKind};
use dkvs_transaction::procedure_limits::SHORT_STEP_KEYS_MAX;

use super::flush::check_flush;
use super::listing::{ScanRequest, too_many_keys};
use super::values::{pairs, with_key};
use crate::commands::plan::answer;
use crate::commands::spec::{Answer, CallContext};

/// `BLPOP` and the other blocking pops in a script or a transaction, where they do not block.
pub(crate) fn pop_at_once(bundle: &mut WorkingCopy<'_>, words: &[Bytes], _: CallContext) -> Answer {
    let pop = BlockingPop::parse(&words[0], &words[1..])?;
    for key in &pop.keys {
        if bundle.has(key)? {
            let popped = answer(&bundle.run_pop(&pop, key)?)?;
            return Ok(if pop.is_move() {
                popped
            } else {
                with_key(key.clone(), popped, pop.count.is_some())
            });
        }
    }
    Ok(if pop.is_move() { Reply::Null } else { Reply::NullArray })
}

/// The moves, pops and combinations of collections that have several keys.
pub(crate) fn across(bundle: &mut WorkingCopy<'_>, words: &[Bytes], _: CallContext) -> Answer {
    match bundle.run_across(&words[0], &words[1..])? {
        (popped, Some(key)) => Ok(with_key(key.clone(), answer(&popped)?, true)),
        (reply, None) => answer(&reply),
    }
}

pub(crate) fn sort(bundle: &mut WorkingCopy<'_>, words: &[Bytes], context: CallContext) -> Answer {
    let name = if is(&words[0], "SORT") { "sort" } else { "sort_ro" };
    match SortAcross::parse(name, &words[1], &words[2..])? {
        // The command table allows `SORT` for the read role, so `STORE` needs its own check.
        Some(sort) if sort.writes() && !context.may_write => Err(Failure::forbidden("sort|store")),
        Some(sort) => answer(&sort.run(bundle)?),
        None => answer(&bundle.run(&words[1], &Command::parse(&words[0], &words[2..])?)),
    }
}

pub(crate) fn rename(bundle: &mut WorkingCopy<'_>, words: &[Bytes], _: CallContext) -> Answer {
    let replaces = is(&words[0], "RENAME");
    let is_taken = bundle.has(&words[2])?;
    if !bundle.has(&words[1])? {
        return Err(CommandError::NoKey.into());
    }
    if words[1] != words[2] && (replaces || !is_taken) {
        bundle.rename(&words[1], &words[2])?;
    }
    Ok(if replaces { Reply::OK } else { Reply::Integer((!is_taken).into()) })
}

pub(crate) fn msetnx(bundle: &mut WorkingCopy<'_>, words: &[Bytes], _: CallContext) -> Answer {
    let pairs = pairs(words)?;
    for key in pairs.keys() {
        if bundle.has(key)? {
            return Ok(Reply::Integer(0));
        }
    }
    for (key, value) in pairs {
        answer(&bundle.run(&key, &Command::String(StringCommand::SetNx(value))))?;
    }
    Ok(Reply::Integer(1))
}

/// `BITOP AND|OR|XOR|NOT destination key [key …]`: shorter strings are padded with zeros.
pub(crate) fn bitop(bundle: &mut WorkingCopy<'_>, words: &[Bytes], _: CallContext) -> Answer {
    let (start, combine): (u8, fn(u8, u8) -> u8) = match &words[1].to_ascii_uppercase()[..] {
        b"AND" => (u8::MAX, |a, b| a & b),
        b"OR" => (0, |a, b| a | b),
        b"XOR" => (0, |a, b| a ^ b),
        b"NOT" if words.len() == 4 => (0, |_, b| !b),
        b"NOT" => return Err(Failure::fixed("ERR BITOP NOT must be called with a single source key.")),
        _ => return Err(Failure::SYNTAX),
    };
    let keys = &words[3..];
    let mut result = Vec::new();
    for (index, key) in keys.iter().enumerate() {
        let found = answer(&bundle.run(key, &Command::String(StringCommand::Get)))?;
        let source = if let Reply::Bulk(bytes) = found { bytes } else { Bytes::new() };
        // Before the first source, the result is the operator's identity. Beyond the end of a source, it is 0.
        let beyond_earlier_sources = if index == 0 { start } else { 0 };
        result.resize(result.len().max(source.len()), beyond_earlier_sources);
        if result.len() * keys.len() > bundle.procedure_limits.bitop_len_max {
            return Err(CommandError::ReadTooLarge.into());
        }
        for (byte, other) in result.iter_mut().zip(source.into_iter().chain(std::iter::repeat(0))) {
            *byte = combine(*byte, other);
        }
    }
    let len = result.len();
    let value = if len == 0 { None } else { Some(Value::string(result)) };
    bundle.store(&words[2], value, Event::SET)?;
    Ok(Reply::count(len))
}

pub(crate) fn scan(bundle: &mut WorkingCopy<'_>, words: &[Bytes], _: CallContext) -> Answer {
    let request = ScanRequest::parse(words)?;
    let mut found = Vec::new();
    let next = bundle.scan(request.cursor, request.count.min(SHORT_STEP_KEYS_MAX), |key, kind| {
        if request.matches(key) && request.kind.as_ref().is_none_or(|name| is(name, kind.name())) {
            found.push(Reply::Bulk(Bytes::copy_from_slice(key)));
        }
        true
    })?;
    Ok(Reply::Array(vec![Reply::text(next.to_string()), Reply::Array(found)]))
}

pub(crate) fn keys(bundle: &mut WorkingCopy<'_>, words: &[Bytes], _: CallContext) -> Answer {
    let pattern = &words[1];
    if glob::is_plain(pattern) {
        return Ok(Reply::Array(if bundle.has(pattern)? {
            vec![Reply::Bulk(pattern.clone())]
        } else {
            Vec::new()
        }));
    }
    let count_max = bundle.procedure_limits.listed_keys_max;
    let mut found = Vec::new();
    bundle.scan(0, usize::MAX, |key, _| {
        if glob::matches(pattern, key) {
            found.push(Reply::Bulk(Bytes::copy_from_slice(key)));
        }
        found.len() <= count_max
    })?;
    if found.len() <= count_max {
        Ok(Reply::Array(found))
    } else {
        // This kind of failure lets the command run again as a long step, which may list more keys.
        Err(Failure::new(FailureKind::Oversized, too_many_keys(count_max).text().to_owned()))
    }
}

pub(crate) fn randomkey(bundle: &mut WorkingCopy<'_>, _: &[Bytes], context: CallContext) -> Answer {
    Ok(bundle.random_key(context.seed)?.map_or(Reply::Null, Reply::Bulk))
}

pub(crate) fn dbsize(bundle: &mut WorkingCopy<'_>, _: &[Bytes], _: CallContext) -> Answer {
    Ok(Reply::Integer(bundle.count()?.cast_signed()))
}

pub(crate) fn flushdb(bundle: &mut WorkingCopy<'_>, words: &[Bytes], context: CallContext) -> Answer {
    check_flush(context.flush_right, words)?;
    bundle.flush();
    Ok(Reply::OK)
}
