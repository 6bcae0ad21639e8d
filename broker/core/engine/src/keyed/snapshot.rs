//! Saves and loads a snapshot of an index, so that a restart reads only the newer part of the log.
//!
//! ```text
//! snapshot   "felixidx" | version u32 | covered u64 | crc32c u32 of all before | chunk … chunk
//! chunk      kind u8 | length u32 | crc32c u32 of the payload | payload
//! payload    0 intents    a piece of the encoded [`Intents`]; only if the shard has seen a transaction
//!            1 entries    rows of key, offset u64, expiry u64 (all ones: never), length u32
//!            2 counters   rows of key, sum i64, offset u64, checkpoint u64 (all ones: none)
//!            3 once       rows of key, digest u64, offset u64, time u64, result i64
//!            4 end        how many rows of each kind there were, u64 each; then the bytes of intents and the
//!                         number of series chunks, up to the last that is not 0
//!            5 counters   like 2, with an expiry u64 (all ones: never) after each row; sorts as 2
//!            6 series     one [`SeriesRecord`]; sorts as 3
//! key        length u16 | bytes
//! ```
//!
//! Rows are in key order, except that those of `once` are in offset order. Chunks are sorted by kind. Numbers are
//! big-endian.
//!
//! The snapshot is fuzzy: it is written in pieces while the index keeps changing. It includes all records below
//! `covered`, and every row carries the offset of its record. Recovery replays the log from `covered`, and skips any
//! record that is not newer than its key's row. Only the intents are saved in their exact state at `covered`.

use std::io::{self, Read};

use felix_model::Offset;
use felix_model::batch::checksum;
use felix_model::codec::{self, Cursor, Encoding, Envelope, Field, NoneIfMax, Prefixed, layout};
use felix_model::forms::SeriesRecord;

use super::{Entry, FirstUse, Intents, Key, Sum};

const HEAD: Envelope = Envelope::new(b"felixidx");
const VERSION: u32 = 1;
const HEAD_BYTES: usize = 24;
const CHUNK_HEAD_BYTES: usize = 9;

const KIND_INTENTS: u8 = 0;
const KIND_ENTRIES: u8 = 1;
const KIND_SUMS: u8 = 2;
const KIND_ONCE: u8 = 3;
const KIND_END: u8 = 4;
const KIND_EXPIRING_SUMS: u8 = 5;
const KIND_SERIES: u8 = 6;

/// The largest payload of a chunk. Real chunks hold only a few thousand rows, so this limit only guards against a huge
/// allocation for a corrupt length.
const CHUNK_BYTES_MAX: usize = 64 * 1024 * 1024;

/// Why a snapshot cannot be used. The log is replayed instead, which is slower but loses nothing.
#[derive(Debug, thiserror::Error)]
pub enum SnapshotRefused {
    /// Reading the file failed.
    #[error("the snapshot cannot be read: {0}")]
    Io(#[from] io::Error),
    /// The file is not a snapshot, or has another version.
    #[error("the file is not a snapshot, or its version is not {VERSION}")]
    Foreign,
    /// A chunk is damaged or missing.
    #[error("the snapshot is damaged in chunk {chunk}")]
    Damaged {
        /// The chunk's number, counted from 0.
        chunk: u64,
    },
}

struct Head {
    covered: Offset,
}

struct ChunkHead {
    kind: u8,
    length: u32,
    checksum: u32,
}

/// A counter without its expiry, which only one kind of chunk stores.
struct SumRow {
    sum: i64,
    offset: Offset,
    checkpoint: Option<Offset>,
}

layout! {
    Head [VERSION] { covered }
    ChunkHead { kind, length, checksum }
    Entry { offset, expires as NoneIfMax, length }
    SumRow { sum, offset, checkpoint as NoneIfMax }
    FirstUse<i64> { digest, offset, at, result }
}

/// The encoding of each row's key. Keys are much shorter than its limit: see `cache::KEY_BYTES_MAX`.
type RowKey = Prefixed<u16>;

/// Encodes the header of a snapshot that includes every record below `covered`.
#[must_use]
pub fn head(covered: Offset) -> Vec<u8> {
    HEAD.encode(&Head { covered })
}

/// Encodes a snapshot's chunks, and counts their rows for the last chunk.
#[derive(Debug, Default)]
pub struct Writer {
    intent_bytes: u64,
    entries: u64,
    sums: u64,
    once: u64,
    series: u64,
}

impl Writer {
    /// Encodes the result of [`Intents::encode`]. It comes before all other chunks.
    pub fn intents(&mut self, encoded: &[u8]) -> Vec<u8> {
        self.intent_bytes += encoded.len() as u64;
        let put = |piece| chunk(KIND_INTENTS, [piece], &mut 0, Vec::extend_from_slice);
        encoded.chunks(CHUNK_BYTES_MAX).flat_map(put).collect()
    }

