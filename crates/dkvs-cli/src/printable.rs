//! Turns keys and values, which may hold any bytes, into text.

use std::fmt::Write as _;
use std::io;

use clap::error::{ContextKind, ContextValue};
use dkvs_core::item::ItemName;
use serde::Serialize;
use serde_json::ser::{Formatter, Serializer};

/// Also covers Unicode's bidi controls, which reorder the text around them.
pub(crate) fn is_control(c: char) -> bool {
    c.is_control()
        || matches!(c, '\u{61c}' | '\u{200e}' | '\u{200f}' | '\u{202a}'..='\u{202e}' | '\u{2066}'..='\u{2069}')
}

/// Fits bytes on one line. Control characters and bytes that are not UTF-8 become `\x..`, and backslashes `\\`.
pub(crate) fn escaped(bytes: &[u8]) -> String {
    escape(bytes, |c| c == '\\' || is_control(c))
}

/// A key on one line. An item is `PARTITION / SORT`.
pub(crate) fn key_text(key: &[u8]) -> String {
    match ItemName::of(key) {
        Some(item) => format!("{} / {}", escaped(item.partition_key), escaped(item.sort_key)),
        None => escaped(key),
    }
}

/// Makes bytes safe for a terminal. Newlines and tabs stay, so that a text keeps its shape.
pub(crate) fn for_terminal(bytes: &[u8]) -> String {
    escape(bytes, |c| is_control(c) && !matches!(c, '\n' | '\t'))
}

/// Escapes a message that quotes a file or another program. It stays on one line, so it cannot forge a second one.
pub(crate) fn one_line(text: &str) -> String {
    escape(text.as_bytes(), is_control)
}

/// Quotes bytes as one word of a shell. Those that cannot be shown need `$'…'`, which bash and zsh have.
pub(crate) fn shell_word(bytes: &[u8]) -> String {
    let is_plain = |c: char| c.is_ascii_alphanumeric() || "-_.,:/@+".contains(c);
    match std::str::from_utf8(bytes) {
        Ok(text) if !text.is_empty() && text.chars().all(is_plain) => text.into(),
        Ok(text) if !text.contains(is_control) => format!("'{}'", text.replace('\'', r"'\''")),
        Ok(_) | Err(_) => format!("$'{}'", escape(bytes, |c| !is_plain(c))),
    }
}

/// Escapes the arguments that an error of clap quotes, and hides the login of a URL.
pub(crate) fn escape_arguments(mut error: clap::Error) -> clap::Error {
    for kind in [ContextKind::InvalidArg, ContextKind::InvalidValue, ContextKind::InvalidSubcommand] {
        let Some(ContextValue::String(argument)) = error.get(kind) else { continue };
        let shown = one_line(&without_login(argument));
        if shown != *argument {
            error.insert(kind, ContextValue::String(shown));
            // A tip would repeat the argument.
            error.remove(ContextKind::Suggested);
        }
    }
    error
}

fn without_login(argument: &str) -> String {
    if let Some((scheme, rest)) = argument.split_once("://")
        && let Some((_, location)) = rest.rsplit_once('@')
    {
        return format!("{scheme}://***@{location}");
    }
    argument.into()
}

fn escape(bytes: &[u8], is_escaped: impl Fn(char) -> bool) -> String {
    let mut text = String::with_capacity(bytes.len());
    let hex = |text: &mut String, bytes: &[u8]| {
        for byte in bytes {
            write!(text, "\\x{byte:02x}").expect("a String takes any text");
        }
    };
    for chunk in bytes.utf8_chunks() {
        for c in chunk.valid().chars() {
            match c {
                c if !is_escaped(c) => text.push(c),
                '\\' => text.push_str("\\\\"),
                c => hex(&mut text, c.encode_utf8(&mut [0; 4]).as_bytes()),
            }
        }
        hex(&mut text, chunk.invalid());
    }
    text
}

/// Writes compact JSON that is safe for a terminal.
pub(crate) fn write_json(writer: impl io::Write, value: &impl Serialize) -> io::Result<()> {
    Ok(value.serialize(&mut Serializer::with_formatter(writer, EscapeControls))?)
}

/// Also escapes the control characters that JSON allows in a string: U+007F to U+009F.
struct EscapeControls;

impl Formatter for EscapeControls {
    fn write_string_fragment<W: io::Write + ?Sized>(&mut self, writer: &mut W, text: &str) -> io::Result<()> {
        let mut written = 0;
        for (at, control) in text.char_indices().filter(|(_, c)| c.is_control()) {
            write!(writer, "{}\\u{:04x}", &text[written..at], u32::from(control))?;
            written = at + control.len_utf8();
        }
        writer.write_all(&text.as_bytes()[written..])
    }
}

/// Returns text as it is, and other bytes as hexadecimal digits.
pub(crate) fn text_or_hex(bytes: &[u8]) -> Result<&str, String> {
    const DIGITS: &[u8; 16] = b"0123456789abcdef";
    let digit = |digit: u8| char::from(DIGITS[usize::from(digit)]);
    std::str::from_utf8(bytes)
        .map_err(|_| bytes.iter().flat_map(|byte| [digit(byte >> 4), digit(byte & 15)]).collect())
}

/// `1 server`, `2 servers`.
pub(crate) fn counted(number: u64, thing: &str) -> String {
    format!("{number} {thing}{}", if number == 1 { "" } else { "s" })
}

/// `1 key was`, `2 keys were`.
pub(crate) fn keys_were(number: u64) -> String {
    if number == 1 { "1 key was".into() } else { format!("{number} keys were") }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_line_of_a_dump_shows_every_byte() {
        for (bytes, line) in [
            (&b"plain text"[..], "plain text"),
            (b"a\nb\t\x7f\0", "a\\x0ab\\x09\\x7f\\x00"),
            (b"c:\\x41", "c:\\\\x41"),
            ("grün ✓".as_bytes(), "grün ✓"),
            (b"\xff\xfegr\xc3", "\\xff\\xfegr\\xc3"),
            ("\u{85}".as_bytes(), "\\xc2\\x85"),
        ] {
            assert_eq!(escaped(bytes), line);
        }
    }

    #[test]
    fn bytes_that_are_no_text_are_hexadecimal() {
        assert_eq!(text_or_hex("grün".as_bytes()), Ok("grün"));
        assert_eq!(text_or_hex(&[0, 0xff, 0x1a]), Err("00ff1a".into()));
    }
}
