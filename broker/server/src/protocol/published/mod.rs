//! Dispatches the JSON requests of the published protocol.

mod caches;
mod commits;
mod egress;
mod groups;
mod subscribe;
mod trim;
mod watch;
mod watch_events;

use std::sync::Arc;
use std::sync::atomic::Ordering;

use felix_meta::ResourceId;
use felix_model::{CacheId, Routing, ShardIndex, StreamId};
use felix_wire::error::{Code, Failure};
use felix_wire::extension::Extension;
use felix_wire::message::{
    BrokerAddress, CacheShardsView, Message, ObjectKind, ProducerInitOk, PublishBatch,
    PublishIdempotent, PublishIf, PublishOne, ShardOwner, ShardOwners, ShardOwnersView, StreamRead,
    StreamShardsView, TopologyView,
};
use felix_wire::publish::Producer;

use super::publish::{Reply, json_reply, publish};
use super::stream::StreamState;
use crate::logs::cluster::{Cluster, ShardKey};
use crate::operations::client::StreamName;
use crate::operations::publish::records::{Content, Publish, producer_id};
use crate::operations::submit::{Target, check_led};
use crate::operations::{inspect, read};

/// Carries out a request.
#[expect(
    clippy::wildcard_enum_match_arm,
    reason = "all other messages get the same refusal, including future ones"
)]
pub(crate) async fn answer(state: &mut StreamState, message: Message) {
    let publishes = matches!(
        message,
        Message::Publish(_) | Message::PublishBatch(_) | Message::PublishIdempotent(_)
    );
    // Do not refuse publishes here. They are refused later, in the same encoding as their acks.
    if !publishes && let Some(failure) = state.refusal() {
        state.answers.push(state.peer.error(failure).encode());
        return;
    }
    if !publishes {
        // Wait for earlier publishes to reach their shards, so that these requests see them.
        state.client.router.settle().await;
    }
    let answered = match message {
        Message::Publish(one) => publish_one(state, one).await,
        Message::PublishBatch(batch) => publish_batch(state, batch).await,
        Message::PublishIdempotent(batch) => publish_idempotent(state, batch).await,
        Message::PublishIf(batch) => publish_if(state, batch).await,
        Message::PublishWidth(width) => {
            state.width = Some(width);
            Ok(None)
        }
        Message::ProducerInit(init) => producer_id().map(|producer_id| {
            Some(
                ProducerInitOk {
                    request_id: init.request_id,
                    producer_id,
                }
                .into(),
            )
        }),
        Message::Topology => Ok(Some(topology(state))),
        Message::StreamShards(request) => {
            match named(
                state,
                &request.tenant_id,
                &request.namespace,
                &request.stream,
            )
            .await
            {
                Ok(spec) => Ok(Some(stream_shards(state, &spec, request.request_id))),
                // The published Felix client expects a shard count of 0 for a stream that does not exist.
                Err(failure) if failure.code() == Some(Code::NotFound) => Ok(Some(
                    StreamShardsView {
                        shards: 0,
                        request_id: request.request_id,
                        routing: None,
                        spread_keyless: false,
                    }
                    .into(),
                )),
                Err(failure) => Err(failure),
            }
        }
        Message::CacheShards(request) => cache_shards(
            state,
            &request.tenant_id,
            &request.namespace,
            &request.cache,
        )
        .await
        .map(|shards| {
            Some(
                CacheShardsView {
                    shards,
                    request_id: request.request_id,
                }
                .into(),
            )
        }),
        Message::ShardOwners(request) => shard_owners(state, request).await.map(Some),
        Message::Subscribe(request) => {
            subscribe::subscribe(state, request).await;
            Ok(None)
        }
        Message::OffsetForTime(request) => read::offset_for_time(&state.client, request)
            .await
            .map(Some),
        Message::StreamRead(request) => stream_read(state, request).await.map(Some),
        Message::ShardInspect(request) => inspect::shard(&state.client, request).await.map(Some),
        Message::SubscriptionsList(request) => {
            inspect::subscriptions(&state.client, &request).map(Some)
        }
        Message::Commit(request) => commits::commit(state, request).await.map(Some),
        Message::StateGet(request) => commits::state_get(state, request).await.map(Some),
        Message::CachePut(request) => caches::put(state, request).await.map(Some),
        Message::CacheGet(request) => caches::get(state, request).await.map(Some),
        Message::CacheDelete(request) => caches::delete(state, request).await.map(Some),
        Message::CachePutIf(request) => caches::put_if(state, request).await.map(Some),
        Message::CacheDeleteIf(request) => caches::delete_if(state, request).await.map(Some),
        Message::CounterAdd(request) => caches::counter_add(state, request).await.map(Some),
        Message::CounterGet(request) => caches::counter_get(state, request).await.map(Some),
        Message::CacheWatch(request) => {
            watch::watch(state, request).await;
            Ok(None)
        }
        message @ (Message::GroupPoll(_)
        | Message::GroupAck(_)
        | Message::GroupNack(_)
        | Message::GroupExtend(_)
        | Message::GroupDeadLetter(_)
        | Message::GroupDeadLetters(_)
        | Message::GroupDiscard(_)
        | Message::GroupRedrive(_)
        | Message::GroupSeek(_)
        | Message::GroupDescribe(_)
        | Message::GroupDelete(_)) => groups::answer(state, message).await.map(|()| None),
        Message::TrimBefore(request) => trim::trim_before(state, request).await.map(Some),
        other => Err(not_served(&other)),
    };
    match answered {
        Ok(Some(message)) => state.answers.push(message.encode()),
        Ok(None) => {}
        Err(failure) => state.answers.push(state.peer.error(failure).encode()),
    }
}