    /// Encodes a chunk of entries.
    pub fn entries<'a>(&mut self, rows: impl IntoIterator<Item = (&'a Key, Entry)>) -> Vec<u8> {
        chunk(
            KIND_ENTRIES,
            rows,
            &mut self.entries,
            |out, (key, entry)| {
                RowKey::put(key, out);
                entry.put(out);
            },
        )
    }

    /// Encodes a chunk of counters. If none of them expires, older releases can read the chunk.
    pub fn sums<'a>(&mut self, rows: impl IntoIterator<Item = (&'a Key, Sum)>) -> Vec<u8> {
        let rows: Vec<_> = rows.into_iter().collect();
        let any_expires = rows.iter().any(|(_, sum)| sum.expires.is_some());
        let kind = if any_expires {
            KIND_EXPIRING_SUMS
        } else {
            KIND_SUMS
        };
        chunk(kind, rows, &mut self.sums, |out, (key, sum)| {
            RowKey::put(key, out);
            let row = SumRow {
                sum: sum.sum,
                offset: sum.offset,
                checkpoint: sum.checkpoint,
            };
            row.put(out);
            if any_expires {
                NoneIfMax::put(&sum.expires, out);
            }
        })
    }

    /// Encodes a chunk of idempotency keys.
    pub fn once<'a>(
        &mut self,
        rows: impl IntoIterator<Item = (&'a Key, &'a FirstUse<i64>)>,
    ) -> Vec<u8> {
        chunk(KIND_ONCE, rows, &mut self.once, |out, (key, known)| {
            RowKey::put(key, out);
            known.put(out);
        })
    }

    /// Encodes a chunk of numbered writes. Their answers must be those as of the snapshot's `covered`.
    pub fn series(&mut self, record: &SeriesRecord) -> Vec<u8> {
        chunk(KIND_SERIES, [record], &mut self.series, |out, record| {
            record.put(out)
        })
    }

    /// Encodes the last chunk, which holds the row counts.
    #[must_use]
    pub fn end(self) -> Vec<u8> {
        let series = Some(self.series).filter(|chunks| *chunks > 0);
        let intents = Some(self.intent_bytes).filter(|bytes| *bytes > 0 || series.is_some());
        let counts = [self.entries, self.sums, self.once]
            .into_iter()
            .chain(intents)
            .chain(series);
        chunk(KIND_END, counts, &mut 0, |out, count| count.put(out))
    }
}

fn chunk<R>(
    kind: u8,
    rows: impl IntoIterator<Item = R>,
    count: &mut u64,
    put: impl Fn(&mut Vec<u8>, R),
) -> Vec<u8> {
    let mut payload = Vec::new();
    for row in rows {
        put(&mut payload, row);
        *count += 1;
    }
    let head = ChunkHead {
        kind,
        length: u32::try_from(payload.len()).unwrap_or(u32::MAX),
        checksum: checksum(&payload),
    };
    let mut out = Vec::with_capacity(CHUNK_HEAD_BYTES + payload.len());
    head.put(&mut out);
    out.extend_from_slice(&payload);
    out
}

/// The contents of a snapshot.
#[derive(Debug, Default)]
pub struct Loaded {
    /// The rows include all records below this offset.
    pub covered: Offset,
    /// Entries in order of their keys.
    pub entries: Vec<(Key, Entry)>,
    /// Counters in order of their keys.
    pub sums: Vec<(Key, Sum)>,
    /// Idempotency keys in order of their offsets.
    pub once: Vec<(Key, FirstUse<i64>)>,
    /// The numbered writes as of `covered`.
    pub series: Vec<SeriesRecord>,
    /// The open transactions and fences as of `covered`.
    pub intents: Intents,
}

impl Loaded {
    /// The offset of the newest record that the snapshot reflects. If the log ends at or below this offset, the log has
    /// lost records since the snapshot was written.
    #[must_use]
    pub fn newest(&self) -> Option<Offset> {
        let entries = self.entries.iter().map(|(_, entry)| entry.offset);
        let sums = self.sums.iter().map(|(_, sum)| sum.offset);
        entries.chain(sums).max()
    }
}

