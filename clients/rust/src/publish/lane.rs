//! Tracks an idempotent producer's unacknowledged batches for one shard. Does no I/O.
//!
//! Each batch has a sequence number, by which the shard recognises a repeat. After a failure the lane sends nothing
//! until every batch in flight has its answer. Then it [settles](Lane::settle) what to do, and resends the rest in order.
//! A batch that may still reach the shard is resent even after its caller has timed out, so that it cannot follow later ones.

#[cfg(test)]
mod simulation;
#[cfg(test)]
mod tests;

use std::collections::VecDeque;
use std::time::Duration;

use felix_wire::error::Code;
use felix_wire::message::RefusedReason;
use felix_wire::publish::Producer;

use super::answer::{Lost, NotPublished};
use crate::error::{CallFailed, PublishFailed, Refused, Retry};

/// Whether later batches may be stored after an earlier one has failed.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Batches {
    /// They may not. The lane retries after a temporary refusal, and ends after any other.
    Dependent,
    /// They may. The lane waits only for the shard to come back, or to learn an unknown outcome.
    Independent,
}

/// The sequence numbers and unacknowledged batches of one shard.
#[derive(Debug)]
pub(crate) struct Lane<T> {
    batches: Batches,
    /// The producer's id, and the sequence number of the first entry. The others follow without gaps.
    first: Producer,
    entries: VecDeque<Entry<T>>,
    /// How many attempts still await their answer.
    in_flight: usize,
    phase: Phase,
}

#[derive(Debug)]
struct Entry<T> {
    /// The batch, or `None` if it is already acknowledged and only waits for earlier batches to leave the queue.
    item: Option<T>,
    /// Why its latest attempt failed, unless that only followed from an earlier batch's failure.
    failure: Option<NotPublished>,
    /// The failure of an attempt that may have been stored, or may still be.
    doubt: Option<NotPublished>,
}

#[derive(Clone, Debug, PartialEq, Eq)]
enum Phase {
    /// New batches are sent at once.
    Flowing,
    /// An attempt has failed. New batches wait.
    Draining,
    /// New batches wait while earlier ones are resent, from this sequence number on.
    Resending(u64),
    Ended {
        why: String,
    },
}

/// The sender's next action.
#[derive(Debug, PartialEq, Eq)]
pub(crate) enum Need<'a, T> {
    Nothing,
    /// Call [`Lane::settle`].
    Settle,
    /// Send this batch again, with the number from [`Lane::resending`].
    Resend(&'a T),
}

/// When and where to resend.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(crate) struct Pause {
    pub(crate) at_least: Duration,
    /// The leader that the broker named.
    pub(crate) leader: Option<String>,
    /// The broker's explanation, such as a full disk.
    pub(crate) refusal: Option<String>,
}

/// The result of [`Lane::settle`].
#[derive(Debug)]
pub(crate) struct Settled<T> {
    pub(crate) failed: Vec<(T, PublishFailed)>,
    /// `None` if the remaining batches can be resent at once, on the same stream.
    pub(crate) pause: Option<Pause>,
}

impl<T> Entry<T> {
    /// Whether the shard may know this batch's number.
    fn is_used(&self) -> bool {
        self.doubt.is_some() || self.item.is_none()
    }
}

impl<T> Lane<T> {
    pub(crate) fn new(batches: Batches, id: u64) -> Self {
        Self {
            batches,
            first: Producer { id, sequence: 0 },
            entries: VecDeque::new(),
            in_flight: 0,
            phase: Phase::Flowing,
        }
    }

    pub(crate) fn is_empty(&self) -> bool {
        self.entries.is_empty()
    }

    pub(crate) fn has_ended(&self) -> bool {
        matches!(self.phase, Phase::Ended { .. })
    }

    /// Queues a batch. Returns its number if it is to be sent now. Each attempt must be reported to
    /// [`Self::acknowledged`] or [`Self::failed`] exactly once.
    ///
    /// # Errors
    /// If the producer has ended for this shard.
    pub(crate) fn accept(&mut self, item: T) -> Result<Option<Producer>, PublishFailed> {
        let number = match &self.phase {
            Phase::Flowing => Some(self.attempt(self.first.sequence + self.entries.len() as u64)),
            Phase::Draining | Phase::Resending(_) => None,
            Phase::Ended { why } => return Err(PublishFailed::ProducerEnded { why: why.clone() }),
        };
        self.entries.push_back(Entry {
            item: Some(item),
            failure: None,
            doubt: None,
        });
        Ok(number)
    }

    /// Removes an acknowledged batch and returns it.
    pub(crate) fn acknowledged(&mut self, sequence: u64) -> Option<T> {
        self.in_flight = self.in_flight.saturating_sub(1);
        let item = self.entry(sequence)?.item.take();
        while self.entries.pop_front_if(|it| it.item.is_none()).is_some() {
            self.first.sequence += 1;
        }
        item
    }

