//! Commits, fetches and deletes the positions of Kafka groups, and deletes groups.

use std::collections::{BTreeSet, HashMap, HashSet};
use std::sync::Arc;

use felix_auth::Action;
use felix_engine::AppendRefused;
use felix_engine::coordinator::{
    Coordinator, GroupId, GroupView, METADATA_BYTES_MAX, NotCommitted, OffsetCommit, Partition,
    Position,
};
use felix_engine::membership::{MemberIdentity, MembershipRefused};
use felix_model::transaction::ProducerEpoch;
use felix_model::{ProducerId, StreamId};
use felix_wire::extension::raw::{
    CommittedShard, CommittedStream, KafkaCommit, KafkaCommits, KafkaCommitted, KafkaDeleted,
    KafkaForget, KafkaOffsets, RawError, ShardsOf,
};
use felix_wire::extension::requests::{List, Reply as WireReply, Text};
use felix_wire::extension::transactions::{TransactionError, TransactionOffsets};

use super::access::{Group, PositionUse, coordinator, may_in};
use super::answers::{Reply, list, not_committed, refused, text};
use crate::clock::now;
use crate::logs::coordinator::{CoordinatorShard, NotHeld, number};
use crate::operations::caller::Caller;
use crate::operations::client::Client;
use crate::operations::transactions::costs::charge_offsets;
use crate::operations::transactions::writer;

/// Returns a stream's number and shard count, if the caller may use the group on that stream.
async fn usable_stream(
    client: &Client,
    group_id: &GroupId,
    namespace: &Text,
    stream: &Text,
    using: PositionUse,
) -> Result<(u64, u32), RawError> {
    let id = StreamId::new(&group_id.tenant, namespace.as_str(), stream.as_str());
    let id = id.map_err(|_| RawError::UnknownTopicOrPartition)?;
    if !may_in(client, group_id, namespace.as_str(), stream.as_str(), using) {
        return Err(RawError::TopicAuthorizationFailed);
    }
    let found = client.shared.find(&id).await;
    let handle = found.ok_or(RawError::UnknownTopicOrPartition)?;
    let spec = handle.spec();
    let number = spec.incarnation.number(namespace.as_str(), stream.as_str());
    Ok((number, spec.shards))
}

/// Checks the positions of a commit. Returns the valid positions, and an error code for every
/// position (0 if it is valid).
async fn admit(
    client: &Client,
    group_id: &GroupId,
    request: &KafkaCommit,
) -> (OffsetCommit, Vec<i16>) {
    let committed_at = now();
    let mut errors = Vec::new();
    let mut positions = Vec::new();
    for stream in request.streams.iter() {
        let found = usable_stream(
            client,
            group_id,
            &stream.namespace,
            &stream.stream,
            PositionUse::Commit,
        )
        .await;
        for at in stream.shards.iter() {
            let metadata = at.metadata.as_ref().map_or("", Text::as_str);
            let checked = found.and_then(|(number, width)| {
                if at.shard >= width {
                    return Err(RawError::UnknownTopicOrPartition);
                }
                if metadata.len() > METADATA_BYTES_MAX {
                    return Err(RawError::OffsetMetadataTooLarge);
                }
                let shard = at.shard;
                Ok(Partition { number, shard })
            });
            errors.push(checked.err().map_or(0, RawError::number));
            if let Ok(partition) = checked {
                let position = Position {
                    offset: at.offset,
                    generation: at.generation,
                    metadata: metadata.into(),
                    committed_at,
                };
                positions.push((partition, position));
            }
        }
    }
    let commit = OffsetCommit {
        who: MemberIdentity {
            member: request.member.as_str().into(),
            instance: request.instance.as_ref().map(|name| name.as_str().into()),
        },
        generation: request.generation,
        positions,
    };
    (commit, errors)
}

