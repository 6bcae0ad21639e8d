//! Records where each generation begins in a log, and finds where two logs fork.

use felix_model::{Generation, Offset};

use super::start::StartRecord;

/// How many generations a history keeps. A replica that missed more than this many must copy the log again.
const GENERATIONS_KEPT: usize = 64;

/// The end of a log. Of two logs, the one with the greater `Tip` is more up to date.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
pub struct Tip {
    /// The last generation whose start the log holds.
    pub generation: Generation,
    /// Its end (exclusive).
    pub end: Offset,
}

/// The generations of a log. A replica's log is always a prefix of the log that its history describes.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct History {
    /// The first offset of each generation, oldest first. Records from before the log was replicated count as
    /// generation zero.
    pub starts: Vec<(Generation, Offset)>,
    /// The generations that began without a start record, oldest first. Their entry in `starts` does its job.
    pub bare: Vec<Generation>,
}

/// The first batch of a log that was written after a given generation.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct LaterBatch {
    /// Its offset, or the log's end if there is no such batch.
    pub offset: Offset,
    /// Set if the batch is a start record.
    pub record: Option<StartRecord>,
}

impl From<Vec<(Generation, Offset)>> for History {
    fn from(starts: Vec<(Generation, Offset)>) -> Self {
        let bare = Vec::new();
        Self { starts, bare }
    }
}

impl History {
    /// The tip of a log with this history that ends at `end`.
    #[must_use]
    pub fn tip(&self, end: Offset) -> Tip {
        let is_held = |(generation, start): &&(Generation, Offset)| {
            *start < end || (*start == end && self.is_bare(*generation))
        };
        let last = self.starts.iter().rfind(is_held);
        let generation = last.map_or(Generation::ZERO, |(generation, _)| *generation);
        Tip { generation, end }
    }

    /// The generation of the last record below `end`.
    pub(super) fn last_written(&self, end: Offset) -> Generation {
        let last = self.starts.iter().rfind(|(_, start)| *start < end);
        last.map_or(Generation::ZERO, |(generation, _)| *generation)
    }

    /// Whether the leader of `generation` has started that generation. Other replicas only copy a generation into their
    /// history after its leader has done so.
    #[must_use]
    pub fn has_started(&self, generation: Generation) -> bool {
        self.starts
            .last()
            .is_some_and(|(last, _)| *last == generation)
    }

    fn is_bare(&self, generation: Generation) -> bool {
        self.bare.binary_search(&generation).is_ok()
    }

    /// Whether this history has a bare or an empty generation. Releases without `dense_offsets` cannot read it then.
    pub(super) fn is_extended(&self) -> bool {
        !self.bare.is_empty()
            || !self
                .starts
                .is_sorted_by(|(_, start), (_, next)| start < next)
    }

    /// The generations that are known to build on this log's records below `end`: the generation of the last such
    /// record, and all later generations in the history.
    pub(super) fn continued_by(&self, end: Offset) -> Vec<Generation> {
        let later = self.starts.iter().filter(|(_, start)| *start >= end);
        std::iter::once(self.last_written(end))
            .chain(later.map(|(generation, _)| *generation))
            .collect()
    }

    /// The offset at which `generation` or a later one begins, in a log that ends at `end`. `None` if the history no
    /// longer reaches back that far.
    pub(super) fn start_of(&self, generation: Generation, end: Offset) -> Option<Offset> {
        let mut entries = self.starts.iter().enumerate();
        match entries.find(|(_, (known, start))| *known >= generation && *start < end) {
            Some((0, (_, start))) if *start > Offset::ZERO => None,
            Some((_, (_, start))) => Some(*start),
            None => Some(end),
        }
    }

    /// The offset below which logs with these two histories are equal.
    #[must_use]
    pub fn fork(&self, other: &Self) -> Offset {
        let shared = self.starts.iter().enumerate().rev();
        let mut ends = shared.filter_map(|(here, entry)| {
            let there = other.starts.binary_search(entry).ok()?;
            Some(self.end_at(here).min(other.end_at(there)))
        });
        ends.next().unwrap_or(Offset::ZERO)
    }

    /// The end offset of a replicated generation, if the history has it. The newest one ends at [`Offset::MAX`].
    #[must_use]
    pub fn end_of(&self, generation: Generation) -> Option<Offset> {
        let index = self.starts.iter().position(|(it, _)| *it == generation)?;
        (generation > Generation::ZERO).then(|| self.end_at(index))
    }

    /// The offset below which a leader's log is certainly unchanged since `generation`. A reader of that generation
    /// resumes no later than there. `find_later` is called only if the history lacks the generation.
    ///
    /// # Errors
    /// The error of `find_later`.
    pub fn kept_since<E>(
        &self,
        generation: Generation,
        find_later: impl FnOnce() -> Result<LaterBatch, E>,
    ) -> Result<Offset, E> {
        if let Some(end) = self.end_of(generation) {
            return Ok(end);
        }
        let LaterBatch { offset, record } = find_later()?;
        let oldest = self.oldest_replicated();
        let is_older = oldest.is_none_or(|(oldest, _)| generation < oldest);
        // Otherwise a leader started without knowing the generation. Its log may hold other records at any offset.
        if !record.map_or(is_older, |record| record.continues(generation)) {
            return Ok(Offset::ZERO);
        }
        // Compaction may have removed the first later batches.
        let next = self.starts.iter().find(|(known, _)| *known > generation);
        Ok(next.map_or(offset, |(_, start)| offset.min(*start)))
    }

