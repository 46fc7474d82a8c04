//! Inline commands: a line of words, with quotes around those that contain spaces.

use bytes::{Bytes, BytesMut};

/// Splits a line into words. `None` if its quotes do not match.
///
/// Double quotes allow `\n`, `\r`, `\t`, `\b`, `\a` and `\xFF`, and single quotes allow `\'`. A closing quote
/// must end its word. Like in Redis, a zero byte ends the line.
pub(crate) fn words(line: &[u8]) -> Option<Vec<Bytes>> {
    let end = line.iter().position(|byte| *byte == 0).unwrap_or(line.len());
    let mut rest = &line[..end];
    let mut words = Vec::new();
    loop {
        while let [first, after @ ..] = rest
            && is_space(*first)
        {
            rest = after;
        }
        if rest.is_empty() {
            return Some(words);
        }
        let (word, after) = word(rest)?;
        words.push(word);
        rest = after;
    }
}

fn is_space(byte: u8) -> bool {
    byte.is_ascii_whitespace() || byte == 0x0b
}

/// Reads the first word. Also returns the rest of the line.
fn word(mut rest: &[u8]) -> Option<(Bytes, &[u8])> {
    let mut word = BytesMut::new();
    loop {
        match rest {
            [] | [b' ' | b'\t' | b'\r' | b'\n', ..] => return Some((word.freeze(), rest)),
            [b'"', after @ ..] => return quoted(word, after, b'"'),
            [b'\'', after @ ..] => return quoted(word, after, b'\''),
            [byte, after @ ..] => {
                word.extend([*byte]);
                rest = after;
            }
        }
    }
}

/// Reads up to the closing quote.
fn quoted(mut word: BytesMut, mut rest: &[u8], quote: u8) -> Option<(Bytes, &[u8])> {
    loop {
        let byte;
        (byte, rest) = match rest {
            [] => return None,
            [b'\\', b'\'', after @ ..] if quote == b'\'' => (b'\'', after),
            [b'\\', b'x', high, low, after @ ..]
                if quote == b'"' && hex(*high).is_some() && hex(*low).is_some() =>
            {
                (hex(*high)? << 4 | hex(*low)?, after)
            }
            [b'\\', escaped, after @ ..] if quote == b'"' => (unescaped(*escaped), after),
            [byte, after @ ..] if *byte == quote => {
                if after.first().is_some_and(|next| !is_space(*next)) {
                    // A closing quote must end its word.
                    return None;
                }
                return Some((word.freeze(), after));
            }
            [byte, after @ ..] => (*byte, after),
        };
        word.extend([byte]);
    }
}

fn hex(digit: u8) -> Option<u8> {
    char::from(digit).to_digit(16).and_then(|value| u8::try_from(value).ok())
}

fn unescaped(letter: u8) -> u8 {
    match letter {
        b'n' => b'\n',
        b'r' => b'\r',
        b't' => b'\t',
        b'b' => 8,
        b'a' => 7,
        other => other,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_line_is_split_as_redis_splits_it() {
        let table: &[(&[u8], &[&[u8]])] = &[
            (b"", &[]),
            (b"  \t ", &[]),
            (b"SET a 1", &[b"SET", b"a", b"1"]),
            (b"  get   a\x0b ", &[b"get", b"a\x0b"]),
            (br#"set "a b" 'c d'"#, &[b"set", b"a b", b"c d"]),
            (br#"x "\x00\xfF\n\r\t\b\a\q\"" '\'\n'"#, &[b"x", b"\0\xff\n\r\t\x08\x07q\"", b"'\\n"]),
            (br#"x "\xzz" a"b c""#, &[b"x", b"xzz", b"ab c"]),
            (b"a b\0c d", &[b"a", b"b"]),
            (br#"x """#, &[b"x", b""]),
        ];
        for (line, expected) in table {
            let words = words(line).unwrap();
            assert_eq!(words, *expected, "{}", line.escape_ascii());
        }
    }

    #[test]
    fn quotes_must_match() {
        for line in [r#"x ""#, "x '", r#"x "a"b"#, "x 'a'b", r#"x "a\"#, r#""""k""" v"#] {
            assert_eq!(words(line.as_bytes()), None, "{line}");
        }
    }
}