type OptionalReply = Result<Option<Message>, Failure>;

/// The error for a request that needs a feature that this broker does not support.
fn not_served(message: &Message) -> Failure {
    let kind = message.type_name();
    let reason = kind.split('_').next().unwrap_or(kind);
    not_enabled(reason, kind)
}

fn not_enabled(reason: &str, what: &str) -> Failure {
    Failure::new(
        Code::FeatureNotEnabled,
        format!("this broker does not serve {what}"),
    )
    .with_reason(reason)
}

async fn publish_one(state: &mut StreamState, one: PublishOne) -> OptionalReply {
    let reply = json_reply(one.ack, one.request_id)?;
    let payloads = felix_model::Payloads::build([one.payload.as_ref()])
        .map_err(|error| Failure::new(Code::InvalidRequest, error.to_string()))?;
    let request = json(payloads, one.key, one.shard);
    let name = StreamName::Text(&one.tenant_id, &one.namespace, &one.stream);
    publish(state, name, request, reply).await;
    Ok(None)
}

async fn publish_batch(state: &mut StreamState, batch: PublishBatch) -> OptionalReply {
    let reply = json_reply(batch.ack, batch.request_id)?;
    let request = json(batch.payloads, batch.key, batch.shard);
    let name = StreamName::Text(&batch.tenant_id, &batch.namespace, &batch.stream);
    publish(state, name, request, reply).await;
    Ok(None)
}

async fn publish_idempotent(state: &mut StreamState, batch: PublishIdempotent) -> OptionalReply {
    let reply = Some(Reply::Json {
        request_id: batch.request_id,
    });
    let mut request = json(batch.payloads, batch.key, batch.shard);
    request.producer = Some(Producer {
        id: batch.producer_id,
        sequence: batch.sequence,
    });
    let name = StreamName::Text(&batch.tenant_id, &batch.namespace, &batch.stream);
    publish(state, name, request, reply).await;
    Ok(None)
}

async fn publish_if(state: &mut StreamState, batch: PublishIf) -> OptionalReply {
    let reply = Some(Reply::Json {
        request_id: batch.request_id,
    });
    let mut request = json(batch.payloads, batch.key, batch.shard);
    request.expected = Some(batch.expected_offset);
    let spec = named(state, &batch.tenant_id, &batch.namespace, &batch.stream).await?;
    if matches!(spec.kind, crate::logs::stream::Kind::Memory { .. }) {
        return Err(Failure::new(
            Code::InvalidRequest,
            "a conditional publish needs a durable stream: this one is in memory",
        )
        .with_reason("not_durable"));
    }
    // Conditional publishes are redirected, not forwarded.
    let name = || StreamName::Text(&batch.tenant_id, &batch.namespace, &batch.stream);
    let handle = state.client.stream_to_publish(name()).await;
    let shard = request.shard.map_or_else(
        || spec.routing.shard(request.key.as_deref(), spec.shards),
        ShardIndex,
    );
    if let Ok(handle) = &handle
        && shard.0 < spec.shards
    {
        let client = &state.client;
        check_led(Target {
            client,
            handle,
            shard,
        })
        .await?;
    }
    publish(state, name(), request, reply).await;
    Ok(None)
}

async fn stream_read(state: &StreamState, request: StreamRead) -> Result<Message, Failure> {
    let id = state
        .client
        .stream_id(&request.tenant_id, &request.namespace, &request.stream)?;
    let mut answer = read::read_page(&state.client, &id, &request).await?;
    if let Message::SubscribeCursorError(error) = &mut answer {
        trim::explain(state, &id, request.shard, error).await;
    }
    Ok(answer)
}

fn json(payloads: felix_model::Payloads, key: Option<bytes::Bytes>, shard: Option<u32>) -> Publish {
    Publish {
        key,
        shard,
        content: Content::Payloads(payloads),
        producer: None,
        expected: None,
    }
}

