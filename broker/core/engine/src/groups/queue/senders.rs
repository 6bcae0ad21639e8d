//! Remembers which jobs each client's last request added, so that a repeat of the request adds none of them again.

use std::collections::BTreeMap;

use felix_model::TimeMs;

use crate::groups::limits;
use crate::groups::log::{Fields, Writer};

/// Names one job of one request.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(in crate::groups) struct Stamp {
    pub(super) sender: u64,
    pub(super) request: u64,
    pub(super) index: u64,
}

#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(in crate::groups) struct Senders(BTreeMap<u64, LastRequest>);

#[derive(Clone, Debug, Default, PartialEq, Eq)]
struct LastRequest {
    number: u64,
    at: TimeMs,
    /// The added jobs, by the index of each run's first job.
    runs: BTreeMap<u64, AddedRun>,
    is_saved: bool,
}

/// Jobs with consecutive indexes that either have consecutive offsets, or are all delayed.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
struct AddedRun {
    count: u64,
    offset: Option<u64>,
}

impl AddedRun {
    fn offset_of(self, place: u64) -> Option<u64> {
        self.offset.map(|first| first.saturating_add(place))
    }
}

impl Senders {
    /// Notes a request. Returns `false` if the sender has made a later one.
    pub(super) fn admit(&mut self, sender: u64, request: u64, now: TimeMs) -> bool {
        let last = self.0.entry(sender).or_default();
        if request > last.number {
            *last = LastRequest::default();
            last.number = request;
        }
        last.at = now;
        request == last.number
    }

    /// `Some` if the job was added, with its offset unless it was delayed.
    pub(super) fn find(&self, stamp: Stamp) -> Option<Option<u64>> {
        let last = self.0.get(&stamp.sender)?;
        let (first, run) = last.runs.range(..=stamp.index).next_back()?;
        let place = stamp.index - first;
        (last.number == stamp.request && place < run.count).then(|| run.offset_of(place))
    }

    pub(in crate::groups) fn note(&mut self, stamp: Stamp, offset: Option<u64>, now: TimeMs) {
        if !self.admit(stamp.sender, stamp.request, now) || self.find(stamp).is_some() {
            return;
        }
        let last = self.0.entry(stamp.sender).or_default();
        last.is_saved = false;
        match last.runs.range_mut(..stamp.index).next_back() {
            Some((first, run))
                if stamp.index - first == run.count && run.offset_of(run.count) == offset =>
            {
                run.count += 1;
            }
            Some(_) | None => {
                last.runs.insert(stamp.index, AddedRun { count: 1, offset });
            }
        }
    }

    /// Forgets the jobs that the stream has lost.
    pub(super) fn cut(&mut self, end: u64) {
        for last in self.0.values_mut() {
            last.runs.retain(|_, run| run.offset < Some(end));
        }
    }

    pub(super) fn forget_idle(&mut self, now: TimeMs) {
        let mut oldest = TimeMs(now.0.saturating_sub(limits::SENDER_MS));
        if let Some(excess) = self.0.len().checked_sub(limits::SENDERS_MAX) {
            let mut times: Vec<TimeMs> = self.0.values().map(|last| last.at).collect();
            oldest = oldest.max(*times.select_nth_unstable(excess).1);
        }
        self.0.retain(|_, last| last.at >= oldest);
    }

    /// Returns the senders that have changed since the last call.
    pub(super) fn take_unsaved(&mut self) -> Self {
        let mut unsaved = BTreeMap::new();
        for (sender, last) in &mut self.0 {
            if !std::mem::replace(&mut last.is_saved, true) {
                unsaved.insert(*sender, last.clone());
            }
        }
        Self(unsaved)
    }

    pub(super) fn extend(&mut self, later: &Self) {
        self.0.extend(later.0.clone());
    }

    pub(super) fn encode(&self, out: &mut Writer) {
        out.number(self.0.len() as u64);
        for (sender, last) in &self.0 {
            for number in [*sender, last.number, last.at.0, last.runs.len() as u64] {
                out.number(number);
            }
            for (index, run) in &last.runs {
                out.number(*index);
                out.number(run.count);
                out.optional(run.offset);
            }
        }
    }

    pub(super) fn decode(fields: &mut Fields) -> Option<Self> {
        let senders = fields.pairs(|it| {
            let (sender, number, at) = (it.number()?, it.number()?, TimeMs(it.number()?));
            let runs = it.pairs(|it| {
                let (index, count, offset) = (it.number()?, it.number()?, it.optional()?);
                Some((index, AddedRun { count, offset }))
            })?;
            let last = LastRequest {
                number,
                at,
                runs: runs.into_iter().collect(),
                is_saved: true,
            };
            Some((sender, last))
        })?;
        Some(Self(senders.into_iter().collect()))
    }
}
