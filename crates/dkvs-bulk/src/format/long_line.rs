//! Reads a line without holding the text of its values, which may be twice as long as they are.
//!
//! The values are decoded as they arrive, into one buffer. What is left of the line is its *outline*: a line like any
//! other, in which each value is replaced by its range in that buffer.
//!
//! ```text
//!   line      {"key":"k","siblings":[{"value":"apples"},{"value":"pears"}]}
//!   outline   {"key":"k","siblings":[{"value":"0-6"},{"value":"6-11"}]}
//!   values    applespears
//! ```

use std::io::{self, BufRead};

use base64::Engine;
use base64::prelude::BASE64_STANDARD;
use dkvs::Bytes;
use dkvs::register::{Kind, STRING_LEN_MAX};

use super::line::{Content, Holds, Line, RegisterLine};
use crate::format::Numbers;
use crate::large::Payload;

/// Longest line. The values of a key have up to 64 MiB, and JSON makes text at most twice as long.
const LINE_LEN_MAX: usize = 256 << 20;

/// A value is decoded in pieces of about this length.
const PIECE_LEN: usize = 64 << 10;

/// The longest spelling of a character: two escapes such as `\ud83d`.
const CHARACTER_LEN_MAX: usize = 12;

/// A buffer that outgrows this gets room for the longest value at once, because each growth copies it.
const DOUBLING_LEN_MAX: usize = 16 << 20;

pub(crate) struct LongLine {
    pub(crate) outline: Vec<u8>,
    pub(crate) values: Bytes,
}

#[derive(Clone, Copy)]
enum Encoding {
    Text,
    Base64,
}

/// Decodes one value, a piece at a time.
struct ValueDecoder<'a> {
    encoding: Encoding,
    /// The JSON that is not yet unescaped.
    escaped: Vec<u8>,
    /// The base64 that is not yet decoded.
    base64: Vec<u8>,
    values: &'a mut Vec<u8>,
}

impl LongLine {
    /// Reads up to the end of the line. The errors of a malformed line show when its outline is parsed.
    pub(crate) fn read(reader: impl BufRead) -> io::Result<Self> {
        let mut reader = reader.take(LINE_LEN_MAX as u64 + 1);
        let mut outline = Vec::new();
        let mut values = Vec::new();
        // Where the last string begins in the outline.
        let mut last_string = 0;
        while outline.len() <= LINE_LEN_MAX && copy_to_next_string(&mut reader, &mut outline)? {
            let encoding = Encoding::after(&outline[last_string..]);
            last_string = outline.len();
            outline.push(b'"');
            let is_closed = match encoding {
                Some(encoding) => lift_value(&mut reader, encoding, &mut outline, &mut values)?,
                None => read_string(&mut reader, |bytes| outline.extend_from_slice(bytes))?,
            };
            if is_closed {
                outline.push(b'"');
            }
        }
        if reader.limit() == 0 || outline.len() > LINE_LEN_MAX {
            return Err(io::Error::other(format!("a line has more than {LINE_LEN_MAX} bytes")));
        }
        Ok(Self { outline, values: values.into() })
    }
}

impl Line {
    /// Parses an outline, and puts its values back.
    pub(crate) fn read_outline(outline: &[u8], values: &Bytes, numbers: Numbers) -> Result<Self, String> {
        // A column of the outline is not that of the line.
        let without_column =
            |error: String| error.rsplit_once(" at column ").map_or(&*error, |it| it.0).to_owned();
        let mut line = Self::read(outline, numbers).map_err(without_column)?;
        line.fill_in(values)?;
        Ok(line)
    }