    pub(crate) fn failed(&mut self, sequence: u64, why: NotPublished) {
        self.in_flight = self.in_flight.saturating_sub(1);
        let is_first = sequence == self.first.sequence;
        let Some(entry) = self.entry(sequence) else {
            return;
        };
        // A broker's refusal explains more than a lost answer does.
        if may_be_stored(&why) && !matches!(entry.doubt, Some(NotPublished::Refused(_))) {
            entry.doubt = Some(why.clone());
        }
        entry.failure = Some(why).filter(|why| is_first || !follows_from_earlier(why));
        self.phase = Phase::Draining;
    }

    pub(crate) fn need(&mut self) -> Need<'_, T> {
        match self.phase {
            Phase::Draining if self.in_flight == 0 => Need::Settle,
            Phase::Resending(from) => {
                let mut numbered = (self.first.sequence..).zip(&self.entries);
                let due = numbered.find_map(|(sequence, entry)| {
                    Some((sequence, entry.item.as_ref().filter(|_| sequence >= from)?))
                });
                self.phase = due.map_or(Phase::Flowing, |(next, _)| Phase::Resending(next));
                due.map_or(Need::Nothing, |(_, item)| Need::Resend(item))
            }
            Phase::Flowing | Phase::Draining | Phase::Ended { .. } => Need::Nothing,
        }
    }

    /// The number with which to send the batch that [`Self::need`] named. `None` if another attempt has failed since.
    pub(crate) fn resending(&mut self) -> Option<Producer> {
        let Phase::Resending(sequence) = self.phase else {
            return None;
        };
        self.phase = Phase::Resending(sequence + 1);
        Some(self.attempt(sequence))
    }

    /// Decides which batches have failed for good. `new_id` draws an id that no producer has.
    pub(crate) fn settle(
        &mut self,
        is_overdue: impl Fn(&T) -> bool,
        mut new_id: impl FnMut() -> u64,
    ) -> Settled<T> {
        let mut failed = Vec::new();
        let mut pause = None;
        let must_wait = self.batches == Batches::Dependent || self.is_in_doubt();
        // The shard stores batches only in order, so the first one decides.
        while let Some(first) = self.entries.front_mut()
            && let Some(why) = first.failure.take()
        {
            let is_in_doubt = first.doubt.is_some();
            let wait = pause_after(&why, self.batches, is_in_doubt);
            let is_late = first.item.as_ref().is_some_and(&is_overdue);
            if wait.is_some() && (must_wait || !is_late) {
                pause = wait;
                break;
            }
            if self.batches == Batches::Dependent {
                return Settled {
                    failed: self.end(why),
                    pause,
                };
            }
            if follows_from_earlier(&why) && !is_in_doubt && !is_late {
                // The shard has forgotten the producer, or lost batches that it had acknowledged.
                self.restart(new_id());
                pause = Some(Pause::default());
                break;
            }
            self.skip_first(why, &mut new_id, &mut failed);
        }
        for entry in &mut self.entries {
            entry.failure = None;
        }
        self.phase = Phase::Resending(self.first.sequence);
        Settled { failed, pause }
    }

    /// Whether a batch may have been stored, or may still be.
    pub(crate) fn is_in_doubt(&self) -> bool {
        self.entries
            .iter()
            .any(|it| it.doubt.is_some() && it.item.is_some())
    }

    /// The batches that are in doubt, each with the cause.
    pub(crate) fn doubts(&mut self) -> impl Iterator<Item = (&mut T, &NotPublished)> {
        let entries = self.entries.iter_mut();
        entries.filter_map(|entry| entry.item.as_mut().zip(entry.doubt.as_ref()))
    }

    /// Fails the overdue batches of a lane that is in doubt. Those up to the last one in doubt keep their numbers and are
    /// still resent, so `abandon` only gets their failure. The others are removed and returned. No attempt may be in
    /// flight.
    pub(crate) fn expire(
        &mut self,
        is_overdue: impl Fn(&T) -> bool,
        mut abandon: impl FnMut(&mut T, PublishFailed),
    ) -> Vec<(T, PublishFailed)> {
        let Some(last) = self.entries.iter().rposition(Entry::is_used) else {
            return Vec::new();
        };
        let why = "an earlier publish to the shard was not answered in time";
        let unanswered = || NotPublished::Lost(Lost::because(true, why));
        for entry in self.entries.range_mut(..=last) {
            if let Some(item) = entry.item.as_mut().filter(|item| is_overdue(item)) {
                abandon(
                    item,
                    entry.doubt.get_or_insert_with(unanswered).clone().into(),
                );
            }
        }
        let mut failed = Vec::new();
        for mut entry in self.entries.split_off(last + 1) {
            match entry.item.take_if(|item| is_overdue(item)) {
                Some(item) => failed.push((item, Lost::because(false, why).into())),
                None => self.entries.push_back(entry),
            }
        }
        failed
    }

    /// Fails all batches, because no broker took them for too long. No attempt may be in flight.
    pub(crate) fn give_up(&mut self, why: &CallFailed, new_id: u64) -> Vec<(T, PublishFailed)> {
        if self.batches == Batches::Dependent {
            // "Not sent" would be wrong for these batches.
            if let CallFailed::NotSent { why } = why {
                return self.end_with(why);
            }
            return self.end_with(&why.to_string());
        }
        let entries = std::mem::take(&mut self.entries).into_iter();
        *self = Self::new(self.batches, new_id);
        let fail = |entry: Entry<T>| {
            let failed = entry.doubt.map_or_else(|| why.clone().into(), Into::into);
            Some((entry.item?, failed))
        };
        entries.filter_map(fail).collect()
    }

    fn attempt(&mut self, sequence: u64) -> Producer {
        self.in_flight += 1;
        Producer {
            sequence,
            ..self.first
        }
    }

    fn entry(&mut self, sequence: u64) -> Option<&mut Entry<T>> {
        let index = sequence.checked_sub(self.first.sequence)?;
        self.entries.get_mut(usize::try_from(index).ok()?)
    }

    /// Fails the first batch, and renumbers the others. A number that may have been used is never given to another batch.
    fn skip_first(
        &mut self,
        why: NotPublished,
        new_id: impl FnOnce() -> u64,
        failed: &mut Vec<(T, PublishFailed)>,
    ) {
        let needs_new_id = self.entries.iter().any(Entry::is_used);
        let Some(first) = self.entries.pop_front() else {
            return;
        };
        let may_be_stored = first.doubt.is_some();
        let why = first.doubt.unwrap_or(why);
        failed.extend(first.item.map(|item| (item, why.into())));
        // Later batches can be stored only if this one is. Under a new id, the shard would not recognise them.
        for entry in self.entries.iter_mut().filter(|_| may_be_stored) {
            if let Some(doubt) = entry.doubt.take() {
                failed.extend(entry.item.take().map(|item| (item, doubt.into())));
            }
        }
        if needs_new_id {
            self.restart(new_id());
        }
    }

    /// Goes on as a new producer. No remaining batch may have been stored.
    fn restart(&mut self, id: u64) {
        self.first = Producer { id, sequence: 0 };
        self.entries.retain(|entry| entry.item.is_some());
        for entry in &mut self.entries {
            entry.doubt = None;
        }
    }

    /// Ends the lane because of its first batch's failure. A refusal says nothing about that batch's earlier attempts.
    fn end(&mut self, why: NotPublished) -> Vec<(T, PublishFailed)> {
        let refused = match why {
            NotPublished::Refused(failure) => Refused::from(failure),
            NotPublished::OutOfPlace(_, why) => return self.end_with(&why),
            NotPublished::Lost(Lost { why, .. }) => return self.end_with(&why),
        };
        let is_certain = self.entries.front().is_some_and(|it| it.doubt.is_none());
        let mut failed = self.end_with(&refused.to_string());
        if let Some((_, first)) = failed.first_mut().filter(|_| is_certain) {
            *first = CallFailed::Refused(refused).into();
        }
        failed
    }

    fn end_with(&mut self, why: &str) -> Vec<(T, PublishFailed)> {
        let why = why.to_owned();
        let ended = PublishFailed::ProducerEnded { why: why.clone() };
        self.phase = Phase::Ended { why };
        let items = self.entries.drain(..).filter_map(|entry| entry.item);
        items.map(|item| (item, ended.clone())).collect()
    }
}

