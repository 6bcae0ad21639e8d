//! Decides which time a broker uses, from readings of its own clock and the others'. It has no IO and reads no clock.
//!
//! A clock is given by its *origin*: its time minus this process's uptime. An origin stays the same until the clock is
//! set, so keeping an origin advances the time by the monotonic clock.

use std::time::Duration;

use super::HostProblem;

/// Clocks that differ by no more than this agree.
pub const TOLERANCE: Duration = Duration::from_secs(2);

/// How long a broker doubts a time that no majority confirms: after its start, and after a lone broker's clock jumps.
const HOLD: Duration = Duration::from_secs(10 * 60);

/// Brokers that start together need a moment to find each other, which is not reported.
const START_TIME: Duration = Duration::from_secs(10);

/// This machine's clocks at one moment.
#[derive(Clone, Copy, Debug)]
pub struct Reading {
    /// The origin of the system's clock.
    pub own: Duration,
    /// The monotonic time since this process began.
    pub uptime: Duration,
    /// The time since the machine's start, including suspensions.
    pub since_boot: Option<Duration>,
}

impl Reading {
    /// How long the machine was suspended between two readings.
    fn suspended_since(self, earlier: Self) -> Option<Duration> {
        let passed = self.since_boot?.checked_sub(earlier.since_boot?)?;
        let suspended = passed.checked_sub(self.uptime.checked_sub(earlier.uptime)?)?;
        (suspended > TOLERANCE).then_some(suspended)
    }
}

/// One broker's choice of the time.
#[derive(Debug, Default)]
pub struct Agreement {
    origin: Option<Duration>,
    is_agreed: bool,
    /// The uptime since which the system's clock has been in doubt.
    doubted_since: Option<Duration>,
    latest: Option<Reading>,
}

impl Agreement {
    /// Trusts no time yet.
    #[must_use]
    pub const fn new() -> Self {
        Self {
            origin: None,
            is_agreed: false,
            doubted_since: None,
            latest: None,
        }
    }

    /// The origin of the time in use, or `None` while no time is trusted.
    #[must_use]
    pub const fn origin(&self) -> Option<Duration> {
        self.origin
    }

    /// Whether a majority of several brokers confirmed the time in use.
    #[must_use]
    pub const fn is_agreed(&self) -> bool {
        self.is_agreed
    }

    /// `others` has the origins of the other brokers that answered, and `brokers` counts all brokers.
    pub fn observe(&mut self, reading: Reading, others: &[Duration], brokers: usize) {
        let earlier = self.latest.replace(reading);
        if let Some(suspended) = earlier.and_then(|it| reading.suspended_since(it)) {
            self.origin = self.origin.map(|origin| origin + suspended);
        }
        let is_alone = brokers <= 1;
        if is_alone {
            self.is_agreed = false;
        } else if let Some(origin) = majority(reading.own, others, brokers) {
            self.is_agreed = true;
            return self.adopt(origin);
        }
        if self.is_agreed {
            return;
        }
        let is_plausible = self.origin.map_or(is_alone, |it| agree(it, reading.own));
        let doubted_since = *self.doubted_since.get_or_insert(reading.uptime);
        if is_plausible || reading.uptime >= doubted_since + HOLD {
            self.adopt(reading.own);
        }
    }

    /// The problem of this machine's clock, if any.
    #[must_use]
    pub fn problem(&self) -> Option<HostProblem> {
        let reading = self.latest?;
        let doubted = self
            .doubted_since
            .map(|it| reading.uptime.saturating_sub(it));
        let seconds_left = HOLD.saturating_sub(doubted.unwrap_or_default()).as_secs();
        let Some(origin) = self.origin else {
            return (doubted? > START_TIME)
                .then_some(HostProblem::ClockUnconfirmed { seconds_left });
        };
        if agree(origin, reading.own) {
            return None;
        }
        let seconds_ahead = (reading.own.as_secs_f64() - origin.as_secs_f64()).round() as i64;
        Some(match self.is_agreed {
            true => HostProblem::ClockOff { seconds_ahead },
            false => HostProblem::ClockJumped {
                seconds_ahead,
                seconds_left,
            },
        })
    }

