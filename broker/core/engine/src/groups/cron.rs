//! Finds the runs of a cron expression in a time zone.
//!
//! The dialect is that of the Open Cron Pattern Specification (OCPS), without its year field.
//!
//! A run at a fixed time of day happens exactly once on the day that the clocks change. If its hour is skipped, it runs
//! at the end of that hour. If its hour is repeated, it runs in the first of the two. The time zone rules are compiled
//! in, so this module reads no files.

use std::cmp::Ordering;

use croner::parser::{CronParser, FixedTimeRule, Year};
use croner::{CivilDate, CivilDateTime, CivilTime, CronDateTime, CronError, Resolution, Weekday};
use felix_model::{MissedRuns, Recurrence, TimeMs};
use jiff::civil::DateTime;
use jiff::tz::{AmbiguousOffset, Offset, TimeZone, TimeZoneDatabase};
use jiff::{SignedDuration, Timestamp, Zoned};

use super::limits;
use super::log::{Fields, Writer};

/// The fields of an expression, and the values that each takes.
const FIELDS: [(&str, &str); 6] = [
    ("second", "0 to 59"),
    ("minute", "0 to 59"),
    ("hour", "0 to 23"),
    ("day", "1 to 31"),
    ("month", "1 to 12 or JAN to DEC"),
    ("weekday", "0 to 7 or SUN to SAT"),
];

/// A recurrence whose expression and zone are valid.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Cron {
    recurrence: Recurrence,
    pattern: croner::Cron,
    zone: TimeZone,
}

/// Why a recurrence is refused.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum BadRecurrence {
    /// The expression cannot be parsed.
    #[error(
        "the cron expression is not valid ({0}); write minute, hour, day, month and weekday, as in \"30 2 * * *\""
    )]
    Expression(String),
    /// The expression is valid, but would not run when its author expects.
    #[error("the cron expression is misleading: {0}")]
    Misleading(&'static str),
    /// The zone is unknown.
    #[error("unknown time zone \"{0:.64}\"; use an IANA name such as Europe/Berlin")]
    Zone(String),
}

impl Cron {
    /// Checks a recurrence.
    pub fn new(recurrence: Recurrence) -> Result<Self, BadRecurrence> {
        let limit = limits::CRON_BYTES_MAX;
        if recurrence.cron.len() > limit || !recurrence.cron.is_ascii() {
            return Err(BadRecurrence::Expression(format!(
                "at most {limit} ASCII characters are allowed"
            )));
        }
        let parser = CronParser::builder()
            .year(Year::Disallowed)
            .sloppy_ranges(true)
            .fixed_time_rule(FixedTimeRule::NoWildcard)
            .build();
        let pattern = parser.parse(&recurrence.cron).map_err(|error| {
            let mistake = find_mistake(&parser, &recurrence.cron);
            BadRecurrence::Expression(mistake.unwrap_or_else(|| error.to_string()))
        })?;
        let zone = TimeZoneDatabase::bundled()
            .get(&recurrence.time_zone)
            .map_err(|_| BadRecurrence::Zone(recurrence.time_zone.clone()))?;
        Ok(Self {
            recurrence,
            pattern,
            zone,
        })
    }

    /// Refuses an expression that would not run when its author expects. Only new schedules are checked, because stored
    /// ones must still open.
    pub fn unless_misleading(self) -> Result<Self, BadRecurrence> {
        let cron = &self.recurrence.cron;
        if has_overlong_step(cron) {
            return Err(BadRecurrence::Misleading(
                "a step is longer than its field, so only the field's first value matches; \
                 for example, */90 in the minutes would run every hour; list the times instead",
            ));
        }
        if has_quartz_weekday(cron) {
            return Err(BadRecurrence::Misleading(
                "Quartz counts weekdays from Sunday = 1, but here Sunday is 0 and Saturday is 6; \
                 write names such as FRI, which mean the same in both",
            ));
        }
        Ok(self)
    }

    /// The first run after `time`, if there is any.
    pub fn after(&self, time: TimeMs) -> Option<TimeMs> {
        if !self.matches_a_date() {
            return None;
        }
        self.pattern
            .find_next_occurrence(&self.local(time)?, false)
            .ok()?
            .unix()
    }

