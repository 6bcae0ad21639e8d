//! Builds the manifest of one round from the current manifest and the round's own pieces.

use std::collections::BTreeMap;
use std::ops::Range;
use std::sync::Arc;

use bytes::Bytes;
use felix_model::{Offset, TimeMs};

use super::manifest::{GenerationStart, Manifest, Section, Sections, Span, total_bytes};
use super::name::{ObjectKind, ObjectName, Round};
use super::record::{DeletionPause, HistoryRecord};

/// A round in progress.
#[derive(Debug)]
pub struct Upload {
    pub(super) round: Round,
    pub(super) previous: Arc<Manifest>,
    pub(super) previous_name: Option<ObjectName>,
    pub(super) manifest: Manifest,
    /// The offsets that are still to be uploaded.
    pub(super) remaining: Range<Offset>,
    /// The pieces that were uploaded again, by the names of the lost ones.
    pub(super) replacements: BTreeMap<ObjectName, NewPiece>,
    pub(super) section_pieces: usize,
}

/// A piece that the store has confirmed. The fields are those of [`Span`].
#[derive(Clone, Copy, Debug)]
pub struct NewPiece {
    /// A name from [`Upload::piece_name`].
    pub name: ObjectName,
    /// The offset after the piece's last batch.
    pub end: Offset,
    /// The piece's size in the store.
    pub bytes: u64,
    /// The largest timestamp of a record.
    pub largest_time: Option<i64>,
    /// When the last batch was appended.
    pub last_append: TimeMs,
}

/// The result of a round. Store the sections and the manifest, then append the record, and wait for its commit.
#[derive(Clone, Debug)]
pub struct Finished {
    /// The new sections.
    pub sections: Sections,
    /// The new manifest.
    pub manifest: Arc<Manifest>,
    /// The record, which has the manifest's name. The caller fills in the readers' ends and the pause.
    pub record: HistoryRecord,
    /// The objects that may be deleted once the record is committed. Pieces of sections that were not downloaded are
    /// left for the next listing.
    pub dropped: Vec<ObjectName>,
    pub(super) is_short: bool,
}

impl Upload {
    /// The offsets that are still to be uploaded. The round may finish before it has them all.
    #[must_use]
    pub fn remaining(&self) -> Range<Offset> {
        self.remaining.clone()
    }

    /// Names a piece of this round. `random` must be new each time.
    #[must_use]
    pub fn piece_name(&self, random: [u8; 16]) -> ObjectName {
        self.name(ObjectKind::Piece, random)
    }

    /// Adds the next piece, which begins where the one before it ended.
    ///
    /// # Errors
    /// The piece is not of this round, or does not extend the uploaded end within [`Self::remaining`]. Nothing changes.
    pub fn add_piece(&mut self, piece: NewPiece) -> Result<(), NewPiece> {
        let start = self.remaining.start;
        let extends = piece.end > start && piece.end >= self.manifest.end;
        if piece.name.round != self.round || !extends || piece.end > self.remaining.end {
            return Err(piece);
        }
        // The round's first piece may replace a small last one.
        self.manifest.pieces.pop_if(|last| last.offsets.end > start);
        self.manifest.pieces.push(Span {
            name: piece.name,
            offsets: start..piece.end,
            bytes: piece.bytes,
            largest_time: piece.largest_time,
            last_append: piece.last_append,
        });
        self.manifest.end = piece.end;
        self.remaining.start = piece.end;
        Ok(())
    }

    /// Lists `piece` in place of one that the store has lost. It must hold what [`super::LogView::on_disk`] returned for
    /// the lost piece's offsets. [`Self::finish`] leaves it out if it ends elsewhere, or if the lost piece is no longer
    /// needed.
    ///
    /// # Errors
    /// The piece is not of this round. Nothing changes.
    pub fn replace_piece(&mut self, lost: ObjectName, piece: NewPiece) -> Result<(), NewPiece> {
        if piece.name.round != self.round {
            return Err(piece);
        }
        self.replacements.insert(lost, piece);
        Ok(())
    }

    /// Whether a lost piece was uploaded again.
    #[must_use]
    pub fn has_replacements(&self) -> bool {
        !self.replacements.is_empty()
    }

    /// Adds a start record that one of the pieces holds. Repeats are ignored.
    pub fn add_generation(&mut self, start: GenerationStart) {
        let known = &mut self.manifest.generations;
        if known.last().is_none_or(|last| last.offset < start.offset) {
            known.push(start);
        }
    }

    /// Sets the headers of the trim that set the log's start.
    pub fn set_trim_headers(&mut self, headers: Bytes) {
        self.manifest.trim_headers = headers;
    }

