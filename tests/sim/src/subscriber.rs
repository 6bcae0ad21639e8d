//! Simulated subscribers, fast and slow. They start at the earliest or the latest offset, and resume where they
//! stopped.

use felix_engine::{Batch, ReaderEnd, ReaderId, Run, Start, SubscribeRefused};
use felix_model::Offset;

use crate::check::{Check, Findings};
use crate::random::Random;

#[derive(Debug)]
pub(crate) struct Subscriber {
    pub(crate) id: ReaderId,
    state: State,
    /// The next offset that it expects. `None` until its first subscription.
    next: Option<Offset>,
    first: Start,
    /// The percentage of turns in which it pulls.
    eagerness: u64,
    max_bytes: u32,
    /// Whether its next delivery is a page that was read from the log.
    pub(crate) is_in_history: bool,
    /// The number of power cuts already used to explain a position past the end of the log.
    cuts_seen: u64,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum State {
    Off,
    Idle,
    Pulled,
}

/// A subscriber's next request.
#[derive(Clone, Copy, Debug)]
pub(crate) enum Wish {
    Subscribe(Start),
    Pull(u32),
    Unsubscribe,
}

impl Subscriber {
    pub(crate) fn new(random: &mut Random, id: u64) -> Self {
        Self {
            id: ReaderId(id),
            state: State::Off,
            next: None,
            first: random.pick([Start::Earliest, Start::Earliest, Start::Latest]),
            eagerness: random.pick([5, 30, 100]),
            max_bytes: random.pick([1, 2_000, 1 << 20]),
            is_in_history: false,
            cuts_seen: 0,
        }
    }

    pub(crate) fn wish(&mut self, random: &mut Random, is_draining: bool) -> Option<Wish> {
        match self.state {
            State::Off => Some(Wish::Subscribe(self.next.map_or(self.first, Start::Offset))),
            State::Idle if is_draining => {
                self.state = State::Pulled;
                Some(Wish::Pull(self.max_bytes))
            }
            State::Idle | State::Pulled if !is_draining && random.percent(2) => {
                self.state = State::Off;
                Some(Wish::Unsubscribe)
            }
            State::Idle if random.percent(self.eagerness) => {
                self.state = State::Pulled;
                Some(Wish::Pull(self.max_bytes))
            }
            State::Idle | State::Pulled => None,
        }
    }

    /// Checks where the subscription starts. `marks` holds the shard's start and committed mark.
    pub(crate) fn subscribed(
        &mut self,
        start: Offset,
        marks: (Offset, Offset),
        findings: &mut Findings,
    ) {
        let asked = match (self.next, self.first) {
            (Some(next), _) => next,
            (None, Start::Earliest) => marks.0,
            (None, Start::Latest) => marks.1,
            (None, Start::Offset(offset)) => offset,
        };
        findings.expect(start == asked, Check::Cursor, || {
            format!(
                "reader {} asked to start at {asked}, but starts at {start}",
                self.id
            )
        });
        self.next = Some(start);
        self.state = State::Idle;
        self.is_in_history = false;
    }

    /// Checks why the subscription was refused. `cuts` counts the power cuts that were allowed to lose records.
    pub(crate) fn refused(&mut self, why: SubscribeRefused, cuts: u64, findings: &mut Findings) {
        self.state = State::Off;
        let next = self.next;
        let is_right = match why {
            SubscribeRefused::TooOld { oldest } => {
                self.next = Some(oldest);
                next.is_some_and(|next| next < oldest)
            }
            SubscribeRefused::InFuture { next: end } => {
                self.next = Some(end);
                let may = std::mem::replace(&mut self.cuts_seen, cuts) < cuts;
                may && next.is_some_and(|next| next > end)
            }
            SubscribeRefused::Closed { .. } => true,
            SubscribeRefused::TooManyReaders { .. } | SubscribeRefused::Duplicate => false,
        };
        findings.expect(is_right, Check::Cursor, || {
            format!(
                "reader {} is at {next:?} and was wrongly refused: {why}",
                self.id
            )
        });
    }

    /// Checks a delivery that starts at `from`.
    pub(crate) fn delivered(
        &mut self,
        from: Offset,
        batches: &[std::sync::Arc<Batch>],
        committed: Offset,
        findings: &mut Findings,
    ) {
        let is_asked = std::mem::replace(&mut self.state, State::Idle) == State::Pulled;
        findings.expect(is_asked, Check::Cursor, || {
            format!("reader {} got batches without pulling", self.id)
        });
        let next = self.next.unwrap_or(from);
        findings.expect(from == next, Check::Cursor, || {
            format!("reader {} expected offset {next}, but got {from}", self.id)
        });
        let mut at = from;
        for (index, batch) in batches.iter().enumerate() {
            let follows = if index == 0 {
                batch.base <= at && batch.end > at
            } else {
                batch.base == at
            };
            findings.expect(follows, Check::Cursor, || {
                format!(
                    "reader {} expected offset {at}, but got {}..{}",
                    self.id, batch.base, batch.end
                )
            });
            at = batch.end;
        }
        findings.expect(at <= committed, Check::Cursor, || {
            format!(
                "reader {} got records up to {at}, but the committed mark is {committed}",
                self.id
            )
        });
        self.next = Some(at);
    }

    /// Checks why the subscription ended. `has_trouble` means that reads may fail.
    pub(crate) fn ended(&mut self, why: ReaderEnd, has_trouble: bool, findings: &mut Findings) {
        self.state = State::Off;
        let (position, is_right) = match why {
            ReaderEnd::TooOld { position, oldest } => (position, oldest > position),
            ReaderEnd::Unreadable { position } => (position, has_trouble),
            ReaderEnd::Closed { resume, .. } => (resume, true),
        };
        let next = self.next;
        findings.expect(is_right && next == Some(position), Check::Cursor, || {
            format!(
                "reader {} is at {next:?} and was wrongly ended: {why:?}",
                self.id
            )
        });
        if let ReaderEnd::TooOld { oldest, .. } = why {
            self.next = Some(oldest);
        }
    }

    pub(crate) fn disconnected(&mut self) {
        self.state = State::Off;
        self.is_in_history = false;
    }

    /// Whether it has everything up to `end`.
    pub(crate) fn has_reached(&self, end: Offset) -> bool {
        self.state != State::Off && self.next == Some(end)
    }
}

/// Returns the run without its first batch, or `None` if nothing would remain.
pub(crate) fn without_first(run: &Run) -> Option<(Offset, Run)> {
    let (first, rest) = run.split_first()?;
    (!rest.is_empty()).then(|| (first.end, Run::from(rest.to_vec())))
}
