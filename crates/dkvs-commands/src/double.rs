//! Scores and other 64-bit floats as text.

use rustc_apfloat::{Float, Round, ieee};
use serde::{Deserialize, Serialize};

use crate::{float, grisu};

/// Redis prints whole numbers up to this size with all their digits.
const WHOLE_MAX: f64 = (1_u64 << 62) as f64;

/// An `f64` that equals only one with the same bits.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Double(u64);

impl From<f64> for Double {
    fn from(number: f64) -> Self {
        Self(number.to_bits())
    }
}

impl From<Double> for f64 {
    fn from(number: Double) -> Self {
        Self::from_bits(number.0)
    }
}

/// A number as Redis 7.2 replies with it.
#[must_use]
pub fn double_text(number: f64) -> String {
    if number.is_nan() {
        return "nan".into();
    } else if number.is_infinite() || (number.fract() == 0.0 && number.abs() <= WHOLE_MAX) {
        return format!("{number:.0}");
    }
    // The number is `digits * 10^scale`, and its first digit has the weight `10^exponent`.
    let (digits, scale) = grisu::digits(number.abs());
    let exponent = scale + i32::try_from(digits.len()).unwrap_or(0) - 1;
    let sign = if number < 0.0 { "-" } else { "" };
    let places = scale.unsigned_abs() as usize;
    if (0..8).contains(&scale) {
        format!("{sign}{digits}{}", "0".repeat(places))
    } else if scale < 0 && (places < 7 || exponent.abs() < 4) {
        let padded = format!("{digits:0>width$}", width = places + 1);
        let (whole, fraction) = padded.split_at(padded.len() - places);
        format!("{sign}{whole}.{fraction}")
    } else {
        let (first, rest) = digits.split_at(1);
        format!("{sign}{first}{}{rest}e{exponent:+}", if rest.is_empty() { "" } else { "." })
    }
}

/// Parses a score or a weight. `None` also for a number that rounds to zero or infinity.
#[must_use]
pub fn exact(text: &[u8]) -> Option<f64> {
    let (number, is_in_range) = parse(text)?;
    if is_in_range { Some(number) } else { None }
}

/// Parses like C's `strtod`: a NUL ends the text, spaces may lead, and an empty text is 0. Also returns whether the
/// number is in range.
pub(crate) fn lenient(text: &[u8]) -> Option<(f64, bool)> {
    match text.split(|byte| *byte == 0).next().unwrap_or_default() {
        [] => Some((0.0, true)),
        text => parse(&text[text.iter().position(|byte| !b" \t\n\x0b\x0c\r".contains(byte))?..]),
    }
}

fn parse(text: &[u8]) -> Option<(f64, bool)> {
    let text = std::str::from_utf8(text).ok()?;
    let (is_negative, unsigned) = float::split_sign(text);
    let (number, exponent_marks) = match unsigned.as_bytes() {
        [b'0', b'x' | b'X', ..] => (if is_negative { -1.0 } else { 1.0 } * hexadecimal(unsigned)?, b"pP"),
        [b'i' | b'I', ..] => return Some((text.parse().ok()?, true)),
        _ => (text.parse().ok().filter(|number: &f64| !number.is_nan())?, b"eE"),
    };
    let mut digits = unsigned.bytes().take_while(|byte| !exponent_marks.contains(byte));
    let is_lost = number == 0.0 && digits.any(|byte| byte != b'0' && byte.is_ascii_hexdigit());
    Some((number, number.is_finite() && !is_lost))
}

fn hexadecimal(text: &str) -> Option<f64> {
    if text.len() > float::TEXT_LEN_MAX {
        return None;
    }
    let text = float::canonical(&text.to_ascii_lowercase())?;
    let read = ieee::Double::from_str_r(&text, Round::NearestTiesToEven).ok()?;
    u64::try_from(read.value.to_bits()).ok().map(f64::from_bits)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn numbers_are_printed_as_by_redis() {
        let table = "0 -0 inf -inf 1 -1.5 0.1 0.30000000000000004 3.141592653589793 0.000001 1e-7 0.0012345678 \
                     1.2345678e-4 1234.5678901 1.23456789012e+4 1000000000000000000 4611686018427387904 5e+18 \
                     9223372036854776000 99999999999999990000000 5e-324 1.7976931348623157e+308";
        for text in table.split(' ') {
            assert_eq!(exact(text.as_bytes()).map(double_text).as_deref(), Some(text));
        }
    }

    #[test]
    fn scores_are_read_more_strictly_than_bounds() {
        for (text, number) in [("+.5", 0.5), ("5.", 5.0), ("-0X1.8p1", -3.0), ("0e999", 0.0), ("0x0p9", 0.0)]
        {
            assert_eq!(exact(text.as_bytes()), Some(number), "{text}");
        }
        for (text, number) in
            [("", 0.0), (" 1", 1.0), ("1\0x", 1.0), ("1e999", f64::INFINITY), ("1e-999", 0.0)]
        {
            let text = text.as_bytes();
            assert_eq!((exact(text), lenient(text).map(|read| read.0)), (None, Some(number)));
        }
        for text in [" ", "1 ", "nan", "-NaN", "1e", "0x", "--1", "infinit", "1_0", "é"] {
            assert_eq!(lenient(text.as_bytes()), None, "{text}");
        }
    }
}
