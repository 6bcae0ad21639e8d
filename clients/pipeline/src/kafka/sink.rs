//! Writes to one topic, or to one topic for each source topic. With `create: true`, creates missing topics with the
//! settings of their sources.

use std::collections::BTreeSet;
use std::path::PathBuf;
use std::sync::{Arc, Once};
use std::time::Duration;

use futures_util::future::{BoxFuture, try_join_all};
use parking_lot::Mutex;
use tokio::sync::Semaphore;
use tokio::time::{Instant, sleep};

use super::admin::Admin;
use super::sender::{Sender, TOO_LARGE};
use super::{client_config, endless_loop, is_same_cluster, matches, missing_topic};
use crate::config::file::{Delivery, Partitioning};
use crate::config::{Destination, Input, Plan, SOURCE_TOPIC, Topic};
use crate::failure::{Class, Failure, Outcome};
use crate::limits::REQUEST_TIMEOUT;
use crate::record::Record;
use crate::sink::{Origin, Sink};
use crate::source::{Layout, Source};
use crate::transaction::Address;

/// How many topics are checked or created at once. Each of them needs its own Kafka clients.
const PREPARING_MAX: usize = 4;
const CREATION_POLL: Duration = Duration::from_millis(50);

pub(super) const PRODUCER_DEFAULTS: [(&str, &str); 6] = [
    ("partitioner", "murmur2_random"),
    ("linger.ms", "2"),
    // Leave the size limit to the broker. If the broker refuses a batch as too large, the sink resends its records one
    // at a time.
    ("message.max.bytes", "1000000000"),
    // librdkafka's own default, which fits Kafka's default limit.
    ("batch.size", "1000000"),
    // Turn off the producer's queue limit, because the tasks already limit what they queue.
    ("queue.buffering.max.messages", "0"),
    ("queue.buffering.max.kbytes", "2147483647"),
];

pub(crate) struct TopicSink {
    topic: Topic,
    directory: PathBuf,
    may_repeat: bool,
    /// The source from which a newly created topic gets its settings. `None` for the dead letter sink.
    model: Option<Model>,
    /// The source's topic patterns, used to detect loops. Empty unless this sink could later write to a new topic that
    /// matches one of the patterns.
    read_too: Vec<String>,
    /// The topics that are known to exist.
    prepared: Mutex<BTreeSet<String>>,
    preparing: Semaphore,
    batches: Sender,
    /// Sends each record in a batch of its own.
    singles: Sender,
    zero_time_warning: Once,
}

struct Model {
    source: Arc<dyn Source>,
    /// Whether the copy keeps the source's keys. If not, it must not inherit compaction, which could delete unrelated
    /// records.
    keeps_keys: bool,
}

impl TopicSink {
    /// Connects to the topic's cluster. `model` names the source whose settings are copied when a missing topic is
    /// created.
    pub(crate) async fn connect(
        plan: &Plan,
        topic: &Topic,
        model: Option<(Arc<dyn Source>, &Destination)>,
    ) -> Outcome<Self> {
        let may_repeat = plan.delivery != Delivery::AtMostOnce;
        let timeout_ms = if may_repeat {
            0
        } else {
            REQUEST_TIMEOUT.as_millis()
        };
        let mut config = client_config(&topic.cluster, &plan.directory, &PRODUCER_DEFAULTS)?;
        config
            .set("enable.idempotence", "true")
            .set("message.timeout.ms", timeout_ms.to_string());
        let batches = Sender::new(config.clone());
        config.set("batch.num.messages", "1");
        let is_template = topic.name.contains(SOURCE_TOPIC);
        let mut read_too = Vec::new();
        if let Input::Topics(cluster, names) = &plan.input
            && is_template
            && names.iter().any(|name| name.starts_with('^'))
            && is_same_cluster(cluster, &topic.cluster, &plan.directory).await?
        {
            read_too.clone_from(names);
        }
        let is_merged = !is_template && !reads_one(&plan.input);
        let sink = Self {
            topic: topic.clone(),
            directory: plan.directory.clone(),
            may_repeat,
            model: model.map(|(source, destination)| Model {
                source,
                keeps_keys: !is_merged
                    && destination.transform.key.is_none()
                    && destination.transform.split.is_none(),
            }),
            read_too,
            prepared: Mutex::default(),
            preparing: Semaphore::new(PREPARING_MAX),
            batches,
            singles: Sender::new(config),
            zero_time_warning: Once::new(),
        };
        if !is_template {
            sink.prepare(&topic.name, None).await?;
        } else if let Some(model) = &sink.model {
            let sources = model.topics().await?;
            let each: Vec<_> = sources
                .iter()
                .map(|source| sink.topic_for(source))
                .collect();
            try_join_all(each).await?;
        }
        Ok(sink)
    }