    fn fill_in(&mut self, values: &Bytes) -> Result<(), String> {
        let fill_in = |value: &mut Bytes| -> Result<(), String> {
            *value = value_at(value, values)
                .ok_or(r#"a "value" is no valid text, or a "value_base64" no base64"#)?;
            Ok(())
        };
        let Self::Key { holds, .. } = self else { return Ok(()) };
        match holds {
            Holds::Siblings(siblings) => {
                siblings.iter_mut().try_for_each(|sibling| match &mut sibling.content {
                    Content::Value(value) => fill_in(value),
                    Content::Deleted | Content::Expired => Ok(()),
                })
            }
            Holds::Register(RegisterLine { kind: Kind::STRING, value: Payload::Flat(value), .. }) => {
                fill_in(value)
            }
            Holds::Register(_) | Holds::Collection(_) => Ok(()),
        }
    }
}

fn value_at(range: &[u8], values: &Bytes) -> Option<Bytes> {
    let (start, end) = str::from_utf8(range).ok()?.split_once('-')?;
    Some(values.slice_ref(values.get(start.parse().ok()?..end.parse().ok()?)?))
}

/// Copies the bytes before the next string, and skips its opening quote. Returns false if the line ends first.
fn copy_to_next_string(reader: &mut impl BufRead, outline: &mut Vec<u8>) -> io::Result<bool> {
    loop {
        let buffer = reader.fill_buf()?;
        let len = buffer.iter().position(|byte| matches!(byte, b'"' | b'\n')).unwrap_or(buffer.len());
        outline.extend_from_slice(&buffer[..len]);
        let end = buffer.get(len).copied();
        reader.consume(len + usize::from(end.is_some()));
        if end.is_some() || len == 0 {
            return Ok(end == Some(b'"'));
        }
    }
}

/// Passes on the bytes of a string as they are, and skips its closing quote. Returns false if the line ends first.
fn read_string(reader: &mut impl BufRead, mut take: impl FnMut(&[u8])) -> io::Result<bool> {
    let mut is_escaped = false;
    loop {
        let buffer = reader.fill_buf()?;
        let buffer = &buffer[..buffer.len().min(PIECE_LEN)];
        let mut len = 0;
        while len < buffer.len() && buffer[len] != b'\n' && (is_escaped || buffer[len] != b'"') {
            is_escaped = !is_escaped && buffer[len] == b'\\';
            len += 1;
        }
        take(&buffer[..len]);
        let has_ended = buffer.is_empty() || len < buffer.len();
        let is_closed = buffer.get(len) == Some(&b'"');
        reader.consume(len + usize::from(is_closed));
        if has_ended {
            return Ok(is_closed);
        }
    }
}

/// Like [`read_string`], but adds the value to `values`, and its range to the outline. A malformed value gets no range.
fn lift_value(
    reader: &mut impl BufRead,
    encoding: Encoding,
    outline: &mut Vec<u8>,
    values: &mut Vec<u8>,
) -> io::Result<bool> {
    let start = values.len();
    let mut decoder = ValueDecoder { encoding, escaped: Vec::new(), base64: Vec::new(), values };
    let mut is_valid = true;
    let is_closed = read_string(reader, |bytes| is_valid = is_valid && decoder.push(bytes).is_some())?;
    if is_valid && decoder.decode(true).is_some() {
        let range = format!("{start}-{}", values.len());
        outline.extend(match encoding {
            Encoding::Text => range.into_bytes(),
            Encoding::Base64 => BASE64_STANDARD.encode(range).into_bytes(),
        });
    }
    Ok(is_closed)
}

impl Encoding {
    /// The encoding of the string that follows `field`, such as `"value":`. `None` if that string is no value.
    fn after(field: &[u8]) -> Option<Self> {
        let name = field.trim_ascii_end().strip_suffix(b":")?;
        match serde_json::from_slice::<String>(name).ok()?.as_str() {
            "value" => Some(Self::Text),
            "value_base64" => Some(Self::Base64),
            _ => None,
        }
    }
}

impl ValueDecoder<'_> {
    /// `None` if the value is malformed.
    fn push(&mut self, bytes: &[u8]) -> Option<()> {
        self.escaped.extend_from_slice(bytes);
        if self.escaped.len() < PIECE_LEN { Some(()) } else { self.decode(false) }
    }

