//! The sparse indexes of one segment, in Kafka's own layouts, so that Kafka's tools read them.
//!
//! ```text
//! .index      (offset - base) i32 | position i32            last offset of a batch, and where that batch begins
//! .timeindex  timestamp i64 | (offset - base) i32           a time no earlier record reached, and the last offset
//!                                                           of the batch that reached it
//! ```
//!
//! Both are derived from the segment. A missing, short, stale or wrong index costs a scan but never gives a wrong
//! result, because each entry is checked against its batch when it is used.

use bytes::BytesMut;
use felix_model::codec::{Encoding, ToEnd, layout};

use crate::limits;

/// An entry of the offset index.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Point {
    /// The last offset of a batch, relative to the segment's base.
    pub(crate) last: u32,
    /// The batch's byte position.
    pub(crate) position: u32,
}

/// An entry of the time index.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Moment {
    /// The largest timestamp in the segment up to this entry.
    pub(crate) timestamp: i64,
    /// The last offset of the batch with that time, relative to the segment's base.
    pub(crate) last: u32,
}

layout! {
    Point { last, position }
    Moment { timestamp, last }
}

const POINT_BYTES: usize = 8;
const MOMENT_BYTES: usize = 12;

/// The bytes of a segment's two index files.
pub(crate) struct IndexFiles {
    pub(crate) points: BytesMut,
    pub(crate) moments: BytesMut,
}

/// Both indexes of a segment.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(crate) struct Index {
    /// The entries of the offset index, in increasing order.
    pub(crate) points: Vec<Point>,
    /// The entries of the time index, in increasing order.
    pub(crate) moments: Vec<Moment>,
    /// The byte position of the batch in the newest offset index entry, or zero if there is no entry yet.
    indexed: u64,
    /// The largest timestamp so far, and the batch that has it.
    highest: Option<Moment>,
}

/// The facts about a batch that the indexes need.
#[derive(Clone, Copy, Debug)]
pub(crate) struct IndexedBatch {
    /// Its byte position in the segment.
    pub(crate) position: u64,
    /// Its last offset, relative to the segment's base.
    pub(crate) last: u32,
    /// Its largest record time; negative when it has none.
    pub(crate) max_timestamp: i64,
}

impl Index {
    /// Adds the next batch to the indexes.
    pub(crate) fn note(&mut self, batch: IndexedBatch) {
        if self
            .highest
            .is_none_or(|highest| batch.max_timestamp > highest.timestamp)
            && batch.max_timestamp >= 0
        {
            self.highest = Some(Moment {
                timestamp: batch.max_timestamp,
                last: batch.last,
            });
        }
        let due = self.indexed + u64::from(limits::INDEX_SPACING_BYTES);
        let Ok(position) = u32::try_from(batch.position) else {
            return;
        };
        if batch.position < due || i32::try_from(position).is_err() {
            return;
        }
        self.points.push(Point {
            last: batch.last,
            position,
        });
        self.indexed = batch.position;
        self.note_time();
    }

    /// Adds the largest timestamp so far to the time index, if it has grown since the last entry.
    fn note_time(&mut self) {
        let Some(highest) = self.highest else { return };
        let newer = self
            .moments
            .last()
            .is_none_or(|last| highest.timestamp > last.timestamp && highest.last > last.last);
        if newer {
            self.moments.push(highest);
        }
    }

    /// Completes the indexes of a segment that takes no more batches.
    pub(crate) fn finish(&mut self) {
        self.note_time();
    }

    /// The index entry at which a search for `offset` starts: the newest one whose batch ends at or before `offset`.
    pub(crate) fn before(&self, offset: u32) -> Option<Point> {
        let after = self.points.partition_point(|point| point.last <= offset);
        self.points.get(after.checked_sub(1)?).copied()
    }

    /// The position of the last indexed batch that starts at or before `position`, or 0.
    pub(crate) fn last_start_within(&self, position: u64) -> u64 {
        let start = |point: &Point| u64::from(point.position);
        let after = self
            .points
            .partition_point(|point| start(point) <= position);
        let last = after.checked_sub(1).and_then(|last| self.points.get(last));
        last.map_or(0, start)
    }

