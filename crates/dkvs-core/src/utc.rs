//! Dates of the Gregorian calendar, in UTC.
//!
//! Days are counted from 0000-03-01. Then a leap day is always the last day of its year. An *era* is the calendar's
//! cycle of 400 years, or 146,097 days. Five months from March on have 153 days.

use crate::causal::hlc::WallMs;

/// Days from 0000-03-01 to 1970-01-01.
const EPOCH_DAYS: u64 = 719_468;

/// Formats a time to the second: `2024-02-29T12:00:00Z`.
#[must_use]
pub fn format(time: WallMs) -> String {
    let s = time / 1_000;
    let days = s / 86_400 + EPOCH_DAYS;
    let era = days / 146_097;
    let day = days % 146_097;
    let year_of_era = (day - day / 1_460 + day / 36_524 - day / 146_096) / 365;
    let day = day - (365 * year_of_era + year_of_era / 4 - year_of_era / 100);
    let month_from_march = (5 * day + 2) / 153;
    let day = day - (153 * month_from_march + 2) / 5 + 1;
    let month = if month_from_march < 10 { month_from_march + 3 } else { month_from_march - 9 };
    let year = era * 400 + year_of_era + u64::from(month <= 2);
    let h = s / 3_600 % 24;
    let m = s / 60 % 60;
    let s = s % 60;
    format!("{year:04}-{month:02}-{day:02}T{h:02}:{m:02}:{s:02}Z")
}

/// The time of a date. Dates before 1970 are 0.
#[must_use]
pub fn time_of(year: u16, month_to_second: [u8; 5]) -> WallMs {
    let [month, day, h, m, s] = month_to_second.map(u64::from);
    let year = u64::from(year).saturating_sub(u64::from(month <= 2));
    let day_of_year = (153 * ((month + 9) % 12) + 2) / 5 + day.saturating_sub(1);
    let days = 365 * year + year / 4 - year / 100 + year / 400 + day_of_year;
    (days * 86_400 + h * 3_600 + m * 60 + s).saturating_sub(EPOCH_DAYS * 86_400) * 1_000
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_date_is_formatted_as_it_was_given() {
        for (year, rest, text) in [
            (1950, [6, 1, 0, 0, 0], "1970-01-01T00:00:00Z"),
            (2024, [2, 29, 12, 0, 1], "2024-02-29T12:00:01Z"),
            (2100, [3, 1, 0, 0, 0], "2100-03-01T00:00:00Z"),
            (9999, [12, 31, 23, 59, 59], "9999-12-31T23:59:59Z"),
        ] {
            assert_eq!(format(time_of(year, rest)), text);
        }
    }
}
