//! Destroys most replicas, accepts the loss as an operator would, and checks what readers see afterwards.

use std::sync::Arc;

use bytes::Bytes;
use felix_engine::replica::{Loss, MemberId};
use felix_engine::{
    Batch, CommitWhen, Effect, Input, Page, ProducerTable, ReaderId, Shard, ShardOptions, Start,
};
use felix_model::{Generation, Offset, TimeMs};

use super::check::{Check, PendingLoss, Twin};
use super::world::Cluster;

impl Cluster {
    /// Gives every broker but the survivors an empty disk, and shrinks the set to the survivors. The first one leads.
    pub fn accept_loss(&mut self, survivors: &[MemberId]) {
        let lost = self.ids().into_iter().filter(|id| !survivors.contains(id));
        lost.for_each(|id| self.swap_disk(id));
        let generation = Generation(self.world.highest.0 + 1);
        let checker = &mut self.world.checker;
        let flushed = survivors.iter().filter_map(|id| {
            let disk = &self.brokers.get(id)?.disk;
            disk.log.get(..disk.flushed)
        });
        let kept = flushed.map(|log| checker.committed_prefix(log)).max();
        checker.pending_loss = Some(PendingLoss {
            generation,
            kept: kept.unwrap_or(0),
        });
        self.assign(|next| {
            let count = next.loss.map_or(0, |loss| loss.count) + 1;
            next.generation = generation;
            next.leader = survivors.first().copied().unwrap_or(next.leader);
            (next.replicas, next.joining) = (survivors.to_vec(), Vec::new());
            next.loss = Some(Loss { generation, count });
        });
    }

    /// Keeps one or two intact replicas, those that are furthest behind.
    pub(super) fn lose_most_disks(&mut self) {
        if self.has_flipped_bits() {
            return;
        }
        let replicas = self.assignment().replicas.iter();
        let mut intact: Vec<_> = replicas
            .filter_map(|id| Some((*id, &self.brokers.get(id)?.disk)))
            .filter(|(_, disk)| !disk.may_have_forgotten())
            .map(|(id, disk)| (disk.log.len(), id))
            .collect();
        intact.sort_unstable();
        intact.truncate(self.world.random.pick([1, 1, 2]));
        let survivors: Vec<_> = intact.into_iter().map(|(_, id)| id).collect();
        if !survivors.is_empty() && self.world.checker.pending_loss.is_none() {
            self.accept_loss(&survivors);
        }
    }

    /// Resumes a reader that had seen lost records, and checks that it is told of every skipped offset.
    pub(super) fn check_readers(&mut self) {
        let is_hidden = self.world.is(Twin::HidesGap);
        let checker = &mut self.world.checker;
        let Some((_, position)) = checker.lost else {
            return;
        };
        let log = checker.committed.iter().map(|(record, _)| record);
        let mut next = position;
        let deliveries = resume(log, position);
        if deliveries.is_empty() {
            let detail = format!("a reader cannot resume at {position}");
            checker.fail(Check::GapReported, detail);
        }
        for (skipped, offsets) in deliveries {
            let skipped = if is_hidden { 0 } else { skipped };
            if next.plus(skipped) != offsets.start {
                let detail = format!("a reader at {next} got {offsets:?} and skipped {skipped}");
                checker.fail(Check::GapReported, detail);
            }
            next = offsets.end;
        }
    }
}

/// Reads a log to its end through a shard. Returns each delivery's count of skipped offsets, and its offsets.
fn resume<'a>(
    log: impl Iterator<Item = &'a Bytes>,
    position: Offset,
) -> Vec<(u64, std::ops::Range<Offset>)> {
    let log = log.filter_map(|batch| Batch::from_log(batch.clone()).ok());
    let log: Vec<_> = log.map(Arc::new).collect();
    let mut options = ShardOptions::durable(CommitWhen::Flushed);
    options.end = log.last().map_or(Offset::ZERO, |last| last.end);
    let mut shard = Shard::new(options, ProducerTable::new(1));
    let (reader, start, max_bytes) = (ReaderId(0), Start::Offset(position), u32::MAX);
    let (mut effects, mut deliveries) = (Vec::new(), Vec::new());
    shard.handle(
        TimeMs::ZERO,
        Input::Subscribe { reader, start },
        &mut effects,
    );
    while let Some(effect) = effects.pop() {
        let mut input = Input::Pull { reader, max_bytes };
        if let Effect::Read { from, .. } = effect {
            let rest = log.iter().skip_while(|batch| batch.end <= from);
            let page = Page::Batches(rest.take(50).cloned().collect());
            input = Input::PageRead { reader, from, page };
        } else if let Effect::Deliver {
            from,
            batches,
            skipped_before,
            ..
        } = effect
        {
            let end = batches.last().map_or(from, |last| last.end);
            deliveries.push((skipped_before, from..end));
        }
        shard.handle(TimeMs::ZERO, input, &mut effects);
    }
    deliveries
}