pub(super) async fn commit_in_transaction(
    client: &Client,
    group: Group,
    request: TransactionOffsets,
    caller: impl Caller,
) {
    let Group {
        id: group_id,
        coordinator,
    } = group;
    let id = ProducerId(request.producer);
    let epoch = request.epoch;
    let number = request.number.map(Into::into);
    let writer = match writer(
        client,
        request.id.as_str(),
        ProducerEpoch { id, epoch },
        number,
    ) {
        Ok(writer) => writer,
        Err(failure) => return caller.fail(failure),
    };
    charge_offsets(client, &request.streams);
    let plain = KafkaCommit {
        group: request.group,
        generation: request.generation,
        member: request.member,
        instance: request.instance,
        streams: request.streams,
    };
    let (commit, errors) = admit(client, &group_id, &plain).await;
    let done = move |held: Result<(), NotHeld>| {
        let error = held.err().map_or(0, |why| not_stored(&why).number());
        let errors = list(
            errors
                .into_iter()
                .map(|it| if it == 0 { error } else { it }),
        );
        caller.answer(Ok(WireReply::TransactionOffsets(KafkaCommits {
            error: 0,
            errors,
        })));
    };
    if commit.positions.is_empty() {
        return done(Ok(()));
    }
    if id > ProducerId::MAX {
        return done(Err(NotHeld::Append(AppendRefused::NoTransaction)));
    }
    coordinator.commit_in_transaction(&group_id, &commit, writer, request.tag, done);
}

fn not_stored(why: &NotHeld) -> RawError {
    match why {
        NotHeld::Append(AppendRefused::NoTransaction) => RawError::InvalidProducerEpoch,
        NotHeld::Append(_) | NotHeld::Group(MembershipRefused::NotCoordinator) => {
            RawError::CoordinatorNotAvailable
        }
        NotHeld::Group(why) => refused(why),
    }
}

pub(super) async fn commit(
    client: &Client,
    group: Group,
    request: &KafkaCommit,
    caller: impl Caller,
) {
    let Group {
        id: group_id,
        coordinator,
    } = group;
    let (commit, errors) = admit(client, &group_id, request).await;
    coordinator.write(answer(caller), |core| {
        match core.commit(&group_id, &commit) {
            Ok(changes) => (changes, Reply::Commit(errors)),
            Err(why) => {
                let error = not_committed(&why).number();
                let refused = errors.into_iter();
                let refused = refused.map(|wrong| if wrong == 0 { error } else { wrong });
                (Vec::new(), Reply::Commit(refused.collect()))
            }
        }
    });
}

pub(super) async fn fetch(
    client: &Client,
    group: Group,
    request: &KafkaOffsets,
    caller: impl Caller,
) {
    let Group {
        id: group_id,
        coordinator,
    } = group;
    let who = MemberIdentity {
        member: request.member.as_ref().map_or("", Text::as_str).into(),
        instance: None,
    };
    if let Err(why) = coordinator.with_state(|core| core.may_ask(&group_id, &who, request.epoch)) {
        let error = not_committed(&why).number();
        let streams = List::default();
        caller.answer(Ok(WireReply::KafkaOffsets(KafkaCommitted {
            error,
            streams,
        })));
        return;
    }
    let unstable = |core: &Coordinator| match request.stable {
        true => core.unstable(&group_id),
        false => BTreeSet::new(),
    };
    let streams = match &request.streams {
        Some(named) => {
            let mut streams = Vec::with_capacity(named.len());
            for stream_shards in named.iter() {
                let found = usable_stream(
                    client,
                    &group_id,
                    &stream_shards.namespace,
                    &stream_shards.stream,
                    PositionUse::Describe,
                )
                .await;
                streams.push(coordinator.with_state(|core| {
                    committed(
                        &stream_shards,
                        found,
                        core.positions(&group_id),
                        &unstable(core),
                    )
                }));
            }
            streams
        }
        None => {
            let (held, unstable) =
                coordinator.with_state(|core| (core.positions(&group_id).cloned(), unstable(core)));
            everything(client, &group_id, &held.unwrap_or_default(), &unstable)
        }
    };
    // A deposed coordinator would return stale offsets, so confirm its leadership with the replicas. Wait on a separate
    // task, so that other calls continue.
    let log = coordinator.stream().and_then(|stream| stream.log());
    let confirmed = log.map(|log| log.confirm());
    tokio::spawn(async move {
        let (error, streams) = if let Some(confirmed) = confirmed
            && confirmed.await.is_ok()
        {
            (0, list(streams))
        } else {
            (RawError::CoordinatorNotAvailable.number(), List::default())
        };
        let committed = KafkaCommitted { error, streams };
        caller.answer(Ok(WireReply::KafkaOffsets(committed)));
    });
}

type Positions = std::collections::BTreeMap<Partition, Position>;

