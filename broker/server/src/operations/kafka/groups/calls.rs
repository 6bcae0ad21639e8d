//! Authorises the calls of Kafka groups, and passes them to each group's coordinator.

use std::sync::Arc;

use felix_auth::Action;
use felix_engine::coordinator::{Assignor, Beat, GroupId, Partition, TopicName};
use felix_engine::membership::{
    ClassicInput, ClassicJoin, ClassicSync, Client as MemberClient, MemberIdentity,
    MembershipRefused, Protocol,
};
use felix_wire::error::{Code, Failure};
use felix_wire::extension::raw::{
    ConsumerHeartbeat, KafkaJoin, KafkaSync, RawError, ShareGet, StreamName,
};
use felix_wire::extension::requests::{List, Reply as WireReply, Text};
use felix_wire::publish::Names;

use super::access::{Group, NAME_BYTES_MAX, allow, check_member, may, no_coordinator};
use super::answers::{Parked, held, not_held, refuse_join};
use super::pattern::{READS_MAX, resolve};
use super::topics::Topics;
use super::{describe, offsets, share};
use crate::logs::coordinator::{CoordinatorShard, OPTIONS, shard_of};
use crate::operations::caller::Caller;
use crate::operations::client::Client;
use crate::operations::families::{KafkaGroupCall, ManyGroupsCall, OneGroupCall};
use crate::operations::groups::coordinators::{self, CoordinatorCall};

/// The most assignment protocols that one join may offer. Clients offer only a handful, and the coordinator compares
/// them in quadratic time.
const PROTOCOLS_MAX: usize = 100;

/// Submits the calls that were read together. Calls for one group keep their order.
pub(crate) async fn submit(
    client: &Arc<Client>,
    names: &Names,
    calls: Vec<(KafkaGroupCall, impl Caller)>,
) {
    for (call, caller) in calls {
        if let Err(failure) = client.check_tenant(names.tenant()) {
            caller.fail(failure);
            continue;
        }
        match call {
            KafkaGroupCall::One(request) => {
                let (group, action) = group_of(client, &request);
                match allow(client, group, action) {
                    Ok(id) => {
                        coordinators::submit(
                            client,
                            shard_of(&id),
                            Call {
                                id,
                                request,
                                caller,
                            },
                        )
                        .await
                    }
                    Err(failure) => caller.fail(failure),
                }
            }
            KafkaGroupCall::Many(request) => drop(tokio::spawn(across_groups(
                Arc::clone(client),
                request,
                caller,
            ))),
        }
    }
}

/// Returns the group that a call names, and the permission that the call needs.
fn group_of<'a>(client: &Client, request: &'a OneGroupCall) -> (&'a Text, Action) {
    let group = match request {
        OneGroupCall::KafkaForget(request) => return (&request.group, Action::GroupManage),
        OneGroupCall::KafkaOffsets(request) => return (&request.group, Action::KafkaDescribe),
        OneGroupCall::ShareDetach(request) => return (&request.group, Action::GroupManage),
        OneGroupCall::ShareConfigure(request) => {
            return (&request.group, Action::KafkaAlterConfigs);
        }
        // Consumers need the settings too, and a deletion must know whether there are members.
        OneGroupCall::ShareGet(ShareGet { group }) => {
            let mut actions = [Action::KafkaDescribe, Action::GroupManage].into_iter();
            let allowed = actions.find(|action| may(client, group.as_str(), *action));
            return (group, allowed.unwrap_or(Action::KafkaDescribeConfigs));
        }
        OneGroupCall::ShareHeartbeat(request) => &request.group,
        OneGroupCall::ShareAttach(request) => &request.group,
        OneGroupCall::PatternHeartbeat(request) => &request.heartbeat.group,
        OneGroupCall::KafkaJoin(request) => &request.group,
        OneGroupCall::KafkaSync(request) => &request.group,
        OneGroupCall::KafkaHeartbeat(request) => &request.group,
        OneGroupCall::KafkaLeave(request) => &request.group,
        OneGroupCall::KafkaCommit(request) => &request.group,
        OneGroupCall::TransactionOffsets(request) => &request.group,
        OneGroupCall::ConsumerHeartbeat(request) => &request.group,
    };
    (group, Action::GroupConsume)
}

