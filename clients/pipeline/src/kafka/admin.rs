//! Looks topics up, reads their settings and creates them.

use std::collections::BTreeMap;
use std::path::Path;

use rdkafka::ClientContext;
use rdkafka::admin::{
    AdminClient, AdminOptions, ConfigEntry, ConfigSource, NewTopic, ResourceSpecifier,
    TopicReplication,
};
use rdkafka::client::{Client, DefaultClientContext};
use rdkafka::error::RDKafkaErrorCode as Code;

use super::{client_config, missing_topic, unavailable};
use crate::config::Cluster;
use crate::failure::{Failure, Outcome};
use crate::limits::REQUEST_TIMEOUT;
use crate::source::Layout;

/// The topic settings that a copied topic inherits: those that decide which records it keeps. The other settings either
/// depend on the cluster, or would change the records (for example `message.timestamp.type`).
const COPIED: [&str; 7] = [
    "cleanup.policy",
    "delete.retention.ms",
    "max.compaction.lag.ms",
    "max.message.bytes",
    "min.compaction.lag.ms",
    "retention.bytes",
    "retention.ms",
];

pub(super) struct Admin {
    client: AdminClient<DefaultClientContext>,
    options: AdminOptions,
}

impl Admin {
    pub(super) fn new(cluster: &Cluster, directory: &Path) -> Outcome<Self> {
        if cluster.settings.uses_tokens() {
            return Err(unavailable(
                "topics cannot be managed with an OAUTHBEARER login",
            ));
        }
        Ok(Self {
            client: client_config(cluster, directory, &[])?
                .create()
                .map_err(unavailable)?,
            options: AdminOptions::new().request_timeout(Some(REQUEST_TIMEOUT)),
        })
    }

    /// Every setting of a topic, and where its value comes from.
    pub(super) async fn settings(&self, topic: &str) -> Outcome<Vec<ConfigEntry>> {
        let resource = ResourceSpecifier::Topic(topic);
        let described = self.client.describe_configs([&resource], &self.options);
        match described.await.map_err(unavailable)?.pop() {
            Some(Ok(found)) if !found.entries.is_empty() => Ok(found.entries),
            Some(Err(code)) => Err(unavailable(code)),
            Some(Ok(_)) | None => Err(unavailable(
                "the broker gave no settings; the login may lack permission to describe them",
            )),
        }
    }

    /// The settings to give a copy: the topic's cleanup policy, and any other setting in `COPIED` that the topic
    /// overrides.
    pub(super) async fn settings_to_copy(&self, topic: &str) -> Outcome<BTreeMap<String, String>> {
        let entries = self.settings(topic).await?.into_iter().filter(|entry| {
            COPIED.contains(&entry.name.as_str())
                && (entry.source == ConfigSource::DynamicTopic || entry.name == "cleanup.policy")
        });
        Ok(entries
            .filter_map(|entry| Some((entry.name, entry.value?)))
            .collect())
    }

    /// Creates a topic, unless it exists. Without `layout`, it gets the broker's default partition count and settings.
    pub(super) async fn create(&self, topic: &str, layout: Option<&Layout>) -> Outcome {
        let partitions = layout.map_or(-1, |layout| layout.partitions.cast_signed());
        let new = layout.iter().flat_map(|layout| &layout.settings).fold(
            NewTopic::new(topic, partitions, TopicReplication::Fixed(-1)),
            |new, (name, value)| new.set(name, value),
        );
        let created = self.client.create_topics([&new], &self.options);
        match created.await.map_err(unavailable)?.pop() {
            Some(Err((_, Code::TopicAlreadyExists))) => Ok(()),
            Some(Err((_, code))) => Err(missing_topic(
                topic,
                format_args!("the broker refused to create it: {code}; create it yourself"),
            )),
            Some(Ok(_)) | None => {
                let settings = layout.map(|layout| format!("{:?}", layout.settings));
                tracing::info!(topic, partitions, settings, "created a topic");
                Ok(())
            }
        }
    }
}

/// The number of partitions, or `None` if the topic does not exist. This call blocks.
pub(super) fn partitions_of_topic<C: ClientContext>(
    client: &Client<C>,
    topic: &str,
) -> Outcome<Option<u32>> {
    let metadata = client
        .fetch_metadata(Some(topic), REQUEST_TIMEOUT)
        .map_err(unreachable)?;
    let Some(found) = metadata.topics().first() else {
        return Ok(None);
    };
    match found.error().map(Code::from) {
        None | Some(Code::LeaderNotAvailable) => Ok(found.partitions().len().try_into().ok()),
        Some(Code::UnknownTopicOrPartition) => Ok(None),
        Some(code) => Err(missing_topic(topic, code)),
    }
}

pub(super) fn unreachable(error: impl std::fmt::Display) -> Failure {
    Failure::unavailable(
        "unreachable",
        format!("no broker answered; check `brokers`, `tls` and `sasl`: {error}"),
    )
}
