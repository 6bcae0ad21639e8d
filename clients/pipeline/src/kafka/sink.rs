//! Writes to a topic with an idempotent producer, which keeps the order through its own retries.

use std::sync::{Arc, Mutex};

use futures_util::future::BoxFuture;
use rdkafka::admin::{AdminClient, AdminOptions, NewTopic, ResourceSpecifier, TopicReplication};
use rdkafka::client::DefaultClientContext;
use rdkafka::error::{KafkaError, RDKafkaErrorCode as Code};
use rdkafka::message::{Header, OwnedHeaders};
use rdkafka::producer::{
    BaseRecord, DeliveryResult, Producer, ProducerContext, PurgeConfig, ThreadedProducer,
};
use rdkafka::{ClientConfig, ClientContext};
use tokio::sync::oneshot;

use super::{blocking, client_config, missing_topic, unavailable};
use crate::config::file::{Delivery, Partitioning};
use crate::config::{Plan, SOURCE_TOPIC, Topic};
use crate::failure::{Class, Failure, Outcome};
use crate::limits::REQUEST_TIMEOUT;
use crate::lock;
use crate::record::Record;
use crate::sink::{Origin, Sink};

/// librdkafka's own batch size, which fits Kafka's default limit.
const BATCH_BYTES: u64 = 1_000_000;

pub(crate) struct TopicSink {
    topic: Topic,
    config: ClientConfig,
    producer: Mutex<Arc<ThreadedProducer<Reports>>>,
    may_repeat: bool,
}

struct Reports;

/// Collects the failures of one call. Each record in flight holds it, and the last to let go hands them over.
struct Call {
    failures: Mutex<Vec<(usize, KafkaError)>>,
    done: Option<oneshot::Sender<Vec<(usize, KafkaError)>>>,
}

impl TopicSink {
    pub(crate) async fn connect(plan: &Plan, topic: &Topic) -> Outcome<Self> {
        let is_template = topic.name.contains(SOURCE_TOPIC);
        let batch_bytes = if is_template {
            BATCH_BYTES
        } else {
            Self::prepare(plan, topic).await?
        };
        let batch_bytes = batch_bytes.to_string();
        let defaults = [
            ("partitioner", "murmur2_random"),
            ("linger.ms", "2"),
            // The broker judges the size. It refuses whole batches, so a record near the limit must travel alone.
            ("message.max.bytes", "1000000000"),
            ("batch.size", batch_bytes.as_str()),
            // The tasks bound what is queued.
            ("queue.buffering.max.messages", "0"),
            ("queue.buffering.max.kbytes", "2147483647"),
            (
                "allow.auto.create.topics",
                if is_template && topic.create {
                    "true"
                } else {
                    "false"
                },
            ),
        ];
        let may_repeat = plan.delivery != Delivery::AtMostOnce;
        let timeout_ms = if may_repeat {
            0
        } else {
            REQUEST_TIMEOUT.as_millis()
        };
        let mut config = client_config(&topic.cluster, &plan.directory, &defaults)?;
        config
            .set("enable.idempotence", "true")
            .set("message.timeout.ms", timeout_ms.to_string());
        let producer = config.create_with_context(Reports).map_err(unavailable)?;
        Ok(Self {
            topic: topic.clone(),
            config,
            producer: Mutex::new(Arc::new(producer)),
            may_repeat,
        })
    }

    /// Makes sure that the topic exists, and returns the size of batches that it takes.
    async fn prepare(plan: &Plan, topic: &Topic) -> Outcome<u64> {
        let admin: AdminClient<DefaultClientContext> =
            client_config(&topic.cluster, &plan.directory, &[])?
                .create()
                .map_err(unavailable)?;
        let (admin, name) = (Arc::new(admin), topic.name.clone());
        let options = AdminOptions::new().request_timeout(Some(REQUEST_TIMEOUT));
        let asked = admin.clone();
        let error = blocking(move || {
            let metadata = asked.inner().fetch_metadata(Some(&name), REQUEST_TIMEOUT);
            let metadata = metadata.map_err(|error| {
                Failure::unavailable("unreachable", format!("no broker answered: {error}"))
            })?;
            Ok(metadata
                .topics()
                .first()
                .and_then(|topic| topic.error())
                .map(Code::from))
        });
        match error.await? {
            None | Some(Code::LeaderNotAvailable) => {}
            Some(Code::UnknownTopicOrPartition) if topic.create => {
                let new = NewTopic::new(&topic.name, -1, TopicReplication::Fixed(-1));
                let created = admin.create_topics([&new], &options);
                if let Some(Err((_, code))) = created.await.map_err(unavailable)?.pop()
                    && code != Code::TopicAlreadyExists
                {
                    return Err(missing_topic(&topic.name, code));
                }
            }
            Some(Code::UnknownTopicOrPartition) => {
                return Err(missing_topic(
                    &topic.name,
                    "it does not exist; create it, or add `create: true`",
                ));
            }
            Some(code) => return Err(missing_topic(&topic.name, code)),
        }
        // The login may lack the right to read settings.
        let resource = ResourceSpecifier::Topic(&topic.name);
        let described = admin.describe_configs([&resource], &options);
        let settings = described.await.ok().and_then(|mut all| all.pop()?.ok());
        let limit = settings.and_then(|settings| {
            settings
                .get("max.message.bytes")?
                .value
                .as_ref()?
                .parse::<u64>()
                .ok()
        });
        Ok(limit.map_or(BATCH_BYTES, |limit| {
            limit.saturating_sub(128).clamp(1, BATCH_BYTES)
        }))
    }

