//! Records where each generation begins in a log, and finds where two logs fork.

use felix_model::{Generation, Offset};

/// How many generations a history keeps. A replica that missed more than this many must copy the log again.
const GENERATIONS_KEPT: usize = 64;

/// The end of a log. Of two logs, the one with the greater `Tip` is more up to date.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
pub struct Tip {
    /// The generation of its last record.
    pub generation: Generation,
    /// Its end (exclusive).
    pub end: Offset,
}

/// The first offset of each generation, oldest first. A replica's log is always a prefix of the log that its history
/// describes. Records from before the log was replicated count as generation zero.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct History(pub Vec<(Generation, Offset)>);

impl History {
    pub(super) fn tip(&self, end: Offset) -> Tip {
        let last = self.0.iter().rfind(|(_, start)| *start < end);
        let generation = last.map_or(Generation::ZERO, |(generation, _)| *generation);
        Tip { generation, end }
    }

    /// Whether the leader of `generation` has appended the record that starts that generation. Other replicas only copy
    /// a generation into their history after its leader has done so.
    pub(super) fn has_started(&self, generation: Generation) -> bool {
        self.0.last().is_some_and(|(last, _)| *last == generation)
    }

    /// The generations that are known to build on this log's records below `end`: the generation of the last such
    /// record, and all later generations in the history.
    pub(super) fn continued_by(&self, end: Offset) -> Vec<Generation> {
        let later = self.0.iter().filter(|(_, start)| *start >= end);
        std::iter::once(self.tip(end).generation)
            .chain(later.map(|(generation, _)| *generation))
            .collect()
    }

    /// The offset at which `generation` or a later one begins, in a log that ends at `end`. `None` if the history no
    /// longer reaches back that far.
    pub(super) fn start_of(&self, generation: Generation, end: Offset) -> Option<Offset> {
        let mut entries = self.0.iter().enumerate();
        match entries.find(|(_, (known, start))| *known >= generation && *start < end) {
            Some((0, (_, start))) if *start > Offset::ZERO => None,
            Some((_, (_, start))) => Some(*start),
            None => Some(end),
        }
    }

    /// The offset below which logs with these two histories are equal.
    #[must_use]
    pub fn fork(&self, other: &Self) -> Offset {
        let shared = self.0.iter().enumerate().rev().find_map(|(here, entry)| {
            let there = other.0.binary_search(entry).ok()?;
            Some(self.end_of(here).min(other.end_of(there)))
        });
        shared.unwrap_or(Offset::ZERO)
    }

    /// Whether this history begins too late to cover the records of `generation` below `end`. That happens if their
    /// generation is too old to be remembered, or if the log was unreplicated for a time after they were written.
    /// Returns false if a later generation starts below `end`, because that generation has replaced some of the
    /// records.
    pub(super) fn begins_after(&self, generation: Generation, end: Offset) -> bool {
        let first = self.0.iter().find(|(known, _)| *known > Generation::ZERO);
        first.is_some_and(|(known, start)| *known > generation && *start >= end)
    }

    fn end_of(&self, index: usize) -> Offset {
        self.0
            .get(index + 1)
            .map_or(Offset::MAX, |(_, start)| *start)
    }

    /// Starts a generation at the end of the log and forgets old ones.
    pub(super) fn begin(&mut self, generation: Generation, end: Offset) {
        self.0.retain(|(_, start)| *start < end);
        self.0.push((generation, end));
        // Never forget the newest generation that is known to be committed. Otherwise this history might share no
        // generation with that of a replica that the majority depends on. A generation is known to be committed if more
        // records follow its start record.
        let has_data = |pair: &[(Generation, Offset)]| matches!(pair, [(_, start), (_, next)] if next.since(*start) > 1);
        let committed = self.0.windows(2).rposition(has_data).unwrap_or(0);
        let excess = self.0.len().saturating_sub(GENERATIONS_KEPT);
        self.0.drain(..excess.min(committed));
    }
}
