//! Integers and keywords as Redis reads them.

use std::ops::Range;

use bytes::Bytes;

use crate::error::{CommandError, ParseError};

/// Reads a whole number. Like Redis, it allows no plus sign, no spaces and no leading zeros.
#[must_use]
#[inline]
pub fn integer(text: &[u8]) -> Option<i64> {
    let (digits, is_negative) = match text {
        b"0" => return Some(0),
        [b'-', digits @ ..] => (digits, true),
        digits => (digits, false),
    };
    if matches!(digits, [] | [b'0', ..]) {
        return None;
    }
    let mut magnitude: u64 = 0;
    for &digit in digits {
        magnitude = magnitude.checked_mul(10)?.checked_add(char::from(digit).to_digit(10)?.into())?;
    }
    if is_negative { 0_i64.checked_sub_unsigned(magnitude) } else { i64::try_from(magnitude).ok() }
}

/// Whether `argument` is `word`, in any case.
#[must_use]
#[inline]
pub fn is(argument: &[u8], word: &str) -> bool {
    argument.eq_ignore_ascii_case(word.as_bytes())
}

/// Reads the cursor of a scan. As in Redis, an empty one is 0, and negative ones count down from 2^64.
#[must_use]
pub fn cursor(text: &[u8]) -> Option<u64> {
    match std::str::from_utf8(text).ok()? {
        "" => Some(0),
        text => text
            .strip_prefix('-')
            .map_or_else(|| text.parse(), |text| text.parse().map(u64::wrapping_neg))
            .ok(),
    }
}

/// Like [`integer`], for an argument of a command.
///
/// # Errors
/// Redis's error for an argument that is no integer.
pub fn number(text: &[u8]) -> Result<i64, CommandError> {
    integer(text).ok_or(CommandError::NotInteger)
}

/// Parses a count of at least `min`. Anything else, including a non-number, fails with the text `error`.
pub(crate) fn at_least(min: i64, text: &[u8], error: &'static str) -> Result<usize, ParseError> {
    let count = integer(text).filter(|count| *count >= min).ok_or(ParseError::Other(error))?;
    Ok(usize::try_from(count).unwrap_or(usize::MAX))
}

/// Reads a count. Only a negative number gets the text `error`.
pub(crate) fn not_negative(text: &[u8], error: &'static str) -> Result<usize, ParseError> {
    number(text)?;
    at_least(0, text, error)
}

/// Reads the optional count of a pop.
pub(crate) fn pop_count(arguments: &[Bytes]) -> Result<Option<usize>, ParseError> {
    match arguments {
        [] => Ok(None),
        [count] => at_least(0, count, "value is out of range, must be positive").map(Some),
        _ => Err(ParseError::Syntax),
    }
}

/// Parses a number whose sign is a direction. `i64::MIN` is refused, because it cannot be negated.
pub(crate) fn negatable(text: &[u8]) -> Result<i64, ParseError> {
    const RANGE: &str =
        "value is out of range, value must between -9223372036854775807 and 9223372036854775807";
    Some(number(text)?).filter(|number| *number != i64::MIN).ok_or(ParseError::Other(RANGE))
}

/// The offsets from `first` to `last`, inclusive, in a string of `len` bytes or bits. Negative ones count from the end,
/// and those before the string become 0.
pub(crate) fn offsets(len: usize, first: i64, last: i64) -> Range<usize> {
    let index = |offset: i64| {
        let size = usize::try_from(offset.unsigned_abs()).unwrap_or(usize::MAX);
        if offset < 0 { len.saturating_sub(size) } else { size.min(len) }
    };
    let start = index(first);
    let end = len.min(index(last) + 1);
    if start < end { start..end } else { 0..0 }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_plain_whole_numbers_are_numbers() {
        for number in [0, 1, -1, 10, 9_007, i64::MAX, i64::MIN] {
            assert_eq!(integer(number.to_string().as_bytes()), Some(number));
        }
        let wrong = ["", "-", "+1", "01", "-0", " 1", "1 ", "1.0", "1e3", "0x1", "9223372036854775808", "é"];
        for text in wrong {
            assert_eq!(integer(text.as_bytes()), None, "{text}");
        }
    }
}
