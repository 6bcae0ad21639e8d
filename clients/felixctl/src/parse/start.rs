//! Parses a start position: `latest`, `earliest`, an offset, a time, or a relative time.

use std::str::FromStr;
use std::time::Duration;

use felix_client::{BadPosition, LogPosition};

use super::{BadDuration, BadTime, duration, time};

/// The start position of a subscription or a read.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Start {
    /// Only records that are published from now on.
    Latest,
    /// The oldest record that retention has kept.
    Earliest,
    /// The record with this offset.
    Offset(u64),
    /// Continues after the record that `sub --json` printed with this `position`.
    Position(LogPosition),
    /// The first record at or after this moment, in Unix milliseconds.
    At(i64),
    /// The first record at or after the current time minus this duration.
    Ago(Duration),
}

/// Why a start position could not be parsed.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum BadStart {
    /// The text starts with `-`, but the rest is not a duration.
    #[error(transparent)]
    Ago(#[from] BadDuration),
    /// The text looks like a date, but is invalid.
    #[error(transparent)]
    Time(#[from] BadTime),
    /// The text has an `@`, but is not a valid position.
    #[error(transparent)]
    Position(#[from] BadPosition),
    /// The text matches no known form.
    #[error(
        "{text:?} is not a position; write latest, earliest, an offset, -10m or \
         2026-11-30T09:15:00Z"
    )]
    Unknown {
        /// The text that was typed.
        text: String,
    },
}

impl FromStr for Start {
    type Err = BadStart;

    fn from_str(text: &str) -> Result<Self, BadStart> {
        let text = text.trim();
        match text.to_lowercase().as_str() {
            "latest" | "end" => return Ok(Self::Latest),
            "earliest" | "start" => return Ok(Self::Earliest),
            _ => {}
        }
        if let Some(ago) = text.strip_prefix('-')
            && (ago == "0" || ago.parse::<f64>().is_err())
        {
            return Ok(Self::Ago(duration(ago)?));
        }
        if let Ok(offset) = text.parse() {
            return Ok(Self::Offset(offset));
        }
        if text.contains('@') {
            return Ok(Self::Position(text.parse()?));
        }
        if text.starts_with(|c: char| c.is_ascii_digit()) && text.contains('-') {
            return Ok(Self::At(time(text)?));
        }
        time(text).map(Self::At).map_err(|_| BadStart::Unknown {
            text: text.to_owned(),
        })
    }
}

impl Start {
    /// The start time in Unix milliseconds, if this is a time. A relative time counts back from `now_ms`.
    #[must_use]
    pub fn moment_ms(self, now_ms: i64) -> Option<i64> {
        match self {
            Self::Latest | Self::Earliest | Self::Offset(_) | Self::Position(_) => None,
            Self::At(ms) => Some(ms),
            Self::Ago(ago) => {
                Some(now_ms.saturating_sub(i64::try_from(ago.as_millis()).unwrap_or(i64::MAX)))
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn every_form_of_a_position_is_read() {
        let table = [
            ("latest", Start::Latest),
            ("earliest", Start::Earliest),
            ("Earliest", Start::Earliest),
            ("0", Start::Offset(0)),
            ("18446744073709551615", Start::Offset(u64::MAX)),
            ("-10m", Start::Ago(Duration::from_secs(600))),
            ("2026-11-30T09:15:00Z", Start::At(1_796_030_100_000)),
        ];
        for (text, start) in table {
            assert_eq!(text.parse(), Ok(start), "{text}");
        }
    }

    #[test]
    fn a_bad_position_says_what_is_wrong_with_it() {
        assert!(matches!("-10x".parse::<Start>(), Err(BadStart::Ago(_))));
        assert!(matches!(
            "2026-11-31".parse::<Start>(),
            Err(BadStart::Time(_))
        ));
        assert!(matches!(
            "newest".parse::<Start>(),
            Err(BadStart::Unknown { .. })
        ));
        assert!(matches!(
            "18446744073709551616".parse::<Start>(),
            Err(BadStart::Unknown { .. })
        ));
    }

    #[test]
    fn a_time_ago_counts_back_from_now() {
        assert_eq!(
            Start::Ago(Duration::from_secs(60)).moment_ms(100_000),
            Some(40_000)
        );
        assert_eq!(Start::Ago(Duration::MAX).moment_ms(0), Some(-i64::MAX));
        assert_eq!(Start::Latest.moment_ms(0), None);
    }
}
