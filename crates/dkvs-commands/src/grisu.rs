//! The digits of a float by Grisu2 (Loitsch, "Printing Floating-Point Numbers Quickly and Accurately with Integers").
//!
//! Redis 7.2 prints floats with this algorithm. Its digits always read back as the same number, but are not always the
//! shortest or the closest. So Rust's own formatting would sometimes differ.

use std::sync::LazyLock;

use rustc_apfloat::Float;
use rustc_apfloat::ieee::X87DoubleExtended;

/// The exponents of [`POWERS`].
const POWER_FIRST: i32 = -348;
const POWER_STRIDE: i32 = 8;
const POWERS_LEN: i32 = 87;

/// Every eighth power of ten, with its exponent.
static POWERS: LazyLock<Vec<(Wide, i32)>> = LazyLock::new(|| {
    let power = |exponent| {
        let power: X87DoubleExtended = format!("1e{exponent}").parse().expect("the text is a number");
        let bits = power.to_bits();
        let binary = i32::try_from(bits >> 64).expect("16 bits are left") - 16_383 - 63;
        (Wide { significand: bits & u128::from(u64::MAX), exponent: binary }, exponent)
    };
    (0..POWERS_LEN).map(|index| power(POWER_FIRST + index * POWER_STRIDE)).collect()
});

/// `significand * 2^exponent`. The significand has at most 64 bits.
#[derive(Clone, Copy)]
struct Wide {
    significand: u128,
    exponent: i32,
}

/// The digits of a finite number above 0, and the power of ten that the last one stands for.
pub(crate) fn digits(number: f64) -> (String, i32) {
    const HIDDEN_BIT: u128 = 1 << 52;
    let bits = u128::from(number.to_bits());
    let (significand, exponent) = match i32::try_from(bits >> 52).unwrap_or(0) {
        0 => (bits, -1_074),
        biased => (bits % HIDDEN_BIT + HIDDEN_BIT, biased - 1_075),
    };
    // Everything between `lower` and `upper` reads back as the number.
    let shift = significand.leading_zeros() - 64;
    let value = significand << shift;
    let half = 1 << (shift - 1);
    let lower = value - if significand == HIDDEN_BIT { half / 2 } else { half };
    let upper = value + half;

    let exponent = exponent - shift.cast_signed();
    let (power, decimal) = power_for(exponent);
    let scaled = |significand: u128| (significand * power.significand + (1 << 63)) >> 64;
    let point = (exponent + power.exponent + 64).unsigned_abs();
    let (digits, scale) = generate(scaled(lower) + 1, scaled(value), scaled(upper) - 1, point);
    (digits.to_string(), scale - decimal)
}

/// A power of ten that leaves 32 to 60 bits after the point. Two powers may qualify, so the search starts where that of
/// Redis does, and finds the same one.
fn power_for(exponent: i32) -> (Wide, i32) {
    let estimate = -(exponent + POWERS_LEN) * 30_103 / 100_000;
    let mut index = usize::try_from((estimate - POWER_FIRST) / POWER_STRIDE).unwrap_or(0);
    loop {
        match exponent + POWERS[index].0.exponent + 64 {
            ..-60 => index += 1,
            -60..=-32 => return POWERS[index],
            _ => index -= 1,
        }
    }
}

/// Cuts `upper` to the fewest digits that stay above `lower`, and moves the last one towards `value`.
/// All three have `point` bits after the point.
fn generate(lower: u128, value: u128, upper: u128, point: u32) -> (u128, i32) {
    let mut rest = upper;
    let mut slack = upper - lower;
    let mut distance = upper - value;
    let mut digits = 0;
    let mut scale = 9;
    let mut unit = 1_000_000_000 << point;
    loop {
        digits = digits * 10 + rest / unit;
        rest %= unit;
        if rest < slack || (rest == slack && scale >= 0) {
            break;
        } else if scale > 0 {
            unit /= 10;
        } else {
            rest *= 10;
            slack *= 10;
            distance *= 10;
        }
        scale -= 1;
    }
    while rest < distance && slack - rest >= unit && (rest + unit).abs_diff(distance) < distance - rest {
        digits -= 1;
        rest += unit;
    }
    (digits, scale)
}
