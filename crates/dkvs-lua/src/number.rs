//! Lua's numbers as C converts and prints them.

use dkvs_commands::double_text;
use mlua::Value;

/// The meter's charge for printing a number.
pub(crate) const TEXT_UNITS: usize = 30;

/// The value if it is a number. mlua presents whole numbers as integers, but Lua 5.1 has only floats.
pub(crate) fn of(value: &Value) -> Option<f64> {
    value.as_number().or_else(|| value.as_integer().map(|integer| integer as f64))
}

/// Casts as C does on x86-64: a number that does not fit becomes `i64::MIN`.
#[expect(clippy::cast_possible_truncation)]
pub(crate) fn truncate(number: f64) -> i64 {
    if number.abs() < i64::MAX as f64 { number as i64 } else { i64::MIN }
}

/// The integer that equals `number`.
pub(crate) fn whole(number: f64) -> Option<i64> {
    Some(truncate(number)).filter(|&integer| integer as f64 == number)
}

/// The bits of a number as a 64-bit integer, signed or not.
#[expect(clippy::cast_possible_truncation, clippy::cast_sign_loss)]
pub(crate) fn word(number: f64) -> u64 {
    if number < 0.0 { truncate(number).cast_unsigned() } else { number as u64 }
}

/// C's cast to `int`.
#[expect(clippy::cast_possible_truncation)]
pub(crate) fn low_bits(integer: i64) -> i32 {
    integer as i32
}

/// C's cast to `float`.
#[expect(clippy::cast_possible_truncation)]
pub(crate) fn single(number: f64) -> f32 {
    number as f32
}

/// A number as an argument of a command. Redis 7.2 prints it like a score, except for the signs of zero and NaN.
pub(crate) fn argument_text(number: f64) -> String {
    if let Some(integer) = whole(number).filter(|integer| integer.unsigned_abs() <= 1 << 62) {
        return itoa::Buffer::new().format(integer).to_owned();
    }
    if number.is_finite() { double_text(number) } else { non_finite_text(number).to_owned() }
}

/// C's `%.*g`, for a precision of at least 1.
pub(crate) fn general_text(number: f64, precision: u16) -> String {
    if !number.is_finite() {
        return non_finite_text(number).to_owned();
    }
    let scientific = format!("{number:.*e}", usize::from(precision - 1));
    let (mantissa, exponent) = split(&scientific);
    match usize::try_from(i32::from(precision) - 1 - exponent) {
        Ok(decimals) if exponent >= -4 => without_zeros(&format!("{number:.decimals$}")).to_owned(),
        _ => format!("{}e{exponent:+03}", without_zeros(mantissa)),
    }
}

fn non_finite_text(number: f64) -> &'static str {
    match (number.is_nan(), number.is_sign_negative()) {
        (true, false) => "nan",
        (true, true) => "-nan",
        (false, false) => "inf",
        (false, true) => "-inf",
    }
}

fn split(scientific: &str) -> (&str, i32) {
    let (mantissa, exponent) = scientific.split_once('e').expect("finite numbers have an exponent");
    (mantissa, exponent.parse().expect("the exponent is an integer"))
}

fn without_zeros(text: &str) -> &str {
    if text.contains('.') { text.trim_end_matches('0').trim_end_matches('.') } else { text }
}
