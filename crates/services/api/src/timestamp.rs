//! Formats timestamps as RabbitMQ does: `2026-12-01T14:03:42.123+00:00`.

use time::UtcDateTime;

/// Formats Unix milliseconds. A time beyond the year 9999 is shown as the end of that year.
#[must_use]
pub fn format_unix_ms(unix_ms: u64) -> String {
    let at = to_utc(unix_ms);
    let (hour, minute, second, ms) = at.as_hms_milli();
    format!("{}T{hour:02}:{minute:02}:{second:02}.{ms:03}+00:00", at.date())
}

/// Formats Unix milliseconds as in the status of a link: `2026-12-01 4:03:42`, in UTC.
#[must_use]
pub fn format_link_time(unix_ms: u64) -> String {
    let at = to_utc(unix_ms);
    let (hour, minute, second) = at.as_hms();
    format!("{} {hour}:{minute:02}:{second:02}", at.date())
}

fn to_utc(unix_ms: u64) -> UtcDateTime {
    let nanoseconds = i128::from(unix_ms) * 1_000_000;
    UtcDateTime::from_unix_timestamp_nanos(nanoseconds).unwrap_or(UtcDateTime::MAX)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn formats_calendar_dates_including_leap_years() {
        for (ms, text) in [
            (0, "1970-01-01T00:00:00.000+00:00"),
            (951_782_400_000, "2000-02-29T00:00:00.000+00:00"),
            (951_868_800_000, "2000-03-01T00:00:00.000+00:00"),
            (1_735_689_599_999, "2024-12-31T23:59:59.999+00:00"),
            (4_107_542_400_000, "2100-03-01T00:00:00.000+00:00"),
            (u64::MAX, "9999-12-31T23:59:59.999+00:00"),
        ] {
            assert_eq!(format_unix_ms(ms), text);
        }
    }
}
