//! Integers and keywords as Redis reads them.

use crate::error::CommandError;

/// Reads a whole number. Like Redis, it allows no plus sign, no spaces and no leading zeros.
#[must_use]
#[inline]
pub fn integer(text: &[u8]) -> Option<i64> {
    let digits = text.strip_prefix(b"-").unwrap_or(text);
    let is_plain = match digits {
        [] => false,
        [b'0', ..] => text == b"0",
        digits => digits.iter().all(u8::is_ascii_digit),
    };
    std::str::from_utf8(text).ok().filter(|_| is_plain)?.parse().ok()
}

/// Whether `argument` is `word`, in any case.
#[must_use]
#[inline]
pub fn is(argument: &[u8], word: &str) -> bool {
    argument.eq_ignore_ascii_case(word.as_bytes())
}

pub(crate) fn number(text: &[u8]) -> Result<i64, CommandError> {
    integer(text).ok_or(CommandError::NotInteger)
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
