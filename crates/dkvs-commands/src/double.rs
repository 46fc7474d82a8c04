//! Scores and other 64-bit floats as text.

/// A number as Redis replies with it.
#[must_use]
pub fn double_text(number: f64) -> String {
    if number.is_nan() { "nan".into() } else { number.to_string() }
}
