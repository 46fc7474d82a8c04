//! The library `bit` (LuaBitOp): operations on signed 32-bit integers.

use crate::native::{Call, Native, Outcome};
use crate::number::low_bits;

pub(super) const FUNCTIONS: &[(&str, Native)] = &[
    ("arshift", |call| shift(call, i32::wrapping_shr)),
    ("band", |call| fold(call, |a, b| a & b)),
    ("bnot", |call| call.returns(!bits(call, 1)?)),
    ("bor", |call| fold(call, |a, b| a | b)),
    ("bswap", |call| call.returns(bits(call, 1)?.swap_bytes())),
    ("bxor", |call| fold(call, |a, b| a ^ b)),
    ("lshift", |call| shift(call, i32::wrapping_shl)),
    ("rol", |call| shift(call, i32::rotate_left)),
    ("ror", |call| shift(call, i32::rotate_right)),
    ("rshift", |call| shift(call, |bits, by| bits.cast_unsigned().wrapping_shr(by).cast_signed())),
    ("tobit", |call| call.returns(bits(call, 1)?)),
    ("tohex", tohex),
];

/// Converts an argument to 32 bits. Adding 2^52 + 2^51 rounds the number, and leaves its low bits at the end of the
/// mantissa.
fn bits(call: &Call<'_>, index: usize) -> Outcome<i32> {
    Ok(low_bits((call.number(index)? + (3_u64 << 51) as f64).to_bits().cast_signed()))
}

fn fold(call: &Call<'_>, combine: fn(i32, i32) -> i32) -> Outcome {
    let mut result = bits(call, 1)?;
    for index in 2..=call.len() {
        result = combine(result, bits(call, index)?);
    }
    call.returns(result)
}

fn shift(call: &Call<'_>, shift: fn(i32, u32) -> i32) -> Outcome {
    call.returns(shift(bits(call, 1)?, bits(call, 2)?.cast_unsigned()))
}

/// A negative number of digits asks for upper case.
fn tohex(call: &Call<'_>) -> Outcome {
    let value = bits(call, 1)?;
    let digits = if call.len() < 2 { 8 } else { bits(call, 2)? };
    let text = if digits < 0 { format!("{value:08X}") } else { format!("{value:08x}") };
    call.returns(&text[8 - digits.unsigned_abs().min(8) as usize..])
}
