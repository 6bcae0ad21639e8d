//! Tells whether two entries under `kafka` lead to the same cluster.

use std::collections::BTreeSet;
use std::path::Path;
use std::time::Duration;

use rdkafka::consumer::Consumer;
use rdkafka::{Offset, TopicPartitionList};

use super::admin::unreachable;
use super::client_log::ClientLog;
use super::source::offset_of;
use super::{blocking, client_config, login, unavailable};
use crate::config::Cluster;
use crate::failure::Outcome;
use crate::limits::REQUEST_TIMEOUT;

pub(crate) struct Identity {
    id: Option<String>,
    /// The hosts and ports that the brokers advertise.
    brokers: BTreeSet<(String, i32)>,
}

impl Identity {
    pub(crate) async fn of(cluster: &Cluster, directory: &Path) -> Outcome<Self> {
        let config = client_config(cluster, directory, &[])?;
        blocking(move || {
            let consumer = login::consumer(&config, ClientLog::default())?;
            let metadata = consumer
                .fetch_metadata(None, REQUEST_TIMEOUT)
                .map_err(unreachable)?;
            let brokers = metadata.brokers().iter();
            Ok(Self {
                id: consumer.client().fetch_cluster_id(Duration::ZERO),
                brokers: brokers
                    .map(|broker| (broker.host().to_owned(), broker.port()))
                    .collect(),
            })
        })
        .await
    }

    /// Whether the cluster is Felix. A Felix cluster id starts with `felix.TENANT`. A suffix follows, except in
    /// clusters that earlier releases began.
    pub(crate) fn is_felix(&self) -> bool {
        self.id.as_ref().is_some_and(|id| id.starts_with("felix."))
    }
}

pub(crate) async fn is_same_cluster(
    left: &Cluster,
    right: &Cluster,
    directory: &Path,
) -> Outcome<bool> {
    if left.name == right.name {
        return Ok(true);
    }
    let names = format!("{} and {}", left.name, right.name);
    let (left, right) = tokio::try_join!(
        Identity::of(left, directory),
        Identity::of(right, directory)
    )?;
    // Equal cluster ids are not enough: every cluster that runs the apache/kafka image has the same id by default.
    let shares_broker = !left.brokers.is_disjoint(&right.brokers);
    if left.id == right.id && left.id.is_some() && !left.is_felix() && !shares_broker {
        tracing::warn!(
            clusters = names,
            "these clusters have the same id but different brokers; if they are one cluster, records may loop"
        );
    }
    Ok(left.id == right.id && shares_broker)
}

/// Whether the group has an offset for the topic's first partition.
pub(crate) async fn has_offset(
    cluster: &Cluster,
    directory: &Path,
    group: &str,
    topic: &str,
) -> Outcome<bool> {
    let mut config = client_config(cluster, directory, &[])?;
    config
        .set("group.id", group)
        .set("enable.auto.commit", "false");
    let asked: TopicPartitionList = [(topic.to_owned(), 0, Offset::Invalid)]
        .into_iter()
        .collect();
    blocking(move || {
        let consumer = login::consumer(&config, ClientLog::default())?;
        let found = consumer
            .committed_offsets(asked, REQUEST_TIMEOUT)
            .map_err(unavailable)?;
        Ok(found
            .elements()
            .iter()
            .any(|entry| offset_of(entry).is_some()))
    })
    .await
}
