//! Checks the answers that consumers got against the rules of a consumer group on one shard.
//!
//! * An acknowledged record is not delivered again. Any other record is redelivered or set aside.
//! * A record's attempt number rises and stays within the limit.
//! * First deliveries come in offset order.
//! * Only one consumer holds a record at a time.
//! * When all consumers have finished, no record has been skipped.

use std::collections::{BTreeMap, BTreeSet};

/// A rule that was broken.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum Broken {
    /// An acknowledged record was delivered again.
    #[error("offset {offset} was acknowledged and came again as attempt {attempts}")]
    AckedAgain {
        /// The record's offset.
        offset: u64,
        /// The attempt number of the new delivery.
        attempts: u32,
    },
    /// The attempt number did not rise, or exceeded the limit.
    #[error("offset {offset} came with attempt {attempts} after {before}; the limit is {limit}")]
    Attempts {
        /// The record's offset.
        offset: u64,
        /// The attempt number of this delivery.
        attempts: u32,
        /// The highest earlier attempt number.
        before: u32,
        /// The highest allowed.
        limit: u32,
    },
    /// First deliveries were out of order.
    #[error("offset {offset} came for the first time after {before}")]
    Order {
        /// The record's offset.
        offset: u64,
        /// The higher offset that was delivered earlier.
        before: u64,
    },
    /// Two consumers held the same record.
    #[error("offset {offset} went to consumer {to} while consumer {has} had it")]
    Shared {
        /// The record's offset.
        offset: u64,
        /// The consumer that received the record.
        to: u64,
        /// The consumer that still held it.
        has: u64,
    },
    /// A delivered record is not in the log.
    #[error("offset {offset} was delivered, but the log ends at {end}")]
    Invented {
        /// The record's offset.
        offset: u64,
        /// Exclusive end of the log.
        end: u64,
    },
    /// At the end, a record was neither acknowledged nor set aside.
    #[error("offset {offset} was skipped: it is neither acknowledged nor set aside")]
    Skipped {
        /// The record's offset.
        offset: u64,
    },
    /// A record was set aside although it had attempts left or was acknowledged.
    #[error("offset {offset} was set aside after attempt {attempts} of {limit}")]
    SetAside {
        /// The record's offset.
        offset: u64,
        /// The number of attempts made.
        attempts: u32,
        /// The number of attempts allowed.
        limit: u32,
    },
}

/// A record on its way to a consumer.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Delivered {
    /// The consumer that receives the record.
    pub consumer: u64,
    /// The record's offset.
    pub offset: u64,
    /// The attempt number, counting from 1.
    pub attempts: u32,
    /// The value of [`Checker::now`] when the poll began.
    pub asked: u64,
    /// The time of delivery, in milliseconds on the broker's clock.
    pub at_ms: u64,
    /// The time at which the claim expires, in milliseconds on the broker's clock.
    pub until_ms: u64,
}

/// A record that was set aside.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Aside {
    /// The record's offset.
    pub offset: u64,
    /// The number of deliveries.
    pub attempts: u32,
    /// When the record was set aside, in milliseconds on the broker's clock.
    pub at_ms: u64,
}

/// The outcome of an acknowledgement.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Settled {
    /// The broker accepted it.
    Done,
    /// The broker refused it, and nothing changed.
    Refused,
    /// The outcome is unknown.
    Unknown,
}

/// The known state of one record.
#[derive(Clone, Debug, Default)]
struct Known {
    attempts: u32,
    /// When the ack was confirmed: the checker's instant, and the time on the broker's clock.
    acked: Option<(u64, u64)>,
    /// An ack was sent, and its outcome is unknown.
    maybe_acked: bool,
    holder: Option<(u64, u64)>,
}

/// Checks events in the order in which they are observed.
#[derive(Debug)]
pub struct Checker {
    attempts_max: u32,
    now: u64,
    end: u64,
    known: BTreeMap<u64, Known>,
    first: Option<u64>,
    broken: Vec<Broken>,
}

