//! ISO 8601 durations, such as `PT1M30S`, in milliseconds.

use std::fmt::Write;

const DAY_MS: u64 = 86_400_000;
const DATE_UNITS: [(char, u64); 4] =
    [('Y', 365 * DAY_MS), ('M', 30 * DAY_MS), ('W', 7 * DAY_MS), ('D', DAY_MS)];
const TIME_UNITS: [(char, u64); 3] = [('H', 3_600_000), ('M', 60_000), ('S', 1000)];

/// Parses a duration. A year has 365 days and a month 30, and digits of a fraction beyond the third
/// are dropped.
#[must_use]
pub fn parse(text: &str) -> Option<u64> {
    let text = text.strip_prefix('P').filter(|rest| !rest.is_empty() && !rest.ends_with('T'))?;
    let (date, time) = text.split_once('T').unwrap_or((text, ""));
    sum(date, &DATE_UNITS)?.checked_add(sum(time, &TIME_UNITS)?)
}

/// Formats a duration as Azure does.
#[must_use]
pub fn format(ms: u64) -> String {
    let mut text = if ms < DAY_MS { "P".into() } else { format!("P{}D", ms / DAY_MS) };
    if ms > 0 && ms.is_multiple_of(DAY_MS) {
        return text;
    }
    text.push('T');
    for (n, unit) in [(ms / 3_600_000 % 24, 'H'), (ms / 60_000 % 60, 'M')] {
        if n > 0 {
            let _ = write!(text, "{n}{unit}");
        }
    }
    let _ = match (ms / 1000 % 60, ms % 1000) {
        (0, 0) if ms > 0 => Ok(()),
        (seconds, 0) => write!(text, "{seconds}S"),
        (seconds, ms) => write!(text, "{seconds}.{ms:03}S"),
    };
    text
}

/// Like [`parse`], with an optional minus sign.
pub(crate) fn parse_signed(text: &str) -> Option<i64> {
    let (sign, text) = text.strip_prefix('-').map_or((1, text), |rest| (-1, rest));
    i64::try_from(parse(text)?).ok().map(|ms| sign * ms)
}

/// Reverses [`parse_signed`].
pub(crate) fn format_signed(ms: i64) -> String {
    format!("{}{}", if ms < 0 { "-" } else { "" }, format(ms.unsigned_abs()))
}

/// Adds up numbers that are each followed by a unit, in the order of `units`.
fn sum(mut text: &str, units: &[(char, u64)]) -> Option<u64> {
    let mut total: u64 = 0;
    for (unit, unit_ms) in units {
        let Some((number, rest)) = text.split_once(*unit) else { continue };
        let (whole, fraction) = number.split_once('.').unwrap_or((number, "0"));
        let is_number = |it: &str| !it.is_empty() && it.bytes().all(|byte| byte.is_ascii_digit());
        if !is_number(whole) || !is_number(fraction) {
            return None;
        }
        let thousandths: u64 = format!("{fraction:0<3.3}").parse().ok()?;
        let ms = whole.parse::<u64>().ok()?.checked_mul(*unit_ms)?;
        (total, text) = (total.checked_add(ms)?.checked_add(thousandths * unit_ms / 1000)?, rest);
    }
    text.is_empty().then_some(total)
}
