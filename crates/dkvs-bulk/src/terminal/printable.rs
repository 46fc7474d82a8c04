//! Turns keys and values, which may hold any bytes, and numbers into text.

use std::fmt::Write as _;

use dkvs_core::item::ItemName;

/// Whether a character is a control character, including Unicode's bidi controls, which reorder the text around them.
pub fn is_control(c: char) -> bool {
    c.is_control()
        || matches!(c, '\u{61c}' | '\u{200e}' | '\u{200f}' | '\u{202a}'..='\u{202e}' | '\u{2066}'..='\u{2069}')
}

/// Fits bytes on one line. Control characters and bytes that are not UTF-8 become `\x..`, and backslashes `\\`.
pub fn escaped(bytes: &[u8]) -> String {
    escape(bytes, |c| c == '\\' || is_control(c))
}

/// A key on one line. An item is `PARTITION / SORT`.
pub fn key_text(key: &[u8]) -> String {
    match ItemName::of(key) {
        Some(item) => format!("{} / {}", escaped(item.partition_key), escaped(item.sort_key)),
        None => escaped(key),
    }
}

/// Makes bytes safe for a terminal. Newlines and tabs stay, so that a text keeps its shape.
pub fn for_terminal(bytes: &[u8]) -> String {
    escape(bytes, |c| is_control(c) && !matches!(c, '\n' | '\t'))
}

/// Escapes a message that quotes a file or another program. It stays on one line, so it cannot forge a second one.
pub fn one_line(text: &str) -> String {
    escape(text.as_bytes(), is_control)
}

/// Quotes bytes as one shell word. Unprintable bytes need `$'…'`, which bash and zsh support.
pub fn shell_word(bytes: &[u8]) -> String {
    let is_plain = |c: char| c.is_ascii_alphanumeric() || "-_.,:/@+".contains(c);
    match std::str::from_utf8(bytes) {
        Ok(text) if !text.is_empty() && text.chars().all(is_plain) => text.into(),
        Ok(text) if !text.contains(is_control) => format!("'{}'", text.replace('\'', r"'\''")),
        Ok(_) | Err(_) => format!("$'{}'", escape(bytes, |c| !is_plain(c))),
    }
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

/// Writes a number with commas between thousands: `1,234,567`.
pub fn grouped(number: u64) -> String {
    let digits = number.to_string();
    let mut text = String::with_capacity(digits.len() + digits.len() / 3);
    for (index, digit) in digits.chars().enumerate() {
        if index > 0 && (digits.len() - index).is_multiple_of(3) {
            text.push(',');
        }
        text.push(digit);
    }
    text
}

/// `40 s ago`, `95 min ago`, `30 h ago`, `12 days ago`.
pub(crate) fn ago(ms: u64) -> String {
    match ms / 1_000 {
        seconds @ ..120 => format!("{seconds} s ago"),
        seconds @ ..7_200 => format!("{} min ago", seconds / 60),
        seconds @ ..172_800 => format!("{} h ago", seconds / 3_600),
        seconds => format!("{} days ago", seconds / 86_400),
    }
}

/// `1 server`, `2 servers`.
pub fn counted(number: u64, thing: &str) -> String {
    format!("{number} {thing}{}", if number == 1 { "" } else { "s" })
}

/// `1 key was`, `2 keys were`.
pub fn keys_were(number: u64) -> String {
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
    fn thousands_are_told_apart() {
        let texts = [0, 999, 1_000, 12_345, 1_234_567].map(grouped);
        assert_eq!(texts, ["0", "999", "1,000", "12,345", "1,234,567"]);
    }
}
