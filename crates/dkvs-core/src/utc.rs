//! Times for people, in UTC.

use std::time::{Duration, UNIX_EPOCH};

use crate::causal::hlc::WallMs;

/// The last second of the year 9999. RFC 3339 has no later one.
const TIME_MAX: WallMs = 253_402_300_799_000;

/// Formats a time to the second: `2024-02-29T12:00:00Z`.
#[must_use]
pub fn format(time: WallMs) -> String {
    humantime::format_rfc3339_seconds(UNIX_EPOCH + Duration::from_millis(time.min(TIME_MAX))).to_string()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn any_time_can_be_formatted() {
        assert_eq!(format(1_709_208_001_999), "2024-02-29T12:00:01Z");
        assert_eq!(format(WallMs::MAX), "9999-12-31T23:59:59Z");
    }
}
