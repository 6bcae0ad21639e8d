//! Converts Avro's dates and times to ISO 8601 text and back without rounding.

use apache_avro::Schema;
use jiff::SignedDuration;
use jiff::civil::{self, DateTime};
use jiff::fmt::temporal::Pieces;

const EPOCH: DateTime = civil::datetime(1970, 1, 1, 0, 0, 0, 0);
const SECOND: i128 = 1_000_000_000;
const DAY: i128 = 86_400 * SECOND;

/// The kind and the precision of a date or time type.
#[derive(Clone, Copy)]
pub(super) struct Unit {
    kind: Kind,
    /// The number of digits in the fraction of a second.
    digits: u8,
}

#[derive(Clone, Copy, PartialEq, Eq)]
enum Kind {
    Date,
    Time,
    Timestamp,
    LocalTimestamp,
}

impl Unit {
    pub(super) fn of(schema: &Schema) -> Option<Self> {
        let (kind, digits) = match schema {
            Schema::Date => (Kind::Date, 0),
            Schema::TimeMillis => (Kind::Time, 3),
            Schema::TimeMicros => (Kind::Time, 6),
            Schema::TimestampMillis => (Kind::Timestamp, 3),
            Schema::TimestampMicros => (Kind::Timestamp, 6),
            Schema::TimestampNanos => (Kind::Timestamp, 9),
            Schema::LocalTimestampMillis => (Kind::LocalTimestamp, 3),
            Schema::LocalTimestampMicros => (Kind::LocalTimestamp, 6),
            Schema::LocalTimestampNanos => (Kind::LocalTimestamp, 9),
            _ => return None,
        };
        Some(Self { kind, digits })
    }

    /// Formats a date or time as ISO 8601 text. `None` if the number is out of range.
    pub(super) fn format(self, number: i64) -> Option<String> {
        let nanos = i128::from(number) * self.nanos();
        let seconds = i64::try_from(nanos / SECOND).ok()?;
        let since = SignedDuration::new(seconds, i32::try_from(nanos % SECOND).ok()?);
        let time = EPOCH.checked_add(since).ok()?;
        let digits = usize::from(self.digits);
        Some(match self.kind {
            Kind::Date => time.date().to_string(),
            Kind::Time if (0..DAY).contains(&nanos) => format!("{:.digits$}", time.time()),
            Kind::Time => return None,
            Kind::Timestamp => format!("{time:.digits$}Z"),
            Kind::LocalTimestamp => format!("{time:.digits$}"),
        })
    }

    /// Parses ISO 8601 text. `None` if it does not fit the type exactly, for example because of an extra offset or
    /// extra digits.
    pub(super) fn parse(self, text: &str) -> Option<i64> {
        let text = match self.kind {
            Kind::Time => &format!("1970-01-01T{text}"),
            _ => text,
        };
        // Refuse a leap second, which the library would read as second 59.
        let pieces = Pieces::parse(text).ok().filter(|_| !text.contains(":60"))?;
        let offset = pieces.to_numeric_offset();
        let fits = pieces.time().is_none() == (self.kind == Kind::Date)
            && offset.is_some() == (self.kind == Kind::Timestamp)
            && (offset.is_some() || pieces.time_zone_annotation().is_none());
        let time = pieces.date().to_datetime(pieces.time().unwrap_or_default());
        let nanos = time.duration_since(EPOCH).as_nanos()
            - offset.map_or(0, |offset| i128::from(offset.seconds()) * SECOND);
        let number = (fits && nanos % self.nanos() == 0).then(|| nanos / self.nanos())?;
        number.try_into().ok()
    }

    pub(super) fn describe(self) -> String {
        let example = self.format(0).unwrap_or_default();
        format!("a time like {example}, with no extra digits after the seconds")
    }

    fn nanos(self) -> i128 {
        match self.kind {
            Kind::Date => DAY,
            _ => SECOND / 10_i128.pow(self.digits.into()),
        }
    }
}
