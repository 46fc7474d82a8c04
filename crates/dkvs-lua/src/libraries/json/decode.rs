//! `cjson.decode`.

use mlua::Value;

use super::check_one_argument;
use crate::meter::VALUE_UNITS;
use crate::native::{Call, Failure, Outcome, until_nul};
use crate::settings::{JSON_DEPTH_MAX, JsonSettings};
use crate::short_values;

struct Decoder<'a> {
    call: &'a Call<'a>,
    settings: JsonSettings,
    text: &'a [u8],
    at: usize,
    /// The offset of the last token, or of the error in it.
    token_at: usize,
}

enum Token {
    /// One of `{}[]:,`.
    Mark(u8),
    Scalar(Value),
    End,
    Invalid(&'static str),
}

pub(super) fn decode(call: &Call<'_>) -> Outcome {
    check_one_argument(call)?;
    let text = call.string(1)?.as_bytes();
    if let [0, _, ..] | [_, 0, ..] = *text {
        return Err(Failure::message("JSON parser does not support UTF-16 or UTF-32"));
    }
    call.meter.charge(text.len() / 4)?;
    let settings = call.state.settings.get().json;
    let mut decoder = Decoder { call, settings, text: until_nul(&text), at: 0, token_at: 0 };
    let first = decoder.token()?;
    let value = short_values::build(call.lua, text.len(), || decoder.value(first, 1))??;
    match decoder.token()? {
        Token::End => call.returns(value),
        token @ (Token::Mark(_) | Token::Scalar(_) | Token::Invalid(_)) => {
            Err(decoder.expected("the end", &token))
        }
    }
}

impl Decoder<'_> {
    fn value(&mut self, first: Token, depth: i64) -> Outcome<Value> {
        let (close, expected) = match first {
            Token::Scalar(value) => return Ok(value),
            Token::Mark(b'[') => (b']', "comma or array end"),
            Token::Mark(b'{') => (b'}', "comma or object end"),
            Token::Mark(_) | Token::End | Token::Invalid(_) => return Err(self.expected("value", &first)),
        };
        if depth > self.settings.decode_depth_max {
            let at = self.at;
            return Err(Failure::Message(format!(
                "Found too many nested data structures ({depth}) at character {at}"
            )));
        }
        if depth > JSON_DEPTH_MAX {
            return Err(self.call.meter.refuse(format_args!("{JSON_DEPTH_MAX} nested tables")).into());
        }
        self.call.meter.charge(4 * VALUE_UNITS)?;
        let table = self.call.lua.create_table()?;
        let mut token = self.token()?;
        let mut index = 0;
        if token.is(close) {
            return Ok(Value::Table(table));
        }
        loop {
            index += 1;
            let (key, first) = if close == b'}' {
                (self.key(token)?, self.token()?)
            } else {
                (Value::Integer(index), token)
            };
            table.raw_set(key, self.value(first, depth + 1)?)?;
            token = match self.token()? {
                comma if comma.is(b',') => self.token()?,
                end if end.is(close) => return Ok(Value::Table(table)),
                other => return Err(self.expected(expected, &other)),
            };
        }
    }

    /// Checks that `token` is an object key, and consumes the colon after it.
    fn key(&mut self, token: Token) -> Outcome<Value> {
        let Token::Scalar(key @ Value::String(_)) = token else {
            return Err(self.expected("object key string", &token));
        };
        let colon = self.token()?;
        if colon.is(b':') { Ok(key) } else { Err(self.expected("colon", &colon)) }
    }

    fn token(&mut self) -> Outcome<Token> {
        self.call.meter.charge(VALUE_UNITS)?;
        self.at += self.text[self.at..].iter().take_while(|byte| b" \t\n\r".contains(byte)).count();
        self.token_at = self.at;
        let rest = &self.text[self.at..];
        let (len, token) = match rest {
            [] => (0, Token::End),
            [mark @ (b'{' | b'}' | b'[' | b']' | b':' | b','), ..] => (1, Token::Mark(*mark)),
            [b'"', ..] => return self.string(),
            _ if rest.starts_with(b"true") => (4, Token::Scalar(Value::Boolean(true))),
            _ if rest.starts_with(b"false") => (5, Token::Scalar(Value::Boolean(false))),
            _ if rest.starts_with(b"null") => (4, Token::Scalar(Value::NULL)),
            [b'-' | b'0'..=b'9', ..] => self.number(rest)?,
            _ if self.settings.decodes_invalid_numbers && is_invalid_number(rest) => self.number(rest)?,
            _ => (0, Token::Invalid("invalid token")),
        };
        self.at += len;
        Ok(token)
    }

    fn number(&self, text: &[u8]) -> Outcome<(usize, Token)> {
        let is_allowed = self.settings.decodes_invalid_numbers || !is_invalid_number(text);
        let digits = &text[..if is_allowed { number_len(text) } else { 0 }];
        self.call.meter.charge(VALUE_UNITS + digits.len())?;
        let number = match str::from_utf8(digits).ok().and_then(|digits| digits.parse().ok()) {
            Some(number) => Some(number),
            // Lua reads hexadecimal numbers, which Rust does not.
            None => self.call.to_number(&self.call.text(digits)?)?,
        };
        let token =
            number.map_or(Token::Invalid("invalid number"), |number| Token::Scalar(Value::Number(number)));
        Ok((digits.len(), token))
    }

