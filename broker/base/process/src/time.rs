//! Parses times as people write them, and prints them as RFC 3339 in UTC.

use std::time::SystemTime;

use jiff::civil::{Date, DateTime, Time};
use jiff::tz::TimeZone;
use jiff::{Timestamp, Zoned};

use crate::duration;

/// Why a text is not a time.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[error(
    "{text:?} is not a time; write 2026-11-30T09:15Z, '2026-11-30 10:15', '10m ago' or yesterday"
)]
pub struct BadTime {
    /// The invalid text.
    pub text: String,
}

/// Parses a time into Unix milliseconds. Without a zone it is local, and a day alone means its midnight.
///
/// # Errors
/// When the text has another form, or names a day or an hour that does not exist.
pub fn time(text: &str) -> Result<i64, BadTime> {
    parse(text.trim(), &Zoned::now())
        .map(Timestamp::as_millisecond)
        .ok_or_else(|| BadTime {
            text: text.to_owned(),
        })
}

/// Whether the variable `TZ` names no known time zone. Local times are then read as UTC.
#[must_use]
pub fn is_zone_unknown() -> bool {
    std::env::var_os("TZ").is_some() && TimeZone::try_system().is_err()
}

/// Parses a time that includes its time zone. Servers use this, because they do not know the user's
/// zone.
#[must_use]
pub fn zoned_time(text: &str) -> Option<SystemTime> {
    with_zone(text.trim()).map(SystemTime::from)
}

fn with_zone(text: &str) -> Option<Timestamp> {
    // `date` and git put a space before the offset.
    let joined = text.replace(" +", "+").replace(" -", "-");
    let exact = joined.replace(" UTC", "Z").parse().ok();
    exact.or_else(|| text.parse().ok().map(|zoned: Zoned| zoned.timestamp()))
}

fn parse(text: &str, now: &Zoned) -> Option<Timestamp> {
    let zoned = with_zone(text);
    // Reject an unknown zone, as in `09:00[Europe/Pariss]`. Below, `jiff` would ignore the zone and
    // read a local time.
    if zoned.is_some() || text.contains('[') {
        return zoned;
    }
    let text = text.to_lowercase();
    if let Some(ago) = text.strip_suffix(" ago") {
        return now.timestamp().checked_sub(duration(ago).ok()?).ok();
    }
    let (day, clock) = text.split_once(' ').unwrap_or((&text, "00:00"));
    let on = |date: Date| Some(date.to_datetime(Time::strptime("%H:%M", clock).ok()?));
    let local = match day {
        "now" if day == text => return Some(now.timestamp()),
        "yesterday" => on(now.date().yesterday().ok()?)?,
        "today" => on(now.date())?,
        "tomorrow" => on(now.date().tomorrow().ok()?)?,
        _ => text.parse::<DateTime>().ok()?,
    };
    now.time_zone().to_timestamp(local).ok()
}

/// Formats Unix milliseconds as RFC 3339 in UTC. A time after the year 9999 is shown as the plain
/// number.
#[must_use]
pub fn show_time(unix_ms: i64) -> String {
    Timestamp::from_millisecond(unix_ms)
        .map_or_else(|_| unix_ms.to_string(), |time| format!("{time:.3}"))
}

#[cfg(test)]
mod tests {
    use super::*;
    use proptest::prelude::*;

    #[test]
    fn valid_times_are_parsed() {
        let table = [
            ("1970-01-01T00:00:00Z", 0),
            ("2026-11-30T09:15:00Z", 1_796_030_100_000),
            ("2026-11-30T10:15:00+01:00", 1_796_030_100_000),
            ("2026-11-30T03:45:00-05:30", 1_796_030_100_000),
            ("2026-11-30T09:15:00.5Z", 1_796_030_100_500),
            ("2026-11-30 09:15:00.123456Z", 1_796_030_100_123),
            ("2000-02-29T12:00:00z", 951_825_600_000),
            ("1969-12-31T23:59:59.999Z", -1),
        ];
        for (text, ms) in table {
            assert_eq!(time(text), Ok(ms), "{text}");
        }
    }

    #[test]
    fn invalid_times_are_refused() {
        let bad = [
            "",
            "2026-13-01",
            "2026-02-29",
            "1900-02-29",
            "2026-1-1",
            "2026-11-30T25:00:00Z",
            "2026-11-30T09:15:00.Z",
            "2026-11-30T09:15:00+26:00",
            "2026-11-30-01T00:00:00Z",
        ];
        for text in bad {
            assert!(time(text).is_err(), "{text}");
        }
    }

    #[test]
    fn times_are_read_as_people_and_other_tools_write_them() {
        let now: Zoned = "2026-12-25T12:00+01:00[+01:00]".parse().unwrap();
        for (text, utc) in [
            ("10m ago", "2026-12-25T10:50Z"),
            ("Yesterday", "2026-12-23T23:00Z"),
            ("tomorrow 9:00", "2026-12-26T08:00Z"),
            ("2026-12-24", "2026-12-23T23:00Z"),
            ("2026-12-24 20:00", "2026-12-24T19:00Z"),
            ("2026-12-26T09:00Z", "2026-12-26T09:00Z"),
            ("2026-12-26T09:00:00+0200", "2026-12-26T07:00Z"),
            ("2026-12-26 09:00:00 -0200", "2026-12-26T11:00Z"),
            ("2026-12-26 09:00:00+00", "2026-12-26T09:00Z"),
        ] {
            assert_eq!(parse(text, &now), Some(utc.parse().unwrap()), "{text}");
        }
    }

    proptest! {
        #![proptest_config(ProptestConfig {
            rng_seed: proptest::test_runner::RngSeed::Fixed(1),
            ..Default::default()
        })]

        #[test]
        fn every_printed_time_parses_back(ms in -60_000_000_000_000_i64..250_000_000_000_000) {
            prop_assert_eq!(time(&show_time(ms)), Ok(ms));
        }
    }
}