fn topology(state: &StreamState) -> Message {
    let shared = &state.connection.shared;
    let cluster = shared.shards.cluster();
    let catalogue = shared.names.catalogue();
    let links = cluster.ports.lock().reports();
    // Clients leave a broker that is not listed, so one with a bad link stays listed while it leads a shard.
    let is_hard_to_reach = |id| {
        catalogue.cluster().load(id).leaders == 0
            && links
                .iter()
                .any(|it| it.broker == id && it.hinders_clients(&links))
    };
    let live = catalogue
        .cluster()
        .brokers()
        .filter(|broker| !is_hard_to_reach(broker.id))
        .filter(|broker| broker.is_live() && !(broker.id == cluster.me && shared.draining()));
    let own = shared
        .config
        .advertised(shared.port, state.connection.local_ip());
    let brokers = live
        .map(|broker| BrokerAddress {
            node_id: broker.spec.node_id.to_string(),
            addr: match broker.id == cluster.me {
                true => own.clone(),
                false => broker.spec.client_addr.clone(),
            },
        })
        .collect();
    TopologyView { brokers }.into()
}

/// Looks up a stream of the caller's tenant. This needs no permission, because shard counts are not secret inside a
/// tenant.
async fn named(
    state: &StreamState,
    tenant: &str,
    namespace: &str,
    stream: &str,
) -> Result<Arc<crate::logs::stream::StreamSpec>, Failure> {
    let id = state.client.stream_id(tenant, namespace, stream)?;
    Ok(state
        .connection
        .shared
        .stream(&id, &state.client.principal)
        .await?
        .spec())
}

fn stream_shards(
    state: &StreamState,
    spec: &crate::logs::stream::StreamSpec,
    request_id: u64,
) -> Message {
    let is_told = match spec.routing {
        Routing::Modulo => false,
        Routing::JumpHash => true,
        // The upstream client cannot decode this name. It assumes modulo, and brokers route its keys for it.
        Routing::Murmur2 => state.connection.has_extensions.load(Ordering::Acquire),
    };
    let routing = is_told.then(|| spec.routing.to_string());
    StreamShardsView {
        shards: spec.shards,
        request_id,
        routing,
        spread_keyless: spec.spread_keyless,
    }
    .into()
}

async fn cache_shards(
    state: &StreamState,
    tenant: &str,
    namespace: &str,
    cache: &str,
) -> Result<u32, Failure> {
    // Cache names follow the same rules as stream names.
    let StreamId {
        tenant,
        namespace,
        stream,
    } = state.client.stream_id(tenant, namespace, cache)?;
    let found =
        state
            .connection
            .shared
            .names
            .cache(tenant.as_str(), namespace.as_str(), stream.as_str());
    // The published Felix client expects a shard count of 0 for a cache that does not exist.
    Ok(found.await.map_or(0, |cache| cache.shards))
}

async fn shard_owners(state: &StreamState, request: ShardOwners) -> Result<Message, Failure> {
    let shards = match request.kind {
        ObjectKind::Stream => named(state, &request.tenant_id, &request.namespace, &request.name)
            .await
            .map_or(0, |spec| spec.shards),
        ObjectKind::Cache => {
            cache_shards(state, &request.tenant_id, &request.namespace, &request.name).await?
        }
    };
    let resource = match request.kind {
        ObjectKind::Stream => StreamId::new(&request.tenant_id, &request.namespace, &request.name)
            .map(ResourceId::Stream),
        ObjectKind::Cache => CacheId::new(&request.tenant_id, &request.namespace, &request.name)
            .map(ResourceId::Cache),
    };
    let catalogue = state.connection.shared.names.catalogue();
    let leader = |shard| {
        let resource = resource.clone().ok()?;
        let incarnation = catalogue.cluster().placement(&resource)?.incarnation;
        Some(Cluster::leader(
            &catalogue,
            &ShardKey {
                resource,
                incarnation,
                shard: ShardIndex(shard),
            },
        ))
    };
    // Give the address of a cache's leader only to clients with the `requests` extension. The published Felix client
    // never forgets that address, and would keep dialling it after that broker dies.
    let gives_address =
        request.kind == ObjectKind::Stream || state.peer.extensions.contains(Extension::Requests);
    // With one broker, clients stay on their connection, which works also through a mapped port.
    let gives_address = gives_address && !catalogue.cluster().has_one_broker();
    let owners = (0..shards)
        .map(|shard| match leader(shard) {
            Some(Ok((_, owner))) => ShardOwner {
                shard,
                node_id: Some(owner.node_id),
                addr: owner.addr.filter(|_| gives_address),
                generation: owner.generation,
                unavailable: None,
            },
            other => ShardOwner {
                shard,
                node_id: None,
                addr: None,
                generation: 0,
                unavailable: other
                    .and_then(Result::err)
                    .map(|why| why.reason().to_owned()),
            },
        })
        .collect();
    Ok(ShardOwnersView {
        owners,
        request_id: request.request_id,
    }
    .into())
}
