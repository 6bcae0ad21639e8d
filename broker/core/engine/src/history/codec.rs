//! Encodes and decodes manifests and sections.
//!
//! ```text
//! manifest: "FXM1" | start u64 | end u64 | sections: list of span | pieces: list of span
//!           | skipped: list of (first u64 | end u64) | list of generation | trim headers: list of u8 | crc32c u32
//! section:  "FXS1" | pieces: list of span | crc32c u32                                           (big-endian)
//!
//! list:       count u32 | items
//! span:       name | first u64 | end u64 | bytes u64 | largest time i64 | last append u64
//! name:       generation u32 | round u64 | random [u8; 16]
//! generation: generation u32 | offset u64 | the generations that it continues: list of u32
//! ```

use std::ops::Range;

use bytes::BufMut;
use felix_model::Offset;
use felix_model::codec::{
    self, BadEnvelope, Counted, Cursor, Encoding, Envelope, Field, ValidOffset, layout,
};

use super::manifest::{GenerationStart, Manifest, Section, Span};
use super::name::{ObjectKind, ObjectName, Round};
use crate::replica::StartRecord;

/// The size limit of a manifest or a section. A manifest of this size lists over three petabytes.
pub const MANIFEST_BYTES_MAX: usize = 16 << 20;

const MANIFEST: Envelope = Envelope::new(b"FXM1");
const SECTION: Envelope = Envelope::new(b"FXS1");

/// The largest time of a span that has none.
const NO_TIME: i64 = i64::MIN;

layout! {
    Manifest {
        start as ValidOffset,
        end as ValidOffset,
        sections as Counted<u32, SectionSpan>,
        pieces as Counted<u32, PieceSpan>,
        skipped as Counted<u32, ValidOffset>,
        generations,
        trim_headers,
    }
    Section { pieces as Counted<u32, PieceSpan> }
    GenerationStart { generation, offset as ValidOffset, record }
    StartRecord { generations }
    Round { generation, number }
}

/// The reason why a manifest or a section cannot be read.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
pub enum BadObject {
    /// The object is larger than [`MANIFEST_BYTES_MAX`].
    #[error("it is larger than {MANIFEST_BYTES_MAX} bytes")]
    TooLarge,
    /// The object is damaged or cut short.
    #[error("its checksum is wrong")]
    Checksum,
    /// The object is of another kind or a later version.
    #[error("its format is unknown; a later release may have written it")]
    UnknownFormat,
    /// The fields contradict each other.
    #[error("its content is invalid")]
    Invalid,
}

impl Manifest {
    /// Encodes the manifest, without encryption.
    #[must_use]
    pub fn encode(&self) -> Vec<u8> {
        MANIFEST.encode(self)
    }

    /// Decodes a manifest.
    ///
    /// # Errors
    /// The bytes are not a whole manifest.
    pub fn decode(bytes: &[u8]) -> Result<Self, BadObject> {
        let manifest: Self = decode(MANIFEST, bytes)?;
        let is_valid = manifest.start <= manifest.end
            && are_in_order(manifest.spans().map(|span| &span.offsets), manifest.end)
            && are_in_order(manifest.skipped.iter(), Offset::MAX);
        is_valid.then_some(manifest).ok_or(BadObject::Invalid)
    }
}

impl Section {
    /// Encodes the section, without encryption.
    #[must_use]
    pub fn encode(&self) -> Vec<u8> {
        SECTION.encode(self)
    }

    /// Decodes a section.
    ///
    /// # Errors
    /// The bytes are not a whole section.
    pub fn decode(bytes: &[u8]) -> Result<Self, BadObject> {
        let section: Self = decode(SECTION, bytes)?;
        let is_valid = are_in_order(
            section.pieces.iter().map(|piece| &piece.offsets),
            Offset::MAX,
        );
        is_valid.then_some(section).ok_or(BadObject::Invalid)
    }
}

fn decode<T: Field>(envelope: Envelope, bytes: &[u8]) -> Result<T, BadObject> {
    if bytes.len() > MANIFEST_BYTES_MAX {
        return Err(BadObject::TooLarge);
    }
    let body = envelope.open(bytes).map_err(|error| match error {
        BadEnvelope::Checksum => BadObject::Checksum,
        BadEnvelope::Magic => BadObject::UnknownFormat,
    })?;
    codec::decode(body).ok_or(BadObject::Invalid)
}

