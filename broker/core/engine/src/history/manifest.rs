//! The manifest, which lists a log's objects, and the lookups in it.
//!
//! A section never changes. It may therefore list pieces that have expired or were skipped, and every lookup
//! leaves those out.

use std::collections::{BTreeMap, BTreeSet};
use std::ops::Range;
use std::sync::Arc;

use bytes::Bytes;
use felix_model::{Generation, Offset, TimeMs};

use super::name::{ObjectKind, ObjectName, Round};
use super::record::HistoryRecord;
use crate::replica::StartRecord;

/// Describes a piece, or all the pieces of a section together.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Span {
    /// The object's name.
    pub name: ObjectName,
    /// The offsets that the object serves. A piece's first batch may begin below them.
    pub offsets: Range<Offset>,
    /// The piece's size in the store. For a section, the sum over its pieces.
    pub bytes: u64,
    /// The largest timestamp of a record. `None` if there are only our own control records.
    pub largest_time: Option<i64>,
    /// When the last batch was appended. Retention by age uses this time.
    pub last_append: TimeMs,
}

/// Old pieces, which were moved out of the manifest to keep it small.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Section {
    /// The pieces, oldest first.
    pub pieces: Vec<Span>,
}

/// The sections that the caller has downloaded.
pub type Sections = BTreeMap<ObjectName, Arc<Section>>;

/// The answer depends on this section. Add it to [`Sections`] and ask again.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct NeedsSection(pub ObjectName);

/// A generation's start record, and where it is in the log.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct GenerationStart {
    /// The generation that starts here.
    pub generation: Generation,
    /// The record's offset.
    pub offset: Offset,
    pub record: StartRecord,
}

/// Lists what a log has in the store. The default lists nothing.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Manifest {
    /// The log's start when the manifest was written. The log's own start may be higher by now.
    pub start: Offset,
    /// The uploaded end.
    pub end: Offset,
    /// The sections, oldest first.
    pub sections: Vec<Span>,
    /// The pieces after the last section, oldest first.
    pub pieces: Vec<Span>,
    /// The offsets that an operator gave up as lost, in order and without overlaps.
    pub skipped: Vec<Range<Offset>>,
    /// The start of each generation that has records in the store, oldest first.
    pub generations: Vec<GenerationStart>,
    /// The headers of the trim that set `start`.
    pub trim_headers: Bytes,
}

/// The location of an offset, as a reader needs it.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum OffsetLocation {
    /// Read this piece from this offset. If an operator skipped the requested offset, it is the first after the gap.
    Piece(Span, Offset),
    /// Read the disk from this offset.
    Local(Offset),
    /// The offset is below the manifest's start.
    Expired,
    /// These offsets left the disk without an upload, for example after an accepted loss. The reader must stop until an
    /// operator skips them.
    Lost(Range<Offset>),
}

impl Manifest {
    /// Stands in for a manifest that is missing from the store, so that an operator can skip its offsets.
    #[must_use]
    pub fn instead_of(record: &HistoryRecord) -> Self {
        Self {
            start: record.start,
            end: record.end.max(record.start),
            ..Self::default()
        }
    }

    /// Rebuilds the manifest that `record` names from this later one, for a log that lost the later rounds. The result
    /// ends below the record's end if one of those rounds replaced the last piece.
    ///
    /// # Errors
    /// A section has to be downloaded first.
    pub fn rewind_to(
        &self,
        record: &HistoryRecord,
        sections: &Sections,
    ) -> Result<Self, NeedsSection> {
        // A later generation may have put other records at the log's offsets.
        let next = self.start_after(record.manifest.round.generation);
        let shared_end = next.map_or(record.end, |it| it.offset.min(record.end));
        let mut pieces = Vec::new();
        for piece in self.pieces_from(record.start, sections) {
            let piece = piece?;
            if piece.offsets.end > shared_end {
                break;
            }
            pieces.push(piece.clone());
        }
        let last = pieces.last().map(|piece| piece.offsets.end);
        let end = last.unwrap_or_else(|| self.start.min(shared_end));
        let end = end.max(record.start);
        let generations = self.generations.iter().filter(|it| it.offset < end);
        let mut manifest = Self {
            start: record.start,
            end,
            pieces,
            generations: generations.cloned().collect(),
            ..Self::default()
        };
        if self.start == record.start {
            manifest.trim_headers = self.trim_headers.clone();
        }
        // The later rounds removed these offsets on purpose, so readers need not stop at them.
        let expired = record.start..self.start;
        for removed in self.skipped.iter().chain([&expired]) {
            manifest.skip(removed.start..removed.end.min(end));
        }
        Ok(manifest)
    }

