//! Numbers as text.

/// A measurement in three significant digits, but with one decimal at most.
pub fn number(value: f64) -> String {
    if value < 99.95 || !value.is_finite() {
        return format!("{value:.1}");
    }
    let step = 10_f64.powf(value.log10().floor() - 2.0).max(1.0);
    exact((value / step).round() * step)
}

/// One measurement for each server.
pub fn numbers(values: &[f64]) -> String {
    values.iter().copied().map(number).collect::<Vec<_>>().join(" / ")
}

/// All digits, with commas between the thousands.
pub fn exact(value: f64) -> String {
    let mut text = value.to_string();
    let mut comma = text.find('.').unwrap_or(text.len());
    while comma > 3 {
        comma -= 3;
        text.insert(comma, ',');
    }
    text
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn numbers_have_three_digits() {
        assert_eq!(
            numbers(&[0.04, 12.34, 99.96, 999.6, 1_234_567.0]),
            "0.0 / 12.3 / 100 / 1,000 / 1,230,000"
        );
        assert_eq!([0.5, 1_024.0].map(exact), ["0.5", "1,024"]);
    }
}
