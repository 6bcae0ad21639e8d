//! Reads one partition, a batch at a time, and hands each batch to every destination.
//!
//! A task reads no more until its batch is finished. That keeps the order and bounds the memory.

use std::collections::VecDeque;
use std::sync::Arc;

use futures_util::future::join_all;
use metrics::{counter, histogram};
use tokio::time::{Instant, sleep};
use tokio_util::sync::CancellationToken;

use super::Engine;
use super::delivery::Route;
use super::status::{Alarm, SOURCE};
use crate::config::Destination;
use crate::config::file::Delivery;
use crate::expression::{Evaluator, Subject};
use crate::failure::{Class, Failure, Outcome};
use crate::limits::{LOOKUP_ROUNDS_MAX, OUTAGE_DELAY_MAX, SLICE_COST};
use crate::lock;
use crate::record::{Partition, Position, Record};
use crate::sink::{Lookup, Origin};
use crate::source::{Cause, Feed, Jump};
use crate::tracker::Ticket;
use crate::transform::Transformed;

/// Marks a lineage, because other consumers may have left other metadata in the group.
const LINEAGE_PREFIX: &str = "felix-";

pub(super) struct PartitionTask {
    engine: Arc<Engine>,
    ticket: Ticket,
    stop: CancellationToken,
    evaluator: Evaluator,
    origin: Origin,
    /// The offset after the last record that was admitted.
    position: u64,
}

impl PartitionTask {
    pub(super) fn new(engine: Arc<Engine>, ticket: Ticket, stop: CancellationToken) -> Self {
        Self {
            evaluator: Evaluator::new(&engine.secrets),
            origin: Origin {
                partition: ticket.partition.clone(),
                lineage: String::new(),
            },
            position: 0,
            engine,
            ticket,
            stop,
        }
    }

    pub(super) async fn run(mut self) -> Outcome {
        let stop = self.stop.clone();
        let Some(feed) = stop.run_until_cancelled(self.open()).await else {
            return Ok(());
        };
        let mut feed = feed?;
        let mut unread = VecDeque::new();
        while let Some(batch) = stop
            .run_until_cancelled(self.next_batch(feed.as_mut(), &mut unread))
            .await
        {
            let batch = batch?;
            if !batch.is_empty() {
                self.process(&batch).await?;
                continue;
            }
            let Some(jump) = feed.take_jump() else { break };
            if jump.cause == Cause::Removed {
                let halted = self.engine.halt_at_loss(&self.origin.partition, jump);
                if stop.run_until_cancelled(halted).await.is_none() {
                    break;
                }
            }
            self.follow(jump);
        }
        Ok(())
    }

    fn follow(&mut self, jump: Jump) {
        self.engine.report(&self.origin.partition, jump);
        self.position = jump.to;
        let mut tracker = lock(&self.engine.tracker);
        tracker.seek(&self.ticket, jump.to);
        if matches!(jump.cause, Cause::Truncated | Cause::Recreated) {
            // Under the old lineage, the new records would be taken for duplicates.
            self.origin.lineage.clear();
            tracker.set_lineage(&self.ticket, "");
            self.engine.commit_wanted.notify_one();
        }
    }

    /// Asks the group for the position at every assignment, because another instance may have moved it.
    async fn open(&mut self) -> Outcome<Box<dyn Feed>> {
        let source = self.engine.endpoints.source.clone();
        let partitions = [self.origin.partition.clone()];
        let mut waiting = Waiting::new(&self.engine, &self.ticket);
        let committed: Option<Position> = loop {
            match source.committed(&partitions).await {
                Ok(mut positions) => break positions.pop().flatten(),
                Err(failure) => waiting.after(&failure).await,
            }
        };
        if let Some(committed) = &committed {
            self.position = committed.offset;
            let is_kept = self.engine.plan.delivery == Delivery::EffectivelyOnce
                && committed.lineage.starts_with(LINEAGE_PREFIX);
            if is_kept {
                self.origin.lineage.clone_from(&committed.lineage);
            }
            let position = Position {
                offset: committed.offset,
                lineage: self.origin.lineage.clone(),
            };
            lock(&self.engine.tracker).resume(&self.ticket, position);
        }
        source.open(
            &self.origin.partition,
            committed.map(|position| position.offset),
        )
    }