fn may_be_stored(why: &NotPublished) -> bool {
    match why {
        NotPublished::Lost(lost) => lost.sent,
        NotPublished::Refused(failure) => {
            Refused::from(failure.clone()).retry == Retry::OutcomeUnknown
        }
        NotPublished::OutOfPlace(..) => false,
    }
}

/// Whether the shard lacks the batch before this one.
fn follows_from_earlier(why: &NotPublished) -> bool {
    matches!(
        why,
        NotPublished::OutOfPlace(
            RefusedReason::SequenceGap { .. } | RefusedReason::UnknownProducer,
            _
        )
    )
}

/// How to resend after a failure. `None` if the batch is not to be resent.
fn pause_after(why: &NotPublished, batches: Batches, is_in_doubt: bool) -> Option<Pause> {
    let failure = match why {
        NotPublished::Lost(_) => return Some(Pause::default()),
        NotPublished::OutOfPlace(RefusedReason::NotLeader { addr, .. }, _) => {
            return Some(Pause {
                leader: addr.clone(),
                ..Pause::default()
            });
        }
        NotPublished::OutOfPlace(..) => return None,
        NotPublished::Refused(failure) => failure,
    };
    let is_patient =
        batches == Batches::Dependent || (is_in_doubt && failure.code() != Some(Code::NotFound));
    let at_least = match Refused::from(failure.clone()).retry {
        Retry::Retry | Retry::Redirect | Retry::OutcomeUnknown => Duration::ZERO,
        Retry::RetryAfter(after) if is_patient => after,
        Retry::RetryAfter(_) | Retry::Fatal => return None,
    };
    let explain = |reason| format!("{} ({reason})", failure.message);
    Some(Pause {
        at_least,
        leader: None,
        refusal: failure.reason().map(explain),
    })
}