    fn decode(&mut self, is_last: bool) -> Option<()> {
        // A piece may end within a character. It is then no valid string, but a slightly shorter one is.
        let len = self.escaped.len();
        let len_min = if is_last { len } else { len - CHARACTER_LEN_MAX };
        let (len, text) =
            (len_min..=len).rev().find_map(|len| Some((len, unescape(&self.escaped[..len])?)))?;
        self.escaped.drain(..len);
        if self.values.len() + text.len() > DOUBLING_LEN_MAX {
            self.values.reserve_exact((STRING_LEN_MAX + PIECE_LEN).saturating_sub(self.values.len()));
        }
        match self.encoding {
            Encoding::Text => self.values.extend_from_slice(text.as_bytes()),
            Encoding::Base64 => {
                self.base64.extend_from_slice(text.as_bytes());
                // The last group stays until the value ends, because only that one may have padding.
                let len =
                    if is_last { self.base64.len() } else { self.base64.len().saturating_sub(1) / 4 * 4 };
                if !is_last && self.base64[..len].ends_with(b"=") {
                    return None;
                }
                BASE64_STANDARD.decode_vec(&self.base64[..len], self.values).ok()?;
                self.base64.drain(..len);
            }
        }
        Some(())
    }
}

fn unescape(escaped: &[u8]) -> Option<String> {
    serde_json::from_slice(&[b"\"", escaped, b"\""].concat()).ok()
}

#[cfg(test)]
mod tests {
    use super::*;

    fn read(text: &str) -> Result<Line, String> {
        let LongLine { outline, values } = LongLine::read(text.as_bytes()).unwrap();
        Line::read_outline(&outline, &values, Numbers::Present)
    }

    #[test]
    fn an_outline_gives_the_same_line_wherever_its_pieces_end() {
        let characters = r#"\\\"\ud83d\ude00😀é\n"#;
        for shift in 0..characters.len() {
            let text = "a".repeat(PIECE_LEN - shift) + characters;
            let base64 = BASE64_STANDARD.encode(vec![0xff; PIECE_LEN + shift]).replacen('/', r"\/", shift);
            for line in [
                format!(r#"{{"db":1,"key":"value","\u0076alue" : "{text}"}}"#),
                format!(
                    r#"{{"key":"k","siblings":[{{"value":"{text}"}},{{"value_base64":"{base64}"}},{{"value":""}}]}}"#
                ),
                format!(r#"{{"db":1,"key":"k","type":"list","elements":["value","{text}"]}}"#),
            ] {
                let expected = Line::read(line.as_bytes(), Numbers::Present).unwrap();
                assert!(read(&line).unwrap() == expected, "{shift}: {line:.40}");
            }
        }
    }

    #[test]
    fn a_malformed_value_is_refused_and_ends_with_its_line() {
        let long = "a".repeat(2 * PIECE_LEN);
        for value in [r#""value":"\x"#, r#""value":"\ud83d"#, r#""value_base64":"????"#, "\"value\":\"\n"] {
            for rest in ["", &long] {
                assert!(read(&format!(r#"{{"key":"k",{value}{rest}"}}"#)).is_err(), "{value}");
            }
        }
        for len in (PIECE_LEN - 8..=PIECE_LEN).step_by(4) {
            let padded = "A".repeat(len) + "AA==";
            assert!(read(&format!(r#"{{"key":"k","value_base64":"{padded}"}}"#)).is_ok(), "{len}");
            assert!(read(&format!(r#"{{"key":"k","value_base64":"{padded}{long}"}}"#)).is_err(), "{len}");
        }
        assert_eq!(read(&format!(r#"{{"value":"{long}" "key":"k"}}"#)).unwrap_err(), "expected `,` or `}`");
        let mut lines = &b"{\"value\":\"cut\nnext"[..];
        LongLine::read(&mut lines).unwrap();
        assert_eq!(lines, b"next");
    }
}
