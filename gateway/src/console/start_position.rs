//! Parses a start position as a user types it: an offset, `earliest`, `latest`, a time, or a time ago.

use std::time::{SystemTime, UNIX_EPOCH};

use felix_process::{duration, zoned_time};

use super::refusal::Refusal;

/// A position in a shard.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum StartPosition {
    Earliest,
    Latest,
    Offset(u64),
    Time(SystemTime),
}

/// Reads `earliest`, `latest`, `57`, `-10m` or `2026-11-30T09:15:00Z`.
///
/// # Errors
/// When the text has none of these forms.
pub(super) fn parse(text: &str, now: SystemTime) -> Result<StartPosition, Refusal> {
    match text {
        "earliest" => return Ok(StartPosition::Earliest),
        "latest" => return Ok(StartPosition::Latest),
        _ => {}
    }
    if let Ok(offset) = text.parse() {
        return Ok(StartPosition::Offset(offset));
    }
    let time = match text.strip_prefix('-') {
        // Refuse a negative number without a unit. `felixctl` reads `-10` as the last ten records, so reading it as
        // seconds here would surprise the user.
        Some(ago) if ago.parse::<f64>().is_ok() => None,
        Some(ago) => duration(ago).ok().and_then(|ago| now.checked_sub(ago)),
        None => zoned_time(text).filter(|time| *time >= UNIX_EPOCH),
    };
    time.map(StartPosition::Time).ok_or_else(|| {
        let shown: String = text.chars().take(64).collect();
        Refusal::invalid(format!(
            "`{shown}` is not a position; use earliest, latest, an offset, -10m or 2026-11-30T09:15:00Z"
        ))
    })
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use super::*;

    fn at(seconds: u64) -> SystemTime {
        UNIX_EPOCH + Duration::from_secs(seconds)
    }

    #[test]
    fn every_form_of_position_is_parsed() {
        let now = at(1_000_000);
        let read = |text: &str| parse(text, now).unwrap();
        assert_eq!(read("earliest"), StartPosition::Earliest);
        assert_eq!(read("57"), StartPosition::Offset(57));
        assert_eq!(read("-10m"), StartPosition::Time(at(999_400)));
        assert_eq!(
            read("1970-01-02T00:00:00Z"),
            StartPosition::Time(at(86_400))
        );
        assert_eq!(
            read("2026-11-30T10:15:00+01:00"),
            StartPosition::Time(at(1_796_030_100))
        );
        assert_eq!(
            read("2024-02-29T00:00:00.5Z"),
            StartPosition::Time(at(1_709_164_800) + Duration::from_millis(500))
        );
    }

    #[test]
    fn an_invalid_position_is_refused() {
        for bad in [
            "",
            "-",
            "-10",
            "-10x",
            "2026-13-01T00:00:00Z",
            "2026-11-30",
            "1e9",
            "2026-11-30T25:00:00Z",
            "-99999999999999999999d",
        ] {
            assert!(parse(bad, at(0)).is_err(), "{bad}");
        }
    }
}
