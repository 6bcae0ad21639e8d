//! Compacts streams with `cleanup: compact` in the background, one log at a time.

mod due;
mod notes;

use std::cell::{OnceCell, RefCell};
use std::ops::ControlFlow;
use std::time::Instant;

use bytes::Bytes;
use felix_journal::compact::{
    Decisions, EmptyTransactions, NewestByKey, Passes, ProducerBatches, WithTransactions,
};
use felix_journal::{
    BatchFate, CompactFailed, CompactOptions, Compacted, DiskError, Keep, ReadRefused, RollFailed,
    limits,
};
use felix_meta::Cleanup;
use felix_model::forms::Commit;
use felix_model::transaction::Control;
use felix_model::{BatchHeader, Offset, ProducerId, Record, StreamId};

use self::due::{cleanable_end, is_worth};
use self::notes::NotesFile;
use super::retention::sift::NeededByState;
use super::shard::StreamActor;
use super::transactions::aborts::{AbortLookup, OutcomeUnknown};
use super::{Kind, StreamSpec, Streams};
use crate::clock::{self, compaction_now, now};
use crate::limits::COMPACTION_RETRY;
use crate::logs::log::Log;
use crate::logs::registry::OpenShard;

/// How long `_groups` keeps a transaction's control records after compaction has removed its
/// writes. The time is short because only recovery reads these records, and a whole day's worth
/// would slow recovery down.
const INTERNAL_MARKER_GRACE_MS: u64 = 60_000;

