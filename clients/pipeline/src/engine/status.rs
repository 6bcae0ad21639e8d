//! Reports each partition's progress and what blocks it.

use std::collections::{BTreeMap, VecDeque};
use std::pin::pin;

use serde::{Deserialize, Serialize};
use tokio::time::timeout;

use super::Engine;
use super::jumps::Warning;
use crate::failure::{Failure, Outcome};
use crate::limits::ALARM_AFTER;
use crate::now_ms;
use crate::record::Partition;
use crate::source::no_answer;

/// The status uses these names in place of a destination's name when the source or the dead letter sink blocks a task.
pub(super) const SOURCE: &str = "source";
pub(super) const DEAD_LETTERS: &str = "dead_letters";

/// An instance's status, as served at `/status` and stored in the status cache. The console reads it too.
#[derive(Serialize, Deserialize)]
pub(crate) struct Status {
    pub(crate) pipeline: String,
    pub(crate) instance: String,
    pub(crate) delivery: String,
    pub(crate) updated_at_ms: i64,
    pub(crate) partitions: Vec<PartitionStatus>,
    /// Describes the outage while the source is unreachable. Every partition is then shown as blocked too.
    #[serde(default)]
    pub(crate) source_down: Option<Blocked>,
    /// The latest warnings that the source removed unread records, was truncated, or was recreated.
    #[serde(default)]
    pub(crate) warnings: Vec<Warning>,
}

#[derive(Serialize, Deserialize)]
pub(crate) struct PartitionStatus {
    pub(crate) topic: String,
    pub(crate) partition: u32,
    pub(crate) position: Option<u64>,
    pub(crate) committed: Option<u64>,
    pub(crate) end: Option<u64>,
    pub(crate) lag: Option<u64>,
    pub(crate) in_flight: u64,
    pub(crate) blocked: Vec<Blocked>,
}

#[derive(Clone, Serialize, Deserialize)]
pub(crate) struct Blocked {
    pub(crate) offset: Option<u64>,
    pub(crate) destination: String,
    pub(crate) code: String,
    pub(crate) reason: String,
    pub(crate) since_ms: i64,
}

#[derive(Default)]
pub(super) struct Board {
    ends: BTreeMap<Partition, u64>,
    /// The partitions whose end offset could not be fetched, although other partitions answered.
    silent: BTreeMap<Partition, Blocked>,
    /// The reasons why tasks are blocked now, keyed by the number of the [`Alarm`] that reported each one.
    blocked: BTreeMap<u64, (Partition, Blocked)>,
    alarms: u64,
    source_down: Option<Blocked>,
    pub(super) warnings: VecDeque<Warning>,
}

/// Shows a task as blocked from [`raise`](Self::raise) until it is cleared or dropped.
pub(super) struct Alarm<'a> {
    engine: &'a Engine,
    pub(super) partition: &'a Partition,
    destination: &'a str,
    number: u64,
}

impl Engine {
    pub(crate) fn status(&self, instance: &str) -> Status {
        let progress = self.tracker.lock().progress();
        let board = self.board.lock();
        let partitions = progress.into_iter().map(|part| {
            let end = board
                .ends
                .get(&part.partition)
                .copied()
                .map(|end| end.max(part.position.unwrap_or(0)));
            let blocked = board
                .blocked
                .values()
                .filter(|(partition, _)| *partition == part.partition);
            PartitionStatus {
                topic: part.partition.topic.to_string(),
                partition: part.partition.index,
                position: part.position,
                committed: part.committed,
                end,
                lag: end
                    .zip(part.committed)
                    .map(|(end, committed)| end.saturating_sub(committed)),
                in_flight: part.in_flight,
                blocked: blocked
                    .map(|(_, blocked)| blocked)
                    .chain(
                        board
                            .source_down
                            .as_ref()
                            .or_else(|| board.silent.get(&part.partition)),
                    )
                    .cloned()
                    .collect(),
            }
        });
        Status {
            pipeline: self.plan.name.clone(),
            instance: instance.to_owned(),
            delivery: self.plan.delivery.word().to_owned(),
            updated_at_ms: now_ms(),
            partitions: partitions.collect(),
            source_down: board.source_down.clone(),
            warnings: board.warnings.iter().cloned().collect(),
        }
    }