    /// The destination topic for the records of this source topic.
    async fn topic_for(&self, source: &Arc<str>) -> Outcome<String> {
        let name = self.topic.name.replace(SOURCE_TOPIC, source);
        if matches(&self.read_too, &name) {
            return Err(endless_loop(&name));
        }
        self.prepare(&name, Some(source)).await?;
        Ok(name)
    }

    /// With `partition: preserve`, the partition for all of these records. `None` if each record's key picks its
    /// partition.
    fn partition_for(&self, origin: &Origin) -> Option<u32> {
        (self.topic.partitioning == Partitioning::Preserve).then_some(origin.partition.index)
    }

    /// Ensures that the topic exists, and limits batches to its `max.message.bytes`. `source` names the topic being
    /// copied, or is `None` if all source topics are merged into this topic.
    async fn prepare(&self, name: &str, source: Option<&Arc<str>>) -> Outcome {
        let is_prepared = || self.prepared.lock().contains(name);
        if is_prepared() {
            return Ok(());
        }
        let _turn = self.preparing.acquire().await;
        if is_prepared() {
            return Ok(());
        }
        if self.batches.partitions(name).await?.is_none() {
            self.create(name, source).await?;
        }
        // Ignore a failure, because the login may lack permission to read settings.
        let settings = async {
            Admin::new(&self.topic.cluster, &self.directory)?
                .settings(name)
                .await
        };
        for entry in settings.await.unwrap_or_default() {
            match (entry.name.as_str(), entry.value.as_deref()) {
                ("max.message.bytes", Some(limit)) => {
                    let limit = limit.parse().unwrap_or(usize::MAX);
                    self.batches.limit_batches(limit.saturating_sub(128));
                }
                ("message.timestamp.type", Some("LogAppendTime")) => tracing::warn!(
                    topic = name,
                    "the broker replaces the records' timestamps; set message.timestamp.type to CreateTime to keep them"
                ),
                _ => {}
            }
        }
        self.prepared.lock().insert(name.to_owned());
        Ok(())
    }

    async fn create(&self, name: &str, source: Option<&Arc<str>>) -> Outcome {
        if !self.topic.create {
            return Err(missing_topic(
                name,
                "it does not exist; create it, or add `create: true`",
            ));
        }
        let layout = match (&self.model, source) {
            (Some(model), Some(source)) => model.layout(std::slice::from_ref(source)).await?,
            (Some(model), None) => model.layout(&model.topics().await?).await?,
            (None, _) => None,
        };
        let admin = Admin::new(&self.topic.cluster, &self.directory)?;
        admin.create(name, layout.as_ref()).await?;
        let deadline = Instant::now() + REQUEST_TIMEOUT;
        while self
            .batches
            .partitions(name)
            .await?
            .is_none_or(|count| count == 0)
        {
            if Instant::now() > deadline {
                return Err(missing_topic(
                    name,
                    "it was created, but its brokers do not know it yet",
                ));
            }
            sleep(CREATION_POLL).await;
        }
        Ok(())
    }

    /// Resends each record alone, after the broker refused a whole batch as too large. Returns whether any of them
    /// arrived.
    async fn resend_singly(
        &self,
        topic: &str,
        partition: Option<u32>,
        records: &[Record],
        outcomes: &mut [Outcome],
    ) -> bool {
        let is_too_large = |outcome: &Outcome| {
            outcome
                .as_ref()
                .is_err_and(|failure| failure.code == TOO_LARGE)
        };
        let refused: Vec<bool> = outcomes.iter().map(is_too_large).collect();
        self.send_chosen(topic, partition, records, &refused, outcomes)
            .await;

        // A resent record may now follow a newer record with the same key. Send the newer record again, so that the key
        // ends with its newest value.
        let mut late_keys = BTreeSet::new();
        let mut overtaken_keys = BTreeSet::new();
        let mut any_arrived = false;
        let mut again = Vec::new();
        for ((record, outcome), was_refused) in records.iter().zip(outcomes.iter()).zip(refused) {
            let key = record.key.as_deref().filter(|_| outcome.is_ok());
            if was_refused && outcome.is_ok() {
                any_arrived = true;
                late_keys.extend(key);
            } else {
                overtaken_keys.extend(key.filter(|key| late_keys.contains(key)));
            }
            again.push(self.may_repeat && key.is_some_and(|key| overtaken_keys.contains(key)));
        }
        self.send_chosen(topic, partition, records, &again, outcomes)
            .await;
        any_arrived
    }

