//! Measures the queues whose shards this broker leads, and renders their metrics.

use std::cmp::Reverse;
use std::collections::BTreeMap;
use std::time::Duration;

use felix_engine::groups::{EndedAttempt, QueueCounts};
use felix_model::{Incarnation, Offset, ShardIndex, StreamId, TimeMs};
use parking_lot::Mutex;

use crate::clock::now;
use crate::logs::groups::shard::GroupsActor;
use crate::logs::registry::OpenShard;
use crate::logs::stream::shard::StreamActor;
use crate::metrics::{
    QUEUE_FAILURES, QUEUE_JOBS, QUEUE_OLDEST_WAITING, QUEUE_PAUSED, QUEUE_RUN_SECONDS,
    QUEUE_WORKERS_WAITING, head,
};
use crate::operations::shared::BrokerContext;

/// The most queues that have series.
const QUEUES_MAX: usize = 100;

const STATES: [&str; 5] = ["scheduled", "waiting", "running", "retrying", "dead"];

/// The upper bounds of the run time's buckets.
const RUN_BUCKETS_MS: [u64; 7] = [10, 100, 1_000, 10_000, 60_000, 600_000, 3_600_000];

/// The latest measurement of each queue, by its full name.
#[derive(Debug, Default)]
pub(crate) struct QueueMetrics(Mutex<BTreeMap<String, Measurement>>);

/// One queue, summed over the shards that this broker leads.
#[derive(Clone, Debug, Default)]
struct Measurement {
    /// In the order of [`STATES`].
    jobs: [u64; STATES.len()],
    polls: u64,
    is_paused: bool,
    /// When the first waiting job of each shard was appended. The next measurement reuses it to save a read.
    first_waiting: BTreeMap<(Incarnation, ShardIndex, Offset), TimeMs>,
    attempts: Attempts,
}

/// The attempts that have ended since this broker began to lead a shard of the queue.
#[derive(Clone, Copy, Debug, Default)]
struct Attempts {
    count: u64,
    failures: u64,
    ran_ms: u64,
    /// How many took no longer than each of [`RUN_BUCKETS_MS`].
    within: [u64; RUN_BUCKETS_MS.len()],
}

/// Measures every queue again. Blocking.
pub(crate) fn measure(shared: &BrokerContext) {
    let earlier = shared.queue_metrics.0.lock().clone();
    let mut queues = BTreeMap::new();
    for OpenShard {
        handle,
        shard,
        actor,
    } in shared.shards.open_shards()
    {
        let Some(groups) = actor.groups() else {
            continue;
        };
        let Some((counts, ended)) = groups.measure_queue() else {
            continue;
        };
        let spec = handle.spec();
        let name = spec.id.to_string();
        let before = earlier.get(&name);
        let queue = queues.entry(name).or_insert_with(|| Measurement {
            attempts: before.map(|it| it.attempts).unwrap_or_default(),
            ..Measurement::default()
        });
        queue.add(&counts, &ended);
        queue.is_paused |= is_paused(shared, &spec.id, &groups);
        if let Some(offset) = counts.first_waiting {
            let job = (spec.incarnation, shard, offset);
            let known = before.and_then(|it| it.first_waiting.get(&job).copied());
            let since = known.or_else(|| appended_at(&actor, offset));
            queue.first_waiting.insert(job, since.unwrap_or_else(now));
        }
    }
    *shared.queue_metrics.0.lock() = queues;
}

/// The catalogue names no group for an ordinary stream, so any of its groups counts.
fn is_paused(shared: &BrokerContext, id: &StreamId, groups: &GroupsActor) -> bool {
    let catalogue = shared.names.catalogue();
    let record = catalogue.stream(
        id.tenant.as_str(),
        id.namespace.as_str(),
        id.stream.as_str(),
    );
    let queue = record.and_then(|it| it.queue.as_ref());
    let mut paused = groups.descriptions().into_iter().filter(|it| it.is_paused);
    paused.any(|it| queue.is_none_or(|queue| queue.group == it.group.to_string()))
}

/// The time of a job's record. If the record has left the disk, the oldest one there gives a lower bound of the age.
fn appended_at(actor: &StreamActor, offset: Offset) -> Option<TimeMs> {
    let reader = actor.log()?.reader();
    let record = reader.record(offset.max(reader.start())).ok()??;
    u64::try_from(record.timestamp_ms).ok().map(TimeMs)
}

impl Measurement {
    fn add(&mut self, counts: &QueueCounts, ended: &[EndedAttempt]) {
        let jobs = [
            counts.scheduled,
            counts.waiting,
            counts.running,
            counts.retrying,
            counts.dead,
        ];
        for (sum, count) in self.jobs.iter_mut().zip(jobs) {
            *sum += count;
        }
        self.polls += counts.polls;
        let attempts = &mut self.attempts;
        for attempt in ended {
            attempts.count += 1;
            attempts.failures += u64::from(attempt.has_failed);
            attempts.ran_ms = attempts.ran_ms.saturating_add(attempt.ran_ms);
            for (within, bound) in attempts.within.iter_mut().zip(RUN_BUCKETS_MS) {
                *within += u64::from(attempt.ran_ms <= bound);
            }
        }
    }
}