/// Reads a snapshot to its end.
pub fn read(source: &mut impl Read) -> Result<Loaded, SnapshotRefused> {
    let mut loaded = Loaded {
        covered: read_head(source)?,
        ..Loaded::default()
    };
    let mut last_kind = KIND_INTENTS;
    let mut intents = Vec::new();
    for number in 0.. {
        let damaged = SnapshotRefused::Damaged { chunk: number };
        let (kind, payload) = read_chunk(source, number)?;
        let rank = match kind {
            KIND_EXPIRING_SUMS => KIND_SUMS,
            KIND_SERIES => KIND_ONCE,
            _ => kind,
        };
        if rank < last_kind {
            return Err(damaged);
        }
        last_kind = rank;
        let mut rows = payload.as_slice();
        let whole = match kind {
            KIND_INTENTS => {
                intents.extend_from_slice(rows);
                Some(())
            }
            KIND_ENTRIES => take_rows(&mut rows, &mut loaded.entries, |row| row.field()),
            KIND_SUMS => take_rows(&mut rows, &mut loaded.sums, sum),
            KIND_EXPIRING_SUMS => take_rows(&mut rows, &mut loaded.sums, expiring_sum),
            KIND_ONCE => take_rows(&mut rows, &mut loaded.once, |row| row.field()),
            KIND_SERIES => codec::decode(rows).map(|record| loaded.series.push(record)),
            KIND_END => return end(rows, &intents, loaded).ok_or(damaged),
            _ => None,
        };
        whole.ok_or(damaged)?;
    }
    Err(SnapshotRefused::Foreign)
}

fn read_head(source: &mut impl Read) -> Result<Offset, SnapshotRefused> {
    let mut head = [0; HEAD_BYTES];
    source.read_exact(&mut head)?;
    let Head { covered } = HEAD.decode(&head).ok_or(SnapshotRefused::Foreign)?;
    Ok(covered)
}

fn read_chunk(source: &mut impl Read, number: u64) -> Result<(u8, Vec<u8>), SnapshotRefused> {
    let mut head = [0; CHUNK_HEAD_BYTES];
    source.read_exact(&mut head)?;
    let damaged = || SnapshotRefused::Damaged { chunk: number };
    let head = codec::decode::<ChunkHead>(&head)
        .filter(|head| head.length as usize <= CHUNK_BYTES_MAX)
        .ok_or_else(damaged)?;
    let mut payload = Vec::new();
    source.take(head.length.into()).read_to_end(&mut payload)?;
    if payload.len() != head.length as usize || checksum(&payload) != head.checksum {
        return Err(damaged());
    }
    Ok((head.kind, payload))
}

fn take_rows<T>(
    rows: &mut &[u8],
    into: &mut Vec<(Key, T)>,
    read: impl Fn(&mut &[u8]) -> Option<T>,
) -> Option<()> {
    while !rows.is_empty() {
        into.push((RowKey::read(rows)?, read(rows)?));
    }
    Some(())
}

fn sum(row: &mut &[u8]) -> Option<Sum> {
    let SumRow {
        sum,
        offset,
        checkpoint,
    } = row.field()?;
    Some(Sum {
        sum,
        offset,
        checkpoint,
        expires: None,
    })
}

fn expiring_sum(row: &mut &[u8]) -> Option<Sum> {
    let sum = sum(row)?;
    let expires = NoneIfMax::read(row)?;
    Some(Sum { expires, ..sum })
}

/// Checks the row counts, and checks that the rows are sorted, as bulk loading requires.
fn end(mut counts: &[u8], intents: &[u8], mut loaded: Loaded) -> Option<Loaded> {
    let mut next_count_is = |rows: usize| counts.field() == Some(rows as u64);
    let whole = next_count_is(loaded.entries.len())
        && next_count_is(loaded.sums.len())
        && next_count_is(loaded.once.len());
    let whole = whole && counts.field::<u64>().unwrap_or(0) == intents.len() as u64;
    let whole = whole && counts.field::<u64>().unwrap_or(0) == loaded.series.len() as u64;
    loaded.intents = Intents::decode(intents)?;
    let in_order = loaded.entries.is_sorted_by(|(one, _), (two, _)| one < two)
        && loaded.sums.is_sorted_by(|(one, _), (two, _)| one < two)
        && loaded
            .once
            .is_sorted_by(|(_, one), (_, two)| one.offset < two.offset);
    (whole && in_order).then_some(loaded)
}

#[cfg(test)]
mod tests {
    use felix_model::TimeMs;

    use super::*;
    use crate::golden;

    fn sample() -> Vec<u8> {
        let key = |text: &str| Key::from(text.as_bytes());
        let entries = [
            (key(""), Some(TimeMs(9)), 0),
            (key("a"), None, 7),
            (key("b"), Some(TimeMs(1)), u32::MAX),
        ];
        let entries = entries.map(|(key, expires, length)| {
            let entry = Entry {
                offset: Offset(3),
                expires,
                length,
            };
            (key, entry)
        });
        let sum = Sum {
            sum: i64::MIN,
            offset: Offset(8),
            checkpoint: None,
            expires: None,
        };
        let known = FirstUse {
            digest: 1,
            offset: Offset(8),
            at: TimeMs(2),
            result: -5,
        };
        let mut writer = Writer::default();
        let mut out = head(Offset(6));
        for part in entries.chunks(2) {
            out.extend(writer.entries(part.iter().map(|(key, entry)| (key, *entry))));
        }
        let expires = Some(TimeMs(7));
        out.extend(writer.sums([(&key("c"), sum)]));
        out.extend(writer.sums([(&key("d"), Sum { expires, ..sum }), (&key("e"), sum)]));
        out.extend(writer.sums([(&key("f"), sum)]));
        out.extend(writer.once([(&key("id"), &known)]));
        out.extend(writer.end());
        out
    }

