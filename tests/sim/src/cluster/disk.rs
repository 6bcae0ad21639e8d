//! A replica's disk: its promise, and a list of batches. Lengths and marks count batches, not offsets.

use std::ops::Range;

use bytes::Bytes;
use felix_engine::replica::{
    Chunk, DiskOp, Extent, Fault, Forgotten, Input, Loaded, OpenedLog, Progress, Promise, Tip,
};
use felix_model::{BatchHeader, Generation, Offset};

/// Batches in one read and in one chunk.
const READ_BATCHES: usize = 5;
const CHUNK_BATCHES: usize = 100;

/// The extra batches that a full disk still accepts, because the leader admitted them before the disk filled.
const RESERVE_BATCHES: usize = 20;

#[derive(Clone, Debug, Default)]
pub(super) struct Disk {
    pub(super) promise: Promise,
    pub(super) progress: Progress,
    /// The committed mark as it was last saved.
    pub(super) committed: Offset,
    /// The disk is full when it holds this many batches.
    pub(super) capacity: Option<usize>,
    /// The index of a damaged batch. The log does not open until a peer has supplied it.
    pub(super) flipped: Option<usize>,
    /// The disk was restored from a backup, and its broker has not noticed yet.
    pub(super) is_rolled_back: bool,
    /// Includes queued writes. Trimmed and compacted batches stay for the checks, but only a copy carries them.
    pub(super) log: Vec<Bytes>,
    pub(super) written: usize,
    pub(super) flushed: usize,
    pub(super) extent: Extent,
    /// The fault that the next open reports.
    pub(super) fault: Option<Fault>,
    pub(super) single_copy_generation: Generation,
    staged: Vec<Bytes>,
}

impl Disk {
    pub(super) fn may_have_forgotten(&self) -> bool {
        self.promise.forgotten != Forgotten::Nothing || self.fault.is_some() || self.is_rolled_back
    }

    pub(super) fn tip(&self) -> Tip {
        self.promise.history.tip(self.offset(self.log.len()))
    }

    /// The number of batches that take up space.
    pub(super) fn used(&self) -> usize {
        self.log
            .len()
            .saturating_sub(self.length(self.extent.start))
    }

    pub(super) fn is_full(&self) -> bool {
        self.capacity
            .is_some_and(|capacity| self.used() >= capacity)
    }

    pub(super) fn has_used_its_reserve(&self) -> bool {
        self.capacity
            .is_some_and(|capacity| self.used() >= capacity + RESERVE_BATCHES)
    }

    pub(super) fn cut(&mut self, end: usize) {
        self.log.truncate(end);
        self.written = self.log.len();
        self.flushed = self.flushed.min(self.written);
        self.flipped.take_if(|index| *index >= end);
        if end == 0 {
            self.extent = Extent::default();
        }
    }

    /// The offset at which the first `length` batches end.
    pub(super) fn offset(&self, length: usize) -> Offset {
        let last = self.log.get(..length).unwrap_or(&self.log).last();
        last.map_or(Offset::ZERO, end_of)
    }

    /// How many batches end at or below an offset.
    pub(super) fn length(&self, offset: Offset) -> usize {
        // Until a loss is accepted, each batch has one offset.
        let dense = self.log.len().min(offset.0 as usize);
        if self.offset(dense).0 == dense as u64 {
            return dense;
        }
        self.log.partition_point(|batch| end_of(batch) <= offset)
    }

    /// The number of leading batches that were trimmed or compacted, and so cannot be read individually.
    pub(super) fn dense_from(&self) -> usize {
        self.length(self.extent.start.max(self.extent.cleaned_to))
    }

    pub(super) fn perform(&mut self, op: DiskOp, flushes: bool) -> Input {
        match (op, self.fault) {
            (DiskOp::Truncate(Offset::ZERO) | DiskOp::SetAside(Offset::ZERO), _) => self.cut(0),
            _ if self.flipped.is_some() => return Input::Failed(Fault::Refused),
            (DiskOp::Stage(_), _) if self.is_full() => return Input::Failed(Fault::Refused),
            (DiskOp::OpenIntact, Some(fault)) | (_, Some(fault @ Fault::Damaged)) => {
                return Input::Failed(fault);
            }
            (DiskOp::Open | DiskOp::OpenIntact, _) => {}
            (DiskOp::Truncate(end) | DiskOp::SetAside(end), _)
                if self.length(end) < self.dense_from() =>
            {
                return Input::Failed(Fault::Damaged);
            }
            (DiskOp::Truncate(end) | DiskOp::SetAside(end), _) => self.cut(self.length(end)),
            (DiskOp::Stage(mut chunk), _) => {
                if chunk.index == 0 {
                    self.staged.clear();
                }
                while let Ok(header) = BatchHeader::parse(&chunk.bytes) {
                    self.staged.push(chunk.bytes.split_to(header.total_bytes()));
                }
                if !chunk.is_last() {
                    return Input::Staged;
                }
                self.log = std::mem::take(&mut self.staged);
                self.extent.cleaned_to = chunk.end;
            }
        }
        self.fault = None;
        (self.written, self.flushed) = (self.log.len(), self.log.len());
        Input::Opened(OpenedLog {
            extent: self.extent,
            end: self.offset(self.log.len()),
            last_generation: self.single_copy_generation,
            flushes,
        })
    }

    pub(super) fn read(&self, offsets: &Range<Offset>) -> Loaded {
        let (from, until) = (self.length(offsets.start), self.length(offsets.end));
        let until = until.min(self.written).min(from + READ_BATCHES);
        match self.log.get(from..until) {
            _ if from < self.dense_from() => Loaded::Gone,
            Some([]) | None => Loaded::Failed,
            Some(batches) => Loaded::Batches(batches.to_vec(), self.offset(until)),
        }
    }

    /// A chunk of the copy of the first `end` batches.
    pub(super) fn chunk(&self, copy: u64, index: u32, end: usize) -> Loaded {
        let mut chunks = self
            .log
            .get(..end)
            .unwrap_or_default()
            .chunks(CHUNK_BATCHES);
        let (count, end) = (chunks.len() as u32, self.offset(end));
        chunks
            .nth(index as usize)
            .map_or(Loaded::Failed, |batches| {
                let bytes = batches.concat().into();
                Loaded::Chunk(Chunk {
                    copy,
                    index,
                    count,
                    end,
                    bytes,
                })
            })
    }
}

pub(super) fn end_of(batch: &Bytes) -> Offset {
    BatchHeader::parse(batch).map_or(Offset::ZERO, |header| header.next_offset())
}