/// Returns the positions in the shards of one stream. A position that was never committed is not an error.
fn committed(
    stream_shards: &ShardsOf,
    found: Result<(u64, u32), RawError>,
    positions: Option<&Positions>,
    unstable: &BTreeSet<Partition>,
) -> CommittedStream {
    let shards = stream_shards.shards.iter().map(|shard| {
        if found.is_ok_and(|(number, _)| unstable.contains(&Partition { number, shard })) {
            return shown(shard, TransactionError::UnstableOffset.number(), None);
        }
        let position = found
            .ok()
            .and_then(|(number, _)| positions?.get(&Partition { number, shard }));
        let error = match found {
            // An unknown stream simply has no position.
            Ok(_) | Err(RawError::UnknownTopicOrPartition) => 0,
            Err(error) => error.number(),
        };
        shown(shard, error, position)
    });
    CommittedStream {
        namespace: stream_shards.namespace.clone(),
        stream: stream_shards.stream.clone(),
        shards: list(shards),
    }
}

fn shown(shard: u32, error: i16, position: Option<&Position>) -> CommittedShard {
    CommittedShard {
        shard,
        error,
        offset: position.map_or(-1, |at| at.offset.cast_signed()),
        generation: position.map_or(-1, |at| at.generation),
        metadata: text(position.map_or("", |at| &at.metadata)),
    }
}

/// Returns all positions of a group, leaving out deleted streams and those that the caller has no permission for.
fn everything(
    client: &Client,
    group_id: &GroupId,
    positions: &Positions,
    unstable: &BTreeSet<Partition>,
) -> Vec<CommittedStream> {
    let catalogue = client.shared.names.catalogue();
    let Some(entry) = catalogue.tenant(&group_id.tenant) else {
        return Vec::new();
    };
    let mut by_stream: HashMap<u64, Vec<CommittedShard>> = HashMap::new();
    for (partition, position) in positions {
        let shards = by_stream.entry(partition.number).or_default();
        shards.push(match unstable.contains(partition) {
            true => shown(
                partition.shard,
                TransactionError::UnstableOffset.number(),
                None,
            ),
            false => shown(partition.shard, 0, Some(position)),
        });
    }
    let streams = entry.namespaces.values().flat_map(|it| it.streams.values());
    streams
        .filter_map(|record| {
            let shards = by_stream.remove(&number(record))?;
            let namespace = record.namespace.as_str();
            let stream = record.stream.as_str();
            let allowed = may_in(client, group_id, namespace, stream, PositionUse::Describe);
            allowed.then(|| CommittedStream {
                namespace: record.namespace.as_str().into(),
                stream: record.stream.as_str().into(),
                shards: list(shards),
            })
        })
        .collect()
}

pub(super) async fn forget(
    client: &Client,
    group: Group,
    request: &KafkaForget,
    caller: impl Caller,
) {
    let Group {
        id: group_id,
        coordinator,
    } = group;
    let read = coordinator.with_state(|core| subscribed(core.view(&group_id).as_ref()));
    let mut errors = Vec::new();
    let mut partitions = Vec::new();
    for stream in request.streams.iter() {
        let found = usable_stream(
            client,
            &group_id,
            &stream.namespace,
            &stream.stream,
            PositionUse::Forget,
        )
        .await;
        let found = found.and_then(|(number, _)| {
            let is_read = read.reads(number, stream.namespace.as_str(), stream.stream.as_str());
            if is_read {
                Err(RawError::GroupSubscribedToTopic)
            } else {
                Ok(number)
            }
        });
        for shard in stream.shards.iter() {
            errors.push(found.err().map_or(0, RawError::number));
            if let Ok(number) = found {
                partitions.push(Partition { number, shard });
            }
        }
    }
    coordinator.write(answer(caller), |core| {
        match core.forget_positions(&group_id, &partitions) {
            Ok(changes) => (changes, Reply::Forget(errors)),
            Err(why) => {
                let error = not_committed(&why).number();
                let all = errors.iter().map(|_| error).collect();
                (Vec::new(), Reply::Forget(all))
            }
        }
    });
}

/// The streams that the members of a group read.
#[derive(Debug, Default)]
struct Subscribed {
    numbers: Vec<u64>,
    /// Topic names, as Kafka clients write them.
    names: Vec<String>,
}

impl Subscribed {
    fn reads(&self, number: u64, namespace: &str, stream: &str) -> bool {
        let full = format!("{namespace}.{stream}");
        let named =
            |name: &String| *name == full || (namespace == "default" && name.as_str() == stream);
        self.numbers.contains(&number) || self.names.iter().any(named)
    }
}

