//! Parses and prints durations: `90s`, `15m`, `1h30m`, `250ms`.

use std::time::Duration;

use jiff::{Span, SpanRelativeTo};

/// Why a text is not a duration.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum BadDuration {
    /// A number is missing, or the text is empty.
    #[error("{text:?} is not a duration; write 250ms, 90s, 15m, 1h30m or 7d")]
    NoNumber {
        /// The invalid text.
        text: String,
    },
    /// The letters after a number are not a unit of time.
    #[error("{unit:?} is not a unit of time; use ms, s, m, h, d, w or y")]
    UnknownUnit {
        /// The letters after the number.
        unit: String,
    },
    /// Longer than ten thousand years.
    #[error("{text:?} is too long")]
    TooLong {
        /// The invalid text.
        text: String,
    },
}

/// The longest duration, ten thousand years. Adding it to any clock cannot overflow.
const MS_MAX: f64 = 10_000.0 * 365.0 * 86_400_000.0;

/// Reads a duration such as `1h30m`, `1.5 h` or `7days`, to the millisecond. A bare number is
/// seconds, a day is 24 hours and a year is 365 days.
///
/// # Errors
/// When a number or a unit is missing or unknown, or the sum is over ten thousand years.
pub fn duration(text: &str) -> Result<Duration, BadDuration> {
    let is_number = |c: char| c.is_ascii_digit() || c == '.';
    let mut rest = text.trim();
    let mut total_ms = 0.0;
    loop {
        let is_first = rest == text.trim();
        let (number, after) = rest.split_at(rest.find(|c| !is_number(c)).unwrap_or(rest.len()));
        let (unit, after) = after.split_at(after.find(is_number).unwrap_or(after.len()));
        let number: f64 = number.parse().map_err(|_| BadDuration::NoNumber {
            text: text.to_owned(),
        })?;
        let ms = match unit.trim() {
            "" if is_first && after.is_empty() => Some(1_000.0),
            "" => {
                return Err(BadDuration::NoNumber {
                    text: text.to_owned(),
                });
            }
            // Reject a capital M as the first unit, because many tools read it as months, not
            // minutes.
            "M" if is_first => None,
            unit => unit_ms(unit),
        };
        total_ms += number
            * ms.ok_or_else(|| BadDuration::UnknownUnit {
                unit: unit.trim().to_owned(),
            })?;
        if total_ms > MS_MAX {
            return Err(BadDuration::TooLong {
                text: text.to_owned(),
            });
        }
        if after.is_empty() {
            return Ok(Duration::from_millis(total_ms.round() as u64));
        }
        rest = after;
    }
}

/// The length of a unit in milliseconds. `jiff` knows how units are spelled, but cannot parse the
/// whole duration, because it accepts neither `1.5d` nor `30m1h`.
fn unit_ms(unit: &str) -> Option<f64> {
    let span: Span = format!("1{}", unit.to_lowercase()).parse().ok()?;
    let span = if span.get_years() == 1 {
        Span::new().days(365)
    } else {
        span
    };
    let length = span.to_duration(SpanRelativeTo::days_are_24_hours()).ok()?;
    Some(length.as_millis_f64()).filter(|ms| *ms >= 1.0)
}

/// Formats a duration in its two largest units, such as `1h30m`.
#[must_use]
pub fn show_duration(time: Duration) -> String {
    const UNITS: [(&str, u128); 5] = [
        ("d", 86_400_000),
        ("h", 3_600_000),
        ("m", 60_000),
        ("s", 1_000),
        ("ms", 1),
    ];
    let mut rest = time.as_millis();
    let mut text = String::new();
    let mut parts = 0;
    for (unit, unit_ms) in UNITS {
        if rest >= unit_ms && parts < 2 {
            text.push_str(&format!("{}{unit}", rest / unit_ms));
            rest %= unit_ms;
            parts += 1;
        } else if parts == 1 {
            // Skip a unit that is not adjacent: `1d5s` would be needlessly precise.
            break;
        }
    }
    if text.is_empty() { "0s".into() } else { text }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn durations_are_read_in_every_unit() {
        let table = [
            ("0", 0),
            ("60", 60_000),
            ("1.5h", 5_400_000),
            ("1.5d", 129_600_000),
            ("30m1h", 5_400_000),
            ("1H", 3_600_000),
            ("2 h", 7_200_000),
            ("30sec", 30_000),
            ("7days", 604_800_000),
            ("1y", 31_536_000_000),
            ("250ms", 250),
            ("90s", 90_000),
            ("15m", 900_000),
            ("1h30m", 5_400_000),
            ("1h 30m", 5_400_000),
            ("7d", 604_800_000),
            ("2w", 1_209_600_000),
        ];
        for (text, ms) in table {
            assert_eq!(duration(text), Ok(Duration::from_millis(ms)), "{text}");
        }
    }

    #[test]
    fn a_duration_needs_numbers_and_units() {
        assert!(matches!(duration(""), Err(BadDuration::NoNumber { .. })));
        assert!(matches!(duration("m"), Err(BadDuration::NoNumber { .. })));
        assert!(matches!(
            duration("1M"),
            Err(BadDuration::UnknownUnit { .. })
        ));
        assert!(matches!(
            duration("10 fortnights"),
            Err(BadDuration::UnknownUnit { .. })
        ));
        assert!(matches!(
            duration("-10m"),
            Err(BadDuration::NoNumber { .. })
        ));
        assert!(matches!(
            duration("99999999999999999999s"),
            Err(BadDuration::TooLong { .. })
        ));
        assert!(matches!(
            duration("18446744073709551615w"),
            Err(BadDuration::TooLong { .. })
        ));
    }

    #[test]
    fn shown_durations_read_back() {
        for text in ["250ms", "1m30s", "15m", "1h30m", "7d", "30d"] {
            let time = duration(text).expect("a good duration");
            assert_eq!(show_duration(time), text);
        }
        assert_eq!(show_duration(Duration::ZERO), "0s");
        assert_eq!(show_duration(Duration::from_secs(86_405)), "1d");
    }
}