    /// The sections, followed by the recent pieces.
    pub fn spans(&self) -> impl Iterator<Item = &Span> {
        self.sections.iter().chain(&self.pieces)
    }

    /// Whether readers still need any offset of a span.
    #[must_use]
    pub fn needs(&self, span: &Span) -> bool {
        self.next_unskipped(span.offsets.start.max(self.start)) < span.offsets.end
    }

    /// Finds an offset.
    ///
    /// # Errors
    /// A section has to be downloaded first.
    pub fn locate(
        &self,
        offset: Offset,
        sections: &Sections,
    ) -> Result<OffsetLocation, NeedsSection> {
        if offset < self.start {
            return Ok(OffsetLocation::Expired);
        }
        let offset = self.next_unskipped(offset);
        Ok(
            match self.pieces_from(offset, sections).next().transpose()? {
                Some(piece) if piece.offsets.start <= offset => {
                    OffsetLocation::Piece(piece.clone(), offset)
                }
                Some(piece) => OffsetLocation::Lost(offset..piece.offsets.start),
                None if offset < self.end => OffsetLocation::Lost(offset..self.end),
                None => OffsetLocation::Local(offset),
            },
        )
    }

    /// The needed pieces that end above `offset`, oldest first. A section that is not downloaded yields one error.
    pub fn pieces_from<'a>(
        &'a self,
        offset: Offset,
        sections: &'a Sections,
    ) -> impl Iterator<Item = Result<&'a Span, NeedsSection>> {
        self.pieces_where(offset, sections, |_| true)
    }

    /// The needed pieces that end above `offset` and pass `test`, oldest first. A section is opened only if it passes
    /// too, so the test must be of the form "has a time at or after this one".
    pub fn pieces_where<'a>(
        &'a self,
        offset: Offset,
        sections: &'a Sections,
        test: impl Fn(&Span) -> bool + Copy + 'a,
    ) -> impl Iterator<Item = Result<&'a Span, NeedsSection>> {
        let wanted = move |spans: &'a [Span]| {
            let earlier = spans.partition_point(|span| span.offsets.end <= offset);
            let later = spans.iter().skip(earlier);
            later.filter(move |span| self.needs(span) && test(span))
        };
        let old = wanted(&self.sections).flat_map(move |span| {
            let section = sections.get(&span.name);
            let missing = section.is_none().then_some(Err(NeedsSection(span.name)));
            let pieces = section.map(|section| section.pieces.as_slice());
            wanted(pieces.unwrap_or_default()).map(Ok).chain(missing)
        });
        old.chain(wanted(&self.pieces).map(Ok))
    }

    /// The size of the needed pieces that end above `start`.
    ///
    /// # Errors
    /// A section that is only partly needed has to be downloaded first.
    pub fn bytes_from(&self, start: Offset, sections: &Sections) -> Result<u64, NeedsSection> {
        let start = start.max(self.start);
        let is_counted = |span: &&Span| span.offsets.end > start && self.needs(span);
        let mut total = 0_u64;
        for span in self.spans().filter(is_counted) {
            let bytes = if span.name.kind == ObjectKind::Piece || self.is_whole(span, start) {
                span.bytes
            } else {
                let section = sections.get(&span.name).ok_or(NeedsSection(span.name))?;
                total_bytes(section.pieces.iter().filter(is_counted))
            };
            total = total.saturating_add(bytes);
        }
        Ok(total)
    }

    /// The start to which retention may raise `start`, in whole pieces. A piece expires if its last batch was appended
    /// before `appended_before`, or if the store still holds `bytes_kept` without it.
    ///
    /// # Errors
    /// A section has to be downloaded first.
    pub fn retained_start(
        &self,
        mut start: Offset,
        appended_before: Option<TimeMs>,
        bytes_kept: Option<u64>,
        sections: &Sections,
    ) -> Result<Offset, NeedsSection> {
        let mut left = self.bytes_from(start, sections)?;
        for piece in self.pieces_from(start, sections) {
            let piece = piece?;
            left = left.saturating_sub(piece.bytes);
            let is_old = appended_before.is_some_and(|time| piece.last_append < time);
            if !is_old && bytes_kept.is_none_or(|kept| left < kept) {
                break;
            }
            start = piece.offsets.end;
        }
        Ok(start)
    }

    /// The start of the first generation after `generation`, if it is in the store.
    #[must_use]
    pub fn start_after(&self, generation: Generation) -> Option<&GenerationStart> {
        self.generations
            .iter()
            .find(|it| it.generation > generation)
    }

    /// The names of the needed sections and pieces.
    ///
    /// # Errors
    /// A section has to be downloaded first.
    pub fn objects(&self, sections: &Sections) -> Result<BTreeSet<ObjectName>, NeedsSection> {
        let listed = self.sections.iter().filter(|span| self.needs(span));
        let all = listed.map(Ok).chain(self.pieces_from(self.start, sections));
        all.map(|span| Ok(span?.name)).collect()
    }

    /// Gives up a range of offsets, so that readers pass over it.
    pub fn skip(&mut self, mut range: Range<Offset>) {
        if range.is_empty() {
            return;
        }
        self.skipped.retain(|other| {
            let is_apart = other.end < range.start || range.end < other.start;
            if !is_apart {
                range = range.start.min(other.start)..range.end.max(other.end);
            }
            is_apart
        });
        let place = self.skipped.partition_point(|it| it.start < range.start);
        self.skipped.insert(place, range);
    }

    fn next_unskipped(&self, offset: Offset) -> Offset {
        let pass = |offset: Offset, range: &Range<Offset>| match range.contains(&offset) {
            true => range.end,
            false => offset,
        };
        self.skipped.iter().fold(offset, pass)
    }

    /// Whether no offset of a span is skipped or below `start`.
    fn is_whole(&self, span: &Span, start: Offset) -> bool {
        let is_apart = |range: &Range<Offset>| {
            range.end <= span.offsets.start || span.offsets.end <= range.start
        };
        start <= span.offsets.start && self.skipped.iter().all(is_apart)
    }
}

pub(super) fn total_bytes<'a>(spans: impl Iterator<Item = &'a Span>) -> u64 {
    spans.map(|span| span.bytes).fold(0, u64::saturating_add)
}

/// Decides which objects of a shard may be deleted.
///
/// A later manifest lists only objects that this one needs, and objects of later rounds. The decision therefore holds
/// for ever: it is safe for a deposed leader, and for a DELETE that lands late.
#[derive(Clone, Debug)]
pub struct Garbage {
    round: Round,
    needed: BTreeSet<ObjectName>,
}

impl Garbage {
    /// Takes a manifest whose record is **committed**, and its name.
    ///
    /// # Errors
    /// A section has to be downloaded first. Until all are, nothing may be deleted.
    pub fn new(
        name: ObjectName,
        manifest: &Manifest,
        sections: &Sections,
    ) -> Result<Self, NeedsSection> {
        let mut needed = manifest.objects(sections)?;
        needed.insert(name);
        Ok(Self {
            round: name.round,
            needed,
        })
    }

    /// Whether the object may be deleted.
    #[must_use]
    pub fn contains(&self, name: &ObjectName) -> bool {
        name.round <= self.round && !self.needed.contains(name)
    }
}
