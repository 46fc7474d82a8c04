//! Looks up a request's command and checks its arity.

use bytes::Bytes;
use dkvs_transaction::failure::Failure;

use super::table::find;
use crate::commands::spec::Spec;

/// Finds a command, and checks the number of its arguments.
pub(crate) fn checked(arguments: &[Bytes]) -> Result<&'static Spec, (Option<&'static Spec>, Failure)> {
    let Some(mut spec) = find(&arguments[0]) else { return Err((None, unknown(arguments))) };
    if let ([_, name, ..], false) = (arguments, spec.subcommands.is_empty()) {
        let is_it = |spec: &&Spec| {
            let found = spec.name.split_once('|').map_or("", |(_, name)| name);
            name.eq_ignore_ascii_case(found.as_bytes())
        };
        spec = spec.subcommands.iter().find(is_it).ok_or_else(|| {
            let name = shown(name, QUOTED_LEN_MAX);
            let command = spec.name.to_uppercase();
            (None, Failure::other(format_args!("unknown subcommand '{name}'. Try {command} HELP.")))
        })?;
    }
    if spec.takes(arguments.len()) { Ok(spec) } else { Err((Some(spec), Failure::arity(spec.name))) }
}

/// The error for an unknown command quotes its arguments up to this length, as in Redis.
const QUOTED_LEN_MAX: usize = 128;

fn unknown(arguments: &[Bytes]) -> Failure {
    let mut quoted = String::new();
    for argument in &arguments[1..] {
        if quoted.len() >= QUOTED_LEN_MAX {
            break;
        }
        quoted += &format!("'{}' ", shown(argument, QUOTED_LEN_MAX - quoted.len()));
    }
    let name = shown(&arguments[0], QUOTED_LEN_MAX);
    Failure::other(format_args!("unknown command '{name}', with args beginning with: {quoted}"))
}

/// The start of an argument. Like Redis, it stops at a NUL byte.
fn shown(argument: &[u8], len_max: usize) -> String {
    let text = argument.split(|byte| *byte == 0).next().unwrap_or_default();
    String::from_utf8_lossy(&text[..text.len().min(len_max)]).into_owned()
}
