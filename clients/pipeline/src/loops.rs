//! Refuses a pipeline that would read its own output. It asks the brokers for their cluster ids and real topic names.

use crate::config::{Cluster, Input, Plan, SOURCE_TOPIC, Target};
use crate::failure::Outcome;
use crate::felix::{self, Connection};
use crate::kafka::{self, Identity};
use crate::record::Partition;

/// Fails if the pipeline would read its own output. `partitions` are the source's partitions.
pub(crate) async fn check(
    plan: &Plan,
    felix: Option<&Connection>,
    partitions: &[Partition],
) -> Outcome {
    let destinations = plan
        .destinations
        .iter()
        .map(|destination| &destination.target);
    for target in destinations.chain(plan.dead_letters.iter().map(|letters| &letters.target)) {
        if let Some(name) = looping_topic(plan, felix, partitions, target).await? {
            return Err(kafka::endless_loop(&name));
        }
    }
    Ok(())
}

async fn looping_topic(
    plan: &Plan,
    felix: Option<&Connection>,
    partitions: &[Partition],
    target: &Target,
) -> Outcome<Option<String>> {
    let written = |template: &str| -> Vec<String> {
        let each = partitions
            .iter()
            .map(|partition| template.replace(SOURCE_TOPIC, &partition.topic));
        each.chain((!template.contains(SOURCE_TOPIC)).then(|| template.to_owned()))
            .collect()
    };
    match (&plan.input, target, felix) {
        (Input::Topics(cluster, names), Target::Topic(topic), _) => {
            let name = written(&topic.name)
                .into_iter()
                .find(|name| kafka::matches(names, name));
            let loops = name.is_some()
                && kafka::is_same_cluster(cluster, &topic.cluster, &plan.directory).await?;
            Ok(name.filter(|_| loops))
        }
        (Input::Topics(cluster, names), Target::Stream(stream, _), Some(felix)) => {
            let name = felix.topic_name(stream);
            let loops =
                kafka::matches(names, &name) && serves(plan, cluster, felix, stream).await?;
            Ok(loops.then_some(name))
        }
        (Input::Streams(streams), Target::Topic(topic), Some(felix)) => {
            let written = written(&topic.name);
            match streams
                .iter()
                .find(|stream| written.contains(&felix.topic_name(stream)))
            {
                Some(stream) if serves(plan, &topic.cluster, felix, stream).await? => {
                    Ok(Some(stream.clone()))
                }
                Some(_) | None => Ok(None),
            }
        }
        _ => Ok(None),
    }
}

/// Whether this Kafka cluster is the Kafka listener for this stream. The cluster id cannot show that, so this commits
/// an offset over the native protocol and checks whether the offset is visible through Kafka.
async fn serves(
    plan: &Plan,
    cluster: &Cluster,
    connection: &Connection,
    stream: &str,
) -> Outcome<bool> {
    if !Identity::of(cluster, &plan.directory).await?.is_felix() {
        return Ok(false);
    }
    let group = format!("{}-probe-{}", plan.group, crate::random_id());
    let topic = connection.topic_name(stream);
    let seen = kafka::has_offset(cluster, &plan.directory, &group, &topic);
    let seen = felix::with_offset(plan, connection, &group, stream, seen).await;
    Ok(seen.unwrap_or_else(|failure| {
        tracing::warn!(stream, topic, %failure, "cannot tell whether the topic is this stream; if it is, records will loop");
        false
    }))
}