    /// Records with rising offsets, as many as the tracker has room for.
    async fn next_batch(
        &self,
        feed: &mut dyn Feed,
        unread: &mut VecDeque<Record>,
    ) -> Outcome<Vec<Record>> {
        if unread.is_empty() {
            let mut waiting = Waiting::new(&self.engine, &self.ticket);
            let records = loop {
                match waiting.clear_if_slow(feed.next()).await {
                    Ok(records) => break records,
                    Err(failure) if failure.class == Class::Rejected => return Err(failure),
                    Err(failure) => waiting.after(&failure).await,
                }
            };
            if records.is_empty() {
                return Ok(records);
            }
            *unread = records.into();
        }
        if lock(&self.engine.tracker).room(&self.ticket) == 0 {
            self.commit().await;
        }
        let room =
            usize::try_from(lock(&self.engine.tracker).room(&self.ticket)).unwrap_or(usize::MAX);
        let rising = unread
            .iter()
            .zip(unread.iter().skip(1))
            .take(room)
            .take_while(|(a, b)| a.offset < b.offset)
            .count();
        Ok(unread.drain(..room.min(rising + 1)).collect())
    }

    async fn process(&mut self, batch: &[Record]) -> Outcome {
        let engine = self.engine.clone();
        let plan = &engine.plan;
        // librdkafka goes back by itself when leader epochs show a truncation.
        if let Some(first) = batch.first().filter(|first| first.offset < self.position) {
            self.follow(Jump {
                cause: Cause::Truncated,
                from: self.position,
                to: first.offset,
            });
        }
        self.position = batch.last().map_or(self.position, |last| last.offset + 1);
        let offsets = batch.iter().map(|record| record.offset);
        let owed = u32::try_from(plan.destinations.len()).unwrap_or(u32::MAX);
        let first = lock(&engine.tracker).admit(&self.ticket, offsets, owed);
        counter!("felix_pipeline_records_in_total").increment(batch.len() as u64);
        if plan.delivery == Delivery::EffectivelyOnce && self.origin.lineage.is_empty() {
            // The next owner must know the lineage before any record carries it.
            self.origin.lineage = format!("{LINEAGE_PREFIX}{}", crate::random_id());
            lock(&engine.tracker).set_lineage(&self.ticket, &self.origin.lineage);
            self.commit().await;
        } else if plan.delivery == Delivery::AtMostOnce {
            self.commit().await;
        }
        let (mut first, mut rest) = (first, batch);
        while !rest.is_empty() {
            let outputs = self.transform(rest).await;
            let (slice, after) = rest.split_at(outputs.first().map_or(rest.len(), Vec::len));
            self.deliver(first, slice, outputs).await?;
            (first, rest) = (first + slice.len() as u64, after);
            // Costly records and a feed that is always ready would starve the other tasks, and delay a shutdown.
            tokio::task::yield_now().await;
        }
        Ok(())
    }

    async fn deliver(
        &self,
        first: u64,
        batch: &[Record],
        outputs: Vec<Vec<Transformed>>,
    ) -> Outcome {
        let engine = &self.engine;
        let routes = engine
            .plan
            .destinations
            .iter()
            .zip(&engine.endpoints.sinks)
            .zip(outputs);
        let deliveries = routes.map(|((destination, sink), outputs)| {
            let route = Route {
                engine,
                ticket: &self.ticket,
                origin: &self.origin,
                destination,
                sink: sink.as_ref(),
            };
            route.deliver(first, batch, outputs)
        });
        join_all(deliveries).await.into_iter().collect()
    }