async fn across_groups(client: Arc<Client>, request: ManyGroupsCall, caller: impl Caller) {
    match request {
        ManyGroupsCall::KafkaDelete(request) => {
            offsets::delete(&client, &request.groups, caller).await;
        }
        ManyGroupsCall::KafkaDescribe(request) => {
            describe::describe(&client, &request.groups, caller).await
        }
        ManyGroupsCall::KafkaList(request) => {
            describe::list_groups(&client, &request, caller).await
        }
        ManyGroupsCall::ConsumerDescribe(request) => {
            let described =
                describe::describe_each(&client, &request.groups, describe::consumer).await;
            caller.answer(Ok(WireReply::ConsumerDescribe(described)));
        }
        ManyGroupsCall::ShareDescribe(request) => {
            let described =
                describe::describe_each(&client, &request.groups, describe::share).await;
            caller.answer(Ok(WireReply::ShareDescribe(described)));
        }
    }
}

/// A call for one group.
struct Call<C> {
    id: GroupId,
    request: OneGroupCall,
    caller: C,
}

impl<C: Caller> CoordinatorCall for Call<C> {
    async fn serve(self, client: &Client, coordinator: Arc<CoordinatorShard>) {
        let caller = self.caller;
        let group = Group {
            id: self.id,
            coordinator,
        };
        // Commits count too. Otherwise a caller could make any group read its own stream, and then join it.
        let takes_part = matches!(
            self.request,
            OneGroupCall::KafkaJoin(_)
                | OneGroupCall::KafkaSync(_)
                | OneGroupCall::KafkaHeartbeat(_)
                | OneGroupCall::KafkaLeave(_)
                | OneGroupCall::KafkaCommit(_)
                | OneGroupCall::TransactionOffsets(_)
                | OneGroupCall::ConsumerHeartbeat(_)
                | OneGroupCall::PatternHeartbeat(_)
        );
        if takes_part && let Err(failure) = check_member(client, &group) {
            return caller.fail(failure);
        }
        match self.request {
            OneGroupCall::KafkaJoin(request) => join(client, &group, &request, caller),
            OneGroupCall::KafkaSync(request) => sync(client, &group, &request, caller),
            OneGroupCall::KafkaHeartbeat(request) => {
                let who = who(&request.member, request.instance.as_ref());
                let generation = generation(request.generation);
                let input = |ticket| ClassicInput::Beat {
                    ticket,
                    who,
                    generation,
                };
                classic(client, &group, Parked::Beat, caller, input);
            }
            OneGroupCall::KafkaLeave(request) => {
                let members = request.members.iter();
                let members = members.map(|it| who(&it.member, it.instance.as_ref()));
                let members = members.collect();
                let input = |ticket| ClassicInput::Leave { ticket, members };
                classic(client, &group, Parked::Leave, caller, input);
            }
            OneGroupCall::KafkaCommit(request) => {
                offsets::commit(client, group, &request, caller).await
            }
            OneGroupCall::TransactionOffsets(request) => {
                offsets::commit_in_transaction(client, group, request, caller).await;
            }
            OneGroupCall::KafkaOffsets(request) => {
                offsets::fetch(client, group, &request, caller).await
            }
            OneGroupCall::KafkaForget(request) => {
                offsets::forget(client, group, &request, caller).await
            }
            OneGroupCall::ConsumerHeartbeat(request) => {
                heartbeat(client, group, &request, None, caller)
            }
            OneGroupCall::ShareHeartbeat(request) => {
                share::heartbeat(client, group, request, caller)
            }
            OneGroupCall::ShareGet(_) => share::get(group, caller),
            OneGroupCall::ShareConfigure(request) => share::configure(group, &request, caller),
            OneGroupCall::ShareAttach(request) => share::attach(client, group, &request, caller),
            OneGroupCall::ShareDetach(request) => share::detach(client, group, &request, caller),
            OneGroupCall::PatternHeartbeat(request) => {
                heartbeat(
                    client,
                    group,
                    &request.heartbeat,
                    Some(request.pattern.as_str()),
                    caller,
                );
            }
        }
    }