    fn string(&mut self) -> Outcome<Token> {
        let mut bytes = Vec::new();
        self.at += 1;
        let complaint = loop {
            self.call.meter.charge(2)?;
            let rest = &self.text[self.at..];
            let plain = memchr::memchr2(b'"', b'\\', rest).unwrap_or(rest.len());
            bytes.extend(&rest[..plain]);
            self.at += plain;
            let (len, character) = match &rest[plain..] {
                [] => break "unexpected end of string",
                [b'"', ..] => {
                    self.at += 1;
                    return self.call.text(&bytes).map(Token::Scalar);
                }
                escape @ [_, b'u', ..] => match unicode_escape(escape) {
                    Some(decoded) => decoded,
                    None => break "invalid unicode escape code",
                },
                [_, literal @ (b'"' | b'\\' | b'/'), ..] => (2, char::from(*literal)),
                [_, b'b', ..] => (2, '\x08'),
                [_, b't', ..] => (2, '\t'),
                [_, b'n', ..] => (2, '\n'),
                [_, b'f', ..] => (2, '\x0c'),
                [_, b'r', ..] => (2, '\r'),
                _ => break "invalid escape code",
            };
            bytes.extend(character.encode_utf8(&mut [0; 4]).bytes());
            self.at += len;
        };
        self.token_at = self.at;
        Ok(Token::Invalid(complaint))
    }

    fn expected(&self, expected: &str, token: &Token) -> Failure {
        let found = token.name();
        let position = self.token_at + 1;
        Failure::Message(format!("Expected {expected} but found {found} at character {position}"))
    }
}

impl Token {
    fn is(&self, mark: u8) -> bool {
        matches!(self, Self::Mark(own) if *own == mark)
    }

    fn name(&self) -> &'static str {
        match self {
            Self::Mark(b'{') => "T_OBJ_BEGIN",
            Self::Mark(b'}') => "T_OBJ_END",
            Self::Mark(b'[') => "T_ARR_BEGIN",
            Self::Mark(b']') => "T_ARR_END",
            Self::Mark(b':') => "T_COLON",
            Self::Mark(_) => "T_COMMA",
            Self::Scalar(Value::String(_)) => "T_STRING",
            Self::Scalar(Value::Number(_)) => "T_NUMBER",
            Self::Scalar(Value::Boolean(_)) => "T_BOOLEAN",
            Self::Scalar(_) => "T_NULL",
            Self::End => "T_END",
            Self::Invalid(complaint) => complaint,
        }
    }
}

/// Reads `\uXXXX`, or two of them that are a surrogate pair. Returns their length too.
fn unicode_escape(text: &[u8]) -> Option<(usize, char)> {
    let units = text.chunks_exact(6).map_while(|escape| {
        let digits = escape.strip_prefix(br"\u").filter(|digits| digits.iter().all(u8::is_ascii_hexdigit))?;
        u16::from_str_radix(str::from_utf8(digits).ok()?, 16).ok()
    });
    let character = char::decode_utf16(units).next()?.ok()?;
    Some((6 * character.len_utf16(), character))
}

/// Whether the text starts with a number that C reads but JSON forbids.
fn is_invalid_number(text: &[u8]) -> bool {
    let unsigned = text.strip_prefix(b"-").unwrap_or(text);
    text.starts_with(b"+")
        || matches!(unsigned, [b'0', b'x' | b'X' | b'0'..=b'9', ..])
        || starts_with_word(unsigned, "inf")
        || starts_with_word(unsigned, "nan")
}

/// How much of the text C's `strtod` would read.
fn number_len(text: &[u8]) -> usize {
    let is = |at: usize, bytes: &[u8]| text.get(at).is_some_and(|byte| bytes.contains(byte));
    let skip = |at: usize, is_digit: fn(&u8) -> bool| {
        at + text[at..].iter().take_while(|byte| is_digit(byte)).count()
    };
    let start = usize::from(is(0, b"+-"));
    if let Some(word) = ["infinity", "inf", "nan"].iter().find(|word| starts_with_word(&text[start..], word))
    {
        return start + word.len();
    }
    let is_hex =
        starts_with_word(&text[start..], "0x") && text.get(start + 2).is_some_and(u8::is_ascii_hexdigit);
    let is_digit = if is_hex { u8::is_ascii_hexdigit } else { u8::is_ascii_digit };
    let mut end = skip(if is_hex { start + 2 } else { start }, is_digit);
    if is(end, b".") {
        end = skip(end + 1, is_digit);
    }
    if !is(end, if is_hex { b"pP" } else { b"eE" }) {
        return end;
    }
    let exponent = end + 1 + usize::from(is(end + 1, b"+-"));
    Some(skip(exponent, u8::is_ascii_digit)).filter(|&exponent_end| exponent_end > exponent).unwrap_or(end)
}

fn starts_with_word(text: &[u8], word: &str) -> bool {
    text.get(..word.len()).is_some_and(|start| start.eq_ignore_ascii_case(word.as_bytes()))
}