fn subscribed(view: Option<&(&str, GroupView<'_>)>) -> Subscribed {
    match view {
        None => Subscribed::default(),
        Some((_, GroupView::Consumer(consumer))) => Subscribed {
            numbers: consumer
                .owners()
                .map(|(_, partition)| partition.number)
                .collect(),
            names: consumer
                .members()
                .flat_map(|member| member.reads)
                .map(|name| format!("{}.{}", name.namespace, name.stream))
                .collect(),
        },
        Some((protocol_type, GroupView::Classic(classic))) => Subscribed {
            numbers: Vec::new(),
            names: if *protocol_type == "consumer" {
                classic
                    .members()
                    .flat_map(|(member, _)| topics_in(&member.metadata))
                    .collect()
            } else {
                Vec::new()
            },
        },
    }
}

/// Parses the topics from a subscription in Kafka's consumer protocol: a version, a count and length-prefixed names.
/// Malformed names are left out.
fn topics_in(metadata: &[u8]) -> Vec<String> {
    use bytes::Buf as _;
    let mut rest = metadata;
    let mut names = Vec::new();
    let (Ok(_), Ok(count)) = (rest.try_get_i16(), rest.try_get_i32()) else {
        return names;
    };
    for _ in 0..count {
        let length = rest.try_get_u16().unwrap_or(u16::MAX);
        let Some((name, behind)) = rest.split_at_checked(length.into()) else {
            break;
        };
        names.extend(String::from_utf8(name.to_vec()));
        rest = behind;
    }
    names
}

pub(super) async fn delete(client: &Arc<Client>, groups: &List<Text>, caller: impl Caller) {
    let mut errors = Vec::with_capacity(groups.len());
    for group in groups.iter() {
        let found = coordinator(client, &group, Action::GroupManage).await;
        errors.push(match found {
            Err(failure) => RawError::of(&failure.into()).number(),
            Ok(Group {
                id: group_id,
                coordinator,
            }) => {
                let foreign = foreign(client, &group_id);
                delete_group(&coordinator, &group_id, &foreign).await
            }
        });
    }
    caller.answer(Ok(WireReply::KafkaDelete(KafkaDeleted {
        errors: list(errors),
    })));
}

/// Deletes a group, and returns a Kafka error code or 0. Refuses if the group has members, or has
/// positions in any stream in `foreign`. Those are the streams on which the caller may not manage
/// the group.
async fn delete_group(
    coordinator: &Arc<CoordinatorShard>,
    group_id: &GroupId,
    foreign: &HashSet<u64>,
) -> i16 {
    let unavailable = RawError::CoordinatorNotAvailable.number();
    let (sender, outcome) = tokio::sync::oneshot::channel();
    let done = move |error, committed| {
        let _ = sender.send(if committed { error } else { unavailable });
    };
    coordinator.write(done, |core| {
        let mut positions = core.positions(group_id).into_iter().flatten();
        if positions.any(|(partition, _)| foreign.contains(&partition.number)) {
            return (Vec::new(), RawError::GroupAuthorizationFailed.number());
        }
        match core.delete(group_id) {
            Ok(changes) => (changes, 0),
            Err(NotCommitted::Membership(_)) => (Vec::new(), RawError::NonEmptyGroup.number()),
            Err(why) => (Vec::new(), not_committed(&why).number()),
        }
    });
    outcome.await.unwrap_or(unavailable)
}

fn answer(caller: impl Caller) -> impl FnOnce(Reply, bool) {
    move |reply, committed| {
        caller.answer(Ok(if committed {
            reply.done()
        } else {
            reply.failed()
        }))
    }
}

/// Returns the numbers of the tenant's streams on which the caller may not manage the group. The caller must not delete
/// positions in them.
pub(super) fn foreign(client: &Client, group_id: &GroupId) -> HashSet<u64> {
    let catalogue = client.shared.names.catalogue();
    let Some(entry) = catalogue.tenant(&group_id.tenant) else {
        return HashSet::new();
    };
    let streams = entry.namespaces.values().flat_map(|it| it.streams.values());
    streams
        .filter(|record| {
            let namespace = record.namespace.as_str();
            let stream = record.stream.as_str();
            !may_in(
                client,
                group_id,
                namespace,
                stream,
                PositionUse::DeleteGroup,
            )
        })
        .map(|record| number(record))
        .collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn parsing_a_subscription_ignores_trailing_bytes_and_survives_truncation() {
        let metadata = b"\0\x01\0\0\0\x02\0\x01a\0\x02bcrest";
        assert_eq!(topics_in(metadata), ["a", "bc"]);
        for end in 0..metadata.len() {
            topics_in(&metadata[..end]);
        }
        assert!(topics_in(b"\0\0\x7f\xff\xff\xff\xff\xff").is_empty());
    }
}