    /// A producer that has lost its place in the sequence is replaced.
    fn producer(&self) -> Outcome<Arc<ThreadedProducer<Reports>>> {
        let mut producer = lock(&self.producer);
        if producer.client().fatal_error().is_some() {
            *producer = Arc::new(
                self.config
                    .create_with_context(Reports)
                    .map_err(unavailable)?,
            );
        }
        Ok(producer.clone())
    }

    fn enqueue(&self, origin: &Origin, records: &[Record], call: &Arc<Call>) -> Outcome {
        let producer = self.producer()?;
        let topic = self
            .topic
            .name
            .replace(SOURCE_TOPIC, &origin.partition.topic);
        for (index, record) in records.iter().enumerate() {
            let headers = (!record.headers.is_empty()).then(|| {
                record.headers.iter().fold(
                    OwnedHeaders::new_with_capacity(record.headers.len()),
                    |all, (name, value)| {
                        all.insert(Header {
                            key: &String::from_utf8_lossy(name),
                            value: value.as_deref(),
                        })
                    },
                )
            });
            let message = BaseRecord {
                topic: &topic,
                partition: (self.topic.partitioning == Partitioning::Preserve)
                    .then_some(origin.partition.index.cast_signed()),
                payload: record.value.as_deref(),
                key: record.key.as_deref(),
                timestamp: record.timestamp_ms,
                headers,
                delivery_opaque: Box::new((call.clone(), index)),
            };
            if let Err((error, _)) = producer.send(message) {
                let is_rejected = failure_of(&error).class == Class::Rejected;
                let end = if is_rejected {
                    index + 1
                } else {
                    records.len()
                };
                lock(&call.failures).extend((index..end).map(|index| (index, error.clone())));
                if !is_rejected {
                    break;
                }
            }
        }
        Ok(())
    }
}

impl Sink for TopicSink {
    fn send<'a>(
        &'a self,
        origin: &'a Origin,
        records: &'a [Record],
    ) -> BoxFuture<'a, Vec<Outcome>> {
        Box::pin(async move {
            let (done, failures) = oneshot::channel();
            let queued = self.enqueue(
                origin,
                records,
                &Arc::new(Call {
                    failures: Mutex::default(),
                    done: Some(done),
                }),
            );
            let failures = match queued.and(failures.await.map_err(unavailable)) {
                Ok(failures) => failures,
                Err(failure) => return vec![Err(failure); records.len()],
            };
            let mut outcomes = vec![Ok(()); records.len()];
            for (index, error) in failures {
                if let Some(outcome) = outcomes.get_mut(index) {
                    *outcome = Err(failure_of(&error));
                }
            }
            if self.may_repeat {
                // What overtook a record that is sent again must follow it again.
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

    fn keeps_order(&self) -> bool {
        true
    }

    /// Other tasks lose their queued records too, and send them again.
    fn cancel(&self) {
        lock(&self.producer).purge(PurgeConfig::default().queue().non_blocking());
    }
}

impl ClientContext for Reports {}

impl ProducerContext for Reports {
    type DeliveryOpaque = Box<(Arc<Call>, usize)>;

    fn delivery(&self, result: &DeliveryResult<'_>, record: Self::DeliveryOpaque) {
        if let Err((error, _)) = result {
            lock(&record.0.failures).push((record.1, error.clone()));
        }
    }
}

impl Drop for Call {
    fn drop(&mut self) {
        if let Some(done) = self.done.take() {
            let _ = done.send(std::mem::take(&mut lock(&self.failures)));
        }
    }
}

fn failure_of(error: &KafkaError) -> Failure {
    let code = error.rdkafka_error_code().unwrap_or(Code::Unknown);
    let kinds = [
        (Code::MessageSizeTooLarge, Class::Rejected, "too_large"),
        (Code::MessageBatchTooLarge, Class::Rejected, "too_large"),
        (Code::InvalidRecord, Class::Rejected, "invalid_record"),
        (Code::InvalidTimestamp, Class::Rejected, "invalid_timestamp"),
        (Code::InvalidMessage, Class::Transient, "invalid_record"),
        (
            Code::TopicAuthorizationFailed,
            Class::Unavailable,
            "forbidden",
        ),
        (Code::UnknownTopic, Class::Unavailable, "no_such_topic"),
        (
            Code::UnknownTopicOrPartition,
            Class::Unavailable,
            "no_such_topic",
        ),
        (
            Code::UnknownPartition,
            Class::Unavailable,
            "no_such_partition",
        ),
    ];
    let found = kinds.iter().find(|(own, ..)| *own == code);
    let (class, word) = found.map_or((Class::Unknown, "kafka"), |(_, class, word)| {
        (*class, *word)
    });
    Failure::new(class, word, code)
}
