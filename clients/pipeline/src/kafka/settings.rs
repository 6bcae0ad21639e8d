//! Finds the topic settings that differ in a copy or have no effect there.

use std::collections::BTreeSet;
use std::path::Path;

use rdkafka::admin::{ConfigEntry, ConfigSource};

use super::Identity;
use super::admin::Admin;
use crate::config::{Cluster, SOURCE_TOPIC, Topic};
use crate::failure::{Failure, Outcome};

/// These settings decide which records a topic keeps, so they are compared even if the source topic leaves them at the
/// broker's default.
const ALWAYS_COMPARED: [&str; 3] = ["cleanup.policy", "retention.bytes", "retention.ms"];
/// The topic settings that Felix obeys or refuses. It stores all others without applying them.
const APPLIED_BY_FELIX: [&str; 23] = [
    "cleanup.policy",
    "delete.retention.ms",
    "flush.messages",
    "flush.ms",
    "local.retention.bytes",
    "local.retention.ms",
    "max.compaction.lag.ms",
    "max.decompressed.message.bytes",
    "max.message.bytes",
    "message.timestamp.after.max.ms",
    "message.timestamp.before.max.ms",
    "message.timestamp.difference.max.ms",
    "message.timestamp.type",
    "min.cleanable.dirty.ratio",
    "min.compaction.lag.ms",
    "min.insync.replicas",
    "remote.log.copy.disable",
    "remote.log.delete.on.disable",
    "remote.storage.enable",
    "retention.bytes",
    "retention.ms",
    "segment.ms",
    "unclean.leader.election.enable",
];

/// Compares these source topics with their copies. Returns a warning for each setting that differs in the copy or has
/// no effect there.
pub(crate) async fn compare_settings(
    source: &Cluster,
    copy: &Topic,
    directory: &Path,
    topics: &BTreeSet<&str>,
) -> Vec<Failure> {
    let compared = compare(source, copy, directory, topics).await;
    compared.unwrap_or_else(|failure| vec![settings_unknown(&failure)])
}

async fn compare(
    source: &Cluster,
    copy: &Topic,
    directory: &Path,
    topics: &BTreeSet<&str>,
) -> Outcome<Vec<Failure>> {
    let from = Admin::new(source, directory)?;
    let to = Admin::new(&copy.cluster, directory)?;
    let is_felix = Identity::of(&copy.cluster, directory).await?.is_felix();
    let mut warnings = Vec::new();
    for topic in topics {
        let name = copy.name.replace(SOURCE_TOPIC, topic);
        match tokio::try_join!(from.settings(topic), to.settings(&name)) {
            Ok((wanted, found)) => warnings.extend(
                wanted
                    .iter()
                    .filter_map(|wanted| difference(wanted, &found, is_felix))
                    .map(|warning| warning.during(&name)),
            ),
            Err(failure) => warnings.push(settings_unknown(&failure).during(&name)),
        }
    }
    Ok(warnings)
}

fn settings_unknown(cause: &Failure) -> Failure {
    let why = format!(
        "the topic settings cannot be read; check by hand that the source and the copy have the same settings: {}",
        cause.message
    );
    Failure::unavailable("settings_unknown", why)
}

fn difference(wanted: &ConfigEntry, found: &[ConfigEntry], is_felix: bool) -> Option<Failure> {
    let name = wanted.name.as_str();
    let value = wanted.value.as_deref()?;
    if wanted.source != ConfigSource::DynamicTopic && !ALWAYS_COMPARED.contains(&name) {
        return None;
    }
    if is_felix && !APPLIED_BY_FELIX.contains(&name) {
        let why = format!("the source has {name}={value}, which has no effect on Felix");
        return Some(Failure::rejected("setting_ignored", why));
    }
    let found = found.iter().find(|entry| entry.name == name);
    let found = found
        .and_then(|entry| entry.value.as_deref())
        .unwrap_or("not set");
    (found != value).then(|| {
        let why = format!(
            "{name} is {value} in the source and {found} in the copy; change it in the copy if it matters"
        );
        Failure::rejected("setting_differs", why)
    })
}
