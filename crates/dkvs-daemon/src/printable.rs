//! Escapes control characters in error messages, so that an argument can neither move the cursor nor forge a line.

use clap::error::{ContextKind, ContextValue};

/// Writes control characters as `\r`, `\n` or `\u{1b}`.
pub(crate) fn one_line(text: &str) -> String {
    let mut line = String::with_capacity(text.len());
    for c in text.chars() {
        if c.is_control() {
            line.extend(c.escape_debug());
        } else {
            line.push(c);
        }
    }
    line
}

/// Escapes the arguments that an error of clap quotes.
pub(crate) fn escape_arguments(mut error: clap::Error) -> clap::Error {
    for kind in [ContextKind::InvalidArg, ContextKind::InvalidValue, ContextKind::InvalidSubcommand] {
        if let Some(ContextValue::String(argument)) = error.get(kind)
            && argument.contains(char::is_control)
        {
            let escaped = one_line(argument);
            error.insert(kind, ContextValue::String(escaped));
            // A tip would repeat the argument.
            error.remove(ContextKind::Suggested);
        }
    }
    error
}