/// Why a log was not compacted. It is tried again later.
#[derive(Debug, thiserror::Error)]
pub(crate) enum NotCompacted {
    #[error(transparent)]
    Disk(#[from] DiskError),
    #[error(transparent)]
    Roll(#[from] RollFailed),
    #[error(transparent)]
    Read(#[from] ReadRefused),
    #[error(transparent)]
    Compact(#[from] CompactFailed),
    #[error(transparent)]
    Outcome(#[from] OutcomeUnknown),
}

impl StreamSpec {
    pub(crate) const fn is_compacted(&self) -> bool {
        matches!(
            self.kind,
            Kind::Durable {
                cleanup: Cleanup::Compact | Cleanup::CompactDelete,
                ..
            }
        )
    }
}

impl Streams {
    /// Compacts the open shards of compacted streams, where compaction is due. Blocking, and rate-limited.
    pub(crate) fn compact(&self) {
        // A pass dates tombstones, and drops the old ones.
        if !clock::is_trusted() {
            return;
        }
        let compacted = self.open_shards_of(StreamSpec::is_compacted);
        self.compact_each(&compacted, |OpenShard { handle, shard, actor }| {
            let spec = handle.spec();
            let shard = shard.0;
            let Some(log) = actor.log() else { return };
            let name = (spec.id.clone(), shard);
            if log.is_held() || self.failed_lately(&name) {
                return;
            }
            let quota = self.common.quotas.of(&spec);
            let is_over_quota = quota.is_some_and(|it| it.storage_percent() >= 100);
            let done = match is_worth(&spec.compaction, actor, &log, is_over_quota) {
                Ok(false) => return,
                Ok(true) => self.compact_stream(&spec, actor, &log),
                Err(error) => Err(error.into()),
            };
            match done {
                Ok(done) => tracing::info!(
                    stream = %spec.id, shard, bytes_before = done.bytes_before, bytes_after = done.bytes_after,
                    records = done.records_dropped, cleaned_to = done.cleaned_to.0, "compacted"
                ),
                Err(NotCompacted::Read(ReadRefused::BelowStart { .. })) => {}
                Err(error) => {
                    tracing::warn!(stream = %spec.id, shard, %error, "failed to compact a log");
                    self.metrics.compaction_failures.increment(1);
                    self.common
                        .not_compacted
                        .lock()
                        .insert(name, Instant::now());
                }
            }
        });
    }

    /// Whether the last attempt failed too recently to retry.
    fn failed_lately(&self, name: &(StreamId, u32)) -> bool {
        let mut failed = self.common.not_compacted.lock();
        failed.retain(|_, at| at.elapsed() < COMPACTION_RETRY);
        failed.contains_key(name)
    }

    pub(super) fn compact_stream(
        &self,
        spec: &StreamSpec,
        actor: &StreamActor,
        log: &Log,
    ) -> Result<Compacted, NotCompacted> {
        log.roll()?;
        let reader = log.reader();
        let options = CompactOptions {
            below: cleanable_end(&spec.compaction, actor, log)?.min(reader.closed_end()),
            bytes_per_second: Some(limits::COMPACT_BYTES_PER_SECOND),
        };
        let outcomes = Outcomes::new(actor, log);
        let gathered = NewestByKey::gather_committed(
            limits::COMPACT_KEYS_MAX,
            &reader,
            options,
            &|batch| outcomes.is_aborted(batch) != Some(false),
            &mut |_| self.go_on(),
        );
        outcomes.check()?;
        let files = actor.abort_files();
        let file = files
            .as_ref()
            .map(|it| NotesFile::passes(it.disk.as_ref(), &it.log_directory));
        let notes = file.as_ref().and_then(|file| file.load(&reader));
        let mut passes = Passes::read(&notes.unwrap_or_default(), compaction_now());
        let grace_ms = tombstone_grace_ms(spec);
        let mut keep = gathered?
            .with_remembered(remembered(actor.produced()), now())
            .with_stubs(!spec.id.is_internal())
            .with_native_stubs(spec.is_finalized)
            .with_tombstones_expired_below(passes.expired_below(compaction_now(), grace_ms));
        let options = CompactOptions {
            below: keep.covered(),
            ..options
        };
        let done = if actor.has_commits() {
            let mut keep = CommitsToo {
                newest: keep,
                removed: NeededByState::of(actor),
                actor,
            };
            self.compact_log(spec, actor, log, options, &mut keep)?
        } else {
            self.compact_log(spec, actor, log, options, &mut keep)?
        };
        actor.evict_before(done.cleaned_to);
        if let Some(file) = file {
            passes.note(done.cleaned_to, compaction_now(), grace_ms);
            file.save(&reader, actor.generation(), |to| passes.put(to));
        }
        Ok(done)
    }

    /// Compacts one log. A record is kept or dropped according to `keep` and the rules for transactions.
    /// `options.below` must not exceed the stable mark. Stops early when the broker stops. Blocking.
    pub(super) fn compact_log(
        &self,
        spec: &StreamSpec,
        actor: &StreamActor,
        log: &Log,
        options: CompactOptions,
        keep: &mut dyn Keep,
    ) -> Result<Compacted, NotCompacted> {
        let go_on = &mut |_| self.go_on();
        let done = if actor.has_transactions() {
            let reader = log.reader();
            // Forget the aborts that the previous pass removed, not those of this pass. The delay means that reads
            // already in progress rarely have to be repeated.
            actor.forget_compacted(reader.cleaned_to());
            // An internal stream's grace period restarts when the shard opens, so that no marker is removed while the
            // stream is being replayed.
            let (grace_ms, files) = match spec.id.is_internal() {
                true => (INTERNAL_MARKER_GRACE_MS, None),
                false => (
                    limits::MARKER_GRACE_MS.max(tombstone_grace_ms(spec)),
                    actor.abort_files(),
                ),
            };
            let file = files
                .as_ref()
                .map(|it| NotesFile::emptied(it.disk.as_ref(), &it.log_directory));
            let earlier = actor.lock().emptied.take();
            let earlier = earlier.or_else(|| {
                EmptyTransactions::read(&file.as_ref()?.load(&reader)?, compaction_now())
            });
            let earlier = earlier.unwrap_or_default();
            let last = remembered(actor.produced()).last;
            let outcomes = Outcomes::new(actor, log);
            let now = compaction_now();
            let mut keep = WithTransactions::new(keep, &outcomes, &last, earlier, now, grace_ms);
            let done = log.compact(options, &mut keep, go_on);
            let found = keep.finish(done.as_ref().ok(), compaction_now());
            if let Some(file) = file {
                file.save(&reader, actor.generation(), |to| found.put(to));
            }
            actor.lock().emptied = Some(found);
            outcomes.check()?;
            done?
        } else {
            log.compact(options, keep, go_on)?
        };
        self.metrics.compactions.increment(1);
        self.metrics.compaction_in.increment(done.bytes_before);
        self.metrics.compaction_out.increment(done.bytes_after);
        Ok(done)
    }

    fn go_on(&self) -> ControlFlow<()> {
        if self.is_stopping() {
            ControlFlow::Break(())
        } else {
            ControlFlow::Continue(())
        }
    }
}

/// Looks up transaction outcomes for one compaction pass, and remembers the first lookup that failed.
struct Outcomes<'a> {
    actor: &'a StreamActor,
    lookup: RefCell<AbortLookup<'a>>,
    failure: OnceCell<OutcomeUnknown>,
}

impl<'a> Outcomes<'a> {
    fn new(actor: &'a StreamActor, log: &Log) -> Self {
        Self {
            actor,
            lookup: RefCell::new(AbortLookup::for_log(actor, log)),
            failure: OnceCell::new(),
        }
    }

    fn check(self) -> Result<(), OutcomeUnknown> {
        self.failure.into_inner().map_or(Ok(()), Err)
    }
}

impl Decisions for Outcomes<'_> {
    fn is_aborted(&self, batch: &BatchHeader) -> Option<bool> {
        if self.failure.get().is_some() {
            return None;
        }
        match self.lookup.borrow_mut().is_aborted(batch) {
            Ok(is_aborted) => Some(is_aborted),
            // No reader sees a batch below the log's start, so it can be removed whatever its outcome was.
            Err(OutcomeUnknown::BelowStart { .. }) => Some(true),
            Err(failure) => {
                self.failure.get_or_init(|| failure);
                None
            }
        }
    }

    fn is_fence(&self, marker: &Control) -> bool {
        self.actor.is_fence(marker)
    }
}

fn tombstone_grace_ms(spec: &StreamSpec) -> u64 {
    spec.compaction
        .delete_retention_ms
        .unwrap_or(limits::DELETION_GRACE_MS)
}

/// A compaction rule that keeps each key's newest record. It also drops a superseded commit if the entity state no
/// longer needs that commit's changes or idempotency key.
struct CommitsToo<'a> {
    newest: NewestByKey,
    removed: NeededByState<'a>,
    actor: &'a StreamActor,
}

impl Keep for CommitsToo<'_> {
    fn keep(&mut self, batch: &BatchHeader, records: &[Record], stay: &mut Vec<bool>) {
        if batch.next_offset() <= self.removed.start {
            return self.removed.keep(batch, records, stay);
        }
        self.newest.keep(batch, records, stay);
        if !batch.is_internal() {
            return;
        }
        for (record, stays) in records.iter().zip(stay) {
            if *stays
                && !self.newest.is_newest(record)
                && let Ok(Some(commit)) = Commit::read(record)
            {
                *stays = self.actor.state_keeps(record.offset, &commit);
            }
        }
    }

    fn judge(&mut self, header: &BatchHeader, batch: &Bytes) -> BatchFate {
        self.newest.judge(header, batch)
    }

    fn needs_stub(&self, batch: &BatchHeader) -> bool {
        self.newest.needs_stub(batch)
    }

    fn deletions_below(&self) -> Offset {
        let removed = self.removed.deletions_below();
        self.newest.deletions_below().max(removed)
    }
}

/// Splits the batches in `known` into two sets: each producer's last batch, and all earlier batches. `known` must be
/// grouped by producer and in offset order. A temporary producer needs no last batch.
fn remembered(known: impl IntoIterator<Item = (ProducerId, Offset)>) -> ProducerBatches {
    let mut remembered = ProducerBatches::default();
    let mut known = known.into_iter().peekable();
    while let Some((producer, base)) = known.next() {
        let is_last = known.peek().is_none_or(|(next, _)| *next != producer);
        match is_last && !producer.is_temporary() {
            true => remembered.last.insert(base),
            false => remembered.earlier.insert(base),
        };
    }
    remembered
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeSet;
    use std::path::Path;
    use std::sync::Arc;

    use felix_engine::{Observed, Produced, ProducerTable, payload_digest};
    use felix_journal::{Log, LogOptions, SimDisk};
    use felix_model::{
        Generation, InternalHeaders, NativeProducer, Payloads, TimeMs, patch, records_from_payloads,
    };

    use super::*;
    use crate::logs::stream::producers::rebuild;

    /// Appends a producer's batch of three payloads with one key.
    fn append(log: &mut Log, table: &mut ProducerTable, producer: u64, sequence: u64, time: i64) {
        let payloads = [sequence, producer, 7].map(|number| number.to_string());
        let payloads: Vec<&[u8]> = payloads.iter().map(String::as_bytes).collect();
        let sent = NativeProducer {
            producer: ProducerId(producer),
            sequence,
        };
        let headers = InternalHeaders {
            publisher: None,
            sequence: Some(sent),
        };
        let list = Payloads::build(payloads.iter().copied()).unwrap();
        let mut batch = records_from_payloads(&list, Some(b"k"), time, &headers).unwrap();
        let base = log.end();
        patch(&mut batch, base, Generation(1));
        log.append(&[batch.freeze()]).unwrap();
        table.observe(Observed {
            produced: Produced {
                producer: ProducerId(producer),
                sequence,
                digest: crate::logs::stream::producers::digest_with_key(
                    payload_digest(payloads),
                    Some(b"k"),
                ),
            },
            base,
            end: log.end(),
        });
    }

    #[test]
    fn compaction_keeps_the_last_and_the_recent_batches_of_each_producer() {
        const HOUR: i64 = 60 * 60 * 1000;
        let path = Path::new("/log");
        let options = LogOptions::default();
        let (mut log, _) = Log::open(Arc::new(SimDisk::new(1)), path, options).unwrap();
        let mut table = ProducerTable::new(10);
        // The first producer stops early; the second keeps sending.
        append(&mut log, &mut table, 1, 0, 0);
        append(&mut log, &mut table, 1, 1, 0);
        // Nothing of an old temporary producer is kept.
        append(&mut log, &mut table, ProducerId::temporary(1).0, 0, 0);
        for sequence in 0..100 {
            let time = if sequence < 95 { 0 } else { HOUR };
            append(&mut log, &mut table, 2, sequence, time);
        }
        log.close_segment().unwrap();
        let known: Vec<_> = table
            .iter()
            .map(|seen| (seen.produced.producer, seen.base))
            .collect();
        let options = CompactOptions {
            below: log.end(),
            bytes_per_second: None,
        };
        let go_on = &mut |_| ControlFlow::Continue(());
        let mut keep = NewestByKey::gather(&log.reader(), options, go_on)
            .unwrap()
            .with_remembered(remembered(known), TimeMs(HOUR.unsigned_abs()));
        log.compact(options, &mut keep).unwrap();
        let mut again = ProducerTable::new(10);
        rebuild(&log.reader(), log.start()..log.end(), &mut again, |_| {}).unwrap();
        let wanted: BTreeSet<_> = table
            .iter()
            .filter(|seen| {
                let Produced {
                    producer, sequence, ..
                } = seen.produced;
                (producer, sequence) == (ProducerId(1), 1) || sequence >= 95
            })
            .map(|seen| format!("{seen:?}"))
            .collect();
        let found: BTreeSet<_> = again.iter().map(|seen| format!("{seen:?}")).collect();
        assert_eq!(found, wanted);
    }
}