    /// Formats a time in the schedule's zone, with its weekday: `Fri 2027-01-01 12:00:00 CET`.
    pub fn show(&self, time: TimeMs) -> Option<String> {
        let LocalTime(local) = self.local(time)?;
        Some(local.strftime("%a %Y-%m-%d %H:%M:%S %Z").to_string())
    }

    /// Whether any date matches. Without this check, the search for a run on 30 February would try 3,000 years.
    fn matches_a_date(&self) -> bool {
        let pattern = &self.pattern.pattern;
        // A month's matches depend only on its length and on the weekday of its first day, so try every such calendar.
        let matches_in = |year: i32, month: u32, first: u32| {
            (1..=31).any(|day| {
                let weekday = Weekday::from_days_from_sunday((first + day - 1) % 7);
                pattern
                    .day_match(year, month, day, weekday)
                    .unwrap_or(false)
            })
        };
        (1..=12)
            .filter(|month| pattern.month_match(*month).unwrap_or(false))
            .any(|month| {
                (0..7).any(|first| matches_in(2023, month, first) || matches_in(2024, month, first))
            })
    }

    /// Describes how other common dialects would read the expression differently, and how to get their meaning.
    pub fn other_meanings(&self) -> Vec<&'static str> {
        let fields: Vec<&str> = self.recurrence.cron.split_whitespace().collect();
        let [.., day, _, weekday] = fields[..] else {
            return Vec::new();
        };
        let mut meanings = Vec::new();
        let pattern = &self.pattern.pattern;
        if pattern.is_dom_wildcard() || pattern.is_dow_wildcard() || pattern.matches_dom_and_dow() {
            return meanings;
        }
        if fields.len() > 5 {
            meanings.push(
                "Spring runs this only when both the day and the weekday match, but here either is enough; \
                 to require both, put + before the weekday",
            );
        } else if day.starts_with('*') || weekday.starts_with('*') {
            meanings.push(
                "Vixie cron (crontab) runs this only when both the day and the weekday match, but here either \
                 is enough; to require both, put + before the weekday",
            );
        }
        meanings
    }

    /// Returns the time of the next run, given that the run at time `run` is due and may have been missed. The result
    /// is after `now` if the schedule's policy is to skip all missed runs.
    pub(super) fn catch_up(&self, run: TimeMs, now: TimeMs) -> TimeMs {
        let previous = || {
            self.pattern
                .find_previous_occurrence(&self.local(now)?, true)
                .ok()?
                .unix()
        };
        let latest = || previous().map_or(run, |latest| latest.max(run));
        let (run, late_ms) = match self.recurrence.missed {
            MissedRuns::Once => return latest(),
            MissedRuns::Skip => (latest(), limits::RUN_LATE_MS),
            MissedRuns::All => (run, limits::CATCH_UP_MS_MAX),
        };
        let oldest = TimeMs(now.0.saturating_sub(late_ms));
        if run >= oldest {
            run
        } else {
            self.after(oldest).unwrap_or(run)
        }
    }

    pub(super) fn recurrence(&self) -> &Recurrence {
        &self.recurrence
    }

    pub(super) fn has_same_runs(&self, other: &Self) -> bool {
        self.pattern == other.pattern && self.zone == other.zone
    }

    pub(super) fn encode(&self, out: &mut Writer) {
        out.bytes(self.recurrence.cron.as_bytes());
        out.bytes(self.recurrence.time_zone.as_bytes());
        out.number(self.recurrence.missed as u64);
    }

    pub(super) fn decode(fields: &mut Fields) -> Option<Self> {
        let mut recurrence = Recurrence::new(&*fields.text()?);
        recurrence.time_zone = fields.text()?.to_string();
        recurrence.missed = MissedRuns::from_number(fields.number()?)?;
        Self::new(recurrence).ok()
    }

    fn local(&self, time: TimeMs) -> Option<LocalTime> {
        let second = Timestamp::from_second((time.0 / 1_000).cast_signed()).ok()?;
        Some(LocalTime(second.to_zoned(self.zone.clone())))
    }
}

/// Whether a step exceeds the number of values in its field.
fn has_overlong_step(cron: &str) -> bool {
    // From the weekday back to the second, which is optional.
    const VALUES: [u32; 6] = [7, 12, 31, 24, 60, 60];
    let mut fields = cron.split_whitespace().rev().zip(VALUES);
    fields.any(|(field, values)| {
        let mut steps = field.split(',').filter_map(|it| it.split_once('/'));
        steps.any(|(_, step)| step.parse::<u32>().is_ok_and(|step| step > values))
    })
}

