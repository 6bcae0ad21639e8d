//! Collects the records of the group log into batches.

use bytes::Bytes;
use felix_model::batch::BuildRefused;
use felix_model::transaction::set_transactional;
use felix_model::{BatchBuilder, BatchOptions, Generation, Offset, TimeMs, patch};

use super::{Change, ScheduleChange, Writer, kind};
use crate::groups::io::Effect;
use crate::groups::request::GroupName;

/// A batch is closed at this size, so that it stays well below the batch size limit even with a large last record.
const BATCH_BYTES: usize = 1 << 20;

/// A batch of new schedules is closed at this size, because reading one of its records means reading all of it.
const SCHEDULED_BATCH_BYTES: usize = 16 << 10;

/// Collects records for the group log into batches.
#[derive(Debug)]
pub(in crate::groups) struct GroupLogWriter {
    generation: Generation,
    builder: Option<BatchBuilder>,
    /// The offset of the first record in the builder.
    base: u64,
    /// The offset the next record gets.
    next: u64,
    /// Whether the batch in the builder gets the transactional bit, so that every replica flushes it.
    must_flush: bool,
    /// The size of the batches after the newest checkpoint, which recovery would have to replay.
    pub(in crate::groups) bytes_since_checkpoint: usize,
}

impl GroupLogWriter {
    pub(in crate::groups) fn new(end: Offset, generation: Generation) -> Self {
        Self {
            generation,
            builder: None,
            base: end.0,
            next: end.0,
            must_flush: false,
            bytes_since_checkpoint: 0,
        }
    }

    /// The offset after the last record that was added.
    pub(in crate::groups) fn end(&self) -> u64 {
        self.next
    }

    pub(in crate::groups) fn push_change(
        &mut self,
        now: TimeMs,
        key: &[u8],
        change: &Change,
        effects: &mut Vec<Effect>,
    ) -> u64 {
        let mut value = Writer::new();
        change.encode(&mut value);
        self.push(now, Some(key), &value.0, effects)
    }

    pub(in crate::groups) fn push_planned(
        &mut self,
        now: TimeMs,
        key: &[u8],
        planned: &ScheduleChange,
        effects: &mut Vec<Effect>,
    ) -> u64 {
        if matches!(planned, ScheduleChange::Scheduled { .. })
            && self
                .builder
                .as_ref()
                .is_some_and(|it| it.bytes() >= SCHEDULED_BATCH_BYTES)
        {
            self.finish(effects);
        }
        let mut value = Writer::new();
        planned.encode(&mut value);
        self.push(now, Some(key), &value.0, effects)
    }

    /// Adds a record that has been encoded. With an empty key, it applies to the whole shard.
    pub(in crate::groups) fn push_keyed(
        &mut self,
        now: TimeMs,
        key: &[u8],
        value: &Writer,
        effects: &mut Vec<Effect>,
    ) -> u64 {
        let key = Some(key).filter(|key| !key.is_empty());
        self.push(now, key, &value.0, effects)
    }

    /// Adds a record that applies to the whole shard rather than to one group.
    pub(in crate::groups) fn push_shard(
        &mut self,
        now: TimeMs,
        value: &Writer,
        effects: &mut Vec<Effect>,
    ) {
        self.push(now, None, &value.0, effects);
    }

    /// Adds a transaction's record, which counts as written only once it is flushed.
    pub(in crate::groups) fn push_flushed(
        &mut self,
        now: TimeMs,
        value: &Writer,
        effects: &mut Vec<Effect>,
    ) {
        self.push_shard(now, value, effects);
        self.must_flush = true;
    }

    /// Writes a checkpoint as one batch, whatever its size, so that it is atomic.
    pub(in crate::groups) fn push_checkpoint(
        &mut self,
        now: TimeMs,
        deleted_at: &[(&GroupName, TimeMs)],
        states: &[(Bytes, Writer)],
        must_flush: bool,
        effects: &mut Vec<Effect>,
    ) -> Result<u64, BuildRefused> {
        self.finish(effects);
        // Reset this even if the checkpoint fails, so that it is not attempted in every turn.
        self.bytes_since_checkpoint = 0;
        let mut builder = BatchBuilder::new(options());
        let time = millis(now);
        builder.push(time, None, Some(&Writer::of(kind::CHECKPOINT).0), &[])?;
        let mut deleted = Writer::new();
        Change::Deleted.encode(&mut deleted);
        for (name, at) in deleted_at {
            let key = name.as_str().as_bytes();
            builder.push(millis(*at), Some(key), Some(&deleted.0), &[])?;
        }
        for (key, state) in states {
            builder.push(time, Some(key), Some(&state.0), &[])?;
        }
        let at = self.next;
        self.next += u64::from(builder.records());
        self.builder = Some(builder);
        self.must_flush = must_flush;
        self.finish(effects);
        self.bytes_since_checkpoint = 0;
        Ok(at)
    }

    /// Adds a record and returns its offset. Every field is bounded, so the record always fits a batch.
    fn push(
        &mut self,
        now: TimeMs,
        key: Option<&[u8]>,
        value: &[u8],
        effects: &mut Vec<Effect>,
    ) -> u64 {
        let full = self
            .builder
            .as_ref()
            .is_some_and(|builder| builder.bytes() + value.len() > BATCH_BYTES);
        if full {
            self.finish(effects);
        }
        let builder = self
            .builder
            .get_or_insert_with(|| BatchBuilder::new(options()));
        let pushed = builder.push(millis(now), key, Some(value), &[]);
        debug_assert!(
            pushed.is_ok(),
            "a group log record does not fit a batch: {pushed:?}"
        );
        let at = self.next;
        self.next += u64::from(pushed.is_ok());
        at
    }

    /// Adds an [`Effect::Write`] for the records added since the last call.
    pub(in crate::groups) fn finish(&mut self, effects: &mut Vec<Effect>) {
        let Some(builder) = self.builder.take() else {
            return;
        };
        let base = self.base;
        self.base = self.next;
        match builder.finish() {
            Ok(mut batch) => {
                if std::mem::take(&mut self.must_flush) {
                    set_transactional(&mut batch, true);
                }
                patch(&mut batch, Offset(base), self.generation);
                self.bytes_since_checkpoint += batch.len();
                effects.push(Effect::Write {
                    batch: batch.freeze(),
                    end: Offset(self.next),
                });
            }
            Err(error) => debug_assert!(false, "cannot build a group log batch: {error}"),
        }
    }
}

fn options() -> BatchOptions {
    BatchOptions {
        internal: true,
        ..BatchOptions::default()
    }
}

fn millis(now: TimeMs) -> i64 {
    i64::try_from(now.0).unwrap_or(i64::MAX)
}