    fn refuse(self, failure: Failure) {
        self.caller.fail(no_coordinator(failure));
    }
}

fn who(member: &Text, instance: Option<&Text>) -> MemberIdentity {
    MemberIdentity {
        member: member.as_str().into(),
        instance: instance.map(|name| name.as_str().into()),
    }
}

/// Maps an out-of-range generation to `u32::MAX`, which no group ever reaches.
fn generation(asked: i64) -> u32 {
    u32::try_from(asked).unwrap_or(u32::MAX)
}

fn classic(
    client: &Client,
    group: &Group,
    parked: Parked,
    caller: impl Caller,
    input: impl FnOnce(felix_engine::Ticket) -> ClassicInput,
) {
    let Group {
        id: group_id,
        coordinator,
    } = group;
    let topics = Topics::of(client);
    let find = |topic: &str| {
        topics
            .named(topic)
            .filter(|(name, _)| topics.readable(name).is_some())
    };
    coordinator.park(
        |now, core, ticket, effects| {
            core.classic(
                now,
                group_id,
                input(ticket),
                &find,
                topics.version(),
                effects,
            );
        },
        move |answer| caller.answer(Ok(parked.answer(answer))),
    );
}

fn join(client: &Client, group: &Group, request: &KafkaJoin, caller: impl Caller) {
    let long = [Some(&request.member), request.instance.as_ref()];
    let long = long.into_iter().flatten();
    if request.protocols.len() > PROTOCOLS_MAX
        || long
            .map(Text::bytes)
            .any(|name| name.len() > NAME_BYTES_MAX)
    {
        let joined = refuse_join(RawError::InvalidRequest, request.member.clone());
        caller.answer(Ok(WireReply::KafkaJoin(joined)));
        return;
    }
    let fresh = match fresh_member(&request.client) {
        Ok(fresh) => fresh,
        Err(failure) => return caller.fail(failure),
    };
    let protocols = request.protocols.iter().map(|protocol| Protocol {
        name: protocol.name.as_str().into(),
        // Copy the metadata, so that it does not keep the whole request frame in memory.
        metadata: bytes::Bytes::copy_from_slice(&protocol.metadata),
    });
    let join = ClassicJoin {
        who: who(&request.member, request.instance.as_ref()),
        client: MemberClient {
            id: truncate(&request.client),
            host: truncate(&request.host),
        },
        fresh: fresh.into(),
        id_required: request.id_first,
        can_skip_assignment: request.reads_skip,
        session_ms: request.session_ms.into(),
        rebalance_ms: request.rebalance_ms.into(),
        protocol_type: request.protocol_type.as_str().into(),
        protocols: protocols.collect(),
    };
    classic(client, group, Parked::Join, caller, |ticket| {
        ClassicInput::Join { ticket, join }
    });
}

/// Generates an id for a new member from its truncated client id and a random number.
fn fresh_member(client: &Text) -> Result<String, Failure> {
    let mut random = [0; 16];
    getrandom::fill(&mut random)
        .map_err(|error| Failure::new(Code::Internal, error.to_string()))?;
    let name: String = client.as_str().chars().take(64).collect();
    Ok(format!("{name}-{:032x}", u128::from_be_bytes(random)))
}

fn sync(client: &Client, group: &Group, request: &KafkaSync, caller: impl Caller) {
    let shares = request.shares.iter().map(|share| {
        let assignment = bytes::Bytes::copy_from_slice(&share.assignment);
        (share.member.as_str().into(), assignment)
    });
    let name = |name: &Text| name.as_str().into();
    let sync = ClassicSync {
        who: who(&request.member, request.instance.as_ref()),
        generation: generation(request.generation),
        protocol_type: request.protocol_type.as_ref().map(name),
        protocol: request.protocol.as_ref().map(name),
        assignments: shares.collect(),
    };
    classic(client, group, Parked::Sync, caller, |ticket| {
        ClassicInput::Sync { ticket, sync }
    });
}

