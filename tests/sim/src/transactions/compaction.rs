//! Compacts a copy of a stream with the journal's own code, and replays that copy as a new replica would.
//!
//! The leader supplies the stable mark and the outcomes, but goes on serving the whole log.

use std::collections::{BTreeMap, BTreeSet};
use std::error::Error;
use std::ops::ControlFlow;
use std::path::Path;
use std::sync::Arc;

use bytes::Bytes;
use felix_engine::transactions::TransactionTable;
use felix_engine::{Batch, KafkaObserved, KafkaProduced, Shard};
use felix_journal::compact::{Decisions, NewestByKey, ProducerBatches, WithTransactions};
use felix_journal::{CompactOptions, LogOptions, SimDisk};
use felix_model::transaction::Control;
use felix_model::{BatchHeader, Offset, ProducerId, Records};

use super::check::Check;
use super::leader::Leader;
use super::log::Log;
use super::twin::Twin;
use super::world::World;

type Fallible<T> = Result<T, Box<dyn Error>>;

/// Answers compaction's questions as the broker's `stream/compact.rs` does.
struct Outcomes<'a> {
    shard: &'a Shard,
    keeps_fences: bool,
}

impl Decisions for Outcomes<'_> {
    fn is_aborted(&self, batch: &BatchHeader) -> Option<bool> {
        let is_write = batch.is_transactional() && !batch.is_control();
        let is_trimmed = is_write && batch.next_offset() <= self.shard.start();
        Some(is_trimmed || self.shard.transactions().visibility().is_aborted(batch))
    }

    fn is_fence(&self, marker: &Control) -> bool {
        let gate = self.shard.transactions().committed();
        self.keeps_fences && marker.position >= gate.fence(marker.coordinator)
    }
}

impl Leader {
    /// Runs two passes, because only a later pass removes the control records of an emptied transaction.
    pub(super) fn compact(&mut self, world: &mut World) {
        for _ in 0..2 {
            let checked = (self.pass(world)).and_then(|kept| self.check_copy(world, &kept));
            if let Err(error) = checked {
                return world.fail(Check::Compaction, format!("{:?}: {error}", self.id));
            }
        }
    }

    /// Brings the copy up to the committed mark and compacts it. Returns its batches.
    fn pass(&mut self, world: &mut World) -> Fallible<Vec<Bytes>> {
        let shard = self.core.shard();
        let mut copy = catch_up(&mut world.logs[self.id.log], shard.committed())?;
        let options = CompactOptions {
            below: match world.is(Twin::CompactsPastStable) {
                true => shard.committed(),
                false => shard.stable(),
            },
            bytes_per_second: None,
        };
        let outcomes = Outcomes {
            shard,
            keeps_fences: !world.is(Twin::CompactsFence),
        };
        let is_aborted = |it: &BatchHeader| {
            outcomes.is_aborted(it) == Some(true) && !world.is(Twin::AbortedReplaces)
        };
        let last: BTreeSet<_> = last_batches(shard).values().map(|it| it.base).collect();
        let remembered = ProducerBatches {
            last: last.clone(),
            ..ProducerBatches::default()
        };
        let mut newest = NewestByKey::gather_committed(
            usize::MAX,
            &copy.reader(),
            options,
            &is_aborted,
            &mut |_| ControlFlow::Continue(()),
        )?
        .with_remembered(remembered, world.now)
        .with_stubs(true);
        let (earlier, grace_ms) = (
            std::mem::take(&mut self.emptied),
            world.random.pick([0, 100]),
        );
        let mut keep =
            WithTransactions::new(&mut newest, &outcomes, &last, earlier, world.now, grace_ms);
        let done = copy.compact(options, &mut keep)?;
        self.emptied = keep.finish(Some(&done), world.now);

        let (mut kept, mut next) = (Vec::new(), copy.start());
        while next < copy.end() {
            let page = copy.reader().read(next, 1 << 20, copy.end())?;
            kept.extend(page.batches);
            next = page.next;
        }
        world.logs[self.id.log].compacted = Some(copy);
        Ok(kept)
    }