/// Whether a weekday is a number while the day is `?`, which is how Quartz writes it.
fn has_quartz_weekday(cron: &str) -> bool {
    let fields: Vec<&str> = cron.split_whitespace().collect();
    let [.., "?", _, weekday] = fields[..] else {
        return false;
    };
    // The numbers after `/` and `#` are steps and counts.
    let mut weekdays = weekday
        .split(',')
        .flat_map(|it| it.split(['/', '#']).next());
    weekdays.any(|it| it.contains(|c: char| c.is_ascii_digit()))
}

/// Describes the mistake in an expression that `parser` refused, if it is a common one.
fn find_mistake(parser: &CronParser, expression: &str) -> Option<String> {
    let fields: Vec<&str> = expression.split_whitespace().collect();
    let mut steps = expression.split('/').skip(1);
    if expression.contains('=') || steps.any(|step| step.starts_with(char::is_alphabetic)) {
        return Some("it takes no command, and the time zone is a separate option".to_owned());
    }
    if fields.first() == Some(&"@every") {
        return Some("@every is not supported; a step such as */5 repeats".to_owned());
    }
    if fields.len() == FIELDS.len() + 1 {
        return Some("there is no field for the year; leave out the last one".to_owned());
    }
    // Only the seconds may be left out.
    let left_out = FIELDS
        .len()
        .checked_sub(fields.len())
        .filter(|it| *it <= 1)?;
    let mut named = FIELDS.iter().enumerate().skip(left_out).zip(fields);
    named.find_map(|((index, (name, values)), field)| {
        let mut alone = ["*"; FIELDS.len()];
        *alone.get_mut(index)? = field;
        parser.parse(&alone.join(" ")).err()?;
        Some(format!(
            "the {name} is \"{field}\", but it takes {values}, with ranges from low to high"
        ))
    })
}

/// Adapts our version of `jiff` to the `croner` crate. Calendar fields are small numbers, so the casts are lossless.
#[derive(Clone)]
struct LocalTime(Zoned);

impl LocalTime {
    fn unix(&self) -> Option<TimeMs> {
        self.0
            .timestamp()
            .as_millisecond()
            .try_into()
            .ok()
            .map(TimeMs)
    }
}

impl CronDateTime for LocalTime {
    fn to_civil(&self) -> CivilDateTime {
        let at = &self.0;
        CivilDateTime::new(
            CivilDate::from_parts_unchecked(at.year().into(), at.month() as u32, at.day() as u32),
            CivilTime::from_parts_unchecked(
                at.hour() as u32,
                at.minute() as u32,
                at.second() as u32,
            ),
        )
    }

    fn civil_weekday(&self) -> Weekday {
        Weekday::from_days_from_sunday(self.0.weekday().to_sunday_zero_offset() as u32)
    }

    fn resolve_civil(&self, at: CivilDateTime) -> Result<Resolution<Self>, CronError> {
        let [month, day, hour, minute, second] =
            [at.month(), at.day(), at.hour(), at.minute(), at.second()].map(|field| field as i8);
        let civil = DateTime::new(at.year() as i16, month, day, hour, minute, second, 0)
            .map_err(|_| CronError::InvalidDate)?;
        let zone = self.0.time_zone();
        let with = |offset: Offset| match offset.to_timestamp(civil) {
            Ok(instant) => Ok(Self(instant.to_zoned(zone.clone()))),
            Err(_) => Err(CronError::InvalidTime),
        };
        match zone.to_ambiguous_timestamp(civil).offset() {
            AmbiguousOffset::Gap { .. } => Ok(Resolution::Gap),
            AmbiguousOffset::Unambiguous { offset } => with(offset).map(Resolution::Single),
            AmbiguousOffset::Fold { before, after } => {
                Ok(Resolution::Ambiguous(with(before)?, with(after)?))
            }
        }
    }

    fn checked_add_seconds(&self, seconds: i64) -> Option<Self> {
        self.0
            .checked_add(SignedDuration::from_secs(seconds))
            .ok()
            .map(Self)
    }

    fn cmp_instant(&self, other: &Self) -> Ordering {
        self.0.cmp(&other.0)
    }
}