    async fn send_chosen(
        &self,
        topic: &str,
        partition: Option<u32>,
        records: &[Record],
        chosen: &[bool],
        outcomes: &mut [Outcome],
    ) {
        let all = records.iter().zip(outcomes).zip(chosen);
        let (records, outcomes): (Vec<Record>, Vec<&mut Outcome>) = all
            .filter(|(_, is_chosen)| **is_chosen)
            .map(|((record, outcome), _)| (record.clone(), outcome))
            .unzip();
        if !records.is_empty() {
            let sent = self.singles.send(topic, partition, &records).await;
            for (outcome, sent) in outcomes.into_iter().zip(sent) {
                *outcome = sent;
            }
        }
    }
}

impl Model {
    async fn topics(&self) -> Outcome<Vec<Arc<str>>> {
        let partitions = self.source.partitions().await?.into_iter();
        let mut topics: Vec<_> = partitions.map(|partition| partition.topic).collect();
        topics.dedup();
        Ok(topics)
    }

    /// Merges the sources' layouts: takes the highest partition count, and the settings that all sources share.
    async fn layout(&self, sources: &[Arc<str>]) -> Outcome<Option<Layout>> {
        let mut merged: Option<Layout> = None;
        for source in sources {
            if let Some(layout) = self.source.layout(source).await? {
                let merged = merged.get_or_insert_with(|| layout.clone());
                merged.partitions = merged.partitions.max(layout.partitions);
                merged
                    .settings
                    .retain(|name, value| layout.settings.get(name) == Some(value));
            }
        }
        if let Some(layout) = merged.as_mut().filter(|_| !self.keeps_keys) {
            layout
                .settings
                .insert("cleanup.policy".to_owned(), "delete".to_owned());
        }
        Ok(merged)
    }
}

impl Sink for TopicSink {
    fn send<'a>(
        &'a self,
        origin: &'a Origin,
        records: &'a [Record],
    ) -> BoxFuture<'a, Vec<Outcome>> {
        Box::pin(async move {
            let topic = match self.topic_for(&origin.partition.topic).await {
                Ok(topic) => topic,
                Err(failure) => return vec![Err(failure); records.len()],
            };
            if records.iter().any(|record| record.timestamp_ms == Some(0)) {
                self.zero_time_warning.call_once(|| {
                    tracing::warn!(topic, "records with the timestamp 0 get the current time, because librdkafka cannot send 0")
                });
            }
            let partition = self.partition_for(origin);
            let batch_bytes = self.batches.batch_bytes();
            let mut outcomes = self.batches.send(&topic, partition, records).await;
            if outcomes.iter().any(Result::is_err)
                && self
                    .resend_singly(&topic, partition, records, &mut outcomes)
                    .await
            {
                self.batches.limit_batches(batch_bytes / 2);
            }
            if self.may_repeat {
                // Records that overtook a failed record must be resent after it, to keep the order.
                let is_final = |outcome: &&mut Outcome| {
                    !outcome
                        .as_ref()
                        .is_err_and(|failure| failure.class != Class::Rejected)
                };
                for outcome in outcomes
                    .iter_mut()
                    .skip_while(is_final)
                    .filter(|outcome| outcome.is_ok())
                {
                    *outcome = Err(Failure::not_tried());
                }
            }
            outcomes
        })
    }

    fn address<'a>(&'a self, origin: &'a Origin) -> BoxFuture<'a, Outcome<Address>> {
        Box::pin(async move {
            let topic = self.topic_for(&origin.partition.topic).await?;
            let partition = self.partition_for(origin);
            Ok(Address {
                topic,
                batch_bytes: self.batches.batch_bytes() / 100 * 99,
                partitioner: Box::new(move |_| partition),
            })
        })
    }

    fn keeps_order(&self) -> bool {
        true
    }

    /// Discards all queued records, including those of other tasks. Those tasks send their records again.
    fn cancel(&self) {
        self.batches.purge();
        self.singles.purge();
    }
}

fn reads_one(input: &Input) -> bool {
    match input {
        Input::Topics(_, names) | Input::Streams(names) => {
            matches!(names.as_slice(), [name] if !name.starts_with('^'))
        }
        Input::File(..) => true,
    }
}