impl QueueMetrics {
    /// Renders the queues with the most unfinished jobs. Names of streams need no escaping.
    pub(crate) fn render(&self, now: TimeMs) -> String {
        let all = self.0.lock();
        let mut queues = Vec::from_iter(all.iter());
        queues.sort_by_key(|(_, queue)| Reverse(queue.jobs.iter().sum::<u64>()));
        queues.truncate(QUEUES_MAX);
        let mut text = String::new();
        let mut family = |metric: (&str, &str, &str),
                          samples: &dyn Fn(&Measurement) -> Vec<Sample>| {
            text += &head(metric);
            for (name, queue) in &queues {
                for Sample {
                    suffix,
                    label,
                    value,
                } in samples(queue)
                {
                    text += &format!("{}{suffix}{{queue=\"{name}\"{label}}} {value}\n", metric.1);
                }
            }
        };
        family(QUEUE_JOBS, &|queue| {
            let states = STATES.into_iter().zip(queue.jobs);
            states
                .map(|(state, count)| Sample::of("", count).with("state", state))
                .collect()
        });
        family(QUEUE_OLDEST_WAITING, &|queue| {
            let since = queue.first_waiting.values().min().unwrap_or(&now);
            vec![Sample::of("", seconds(now.0.saturating_sub(since.0)))]
        });
        family(QUEUE_WORKERS_WAITING, &|queue| {
            vec![Sample::of("", queue.polls)]
        });
        family(QUEUE_PAUSED, &|queue| {
            vec![Sample::of("", u8::from(queue.is_paused))]
        });
        family(QUEUE_FAILURES, &|queue| {
            vec![Sample::of("", queue.attempts.failures)]
        });
        family(QUEUE_RUN_SECONDS, &|queue| queue.attempts.histogram());
        text
    }
}

impl Attempts {
    fn histogram(&self) -> Vec<Sample> {
        let buckets = RUN_BUCKETS_MS.into_iter().zip(self.within);
        buckets
            .map(|(bound, count)| Sample::of("_bucket", count).with("le", seconds(bound)))
            .chain([
                Sample::of("_bucket", self.count).with("le", "+Inf"),
                Sample::of("_sum", seconds(self.ran_ms)),
                Sample::of("_count", self.count),
            ])
            .collect()
    }
}

/// One line of a queue's metric.
struct Sample {
    suffix: &'static str,
    /// The label besides `queue`, with its comma.
    label: String,
    value: String,
}

impl Sample {
    fn of(suffix: &'static str, value: impl std::fmt::Display) -> Self {
        Self {
            suffix,
            label: String::new(),
            value: value.to_string(),
        }
    }

    fn with(self, name: &str, value: impl std::fmt::Display) -> Self {
        let label = format!(",{name}=\"{value}\"");
        Self { label, ..self }
    }
}

fn seconds(ms: u64) -> f64 {
    Duration::from_millis(ms).as_secs_f64()
}

#[cfg(test)]
mod tests {
    use super::*;

    fn with_waiting(waiting: u64, ended: &[EndedAttempt]) -> Measurement {
        let counts = QueueCounts {
            waiting,
            ..QueueCounts::default()
        };
        let mut queue = Measurement::default();
        queue.add(&counts, ended);
        queue
    }

    #[test]
    fn only_the_queues_with_the_most_unfinished_jobs_have_series() {
        let queues = (0..150).map(|number| (format!("q{number}"), with_waiting(number, &[])));
        let text = QueueMetrics(Mutex::new(queues.collect())).render(TimeMs(0));
        assert_eq!(text.matches("felix_queue_paused{").count(), QUEUES_MAX);
        assert!(text.contains(r#"felix_queue_jobs{queue="q50",state="waiting"} 50"#));
        assert!(!text.contains(r#"queue="q49""#));
    }

    #[test]
    fn an_attempt_counts_in_every_bucket_that_it_fits() {
        let ended = [(10, false), (1_500, true), (9_000_000, false)]
            .map(|(ran_ms, has_failed)| EndedAttempt { ran_ms, has_failed });
        let queues = [("q".to_owned(), with_waiting(0, &ended))];
        let text = QueueMetrics(Mutex::new(queues.into())).render(TimeMs(0));
        for line in [
            r#"felix_queue_failures_total{queue="q"} 1"#,
            r#"felix_queue_run_seconds_bucket{queue="q",le="0.01"} 1"#,
            r#"felix_queue_run_seconds_bucket{queue="q",le="3600"} 2"#,
            r#"felix_queue_run_seconds_bucket{queue="q",le="+Inf"} 3"#,
            r#"felix_queue_run_seconds_sum{queue="q"} 9001.51"#,
        ] {
            assert!(text.lines().any(|it| it == line), "no {line} in {text}");
        }
    }
}
