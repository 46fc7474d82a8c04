//! The arithmetic of `INCRBYFLOAT` and `HINCRBYFLOAT`.
//!
//! Redis on x86-64 reads numbers with `strtold`, adds them as 80-bit `long double`s and prints the sum with `%.17Lf`.
//! With 64 bits, 0.1 and 0.2 would not add up to 0.3. Software floats give the same digits on every processor.

use std::fmt::Write;

use rustc_apfloat::ieee::X87DoubleExtended;
use rustc_apfloat::{Float, Round, Status};

use crate::error::CommandError;

/// The longest text that Redis parses as a number.
pub(crate) const TEXT_LEN_MAX: usize = 5 * 1024 - 1;

/// Beyond this exponent every number of [`TEXT_LEN_MAX`] digits overflows or underflows.
const EXPONENT_MAX: i32 = 50_000;

/// Digits after the point.
const DECIMALS: usize = 17;
const DECIMALS_SCALE: u128 = 100_000_000_000_000_000;

/// The sum of two numbers, as text.
pub(crate) fn add(left: &[u8], right: &[u8]) -> Result<String, CommandError> {
    let (left, right) = parse(left).zip(parse(right)).ok_or(CommandError::NotFloat)?;
    let sum = (left + right).value;
    if sum.is_finite() { Ok(print(sum)) } else { Err(CommandError::NotFinite) }
}

/// Whether a number is finite. `None` if the text is not a number.
pub(crate) fn is_finite(text: &[u8]) -> Option<bool> {
    parse(text).map(Float::is_finite)
}

/// Parses a decimal or hexadecimal number, or an infinity. `None` also for a number that rounds to zero or infinity.
fn parse(text: &[u8]) -> Option<X87DoubleExtended> {
    let text = std::str::from_utf8(text).ok().filter(|text| text.len() <= TEXT_LEN_MAX)?.to_ascii_lowercase();
    let (is_negative, text) = split_sign(&text);
    let magnitude = if matches!(text, "inf" | "infinity") {
        X87DoubleExtended::INFINITY
    } else {
        let read = X87DoubleExtended::from_str_r(&canonical(text)?, Round::NearestTiesToEven).ok()?;
        let is_lost = read.value.is_zero() && read.status != Status::OK;
        Some(read.value).filter(|value| value.is_finite() && !is_lost)?
    };
    Some(if is_negative { -magnitude } else { magnitude })
}

pub(crate) fn split_sign(text: &str) -> (bool, &str) {
    (text.starts_with('-'), text.strip_prefix(['+', '-']).unwrap_or(text))
}

/// Checks an unsigned number against C's grammar, and gives it an exponent of bounded size.
pub(crate) fn canonical(text: &str) -> Option<String> {
    let (prefix, radix, mark) = if text.starts_with("0x") { ("0x", 16, 'p') } else { ("", 10, 'e') };
    let text = &text[prefix.len()..];
    let (digits, exponent) = text.split_once(mark).unwrap_or((text, "0"));
    let (is_negative, exponent) = split_sign(exponent);
    let are_digits = |text: &str, radix| !text.is_empty() && text.chars().all(|digit| digit.is_digit(radix));
    if !are_digits(&digits.replacen('.', "", 1), radix) || !are_digits(exponent, 10) {
        return None;
    }
    let exponent = exponent.parse().unwrap_or(EXPONENT_MAX).min(EXPONENT_MAX);
    Some(format!("{prefix}{digits}{mark}{}", if is_negative { -exponent } else { exponent }))
}

/// Prints a finite number with 17 decimals, and strips trailing zeros.
fn print(number: X87DoubleExtended) -> String {
    // The number is `significand * 2^exponent`.
    let bits = number.to_bits();
    let significand = bits & u128::from(u64::MAX);
    let exponent = i32::try_from((bits >> 64) & 0x7fff).unwrap_or(0).max(1) - 16_383 - 63;
    let digits = if exponent >= 0 {
        print_integer(significand, exponent.unsigned_abs())
    } else {
        let scaled = shift_rounding(significand * DECIMALS_SCALE, exponent.unsigned_abs());
        let digits = format!("{}.{:0DECIMALS$}", scaled / DECIMALS_SCALE, scaled % DECIMALS_SCALE);
        digits.trim_end_matches('0').trim_end_matches('.').to_owned()
    };
    if number.is_negative() && digits != "0" { format!("-{digits}") } else { digits }
}

/// `number / 2^shift`, rounded half to even. `number` is below 2^126, and `shift` is not 0.
fn shift_rounding(number: u128, shift: u32) -> u128 {
    let shift = shift.min(127);
    let quotient = number >> shift;
    let rest = number & ((1 << shift) - 1);
    let half = 1 << (shift - 1);
    quotient + u128::from(rest > half || (rest == half && quotient % 2 == 1))
}

/// `significand * 2^exponent`, which may have thousands of digits.
fn print_integer(significand: u128, mut exponent: u32) -> String {
    // Limbs of 17 digits, the lowest first.
    let mut limbs = vec![significand % DECIMALS_SCALE, significand / DECIMALS_SCALE];
    while exponent > 0 {
        let shift = exponent.min(56);
        let mut carry = 0;
        for limb in &mut limbs {
            let shifted = (*limb << shift) + carry;
            *limb = shifted % DECIMALS_SCALE;
            carry = shifted / DECIMALS_SCALE;
        }
        limbs.push(carry);
        exponent -= shift;
    }
    let mut digits = String::new();
    for limb in limbs.iter().rev() {
        _ = write!(digits, "{limb:0DECIMALS$}");
    }
    digits.trim_start_matches('0').to_owned()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn sums_have_the_digits_of_a_long_double() {
        let table = [
            ("0.1", "0.2", "0.3"),
            ("10.50", "0.1", "10.6"),
            ("5.0e3", "2.0E2", "5200"),
            ("1", "-1", "0"),
            ("-0", "-1e-30", "0"),
            ("+.5", "-3.", "-2.5"),
            ("0x10", "0X1.8p1", "19"),
            ("0e99999999999", "1e-4940", "0"),
            ("1000", "0.1", "1000.09999999999999998"),
            ("18446744073709551615", "1", "18446744073709551616"),
            ("0x1p100", "0", "1267650600228229401496703205376"),
            ("0x1p-18", "0", "0.00000381469726562"),
            ("0x3p-18", "0", "0.00001144409179688"),
        ];
        for (left, right, sum) in table {
            assert_eq!(add(left.as_bytes(), right.as_bytes()).as_deref(), Ok(sum), "{left} + {right}");
        }
        assert_eq!(add(b"1.1e4932", b"0").map(|sum| sum.len()), Ok(4_933));
    }

    #[test]
    fn what_strtold_refuses_is_no_float() {
        let long = format!("0.{}1", "0".repeat(TEXT_LEN_MAX));
        let table = [
            "",
            " 1",
            "1 ",
            "1\0",
            ".",
            "-",
            "--1",
            "1e",
            "e1",
            "1e+",
            "1.2.3",
            "0x",
            "0x1p",
            "nan",
            "infinit",
            "1e5000",
            "1e-5000",
            "1e99999999999",
            "0x1p99999",
            "0x1p-99999",
            "é",
            &long,
        ];
        for text in table {
            assert_eq!(add(b"1", text.as_bytes()), Err(CommandError::NotFloat), "{text}");
        }
        for (left, right) in [("1", "inf"), ("Infinity", "-INF"), ("1e4932", "1e4932")] {
            assert_eq!(
                add(left.as_bytes(), right.as_bytes()),
                Err(CommandError::NotFinite),
                "{left} + {right}"
            );
        }
    }
}
