//! `COMMAND` and `HELP`: the command table, as clients see it. redis-cli shows `COMMAND DOCS` as typing hints.

use std::iter;

use bytes::Bytes;
use dkvs_commands::{glob, is};
use dkvs_resp::Reply;
use dkvs_transaction::failure::Failure;

use crate::commands::spec::{Answer, Execution, KeyPositions, Spec, with_subcommands};

/// The release that introduced the commands.
const SINCE: &str = "0.1.0";

/// `COMMAND`
pub(crate) fn every(all: &'static [Spec], _: &[Bytes]) -> Answer {
    Ok(Reply::Array(all.iter().map(describe).collect()))
}

/// `COMMAND COUNT`
pub(crate) fn count(all: &'static [Spec], _: &[Bytes]) -> Answer {
    Ok(Reply::count(all.len()))
}

/// `COMMAND LIST [FILTERBY (PATTERN pattern | MODULE name)]` includes subcommands. DKVS has no modules.
pub(crate) fn list(all: &'static [Spec], arguments: &[Bytes]) -> Answer {
    let pattern = match &arguments[2..] {
        [] => Some(Bytes::from_static(b"*")),
        [filter, by, value] if is(filter, "FILTERBY") => match () {
            () if is(by, "PATTERN") => Some(value.to_ascii_lowercase().into()),
            () if is(by, "MODULE") => None,
            () if is(by, "ACLCAT") => {
                return Err(Failure::unsupported(
                    "commands have no ACL categories in DKVS: filter by PATTERN, or read the flags in COMMAND INFO",
                ));
            }
            () => return Err(Failure::SYNTAX),
        },
        _ => return Err(Failure::SYNTAX),
    };
    let names = with_subcommands(all);
    let is_wanted =
        |name: &&str| pattern.as_ref().is_some_and(|pattern| glob::matches(pattern, name.as_bytes()));
    Ok(Reply::Array(names.map(|command| command.name).filter(is_wanted).map(Reply::text).collect()))
}

/// `COMMAND INFO [name …]`
pub(crate) fn info(all: &'static [Spec], arguments: &[Bytes]) -> Answer {
    if arguments.len() == 2 {
        return every(all, arguments);
    }
    let describe = |name: &Bytes| find(all, name).map_or(Reply::Null, describe);
    Ok(Reply::Array(arguments[2..].iter().map(describe).collect()))
}

/// `COMMAND GETKEYS command [argument …]`
pub(crate) fn getkeys(all: &'static [Spec], arguments: &[Bytes]) -> Answer {
    let command = &arguments[2..];
    let spec = find(all, &command[0]).and_then(|spec| match command.get(1) {
        Some(name) if !spec.subcommands.is_empty() => find(all, &[&command[0][..], name].join(&b'|')),
        _ => Some(spec),
    });
    let spec = spec.ok_or(Failure::fixed("ERR Invalid command specified"))?;
    if spec.keys.first == 0 && !spec.flags.has_movable_keys() {
        return Err(Failure::fixed("ERR The command has no key arguments"));
    }
    if !spec.takes(command.len()) {
        return Err(Failure::fixed("ERR Invalid number of arguments specified for command"));
    }
    let movable = match spec.movable_keys(command) {
        Some(keys) => keys,
        None if matches!(spec.run, Execution::Script) => &[],
        None => return Err(Failure::fixed("ERR Invalid arguments specified for command")),
    };
    Ok(Reply::Array(spec.keys.of(command).chain(movable).cloned().map(Reply::Bulk).collect()))
}

/// `CLIENT HELP`, `CONFIG HELP` and the like
pub(crate) fn help(all: &'static [Spec], arguments: &[Bytes]) -> Answer {
    let command = find(all, &arguments[0]).ok_or(Failure::SYNTAX)?;
    let name = command.name.to_uppercase();
    let head = format!("{name} <subcommand> [<arg> [value] [opt] ...]. Subcommands are:");
    let subcommand = |spec: &Spec| spec.name.rsplit('|').next().unwrap_or_default().to_uppercase();
    let lines = iter::once(head).chain(command.subcommands.iter().map(subcommand));
    Ok(Reply::Array(lines.map(|line| Reply::Status(line.into())).collect()))
}