/// Whether the ranges ascend, are not empty, do not overlap, and end at or below `end`.
fn are_in_order<'a>(mut ranges: impl Iterator<Item = &'a Range<Offset>>, end: Offset) -> bool {
    let last = ranges.try_fold(Offset::ZERO, |previous, range| {
        (previous <= range.start && !range.is_empty()).then_some(range.end)
    });
    last.is_some_and(|last| last <= end)
}

/// The name of a manifest. A name's kind is never stored, because its place implies it.
pub(super) struct ManifestName;

impl Encoding<ObjectName> for ManifestName {
    fn put(name: &ObjectName, to: &mut impl BufMut) {
        put_name(name, to);
    }

    fn read(from: &mut impl Cursor) -> Option<ObjectName> {
        read_name(from, ObjectKind::Manifest)
    }
}

struct SectionSpan;

impl Encoding<Span> for SectionSpan {
    fn put(span: &Span, to: &mut impl BufMut) {
        put_span(span, to);
    }

    fn read(from: &mut impl Cursor) -> Option<Span> {
        read_span(from, ObjectKind::Section)
    }
}

struct PieceSpan;

impl Encoding<Span> for PieceSpan {
    fn put(span: &Span, to: &mut impl BufMut) {
        put_span(span, to);
    }

    fn read(from: &mut impl Cursor) -> Option<Span> {
        read_span(from, ObjectKind::Piece)
    }
}

fn put_name(name: &ObjectName, to: &mut impl BufMut) {
    name.round.put(to);
    name.random.put(to);
}

fn read_name(from: &mut impl Cursor, kind: ObjectKind) -> Option<ObjectName> {
    Some(ObjectName {
        round: from.field()?,
        random: from.field()?,
        kind,
    })
}

fn put_span(span: &Span, to: &mut impl BufMut) {
    put_name(&span.name, to);
    span.offsets.put(to);
    span.bytes.put(to);
    span.largest_time.unwrap_or(NO_TIME).put(to);
    span.last_append.put(to);
}

fn read_span(from: &mut impl Cursor, kind: ObjectKind) -> Option<Span> {
    Some(Span {
        name: read_name(from, kind)?,
        offsets: ValidOffset::read(from)?,
        bytes: from.field()?,
        largest_time: Some(from.field()?).filter(|time| *time != NO_TIME),
        last_append: from.field()?,
    })
}

#[cfg(test)]
mod tests {
    use felix_model::{Generation, TimeMs};

    use super::*;
    use crate::golden;

    fn span(kind: ObjectKind, first: u64, largest_time: Option<i64>) -> Span {
        Span {
            name: ObjectName {
                round: Round {
                    generation: Generation(3),
                    number: 4,
                },
                random: [0xab; 16],
                kind,
            },
            offsets: Offset(first)..Offset(first + 10),
            bytes: 4_096,
            largest_time,
            last_append: TimeMs(2_000),
        }
    }

    #[test]
    fn a_manifest_keeps_its_bytes() {
        let start = GenerationStart {
            generation: Generation(3),
            offset: Offset(15),
            record: StartRecord {
                generations: vec![Generation(1), Generation(2)],
            },
        };
        let manifest = Manifest {
            start: Offset(12),
            end: Offset(40),
            sections: vec![span(ObjectKind::Section, 10, Some(1_000))],
            pieces: vec![span(ObjectKind::Piece, 30, None)],
            skipped: vec![Offset(20)..Offset(25), Offset(26)..Offset(30)],
            generations: vec![start],
            trim_headers: "why".into(),
        };
        golden::check("history-manifest", &manifest, &manifest.encode(), |bytes| {
            Manifest::decode(bytes).ok()
        });
    }

    #[test]
    fn a_section_keeps_its_bytes() {
        let section = Section {
            pieces: vec![
                span(ObjectKind::Piece, 0, Some(-1)),
                span(ObjectKind::Piece, 10, None),
            ],
        };
        golden::check("history-section", &section, &section.encode(), |bytes| {
            Section::decode(bytes).ok()
        });
    }
}