    fn check_copy(&self, world: &mut World, kept: &[Bytes]) -> Fallible<()> {
        let (log, shard) = (&world.logs[self.id.log], self.core.shard());
        let (mut table, mut whole) = (TransactionTable::default(), TransactionTable::default());
        let mut headers = BTreeMap::new();
        for bytes in kept {
            let header = BatchHeader::parse(bytes)?;
            headers.insert(header.base(), header);
            table.observe(&Batch::from_log(bytes.clone())?);
        }
        let entries = log.between(Offset::ZERO, shard.committed());
        entries.iter().for_each(|it| whole.observe(&it.batch));
        if table.committed() != whole.committed()
            || table.visibility().oldest_undecided() != whole.visibility().oldest_undecided()
        {
            return Err(format!("a replay finds {table:?} instead of {whole:?}").into());
        }
        for last in last_batches(shard).values() {
            let found = headers.get(&last.base).and_then(KafkaProduced::of);
            if last.base >= log.start && found != Some(last.produced) {
                return Err(format!("a replay does not find {last:?}").into());
            }
        }
        check_records(log, shard.committed(), kept, &table)?;
        let mut controls = entries.iter().filter(|it| it.header.is_control());
        if controls.any(|it| it.header.is_transactional() && !headers.contains_key(&it.batch.base))
        {
            world.count("compactions without some markers");
        }
        Ok(())
    }
}

/// Between the start and the stable mark, no aborted record is left, and readers get the newest record of each key.
fn check_records(
    log: &Log,
    committed: Offset,
    kept: &[Bytes],
    table: &TransactionTable,
) -> Fallible<()> {
    let range = log.start..log.stable(committed);
    let (mut counted, mut newest) = (BTreeSet::new(), BTreeMap::new());
    for entry in log.between(range.start, range.end) {
        if range.contains(&entry.batch.base) && log.counts(entry, committed) {
            counted.insert(entry.batch.base);
            let records = Records::new(&entry.bytes)?.flatten();
            newest.extend(records.map(|it| (it.key, it.offset)));
        }
    }
    for bytes in kept {
        let header = BatchHeader::parse(bytes)?;
        if header.is_control() || !range.contains(&header.base()) {
            continue;
        }
        if !counted.contains(&header.base()) || table.visibility().is_aborted(&header) {
            return Err(format!("the batch at {} is kept, but aborted", header.base()).into());
        }
        for record in Records::new(bytes)?.flatten() {
            newest.retain(|_, offset| *offset != record.offset);
        }
    }
    match newest.is_empty() {
        true => Ok(()),
        false => Err(format!("the newest records {newest:?} are gone").into()),
    }
}

/// Takes the log's compacted copy, with every batch below `end` in a closed segment.
fn catch_up(log: &mut Log, end: Offset) -> Fallible<felix_journal::Log> {
    let mut copy = match log.compacted.take() {
        Some(copy) => copy,
        None => {
            let options = LogOptions {
                segment_bytes: 8 * 1024,
                ..LogOptions::default()
            };
            felix_journal::Log::open(Arc::new(SimDisk::new(0)), Path::new("/data/log"), options)?.0
        }
    };
    for entry in log.between(copy.end(), end) {
        copy.append(std::slice::from_ref(&entry.bytes))?;
    }
    copy.close_segment()?;
    log.flushed = log.entries.len();
    Ok(copy)
}

/// Each producer's last committed batch.
fn last_batches(shard: &Shard) -> BTreeMap<ProducerId, KafkaObserved> {
    let known = shard.producers().iter_kafka();
    let committed = known.filter(|it| it.end <= shard.committed());
    committed.map(|it| (it.produced.producer, it)).collect()
}