    /// Whether this history begins too late to cover the records of `generation` below `end`. That happens if their
    /// generation is too old to be remembered, or if the log was unreplicated for a time after they were written.
    /// Returns false if a later generation starts below `end`, because that generation has replaced some of the
    /// records.
    pub(super) fn begins_after(&self, generation: Generation, end: Offset) -> bool {
        self.oldest_replicated()
            .is_some_and(|(known, start)| known > generation && start >= end)
    }

    /// The end of the records that were written before the log was replicated, if the history reaches back to them.
    #[must_use]
    pub fn unreplicated_end(&self) -> Offset {
        match self.starts.first() {
            Some((Generation::ZERO, _)) => self.end_at(0),
            Some(_) | None => Offset::ZERO,
        }
    }

    fn oldest_replicated(&self) -> Option<(Generation, Offset)> {
        let mut starts = self.starts.iter().copied();
        starts.find(|(known, _)| *known > Generation::ZERO)
    }

    fn end_at(&self, index: usize) -> Offset {
        self.starts
            .get(index + 1)
            .map_or(Offset::MAX, |(_, start)| *start)
    }

    /// Starts a generation at the end of the log and forgets old ones.
    pub(super) fn begin(&mut self, generation: Generation, end: Offset, is_bare: bool) {
        if is_bare || self.is_extended() {
            // Empty generations stay, because no start record lists them. One whose start the log lacks must no longer
            // count as a replica's last generation.
            for (known, start) in self.starts.iter_mut().filter(|(_, start)| *start > end) {
                *start = end;
                self.bare.retain(|bare| bare != known);
            }
        } else {
            self.starts.retain(|(_, start)| *start < end);
        }
        self.starts.push((generation, end));
        self.bare.extend(is_bare.then_some(generation));
        self.forget_old();
    }

    /// Never forgets the newest generation that is known to be committed. Otherwise this history might share no
    /// generation with that of a replica that the majority depends on. A generation is known to be committed if it
    /// holds a client's record.
    fn forget_old(&mut self) {
        let has_data = |pair: &[(Generation, Offset)]| {
            matches!(pair, [(known, start), (_, next)]
                if next.since(*start) > u64::from(!self.is_bare(*known)))
        };
        let committed = self.starts.windows(2).rposition(has_data).unwrap_or(0);
        let excess = self.starts.len().saturating_sub(GENERATIONS_KEPT);
        self.starts.drain(..excess.min(committed));
        let oldest = self.starts.first().map(|(oldest, _)| *oldest);
        self.bare.retain(|bare| Some(*bare) >= oldest);
    }
}

#[cfg(test)]
mod tests {
    use std::convert::Infallible;

    use super::*;

    /// The history after generations began at these offsets, with or without a start record.
    fn history(begun: &[(u32, u64, bool)]) -> History {
        let mut history = History::default();
        for &(generation, end, is_bare) in begun {
            history.begin(Generation(generation), Offset(end), is_bare);
        }
        history
    }

    #[test]
    fn a_generation_counts_at_the_end_of_a_log_only_if_it_is_bare() {
        let tip = |begun: &[_], end| history(begun).tip(Offset(end)).generation.0;
        assert_eq!(tip(&[(1, 0, true), (2, 5, true)], 5), 2);
        assert_eq!(tip(&[(1, 0, true), (2, 5, true)], 4), 1);
        assert_eq!(tip(&[(1, 0, true), (2, 5, false)], 5), 1);
        // The third leader lacked the start of generation 2.
        assert_eq!(tip(&[(1, 0, true), (2, 5, true), (3, 4, false)], 4), 1);
    }

    #[test]
    fn a_history_keeps_its_old_form_until_a_generation_is_bare() {
        let old = history(&[(1, 0, false), (2, 5, false), (3, 5, false)]);
        assert!(!old.is_extended());
        assert_eq!(old.end_of(Generation(2)), None);
        let mixed = history(&[(1, 0, false), (2, 5, true), (3, 5, false)]);
        assert_eq!(mixed.end_of(Generation(2)), Some(Offset(5)));
    }

    #[test]
    fn a_reader_resumes_by_the_history_unless_its_generation_is_older() {
        let history = history(&[(3, 10, true), (4, 20, true), (6, 20, true)]);
        let kept = |generation, offset| {
            let (offset, record) = (Offset(offset), None);
            let later = || Ok::<_, Infallible>(LaterBatch { offset, record });
            history.kept_since(Generation(generation), later).unwrap().0
        };
        assert_eq!([kept(3, 25), kept(4, 25), kept(5, 25)], [20, 20, 0]);
        assert_eq!([kept(1, 4), kept(2, 15)], [4, 10]);
    }

    #[test]
    fn idle_generations_never_push_out_the_last_one_with_records() {
        let idle = (3..200).map(|generation| (generation, 2, true));
        let mut begun: Vec<_> = [(1, 0, true), (2, 1, true)]
            .into_iter()
            .chain(idle)
            .collect();
        assert_eq!(history(&begun).starts[0], (Generation(2), Offset(1)));
        begun.push((200, 3, true));
        let busy = history(&begun);
        assert_eq!([busy.starts.len(), busy.bare.len()], [GENERATIONS_KEPT; 2]);
    }
}
