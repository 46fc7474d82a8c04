//! Parsers for numbers and times on the command line. Their errors name the allowed range.

use std::str::FromStr;
use std::time::Duration;

use dkvs::TTL_MAX;

/// The longest timeout, small enough that adding it to a clock cannot overflow.
const TIMEOUT_MAX: Duration = Duration::from_secs(24 * 60 * 60);

/// The shortest timeout or TTL, because servers count in milliseconds.
const DURATION_MIN: Duration = Duration::from_millis(1);

/// Parses a number that is at least 1.
pub(super) fn count<T: FromStr + PartialOrd + From<u8>>(text: &str) -> Result<T, String> {
    let number = text.parse().ok().filter(|number| *number >= T::from(1));
    number.ok_or_else(|| "it must be a whole number, at least 1".into())
}

pub(super) fn length(text: &str) -> Result<u64, String> {
    text.parse().map_err(|_| "it must be a whole number, at least 0".into())
}

pub(super) fn amount(text: &str) -> Result<i64, String> {
    text.parse().map_err(|_| format!("it must be a whole number from {} to {}", i64::MIN, i64::MAX))
}

pub(super) fn version(text: &str) -> Result<u64, String> {
    text.parse().map_err(|_| "it must be a whole number, as 'register get --with-version' prints it".into())
}

pub(super) fn timeout(text: &str) -> Result<Duration, String> {
    let timeout = duration(text).filter(|timeout| (DURATION_MIN..=TIMEOUT_MAX).contains(timeout));
    timeout.ok_or_else(|| "it must be a number with a unit, such as 500ms, 1s or 2m, from 1ms to 24h".into())
}

pub(super) fn ttl(text: &str) -> Result<Duration, String> {
    let ttl = duration(text).filter(|ttl| (DURATION_MIN..=TTL_MAX).contains(ttl));
    ttl.ok_or_else(|| "it must be a number with a unit, such as 500ms, 30s or 7d, from 1ms to 36500d".into())
}

pub(super) fn run_time(text: &str) -> Result<Duration, String> {
    let time = duration(text).filter(|time| !time.is_zero());
    time.ok_or_else(|| "it must be a number with a unit, such as 500ms, 10s or 2m".into())
}

fn duration(text: &str) -> Option<Duration> {
    let digits = text.find(|c: char| !c.is_ascii_digit() && c != '.').unwrap_or(text.len());
    let (number, unit) = text.split_at(digits);
    let unit_s = match unit {
        "ms" => 0.001,
        "" | "s" => 1.0,
        "m" => 60.0,
        "h" => 3_600.0,
        "d" => 86_400.0,
        _ => return None,
    };
    let number: f64 = number.parse().ok()?;
    Duration::try_from_secs_f64(number * unit_s).ok()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn timeouts_have_units() {
        let ms = |text| timeout(text).map(|timeout| timeout.as_millis());
        let cases = [
            ("500ms", 500),
            ("1s", 1_000),
            ("2m", 120_000),
            ("1h", 3_600_000),
            ("3", 3_000),
            ("0.5", 500),
            ("1.5s", 1_500),
        ];
        for (text, expected) in cases {
            assert_eq!(ms(text), Ok(expected), "{text}");
        }
        for bad in [
            "", "0", "0s", "0ms", "-1", "-1s", "1x", "s", "1 s", "2d", "inf", "nan", "1e3", "0.1ms", "25h",
            "1.2.3",
        ] {
            assert!(ms(bad).is_err(), "{bad}");
        }
    }

    #[test]
    fn a_value_may_expire_after_1_ms_to_100_years() {
        let ms = |text| ttl(text).map(|ttl| ttl.as_millis());
        for (text, expected) in [
            ("1ms", 1),
            ("30s", 30_000),
            ("5m", 300_000),
            ("1h", 3_600_000),
            ("7d", 604_800_000),
            ("1.5", 1_500),
            ("36500d", TTL_MAX.as_millis()),
        ] {
            assert_eq!(ms(text), Ok(expected), "{text}");
        }
        for bad in ["0", "0s", "0.9ms", "36501d", "1y", "forever", "-1s", "1e99"] {
            assert!(ms(bad).is_err(), "{bad}");
        }
    }
}