/// Returns an error message if the member's names or list of streams are too long to store.
pub(super) fn over_limit(request: &ConsumerHeartbeat) -> Option<String> {
    let names = [
        Some(&request.member),
        request.instance.as_ref(),
        request.rack.as_ref(),
    ];
    if names
        .into_iter()
        .flatten()
        .any(|name| name.bytes().len() > NAME_BYTES_MAX)
    {
        return Some(format!(
            "the name of a member, an instance or a rack may have at most {NAME_BYTES_MAX} bytes"
        ));
    }
    let reads = request.streams.as_ref().map_or(0, List::len);
    (reads > READS_MAX).then(|| {
        format!("a member may read at most {READS_MAX} streams, but this one names {reads}")
    })
}

/// Truncates a client id or host to `NAME_BYTES_MAX`. These names are only for display, so a long name is not refused.
fn truncate(text: &Text) -> String {
    let text = text.as_str();
    let end = text.floor_char_boundary(NAME_BYTES_MAX);
    text.get(..end).unwrap_or_default().to_owned()
}

pub(super) fn topic_name(name: &StreamName) -> TopicName {
    TopicName {
        namespace: name.namespace.to_string(),
        stream: name.stream.to_string(),
    }
}

/// Decodes a heartbeat, apart from its pattern and assignor.
pub(super) fn to_beat(request: &ConsumerHeartbeat) -> Beat {
    Beat {
        pattern: None,
        who: who(&request.member, request.instance.as_ref()),
        epoch: request.epoch,
        rack: request.rack.as_ref().map(ToString::to_string),
        rebalance_ms: request.rebalance_ms.map(u64::from),
        reads: request
            .streams
            .as_ref()
            .map(|names| names.iter().map(|name| topic_name(&name)).collect()),
        assignor: None,
        held: request.held.as_ref().map(|held| {
            let held = held.iter().flat_map(|topic| {
                let number = topic.number;
                let shards = topic.shards.iter();
                shards.map(move |shard| Partition { number, shard })
            });
            held.collect()
        }),
        client: truncate(&request.client),
        host: truncate(&request.host),
    }
}

fn heartbeat(
    client: &Client,
    group: Group,
    request: &ConsumerHeartbeat,
    pattern: Option<&str>,
    caller: impl Caller,
) {
    let reply: fn(_) -> WireReply = match pattern {
        Some(_) => WireReply::PatternHeartbeat,
        None => WireReply::ConsumerHeartbeat,
    };
    if let Some(why) = over_limit(request) {
        caller.answer(Ok(reply(not_held(RawError::InvalidRequest, &why))));
        return;
    }
    let assignor = match &request.assignor {
        None => None,
        Some(name) => match Assignor::from_name(name.as_str()) {
            Some(assignor) => Some(assignor),
            None => {
                let why = "unsupported assignor; use `uniform` or `range`";
                caller.answer(Ok(reply(not_held(RawError::UnsupportedAssignor, why))));
                return;
            }
        },
    };
    let topics = Topics::of(client);
    let pattern = match resolve(&topics, &group, request, pattern) {
        Ok(pattern) => pattern,
        Err(refused) => return caller.answer(Ok(reply(refused))),
    };
    let beat = Beat {
        pattern,
        assignor,
        ..to_beat(request)
    };
    let Group {
        id: group_id,
        coordinator,
    } = group;
    coordinator.decide(
        |now, core, effects| {
            // When a classic group is upgraded to KIP-848, look its topics up without a permission check. Otherwise
            // other members would lose the partitions that this caller may not read.
            core.upgrade(now, &group_id, &beat, &|topic| topics.named(topic), effects);
            core.beat(now, &group_id, beat, &|name| topics.readable(name), effects)
        },
        move |answer, committed| {
            let answer = if committed {
                answer
            } else {
                Err(MembershipRefused::NotCoordinator.into())
            };
            caller.answer(Ok(reply(held(answer, OPTIONS.consumer.heartbeat_ms))));
        },
    );
}