    /// The newest time index entry before `timestamp`. All records up to that entry are earlier than `timestamp`.
    pub(crate) fn earlier(&self, timestamp: i64) -> Option<Moment> {
        let after = self
            .moments
            .partition_point(|moment| moment.timestamp < timestamp);
        self.moments.get(after.checked_sub(1)?).copied()
    }

    /// The last entry of the offset index. A scan for batches that are not indexed yet starts there.
    pub(crate) fn tail(&self) -> Option<Point> {
        self.points.last().copied()
    }

    /// The bytes of the two files.
    pub(crate) fn encode(&self) -> IndexFiles {
        let mut points = BytesMut::with_capacity(self.points.len() * POINT_BYTES);
        <ToEnd>::put(&self.points, &mut points);
        let mut moments = BytesMut::with_capacity(self.moments.len() * MOMENT_BYTES);
        <ToEnd>::put(&self.moments, &mut moments);
        IndexFiles { points, moments }
    }

    /// Decodes the two index files of a segment that is `bytes` long. `None` unless the entries are whole, increasing
    /// and inside the segment. Each entry is also checked against its batch when it is used.
    pub(crate) fn decode(mut points: &[u8], mut moments: &[u8], bytes: u64) -> Option<Self> {
        let points: Vec<Point> = <ToEnd>::read(&mut points)?;
        let moments: Vec<Moment> = <ToEnd>::read(&mut moments)?;
        let grows = points.is_sorted_by(|before, point| {
            before.last < point.last && before.position < point.position
        }) && moments.is_sorted_by(|before, moment| {
            before.last < moment.last && before.timestamp < moment.timestamp
        });
        // The entries grow, so only the last ones can be too large.
        let last_point = points.last().copied();
        let highest = moments.last().copied();
        let fits = last_point.is_none_or(|point| {
            u64::from(point.position) < bytes && i32::try_from(point.last).is_ok()
        }) && highest.is_none_or(|moment| i32::try_from(moment.last).is_ok());
        (grows && fits).then(|| Self {
            points,
            moments,
            indexed: last_point.map_or(0, |point| point.position.into()),
            highest,
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::golden;

    fn filled() -> Index {
        let mut index = Index::default();
        for batch in 0..100_u32 {
            index.note(IndexedBatch {
                position: u64::from(batch) * 9000,
                last: batch * 10 + 9,
                max_timestamp: i64::from(if batch % 7 == 0 { batch } else { batch / 2 }),
            });
        }
        index.finish();
        index
    }

    #[test]
    fn an_index_has_one_point_per_spacing_and_round_trips() {
        let index = filled();
        assert_eq!(index.points.len(), 49);
        assert_eq!(index.before(0), None);
        assert_eq!(
            index.before(u32::MAX).map(|point| point.position),
            Some(98 * 9000)
        );
        let IndexFiles { points, moments } = index.encode();
        let read = Index::decode(&points, &moments, 900_000).unwrap();
        assert_eq!(
            (&read.points, &read.moments),
            (&index.points, &index.moments)
        );
        assert_eq!(Index::decode(&points[1..], &moments, 900_000), None);
        assert_eq!(Index::decode(&points, &moments, 9000), None);
    }

    #[test]
    fn moments_are_running_maxima() {
        let index = filled();
        assert!(
            index
                .moments
                .is_sorted_by(|a, b| a.timestamp < b.timestamp && a.last < b.last)
        );
        assert_eq!(index.moments.last().unwrap().timestamp, 98);
        assert_eq!(index.earlier(0), None);
        assert_eq!(index.earlier(i64::MAX).unwrap().timestamp, 98);
    }

    #[test]
    fn both_indexes_keep_their_bytes() {
        let mut index = filled();
        index.points.truncate(3);
        index.moments.truncate(3);
        let IndexFiles { points, moments } = index.encode();
        golden::check("offset-index", &index.points, &points, |file| {
            Some(Index::decode(file, &[], 900_000)?.points)
        });
        golden::check("time-index", &index.moments, &moments, |file| {
            Some(Index::decode(&[], file, 900_000)?.moments)
        });
    }
}
