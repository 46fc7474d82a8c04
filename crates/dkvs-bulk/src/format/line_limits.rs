//! Bounds what a line costs to parse, and to quote in an error.
//!
//! A line may have 256 MiB, from a gzip of 250 kB. Parsed JSON needs up to a hundred times the memory of its text, and
//! serde's errors quote whole strings. So one pass, which allocates nothing, first rejects lines that no export could
//! contain.

use dkvs::register::VALUE_LEN_MAX;
use dkvs_core::register::ELEMENT_LEN_MAX;

/// The most *marks* in a line: commas, opening brackets and opening braces. A line holds up to `VALUE_LEN_MAX` bytes of
/// a collection. Each element takes at least 4 of those bytes and has two marks, so there is at most one mark for every
/// 2 bytes.
const MARKS_MAX: usize = VALUE_LEN_MAX / 2 + 1_024;

/// The most marks in a line with a stream's entry, which may consist of many short fields.
const STREAM_MARKS_MAX: usize = MARKS_MAX + ELEMENT_LEN_MAX / 2;

/// The longest JSON string other than a value. JSON may write a byte of an element in six characters, as `\u0000`.
const STRING_LEN_MAX: usize = 6 * ELEMENT_LEN_MAX;

/// A long error keeps this many characters of its start, and as many of its end.
const QUOTED_MAX: usize = 300;

/// Rejects a line with too many marks, or with a long string that is not a value.
pub(super) fn check(line: &[u8]) -> Result<(), String> {
    if line.len() <= MARKS_MAX {
        return Ok(());
    }
    let mut rest = line;
    let mut marks = 0;
    let mut marks_max = MARKS_MAX;
    let mut field = &b""[..];
    while let Some((&byte, after)) = rest.split_first() {
        rest = after;
        if byte == b'"' {
            let (string, after) = split_string(rest);
            if string.len() > STRING_LEN_MAX && !matches!(field, b"value" | b"value_base64") {
                return Err(format!("it has a string of {} bytes that is no \"value\"", string.len()));
            }
            let is_field = after.trim_ascii_start().starts_with(b":");
            rest = after;
            field = if is_field { string } else { b"" };
            // Only the entry of a stream has this field.
            if field == b"fields" {
                marks_max = STREAM_MARKS_MAX;
            }
        } else if matches!(byte, b',' | b'[' | b'{') {
            marks += 1;
            field = b"";
            if marks > marks_max {
                return Err("it has more elements or siblings than any key can have".into());
            }
        }
    }
    Ok(())
}

/// Leaves out the middle of a long error. Its end has the advice.
pub(super) fn shortened(error: String) -> String {
    let start = error.char_indices().nth(QUOTED_MAX);
    match (start, error.char_indices().nth_back(QUOTED_MAX)) {
        (Some((head, _)), Some((tail, _))) if head < tail => {
            format!("{} ... {}", &error[..head], &error[tail..])
        }
        _ => error,
    }
}

/// The bytes before the closing quote, and those after it.
fn split_string(text: &[u8]) -> (&[u8], &[u8]) {
    let mut at = 0;
    while let Some(&byte) = text.get(at) {
        if byte == b'"' {
            return (&text[..at], &text[at + 1..]);
        }
        at += if byte == b'\\' { 2 } else { 1 };
    }
    (text, b"")
}

#[cfg(test)]
mod tests {
    use crate::format::Numbers;

    use super::super::line::Line;
    use super::*;

    fn read(start: &str, piece: &str, times: usize, end: &str) -> Result<Line, String> {
        Line::read(format!("{start}{}{end}", piece.repeat(times)).as_bytes(), Numbers::Present)
    }

    #[test]
    fn lines_that_would_fill_the_memory_or_the_terminal_get_a_short_error() {
        let list = r#"{"db":1,"key":"a","type":"list","elements":["#;
        let table = [
            (list, r#""","#, MARKS_MAX, r#"""]}"#, "more elements or siblings"),
            (r#"{"key":"a","siblings":["#, r#"{"value":""},"#, 4_096, r#"{"value":""}]}"#, "4097 siblings"),
            (r#"{""#, "a", STRING_LEN_MAX + 1, r#"":1}"#, "that is no \"value\""),
            (r#"{"key":"value","siblings":[""#, "a", STRING_LEN_MAX + 1, r#""]}"#, "that is no \"value\""),
            (r#"{""#, "a", 100_000, r#"":1}"#, "unknown field"),
            (r#"{"db":1,"key":"a","type":""#, "é", 100_000, r#""}"#, "must be string, hash"),
            (r#"{"dkvs_export":2,"ring":""#, "a", 3 << 20, r#""}"#, "the first line"),
        ];
        for (start, piece, times, end, expected) in table {
            let error = read(start, piece, times, end).err().unwrap_or_default();
            assert!(error.contains(expected) && error.len() < 2_000, "{start}: {error:.200}");
        }
    }

    #[test]
    fn fields_are_read_in_any_order_and_with_spaces() {
        for (line, reordered) in [
            (r#"{"dkvs_export":2,"ring":"r"}"#, r#"{ "ring": "r", "dkvs_export": 2 }"#),
            (r#"{"dkvs_export_end":true}"#, r#"{ "dkvs_export_end" : true }"#),
            (r#"{"key":"k","value":"dkvs_export"}"#, r#"{ "value": "dkvs_export", "key": "k" }"#),
        ] {
            let parse = |line: &[u8]| Line::read(line, Numbers::Present).unwrap();
            assert_eq!(parse(reordered.as_bytes()), parse(line.as_bytes()));
        }
    }

    #[test]
    fn the_longest_lines_of_an_export_are_read() {
        let list = r#"{"db":1,"key":"a","type":"list","elements":["#;
        assert!(read(list, r#"{"base64":""},"#, VALUE_LEN_MAX / 4 - 8, r#"""]}"#).is_ok());
        assert!(read(r#"{"key":"a","value" : ""#, r#",\"["#, 2 * VALUE_LEN_MAX, r#""}"#).is_ok());
        let entry = r#"{"db":1,"key":"a","type":"stream","elements":[{"entry":{"id":"1-0","fields":["#;
        assert!(read(entry, r#"["",""],"#, MARKS_MAX / 3, r#"["",""]]}}]}"#).is_ok());
    }
}