    const fn adopt(&mut self, origin: Duration) {
        self.origin = Some(origin);
        self.doubted_since = None;
    }
}

/// An origin on which a majority agrees. It is `own` if possible, because that one is read without a network's delay.
fn majority(own: Duration, others: &[Duration], brokers: usize) -> Option<Duration> {
    let all = || [own].into_iter().chain(others.iter().copied());
    all().find(|origin| 2 * all().filter(|it| agree(*it, *origin)).count() > brokers)
}

fn agree(one: Duration, other: Duration) -> bool {
    one.abs_diff(other) <= TOLERANCE
}

#[cfg(test)]
mod tests {
    use super::*;

    const DAY: Duration = Duration::from_secs(86_400);
    const RIGHT: Duration = DAY.saturating_mul(20_000);
    const FAST: Duration = DAY.saturating_mul(20_008);
    const SLOW: Duration = DAY.saturating_mul(19_992);

    #[test]
    fn no_minority_of_wrong_or_silent_clocks_moves_the_time() {
        let clocks = [Some(RIGHT), Some(FAST), Some(SLOW), None];
        for case in 0..4_usize.pow(5) {
            let all = [0, 1, 2, 3, 4].map(|place| clocks[case / 4_usize.pow(place) % 4]);
            let Some(own) = all[0] else { continue };
            let others: Vec<_> = all[1..].iter().flatten().copied().collect();
            let has_majority =
                |time: &Duration| all.iter().filter(|it| **it == Some(*time)).count() >= 3;
            let mut agreement = Agreement::new();
            agreement.observe(at(Duration::ZERO, RIGHT), &[RIGHT; 4], 5);
            for days in 1..3 {
                agreement.observe(at(DAY * days, own), &others, 5);
            }
            let expected = [FAST, SLOW].into_iter().find(has_majority).unwrap_or(RIGHT);
            assert_eq!(agreement.origin(), Some(expected), "{all:?}");
            assert_eq!(agreement.problem().is_some(), own != expected, "{all:?}");
        }
    }

    #[test]
    fn a_start_without_a_majority_trusts_no_time_until_the_hold_ends() {
        let mut agreement = Agreement::new();
        for uptime in [Duration::ZERO, HOLD / 2] {
            agreement.observe(at(uptime, FAST), &[RIGHT], 3);
            assert_eq!(agreement.origin(), None);
        }
        assert_eq!(
            agreement.problem(),
            Some(HostProblem::ClockUnconfirmed { seconds_left: 300 })
        );
        agreement.observe(at(HOLD, FAST), &[RIGHT], 3);
        assert_eq!(agreement.origin(), Some(FAST));
        agreement.observe(at(HOLD, FAST), &[RIGHT, RIGHT], 3);
        assert_eq!(agreement.origin(), Some(RIGHT));
    }

    #[test]
    fn a_lone_broker_follows_a_jump_only_once_it_has_lasted() {
        let mut agreement = Agreement::new();
        for (holds, own) in [(0, RIGHT), (1, FAST), (2, RIGHT), (3, FAST)] {
            agreement.observe(at(HOLD * holds, own), &[], 1);
            assert_eq!(agreement.origin(), Some(RIGHT));
        }
        agreement.observe(at(HOLD * 4, FAST), &[], 1);
        assert_eq!(agreement.origin(), Some(FAST));
    }

    #[test]
    fn a_suspension_is_not_a_jump() {
        let mut agreement = Agreement::new();
        agreement.observe(at(Duration::ZERO, RIGHT), &[], 1);
        let resumed = Reading {
            since_boot: Some(FAST - RIGHT),
            ..at(Duration::ZERO, FAST)
        };
        agreement.observe(resumed, &[], 1);
        assert_eq!(agreement.origin(), Some(FAST));
    }

    fn at(uptime: Duration, own: Duration) -> Reading {
        Reading {
            own,
            uptime,
            since_boot: Some(uptime),
        }
    }
}