    async fn transform(&self, batch: &[Record]) -> Vec<Vec<Transformed>> {
        let (engine, began) = (&self.engine, Instant::now());
        let lookup = engine.endpoints.lookup.as_deref();
        let mut waiting = Waiting::new(engine, &self.ticket);
        loop {
            match transform_all(
                &engine.plan.destinations,
                &self.evaluator,
                lookup,
                &self.origin.partition,
                batch,
            )
            .await
            {
                Ok(outputs) => {
                    histogram!("felix_pipeline_stage_duration_seconds", "stage" => "transform")
                        .record(began.elapsed());
                    return outputs;
                }
                Err(failure) => waiting.after(&failure).await,
            }
        }
    }

    /// Waits until the group has this task's newest position.
    async fn commit(&self) {
        let mut commits = self.engine.committed.subscribe();
        let alarm = Alarm::new(&self.engine, &self.ticket.partition, SOURCE);
        let committed = async {
            while !lock(&self.engine.tracker).is_committed(&self.ticket) {
                self.engine.commit_wanted.notify_one();
                let _ = commits.changed().await;
            }
        };
        alarm
            .if_slow(None, "the group accepts no commit", committed)
            .await;
    }
}

/// What each destination makes of each record. Fails only if a lookup cannot be answered.
///
/// It stops after the record at which the work reaches [`SLICE_COST`], and gives no results for the rest.
pub(crate) async fn transform_all(
    destinations: &[Destination],
    evaluator: &Evaluator,
    lookup: Option<&dyn Lookup>,
    partition: &Partition,
    mut batch: &[Record],
) -> Outcome<Vec<Vec<Transformed>>> {
    lock(&evaluator.lookups).known.clear();
    let mut round = 0;
    loop {
        let mut outputs: Vec<Vec<Transformed>> = destinations
            .iter()
            .map(|_| Vec::with_capacity(batch.len()))
            .collect();
        let (mut count, mut spent) = (0, 0_u64);
        for record in batch {
            let subject = Subject::new(partition, record);
            for (destination, outputs) in destinations.iter().zip(&mut outputs) {
                let (output, cost) = destination.transform.apply(evaluator, &subject);
                outputs.push(output);
                spent = spent.saturating_add(cost);
            }
            count += 1;
            if spent >= SLICE_COST {
                break;
            }
        }
        (batch, _) = batch.split_at(count);
        let wanted = std::mem::take(&mut lock(&evaluator.lookups).wanted);
        let Some(lookup) = lookup.filter(|_| !wanted.is_empty() && round < LOOKUP_ROUNDS_MAX)
        else {
            return Ok(outputs);
        };
        round += 1;
        for (table, keys) in wanted {
            let keys: Vec<String> = keys.into_iter().collect();
            let values = lookup.get(&table, &keys).await?;
            lock(&evaluator.lookups)
                .known
                .extend(keys.into_iter().map(|key| (table.clone(), key)).zip(values));
        }
    }
}

/// Waits out failures of the source, with the alarm raised.
struct Waiting<'a> {
    engine: &'a Engine,
    alarm: Alarm<'a>,
    failures: u32,
}

impl<'a> Waiting<'a> {
    fn new(engine: &'a Engine, ticket: &'a Ticket) -> Self {
        Self {
            engine,
            alarm: Alarm::new(engine, &ticket.partition, SOURCE),
            failures: 0,
        }
    }

    async fn after(&mut self, failure: &Failure) {
        self.failures = self.failures.saturating_add(1);
        self.alarm.raise(None, failure);
        sleep(
            self.engine
                .plan
                .retry
                .delay(self.failures, 0)
                .min(OUTAGE_DELAY_MAX),
        )
        .await;
    }

    /// An idle partition says nothing when it has recovered, so a long silence clears the alarm.
    async fn clear_if_slow<T>(&self, read: impl Future<Output = T>) -> T {
        let mut read = std::pin::pin!(read);
        if self.failures > 0 {
            match tokio::time::timeout(crate::limits::REQUEST_TIMEOUT, &mut read).await {
                Ok(result) => return result,
                Err(_) => self.alarm.clear(),
            }
        }
        read.await
    }
}
