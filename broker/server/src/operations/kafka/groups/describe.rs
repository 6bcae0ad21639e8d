//! Describes and lists Kafka groups.

use std::collections::{BTreeMap, HashSet};
use std::sync::Arc;

use felix_auth::Action;
use felix_engine::coordinator::{
    ConsumerMemberView, ConsumerState, Coordinator, GroupId, GroupState, GroupView, Pattern,
    ShareGroup, TopicName,
};
use felix_engine::membership::ClassicState;
use felix_model::ShardIndex;
use felix_model::routing::KAFKA_GROUP_SHARDS;
use felix_wire::extension::raw::{
    ConsumerDescribed, ConsumerGroup, ConsumerMember, KafkaDescribed, KafkaGroup, KafkaList,
    KafkaListed, KafkaListing, KafkaMember, RawError, StreamName,
};
use felix_wire::extension::requests::{List, Reply as WireReply, Text};

use super::access::{Group, PositionUse, coordinator, may, may_in};
use super::answers::{instance, list, text, topics};
use crate::clock::steady;
use crate::operations::caller::Caller;
use crate::operations::client::Client;
use crate::operations::groups::coordinators;

fn state_name(state: GroupState) -> &'static str {
    match state {
        GroupState::Classic(ClassicState::Empty) | GroupState::Consumer(ConsumerState::Empty) => {
            "Empty"
        }
        GroupState::Classic(ClassicState::Preparing) => "PreparingRebalance",
        GroupState::Classic(ClassicState::Completing) => "CompletingRebalance",
        GroupState::Classic(ClassicState::Stable) | GroupState::Consumer(ConsumerState::Stable) => {
            "Stable"
        }
        GroupState::Classic(ClassicState::Dead) => "Dead",
        GroupState::Consumer(ConsumerState::Reconciling) => "Reconciling",
    }
}

/// Describes classic groups. A repeated name gets an error, so that a client cannot inflate the reply by repeating it.
pub(super) async fn describe(client: &Arc<Client>, groups: &List<Text>, caller: impl Caller) {
    let mut described = Vec::with_capacity(groups.len());
    let mut asked = HashSet::new();
    for group in groups.iter() {
        if !asked.insert(group.clone()) {
            described.push(no_group(group, RawError::InvalidRequest));
            continue;
        }
        let found = coordinator(client, &group, Action::KafkaDescribe).await;
        described.push(match found {
            Ok(Group {
                id: group_id,
                coordinator,
            }) => coordinator.with_state(|core| classic(&group_id, core.view(&group_id).as_ref())),
            Err(failure) => no_group(group, RawError::of(&failure.into())),
        });
    }
    let groups = list(described);
    caller.answer(Ok(WireReply::KafkaDescribe(KafkaDescribed { groups })));
}

fn no_group(group: Text, error: RawError) -> KafkaGroup {
    KafkaGroup {
        group,
        error: error.number(),
        state: text("Dead"),
        protocol_type: Text::default(),
        protocol: Text::default(),
        members: List::default(),
    }
}

