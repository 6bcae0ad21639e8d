//! The calls of groups: admitted, translated, and handed to the coordinator of their group.

use std::sync::Arc;

use felix_auth::{Action, Resource};
use felix_engine::coordinator::{Assignor, Beat, GroupId, Partition, TopicName};
use felix_engine::membership::{
    ClassicInput, ClassicJoin, ClassicSync, Client, MembershipRefused, Protocol, Who,
};
use felix_wire::error::{Code, Failure};
use felix_wire::extension::raw::{ConsumerHeartbeat, KafkaJoin, KafkaSync, RawError};
use felix_wire::extension::requests::{Ask, List, Reply as WireReply, Text};

use super::answers::{Parked, held, not_held, refuse_join};
use super::topics::Topics;
use super::{describe, offsets};
use crate::logs::coordinator::{CoordinatorShard, OPTIONS};
use crate::protocol::extensions::calls::{Caller, Turn};
use crate::protocol::extensions::raw::{failure, own_tenant};
use crate::protocol::stream::StreamState;

/// Longest name of a group, a member or an instance, as Kafka has them in its logs.
const NAME_BYTES_MAX: usize = 255;

/// Most streams that one member of a KIP-848 group reads. All that a member said is written again with every step it takes.
const READS_MAX: usize = 1_000;

/// Most protocols in one join. Clients offer a handful, and the coordinator compares them in quadratic time.
const PROTOCOLS_MAX: usize = 100;

/// Groups that one stream of a client was seen to have a right to.
const ALLOWED_MAX: usize = 1_024;

/// Carries out the calls of one turn, in their order.
pub(crate) async fn calls(state: &mut StreamState, turn: Turn) {
    let tenant = own_tenant(state, turn.names.tenant());
    for (ask, caller) in turn.requests {
        match &tenant {
            Ok(()) => {
                if let Err((caller, failure)) = one(state, ask, caller).await {
                    caller.fail(failure);
                }
            }
            Err(failure) => caller.fail(failure.clone()),
        }
    }
}

pub(super) type Unanswered = (Caller, Failure);

#[expect(
    clippy::wildcard_enum_match_arm,
    reason = "calls of other families are never handed over here"
)]
async fn one(state: &mut StreamState, ask: Ask, caller: Caller) -> Result<(), Unanswered> {
    match ask {
        Ask::KafkaJoin(ask) => join(state, &ask, caller).await,
        Ask::KafkaSync(ask) => sync(state, &ask, caller).await,
        Ask::KafkaHeartbeat(ask) => {
            let who = who(&ask.member, ask.instance.as_ref());
            let generation = generation(ask.generation);
            classic(state, &ask.group, Parked::Beat, caller, |ticket| {
                ClassicInput::Beat {
                    ticket,
                    who,
                    generation,
                }
            })
            .await
        }
        Ask::KafkaLeave(ask) => {
            let members = ask.members.iter();
            let members = members.map(|it| who(&it.member, it.instance.as_ref()));
            let members = members.collect();
            classic(state, &ask.group, Parked::Leave, caller, |ticket| {
                ClassicInput::Leave { ticket, members }
            })
            .await
        }
        Ask::KafkaCommit(ask) => offsets::commit(state, &ask, caller).await,
        Ask::KafkaOffsets(ask) => offsets::fetch(state, &ask, caller).await,
        Ask::KafkaForget(ask) => offsets::forget(state, &ask, caller).await,
        Ask::KafkaDelete(ask) => offsets::delete(state, &ask.groups, caller).await,
        Ask::KafkaDescribe(ask) => describe::describe(state, &ask.groups, caller).await,
        Ask::KafkaList(ask) => describe::list_groups(state, &ask, caller).await,
        Ask::ConsumerHeartbeat(ask) => heartbeat(state, ask, caller).await,
        Ask::ConsumerDescribe(ask) => {
            describe::describe_consumers(state, &ask.groups, caller).await
        }
        _ => Err((
            caller,
            Failure::new(Code::Internal, "the call is another family's"),
        )),
    }
}

fn who(member: &Text, instance: Option<&Text>) -> Who {
    Who {
        member: member.as_str().into(),
        instance: instance.map(|name| name.as_str().into()),
    }
}

/// A generation that no group is ever in stands for one that cannot be.
fn generation(asked: i64) -> u32 {
    u32::try_from(asked).unwrap_or(u32::MAX)
}