/// Finds a command, or a subcommand by its whole name, such as `config|get`.
fn find(all: &'static [Spec], name: &[u8]) -> Option<&'static Spec> {
    with_subcommands(all).find(|spec| is(name, spec.name))
}

/// A command's entry in `COMMAND`, with the ten fields of Redis 7.
fn describe(command: &Spec) -> Reply {
    let Spec { name, arity, flags, subcommands, .. } = command;
    // Clients route a shard channel like a key, so Redis gives its position here, though `GETKEYS` leaves it out.
    let keys = match *name {
        "spublish" => KeyPositions { first: 1, last: 1, step: 1 },
        "ssubscribe" | "sunsubscribe" => KeyPositions { first: 1, last: -1, step: 1 },
        _ => command.keys,
    };
    let flags = flags.names.iter().map(|flag| Reply::Status((*flag).into())).collect();
    Reply::Array(vec![
        Reply::text(*name),
        Reply::Integer((*arity).into()),
        Reply::Set(flags),
        Reply::count(keys.first),
        Reply::Integer(i64::try_from(keys.last).unwrap_or(0)),
        Reply::count(keys.step),
        Reply::Set(Vec::new()),
        Reply::Array(Vec::new()),
        Reply::Array(Vec::new()),
        Reply::Array(subcommands.iter().map(describe).collect()),
    ])
}

/// `COMMAND DOCS [name …]`
pub(crate) fn docs(all: &'static [Spec], arguments: &[Bytes]) -> Answer {
    let names = &arguments[2..];
    let described = if names.is_empty() {
        all.iter().collect::<Vec<_>>()
    } else {
        with_subcommands(all).filter(|spec| names.iter().any(|name| is(name, spec.name))).collect()
    };
    Ok(Reply::Map(described.into_iter().map(|spec| document(all, spec)).collect()))
}

fn document(all: &'static [Spec], spec: &'static Spec) -> (Reply, Reply) {
    let command = spec.name.split('|').next().and_then(|name| find(all, name.as_bytes()));
    let group = command.map_or("", |command| command.group);
    let text = |name: &str, value: &str| (Reply::text(name), Reply::text(value));
    let mut fields = vec![text("summary", spec.help), text("since", SINCE), text("group", group)];
    let arguments: Vec<Reply> = split(spec.usage)
        .map(|(name, is_optional)| {
            let mut fields = vec![text("name", name), text("type", "string"), text("display_text", name)];
            if is_optional {
                fields.push((Reply::text("flags"), Reply::Set(vec![Reply::Status("optional".into())])));
            }
            Reply::Map(fields)
        })
        .collect();
    if !arguments.is_empty() {
        fields.push((Reply::text("arguments"), Reply::Array(arguments)));
    }
    if !spec.subcommands.is_empty() {
        let subcommands = spec.subcommands.iter().map(|spec| document(all, spec)).collect();
        fields.push((Reply::text("subcommands"), Reply::Map(subcommands)));
    }
    (Reply::text(spec.name), Reply::Map(fields))
}

/// Splits a usage text, such as `key [COUNT n]`, at the spaces outside brackets. Yields each argument and whether it is
/// optional.
fn split(arguments: &'static str) -> impl Iterator<Item = (&'static str, bool)> {
    let mut rest = arguments;
    iter::from_fn(move || {
        rest = rest.trim_start();
        let mut depth = 0;
        let is_end = |c: char| {
            depth += i32::from(c == '[') - i32::from(c == ']');
            depth == 0 && c == ' '
        };
        let (argument, after) = rest.split_at(rest.find(is_end).unwrap_or(rest.len()));
        rest = after;
        let inside = argument.strip_prefix('[').and_then(|inside| inside.strip_suffix(']'));
        if argument.is_empty() {
            return None;
        }
        Some((inside.unwrap_or(argument), inside.is_some()))
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn arguments_are_split_outside_brackets() {
        let split: Vec<_> = split("a b [C d|E] [f [G h]]").collect();
        assert_eq!(split, [("a", false), ("b", false), ("C d|E", true), ("f [G h]", true)]);
        assert_eq!(super::split("").count(), 0);
    }
}