fn classic(group_id: &GroupId, view: Option<&(&str, GroupView<'_>)>) -> KafkaGroup {
    let group = text(&group_id.group);
    let Some((protocol_type, GroupView::Classic(classic))) = view else {
        return no_group(group, RawError::GroupIdNotFound);
    };
    let members = classic.members().map(|(member, assignment)| {
        let client = classic
            .client(&member.who.member)
            .cloned()
            .unwrap_or_default();
        KafkaMember {
            member: text(member.who.member.as_str()),
            instance: instance(&member.who),
            client: client.id.into(),
            host: client.host.into(),
            metadata: member.metadata,
            assignment: assignment.clone(),
        }
    });
    KafkaGroup {
        group,
        error: 0,
        state: text(state_name(GroupState::Classic(classic.state()))),
        protocol_type: text(protocol_type),
        protocol: text(classic.protocol().map_or("", |name| name.as_str())),
        members: list(members),
    }
}

/// Whether the caller may see that a group reads a stream.
type MaySee<'a> = &'a dyn Fn(&TopicName) -> bool;

/// Describes KIP-848 groups or share groups.
pub(super) async fn describe_each(
    client: &Arc<Client>,
    groups: &List<Text>,
    describe: fn(&Coordinator, &GroupId, MaySee<'_>) -> ConsumerGroup,
) -> ConsumerDescribed {
    let mut described = Vec::with_capacity(groups.len());
    let mut asked = HashSet::new();
    for group in groups.iter() {
        if !asked.insert(group.clone()) {
            described.push(no_consumers(group, RawError::InvalidRequest));
            continue;
        }
        let found = coordinator(client, &group, Action::KafkaDescribe).await;
        described.push(match found {
            Ok(Group {
                id: group_id,
                coordinator,
            }) => {
                // Hide the streams on which the caller has no permission for this group.
                let may_see = |name: &TopicName| {
                    let namespace = name.namespace.as_str();
                    let stream = name.stream.as_str();
                    may_in(client, &group_id, namespace, stream, PositionUse::Describe)
                };
                coordinator.with_state(|core| describe(core, &group_id, &may_see))
            }
            Err(failure) => no_consumers(group, RawError::of(&failure.into())),
        });
    }
    ConsumerDescribed {
        groups: list(described),
    }
}

fn no_consumers(group: Text, error: RawError) -> ConsumerGroup {
    ConsumerGroup {
        group,
        error: error.number(),
        state: text("Dead"),
        epoch: 0,
        target_epoch: 0,
        assignor: Text::default(),
        members: List::default(),
    }
}

fn member(member: ConsumerMemberView, may_see: MaySee<'_>) -> ConsumerMember {
    ConsumerMember {
        member: text(member.who.member.as_str()),
        instance: instance(&member.who),
        rack: member.rack.map(Text::from),
        epoch: member.epoch,
        client: member.client.into(),
        host: member.host.into(),
        streams: subscription(member.reads, member.pattern.as_ref(), may_see),
        assigned: topics(member.assigned),
        target: topics(member.target),
    }
}

fn share_state(group: &ShareGroup) -> &'static str {
    match group.members(steady()).next() {
        Some(_) => "Stable",
        None => "Empty",
    }
}

pub(super) fn share(core: &Coordinator, group_id: &GroupId, may_see: MaySee<'_>) -> ConsumerGroup {
    let group = text(&group_id.group);
    let Some(share) = core.share(group_id).filter(|it| it.record().exists) else {
        return no_consumers(group, RawError::GroupIdNotFound);
    };
    ConsumerGroup {
        group,
        error: 0,
        state: text(share_state(share)),
        epoch: share.epoch().into(),
        target_epoch: share.epoch().into(),
        assignor: text("simple"),
        members: list(
            share
                .members(steady())
                .map(|it| member(it.clone(), may_see)),
        ),
    }
}

pub(super) fn consumer(
    core: &Coordinator,
    group_id: &GroupId,
    may_see: MaySee<'_>,
) -> ConsumerGroup {
    let group = text(&group_id.group);
    let Some((_, GroupView::Consumer(consumer))) = core.view(group_id) else {
        return no_consumers(group, RawError::GroupIdNotFound);
    };
    let members = consumer.members().map(|it| member(it, may_see));
    ConsumerGroup {
        group,
        error: 0,
        state: text(state_name(GroupState::Consumer(consumer.state()))),
        epoch: consumer.epoch().into(),
        target_epoch: consumer.target_epoch().into(),
        assignor: text(consumer.assignor().name()),
        members: list(members),
    }
}

/// Lists the streams that a member subscribes to by name, and then its pattern, which has no namespace.
fn subscription(
    reads: Vec<TopicName>,
    pattern: Option<&Pattern>,
    may_see: MaySee<'_>,
) -> List<StreamName> {
    let is_named = |name: &TopicName| pattern.is_none_or(|it| !it.matches.contains(name));
    let names = reads
        .into_iter()
        .filter(|name| is_named(name) && may_see(name));
    let names = names.map(|name| StreamName {
        namespace: name.namespace.into(),
        stream: name.stream.into(),
    });
    list(names.chain(pattern.map(|pattern| StreamName {
        namespace: Text::default(),
        stream: text(&pattern.text),
    })))
}

pub(super) async fn list_groups(client: &Arc<Client>, request: &KafkaList, caller: impl Caller) {
    let tenant = client.principal.tenant.as_str().to_owned();
    let asked = |wanted: &List<Text>, actual: &str| {
        let mut names = wanted.iter();
        wanted.is_empty() || names.any(|name| name.as_str().eq_ignore_ascii_case(actual))
    };
    let mut found: BTreeMap<String, KafkaListing> = BTreeMap::new();
    for shard in 0..KAFKA_GROUP_SHARDS {
        let coordinator = match coordinators::of_shard(client, ShardIndex(shard)).await {
            Ok(coordinator) => coordinator,
            // Skip the shards that other brokers lead. The client asks those brokers too.
            Err(failure) if failure.code() == Some(felix_wire::Code::NotLeader) => continue,
            Err(failure) => return caller.fail(failure),
        };
        coordinator.with_state(|core| {
            let groups = core.groups(&tenant).map(|it| {
                let kind = match it.view {
                    GroupView::Classic(_) => "classic",
                    GroupView::Consumer(_) => "consumer",
                };
                (it.name, it.protocol_type, state_name(it.view.state()), kind)
            });
            let shares = core.shares(&tenant).filter(|(_, it)| it.record().exists);
            let shares = shares.map(|(group, it)| (group, "share", share_state(it), "share"));
            for (group, protocol_type, name, kind) in groups.chain(shares) {
                if asked(&request.states, name) && asked(&request.types, kind) {
                    let listing = KafkaListing {
                        group: text(group),
                        protocol_type: text(protocol_type),
                        state: text(name),
                        kind: text(kind),
                    };
                    found.insert(group.to_owned(), listing);
                }
            }
        });
    }
    found.retain(|group, _| may(client, group, Action::KafkaDescribe));
    caller.answer(Ok(WireReply::KafkaList(KafkaListed {
        error: 0,
        groups: list(found.into_values()),
    })));
}