    #[test]
    fn a_snapshot_reads_back_as_written() {
        let loaded = read(&mut sample().as_slice()).unwrap();
        assert_eq!(loaded.covered, Offset(6));
        assert_eq!(loaded.newest(), Some(Offset(8)));
        let expiries: Vec<_> = loaded
            .entries
            .iter()
            .map(|(_, entry)| entry.expires)
            .collect();
        assert_eq!(expiries, [Some(TimeMs(9)), None, Some(TimeMs(1))]);
        assert_eq!(loaded.sums[0].1.sum, i64::MIN);
        assert_eq!(loaded.sums[0].1.checkpoint, None);
        let expiries = loaded.sums.iter().map(|(_, sum)| sum.expires);
        assert!(expiries.eq([None, Some(TimeMs(7)), None, None]));
        assert_eq!(loaded.once[0].1.result, -5);
    }

    #[test]
    fn a_snapshot_cut_anywhere_or_with_any_bit_flipped_is_refused() {
        let whole = sample();
        for cut in 0..whole.len() {
            assert!(read(&mut &whole[..cut]).is_err(), "cut at {cut}");
        }
        for byte in 0..whole.len() {
            for bit in 0..8 {
                let mut flipped = whole.clone();
                flipped[byte] ^= 1 << bit;
                assert!(read(&mut flipped.as_slice()).is_err(), "{byte}.{bit}");
            }
        }
    }

    #[test]
    fn a_missing_chunk_is_detected() {
        let mut writer = Writer::default();
        let _left_out = writer.sums([(
            &Key::from(b"c".as_slice()),
            Sum {
                sum: 0,
                offset: Offset(0),
                checkpoint: None,
                expires: None,
            },
        )]);
        let mut out = head(Offset(0));
        out.extend(writer.end());
        assert!(matches!(
            read(&mut out.as_slice()),
            Err(SnapshotRefused::Damaged { chunk: 0 })
        ));
    }

    #[test]
    fn a_snapshot_with_series_keeps_its_bytes() {
        let record = SeriesRecord {
            horizon: 30,
            writes: Vec::new(),
        };
        let mut writer = Writer::default();
        let file = [head(Offset(6)), writer.series(&record), writer.end()].concat();
        golden::check(
            "cache-snapshot-with-series",
            &vec![record],
            &file,
            |mut file| read(&mut file).ok().map(|loaded| loaded.series),
        );
    }

    #[test]
    fn a_snapshot_keeps_its_bytes() {
        let key = |text: &str| Key::from(text.as_bytes());
        let entry = |expires| Entry {
            offset: Offset(3),
            expires,
            length: 7,
        };
        let sum = |checkpoint, expires| Sum {
            sum: -2,
            offset: Offset(8),
            checkpoint,
            expires,
        };
        let known = FirstUse {
            digest: 1,
            offset: Offset(8),
            at: TimeMs(2),
            result: -5,
        };
        let loaded = Loaded {
            covered: Offset(6),
            entries: vec![(key("a"), entry(None)), (key("b"), entry(Some(TimeMs(9))))],
            sums: vec![
                (key("c"), sum(Some(Offset(4)), None)),
                (key("d"), sum(None, Some(TimeMs(9)))),
                (key("e"), sum(None, None)),
            ],
            once: vec![(key("id"), known)],
            series: Vec::new(),
            intents: Intents::default(),
        };
        // The intents are a gate with no fences and no open transactions.
        for (name, intents) in [
            ("cache-snapshot", &[][..]),
            ("cache-snapshot-with-intents", &[0; 8]),
        ] {
            let mut writer = Writer::default();
            let mut file = head(loaded.covered);
            file.extend(writer.intents(intents));
            file.extend(writer.entries(loaded.entries.iter().map(|(key, entry)| (key, *entry))));
            for sums in [&loaded.sums[..1], &loaded.sums[1..]] {
                file.extend(writer.sums(sums.iter().map(|(key, sum)| (key, *sum))));
            }
            file.extend(writer.once(loaded.once.iter().map(|(key, known)| (key, known))));
            file.extend(writer.end());
            golden::check(name, &format!("{loaded:?}"), &file, |mut file| {
                read(&mut file).ok().map(|loaded| format!("{loaded:?}"))
            });
        }
    }
}