/// The coordinator of a group, once the caller may act on the group.
pub(super) async fn coordinator(
    state: &mut StreamState,
    group: &Text,
    action: Action,
) -> Result<(GroupId, Arc<CoordinatorShard>), Failure> {
    let group = group.as_str();
    if group.is_empty() || group.len() > NAME_BYTES_MAX {
        return Err(failure(
            Code::InvalidRequest,
            RawError::InvalidGroupId,
            format!("a group's name has 1 to {NAME_BYTES_MAX} bytes"),
        ));
    }
    if !may(state, group, action) {
        return Err(failure(
            Code::Forbidden,
            RawError::GroupAuthorizationFailed,
            format!(
                "the token does not allow {} of group {group} on any stream",
                action.name()
            ),
        ));
    }
    let group_id = GroupId {
        tenant: state.principal.tenant.as_str().to_owned(),
        group: group.to_owned(),
    };
    let shared = &state.conn.shared;
    let group_shard = shared
        .coordinators
        .of_group(&shared.shards, &group_id)
        .await;
    let group_shard = group_shard.map_err(|error| {
        if error.code() == Some(Code::NotLeader) {
            return error.with_reason(RawError::NotCoordinator.word());
        }
        let why = error.to_string();
        failure(
            Code::ShardUnavailable,
            RawError::CoordinatorNotAvailable,
            why,
        )
    })?;
    Ok((group_id, group_shard))
}

/// Whether the caller may act on a group. A Kafka group is not one stream's; who may act on a group of this name on some
/// stream of the tenant may act on it.
pub(super) fn may(state: &mut StreamState, group: &str, action: Action) -> bool {
    let key = (action, group.to_owned());
    if state.allowed_kafka_groups.contains(&key) {
        return true;
    }
    let catalogue = state.conn.shared.names.catalogue();
    let tenant = state.principal.tenant.as_str();
    let Some(entry) = catalogue.tenant(tenant) else {
        return false;
    };
    let allowed = entry.namespaces.iter().any(|(namespace, it)| {
        it.streams.keys().any(|stream| {
            state.principal.allows(
                action,
                &Resource::Group {
                    tenant,
                    namespace: namespace.as_ref(),
                    stream: stream.as_ref(),
                    group,
                },
            )
        })
    });
    if allowed {
        if state.allowed_kafka_groups.len() >= ALLOWED_MAX {
            state.allowed_kafka_groups.clear();
        }
        state.allowed_kafka_groups.insert(key);
    }
    allowed
}

async fn classic(
    state: &mut StreamState,
    group: &Text,
    parked: Parked,
    caller: Caller,
    input: impl FnOnce(felix_engine::Ticket) -> ClassicInput,
) -> Result<(), Unanswered> {
    let found = coordinator(state, group, Action::GroupConsume).await;
    let (group_id, group_shard) = match found {
        Ok(found) => found,
        Err(failure) => return Err((caller, failure)),
    };
    let topics = Topics::of(state);
    let find = |topic: &str| {
        topics
            .named(topic)
            .filter(|(name, _)| topics.readable(name).is_some())
    };
    group_shard.park(
        |now, core, ticket, effects| {
            core.classic(now, &group_id, input(ticket), &find, effects);
        },
        move |answer| caller.answer(Ok(parked.answer(answer))),
    );
    Ok(())
}

async fn join(state: &mut StreamState, ask: &KafkaJoin, caller: Caller) -> Result<(), Unanswered> {
    let long = [Some(&ask.member), ask.instance.as_ref()];
    let long = long.into_iter().flatten();
    if ask.protocols.len() > PROTOCOLS_MAX
        || long
            .map(Text::bytes)
            .any(|name| name.len() > NAME_BYTES_MAX)
    {
        let joined = refuse_join(RawError::InvalidRequest, ask.member.clone());
        caller.answer(Ok(WireReply::KafkaJoin(joined)));
        return Ok(());
    }
    let fresh = match fresh_member(&ask.client) {
        Ok(fresh) => fresh,
        Err(failure) => return Err((caller, failure)),
    };
    let protocols = ask.protocols.iter().map(|protocol| Protocol {
        name: protocol.name.as_str().into(),
        // A copy, so that the frame it came in is not kept.
        metadata: bytes::Bytes::copy_from_slice(&protocol.metadata),
    });
    let join = ClassicJoin {
        who: who(&ask.member, ask.instance.as_ref()),
        client: Client {
            id: cut(&ask.client),
            host: cut(&ask.host),
        },
        fresh: fresh.into(),
        id_required: ask.id_first,
        session_ms: ask.session_ms.into(),
        rebalance_ms: ask.rebalance_ms.into(),
        protocol_type: ask.protocol_type.as_str().into(),
        protocols: protocols.collect(),
    };
    classic(state, &ask.group, Parked::Join, caller, |ticket| {
        ClassicInput::Join { ticket, join }
    })
    .await
}