impl Checker {
    /// Creates a checker for a group that sets records aside after `attempts_max` attempts.
    #[must_use]
    pub fn new(attempts_max: u32) -> Self {
        Self {
            attempts_max,
            now: 0,
            end: 0,
            known: BTreeMap::new(),
            first: None,
            broken: Vec::new(),
        }
    }

    /// Returns an instant later than all earlier ones, to mark the start of a call.
    pub fn now(&mut self) -> u64 {
        self.now += 1;
        self.now
    }

    /// Records that the log has grown to `end`, exclusive.
    pub fn appended(&mut self, end: u64) {
        self.end = self.end.max(end);
    }

    /// A consumer was handed a record.
    pub fn delivered(&mut self, what: Delivered) {
        let (offset, attempts, limit) = (what.offset, what.attempts, self.attempts_max);
        if offset >= self.end {
            let end = self.end;
            self.broken.push(Broken::Invented { offset, end });
        }
        let known = self.known.entry(offset).or_default();
        if known.acked.is_some_and(|(at, _)| at < what.asked) {
            self.broken.push(Broken::AckedAgain { offset, attempts });
        }
        let before = known.attempts;
        if attempts <= before || attempts > limit {
            self.broken.push(Broken::Attempts {
                offset,
                attempts,
                before,
                limit,
            });
        }
        if let Some((has, until)) = known.holder
            && has != what.consumer
            && until > what.at_ms
        {
            let to = what.consumer;
            self.broken.push(Broken::Shared { offset, to, has });
        }
        known.attempts = before.max(attempts);
        known.holder = Some((what.consumer, what.until_ms));
        // If a first delivery was lost, the checker sees only the second, which may be out of order.
        if attempts == 1 {
            if let Some(before) = self.first
                && before > offset
            {
                self.broken.push(Broken::Order { offset, before });
            }
            self.first = self.first.max(Some(offset));
        }
    }

    /// Records the outcome of an ack, at a time on the broker's clock. The broker also accepts an ack for a record
    /// that it has already set aside.
    pub fn acked(&mut self, offset: u64, outcome: Settled, at_ms: u64) {
        let now = self.now();
        let known = self.known.entry(offset).or_default();
        match outcome {
            Settled::Done => known.acked = known.acked.or(Some((now, at_ms))),
            Settled::Unknown => known.maybe_acked = true,
            Settled::Refused => return,
        }
        known.holder = None;
    }

    /// Records an attempt to give a record back. Any consumer may now receive it.
    pub fn given_back(&mut self, offset: u64) {
        self.known.entry(offset).or_default().holder = None;
    }

    /// Records that a consumer reclaims the records of its earlier connection. Any consumer may now receive them.
    pub fn reclaims(&mut self, consumer: u64) {
        for known in self.known.values_mut() {
            known.holder = known.holder.filter(|(has, _)| *has != consumer);
        }
    }

    /// Records a broker restart, which ends all claims.
    pub fn restarted(&mut self) {
        self.known
            .values_mut()
            .for_each(|known| known.holder = None);
    }

    /// Runs the final checks, once polls find no more records. `start` is the group's first offset, and `aside`
    /// lists the records that were set aside.
    pub fn finished(&mut self, start: u64, aside: &[Aside]) {
        let limit = self.attempts_max;
        for Aside {
            offset,
            attempts,
            at_ms,
        } in aside.iter().copied()
        {
            let known = self.known.get(&offset);
            let acked = known.is_some_and(|known| known.acked.is_some_and(|(_, at)| at < at_ms));
            if attempts < limit || acked {
                self.broken.push(Broken::SetAside {
                    offset,
                    attempts,
                    limit,
                });
            }
        }
        let aside: BTreeSet<u64> = aside.iter().map(|aside| aside.offset).collect();
        for offset in start..self.end {
            let done = self
                .known
                .get(&offset)
                .is_some_and(|known| known.acked.is_some() || known.maybe_acked);
            if !done && !aside.contains(&offset) {
                self.broken.push(Broken::Skipped { offset });
            }
        }
    }