    /// Fetches the end offsets of the assigned partitions, and records whether the source answers. The partition tasks
    /// cannot do this: a blocked task reads nothing, and a reading task cannot tell an outage from an idle partition.
    pub(crate) async fn measure_lag(&self) {
        let progress = self.tracker.lock().progress();
        let mut partitions: Vec<Partition> =
            progress.into_iter().map(|part| part.partition).collect();
        let source = &self.endpoints.source;
        if partitions.is_empty() {
            // No partition is assigned, which may be due to an outage. Probe the source by asking it for its
            // partitions. Do not probe the consumer group, because it does not answer during a rebalance.
            let mut all = source.partitions();
            let all = if let Ok(all) = timeout(ALARM_AFTER, &mut all).await {
                all
            } else {
                self.note_source_down(&no_answer());
                all.await
            };
            match all {
                Ok(all) => partitions = all,
                Err(failure) => return self.note_source_down(&failure),
            }
        }
        let ask_each = async {
            let ends = source.each_end(&partitions, ALARM_AFTER).await;
            self.note_ends(&partitions, ends);
        };
        let mut ends = source.ends(&partitions);
        let ends = match timeout(ALARM_AFTER, &mut ends).await {
            Ok(Err(_)) => return ask_each.await,
            Ok(ends) => ends,
            Err(_) => tokio::join!(ends, ask_each).0,
        };
        if let Ok(ends) = ends {
            self.note_ends(&partitions, ends.into_iter().map(Ok).collect());
        }
    }

    fn note_ends(&self, partitions: &[Partition], ends: Vec<Outcome<u64>>) {
        if let Some(Err(failure)) = ends.first()
            && ends.iter().all(Result::is_err)
        {
            return self.note_source_down(failure);
        }
        let mut board = self.board.lock();
        let was_silent = std::mem::take(&mut board.silent);
        board.ends.clear();
        for (partition, end) in partitions.iter().zip(ends) {
            match end {
                Ok(end) => {
                    board.ends.insert(partition.clone(), end);
                }
                Err(failure) => {
                    let before = was_silent.get(partition);
                    if before.is_none() {
                        tracing::warn!(%partition, %failure, "a partition of the source is down");
                    }
                    let blocked = Blocked::new(None, SOURCE, &failure, before);
                    board.silent.insert(partition.clone(), blocked);
                }
            }
        }
        if board.source_down.take().is_some() {
            tracing::info!("the source is reachable again");
        }
    }

    fn note_source_down(&self, failure: &Failure) {
        let down = &mut self.board.lock().source_down;
        if down.is_none() {
            tracing::warn!(%failure, "the source is down");
        }
        *down = Some(Blocked::new(None, SOURCE, failure, down.as_ref()));
    }

    pub(crate) fn seconds_since_commit(&self) -> f64 {
        self.committed.borrow().elapsed().as_secs_f64()
    }

    /// Drops the record with this id if it blocks a task. Returns whether the record was dropped.
    pub(crate) fn skip(&self, id: &str) -> bool {
        let blocks = self
            .board
            .lock()
            .blocked
            .values()
            .any(|(partition, blocked)| {
                blocked
                    .offset
                    .is_some_and(|offset| partition.record_id(offset) == id)
            });
        if blocks {
            tracing::warn!(id, "an operator skipped a record");
            self.skipped.send_replace(id.to_owned());
        }
        blocks
    }
}

impl Blocked {
    /// Describes why a task is blocked. If the task was already blocked, the start time is taken from `before`.
    fn new(
        offset: Option<u64>,
        destination: &str,
        failure: &Failure,
        before: Option<&Self>,
    ) -> Self {
        Self {
            offset,
            destination: destination.to_owned(),
            code: failure.code.clone(),
            reason: failure.message.clone(),
            since_ms: before.map_or_else(now_ms, |before| before.since_ms),
        }
    }

    pub(crate) fn seconds(&self) -> u64 {
        now_ms().abs_diff(self.since_ms) / 1000
    }
}

impl<'a> Alarm<'a> {
    pub(super) fn new(engine: &'a Engine, partition: &'a Partition, destination: &'a str) -> Self {
        let mut board = engine.board.lock();
        board.alarms += 1;
        Self {
            engine,
            partition,
            destination,
            number: board.alarms,
        }
    }

    pub(super) fn raise(&self, offset: Option<u64>, failure: &Failure) {
        let mut board = self.engine.board.lock();
        let before = board.blocked.get(&self.number).map(|(_, blocked)| blocked);
        if before.is_none_or(|before| before.code != failure.code) {
            tracing::warn!(partition = %self.partition, offset, destination = self.destination, %failure, "blocked");
        }
        let blocked = Blocked::new(offset, self.destination, failure, before);
        board
            .blocked
            .insert(self.number, (self.partition.clone(), blocked));
    }

    /// Awaits a step, and reports the task as blocked if the step takes too long.
    pub(super) async fn if_slow<T>(
        &self,
        offset: Option<u64>,
        reason: &str,
        step: impl Future<Output = T>,
    ) -> T {
        let mut step = pin!(step);
        if let Ok(result) = timeout(ALARM_AFTER, &mut step).await {
            return result;
        }
        self.raise(offset, &Failure::unavailable("no_answer", reason));
        step.await
    }

    pub(super) fn clear(&self) {
        self.engine.board.lock().blocked.remove(&self.number);
    }
}

impl Drop for Alarm<'_> {
    fn drop(&mut self) {
        self.clear();
    }
}