    /// Completes the manifest. `random` must return a new value each time.
    pub fn finish(mut self, sections: &Sections, mut random: impl FnMut() -> [u8; 16]) -> Finished {
        self.drop_unneeded();
        let mut dropped = self.dropped(sections);
        let mut new_sections = self.apply_replacements(sections, &mut dropped, &mut random);
        let mut known = sections.clone();
        known.extend(new_sections.clone());
        let bytes = self.manifest.bytes_from(self.manifest.start, &known);
        let record = HistoryRecord {
            manifest: self.name(ObjectKind::Manifest, random()),
            start: self.manifest.start,
            end: self.manifest.end,
            bytes: bytes.unwrap_or_else(|_| total_bytes(self.manifest.spans())),
            visible_end: Offset::ZERO,
            listed_end: Offset::ZERO,
            pause: DeletionPause::default(),
        };
        new_sections.extend(std::iter::from_fn(|| self.cut_section(&mut random)));
        Finished {
            sections: new_sections,
            is_short: !self.remaining.is_empty(),
            manifest: Arc::new(self.manifest),
            record,
            dropped,
        }
    }

    fn name(&self, kind: ObjectKind, random: [u8; 16]) -> ObjectName {
        ObjectName {
            round: self.round,
            random,
            kind,
        }
    }

    fn drop_unneeded(&mut self) {
        let manifest = &mut self.manifest;
        let needed = |spans: &[Span]| -> Vec<Span> {
            spans
                .iter()
                .filter(|it| manifest.needs(it))
                .cloned()
                .collect()
        };
        let sections = needed(&manifest.sections);
        let pieces = needed(&manifest.pieces);
        manifest.sections = sections;
        manifest.pieces = pieces;
        let Range { start, end } = manifest.start..manifest.end;
        manifest.skipped.retain(|range| range.end > start);
        manifest.generations.retain(|it| it.offset < end);
        // Keep the generation in which the start lies.
        let earlier = manifest
            .generations
            .partition_point(|it| it.offset <= start);
        manifest.generations.drain(..earlier.saturating_sub(1));
    }

    fn dropped(&self, sections: &Sections) -> Vec<ObjectName> {
        let previous = &self.previous;
        let next = &self.manifest;
        let last = previous.pieces.last();
        let is_replaced = |span: &Span| Some(span) == last && !next.pieces.contains(span);
        let pieces = previous.pieces_from(previous.start, sections).flatten();
        let all = pieces.chain(&previous.sections);
        let gone = all.filter(|span| !next.needs(span) || is_replaced(span));
        gone.map(|span| span.name)
            .chain(self.previous_name)
            .collect()
    }

    /// Puts the replacements into the manifest, and adds what they replace to `dropped`. A section that lists a lost piece
    /// is replaced too. Returns those new sections.
    fn apply_replacements(
        &mut self,
        sections: &Sections,
        dropped: &mut Vec<ObjectName>,
        mut random: impl FnMut() -> [u8; 16],
    ) -> Sections {
        let mut pieces = std::mem::take(&mut self.manifest.pieces);
        dropped.extend(self.replace_in(&mut pieces));
        self.manifest.pieces = pieces;

        let mut spans = self.manifest.sections.clone();
        let mut new = Sections::new();
        for span in &mut spans {
            let is_lost = |piece: &Span| self.replacements.contains_key(&piece.name);
            let section = sections.get(&span.name);
            let Some(section) = section.filter(|it| it.pieces.iter().any(is_lost)) else {
                continue;
            };
            let mut pieces = section.pieces.clone();
            let replaced = self.replace_in(&mut pieces);
            let name = self.name(ObjectKind::Section, random());
            if let Some(next) = section_span(name, &pieces).filter(|_| !replaced.is_empty()) {
                dropped.extend(replaced);
                dropped.push(std::mem::replace(span, next).name);
                new.insert(name, Arc::new(Section { pieces }));
            }
        }
        self.manifest.sections = spans;
        new
    }

    /// Returns the names of the pieces that it replaced.
    fn replace_in(&self, pieces: &mut [Span]) -> Vec<ObjectName> {
        let replace = |span: &mut Span| {
            let piece = self.replacements.get(&span.name)?;
            if piece.end != span.offsets.end || !self.manifest.needs(span) {
                return None;
            }
            // The append time stays, or retention would keep the records for longer.
            span.offsets.start = span.offsets.start.max(self.manifest.start);
            span.bytes = piece.bytes;
            span.largest_time = piece.largest_time;
            Some(std::mem::replace(&mut span.name, piece.name))
        };
        pieces.iter_mut().filter_map(replace).collect()
    }

    /// Moves the oldest pieces to a new section. The last piece stays, so that it can be replaced.
    fn cut_section(
        &mut self,
        random: impl FnOnce() -> [u8; 16],
    ) -> Option<(ObjectName, Arc<Section>)> {
        if self.manifest.pieces.len() <= self.section_pieces {
            return None;
        }
        let name = self.name(ObjectKind::Section, random());
        let pieces: Vec<Span> = self.manifest.pieces.drain(..self.section_pieces).collect();
        self.manifest.sections.push(section_span(name, &pieces)?);
        Some((name, Arc::new(Section { pieces })))
    }
}

/// Describes a section for its manifest. Returns `None` if it has no pieces.
fn section_span(name: ObjectName, pieces: &[Span]) -> Option<Span> {
    Some(Span {
        name,
        offsets: pieces.first()?.offsets.start..pieces.last()?.offsets.end,
        bytes: total_bytes(pieces.iter()),
        largest_time: pieces.iter().filter_map(|piece| piece.largest_time).max(),
        last_append: pieces.iter().map(|piece| piece.last_append).max()?,
    })
}