/// An id for a new member: its program's name, cut, and a number nobody else has.
fn fresh_member(client: &Text) -> Result<String, Failure> {
    let mut random = [0; 16];
    getrandom::fill(&mut random)
        .map_err(|error| Failure::new(Code::Internal, error.to_string()))?;
    let name: String = client.as_str().chars().take(64).collect();
    Ok(format!("{name}-{:032x}", u128::from_be_bytes(random)))
}

async fn sync(state: &mut StreamState, ask: &KafkaSync, caller: Caller) -> Result<(), Unanswered> {
    let shares = ask.shares.iter().map(|share| {
        let assignment = bytes::Bytes::copy_from_slice(&share.assignment);
        (share.member.as_str().into(), assignment)
    });
    let name = |name: &Text| name.as_str().into();
    let sync = ClassicSync {
        who: who(&ask.member, ask.instance.as_ref()),
        generation: generation(ask.generation),
        protocol_type: ask.protocol_type.as_ref().map(name),
        protocol: ask.protocol.as_ref().map(name),
        assignments: shares.collect(),
    };
    classic(state, &ask.group, Parked::Sync, caller, |ticket| {
        ClassicInput::Sync { ticket, sync }
    })
    .await
}

/// Why a member is not one that can be remembered, if so.
fn too_much(ask: &ConsumerHeartbeat) -> Option<String> {
    let names = [Some(&ask.member), ask.instance.as_ref(), ask.rack.as_ref()];
    if names
        .into_iter()
        .flatten()
        .any(|name| name.bytes().len() > NAME_BYTES_MAX)
    {
        return Some(format!(
            "the name of a member, an instance or a rack has at most {NAME_BYTES_MAX} bytes"
        ));
    }
    let reads = ask.streams.as_ref().map_or(0, List::len);
    (reads > READS_MAX)
        .then(|| format!("a member reads at most {READS_MAX} streams, this one names {reads}"))
}

/// What a program calls itself is for people who look: of more than they read, there is the beginning.
fn cut(text: &Text) -> String {
    let text = text.as_str();
    let end = text.floor_char_boundary(NAME_BYTES_MAX);
    text.get(..end).unwrap_or_default().to_owned()
}

async fn heartbeat(
    state: &mut StreamState,
    ask: ConsumerHeartbeat,
    caller: Caller,
) -> Result<(), Unanswered> {
    let (group_id, group_shard) = match coordinator(state, &ask.group, Action::GroupConsume).await {
        Ok(found) => found,
        Err(failure) => return Err((caller, failure)),
    };
    let reply = |held| WireReply::ConsumerHeartbeat(held);
    if let Some(why) = too_much(&ask) {
        caller.answer(Ok(reply(not_held(RawError::InvalidRequest, &why))));
        return Ok(());
    }
    let assignor = match &ask.assignor {
        None => None,
        Some(name) => match Assignor::from_name(name.as_str()) {
            Some(assignor) => Some(assignor),
            None => {
                let why = "the broker shares out by `uniform` and `range`";
                caller.answer(Ok(reply(not_held(RawError::UnsupportedAssignor, why))));
                return Ok(());
            }
        },
    };
    let beat = Beat {
        who: who(&ask.member, ask.instance.as_ref()),
        epoch: ask.epoch,
        rack: ask.rack.as_ref().map(ToString::to_string),
        rebalance_ms: ask.rebalance_ms.map(u64::from),
        reads: ask.streams.as_ref().map(|names| {
            let names = names.iter().map(|name| TopicName {
                namespace: name.namespace.to_string(),
                stream: name.stream.to_string(),
            });
            names.collect()
        }),
        assignor,
        held: ask.held.as_ref().map(|held| {
            let held = held.iter().flat_map(|topic| {
                let number = topic.number;
                let shards = topic.shards.iter();
                shards.map(move |shard| Partition { number, shard })
            });
            held.collect()
        }),
        client: cut(&ask.client),
        host: cut(&ask.host),
    };
    let topics = Topics::of(state);
    group_shard.decide(
        |now, core, effects| {
            // Other members keep their partitions, whatever the caller may read.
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
    Ok(())
}