    /// Returns the violations found since the last call.
    pub fn take(&mut self) -> Vec<Broken> {
        std::mem::take(&mut self.broken)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn checker(end: u64) -> Checker {
        let mut checker = Checker::new(3);
        checker.appended(end);
        checker
    }

    fn aside(offset: u64, attempts: u32) -> Aside {
        Aside {
            offset,
            attempts,
            at_ms: 9,
        }
    }

    fn deliver(checker: &mut Checker, consumer: u64, offset: u64, attempts: u32) {
        let asked = checker.now();
        checker.delivered(Delivered {
            consumer,
            offset,
            attempts,
            asked,
            at_ms: 0,
            until_ms: 100,
        });
    }

    #[test]
    fn a_history_that_follows_the_rules_passes() {
        let mut checker = checker(3);
        for offset in 0..3 {
            deliver(&mut checker, 1, offset, 1);
        }
        checker.acked(0, Settled::Done, 5);
        checker.given_back(1);
        deliver(&mut checker, 2, 1, 2);
        checker.acked(1, Settled::Unknown, 5);
        checker.restarted();
        deliver(&mut checker, 1, 1, 3);
        deliver(&mut checker, 2, 2, 3);
        checker.acked(1, Settled::Done, 5);
        checker.finished(0, &[aside(2, 3)]);
        assert_eq!(checker.take(), []);
    }

    #[test]
    fn an_acknowledged_record_may_come_again_only_to_an_earlier_poll() {
        let mut checker = checker(1);
        let asked = checker.now();
        deliver(&mut checker, 1, 0, 1);
        checker.acked(0, Settled::Done, 5);
        checker.delivered(Delivered {
            consumer: 1,
            offset: 0,
            attempts: 2,
            asked,
            at_ms: 0,
            until_ms: 1,
        });
        assert_eq!(checker.take(), []);
        deliver(&mut checker, 1, 0, 3);
        let again = Broken::AckedAgain {
            offset: 0,
            attempts: 3,
        };
        assert_eq!(checker.take(), [again]);
    }

    #[test]
    fn attempts_grow_and_are_bounded() {
        let mut checker = checker(1);
        deliver(&mut checker, 1, 0, 2);
        deliver(&mut checker, 1, 0, 2);
        assert!(matches!(
            checker.take()[..],
            [Broken::Attempts { before: 2, .. }]
        ));
        deliver(&mut checker, 1, 0, 4);
        assert!(matches!(
            checker.take()[..],
            [Broken::Attempts { attempts: 4, .. }]
        ));
    }

    #[test]
    fn first_deliveries_come_in_order() {
        let mut checker = checker(3);
        deliver(&mut checker, 1, 1, 1);
        deliver(&mut checker, 1, 0, 2);
        assert_eq!(checker.take(), []);
        deliver(&mut checker, 1, 0, 1);
        let found = checker.take();
        let order = Broken::Order {
            offset: 0,
            before: 1,
        };
        assert!(found.contains(&order), "{found:?}");
    }

    #[test]
    fn a_claimed_record_does_not_go_to_another_consumer() {
        let mut checker = checker(1);
        deliver(&mut checker, 1, 0, 1);
        deliver(&mut checker, 2, 0, 2);
        let shared = Broken::Shared {
            offset: 0,
            to: 2,
            has: 1,
        };
        assert_eq!(checker.take(), [shared]);
        let asked = checker.now();
        checker.delivered(Delivered {
            consumer: 1,
            offset: 0,
            attempts: 3,
            asked,
            at_ms: 100,
            until_ms: 200,
        });
        assert_eq!(checker.take(), [], "the claim had lapsed");
    }

    #[test]
    fn nothing_is_skipped_invented_or_set_aside_too_early() {
        let mut checker = checker(3);
        deliver(&mut checker, 1, 0, 1);
        checker.acked(0, Settled::Done, 5);
        checker.finished(0, &[aside(1, 2), aside(0, 3)]);
        let found = checker.take();
        assert!(found.contains(&Broken::Skipped { offset: 2 }), "{found:?}");
        assert_eq!(found.len(), 3, "{found:?}");
        deliver(&mut checker, 1, 7, 1);
        let invented = Broken::Invented { offset: 7, end: 3 };
        assert_eq!(checker.take(), [invented]);
    }
}
