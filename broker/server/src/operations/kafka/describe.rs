//! Describes streams and their shards.

use std::sync::Arc;

use felix_auth::Action;
use felix_meta::Cleanup;
use felix_model::{ShardIndex, StreamId};
use felix_wire::error::Failure;
use felix_wire::extension::raw::{
    DescribedShard, DescribedStream, RawDescribe, RawDescribed, RawError,
};
use felix_wire::extension::requests::List;
use felix_wire::extension::requests::Text;

use super::lookup::actor;
use super::shards::{Shard, list};
use crate::logs::cluster::{NotServed, Role};
use crate::logs::registry::open_failed::OpenFailed;
use crate::logs::registry::spec::Spec;
use crate::logs::stream::{Kind, StreamSpec};
use crate::operations::client::Client;
use crate::operations::permissions::may;
use crate::operations::shared::BrokerContext;

/// The most streams in one reply. A frame has room for many more.
const DESCRIBED_MAX: usize = 20_000;

pub(crate) async fn describe(
    client: &Arc<Client>,
    request: &RawDescribe,
) -> Result<RawDescribed, Failure> {
    let specs = match &request.streams {
        Some(named) => {
            let mut specs = Vec::new();
            for name in named.iter().take(DESCRIBED_MAX) {
                let namespace = name.namespace.as_str();
                let stream = name.stream.as_str();
                let found = find(client, namespace, stream).await;
                specs.push((
                    Name {
                        namespace: name.namespace.clone(),
                        stream: name.stream.clone(),
                    },
                    found,
                ));
            }
            specs
        }
        None => visible(client),
    };
    let Client {
        shared, principal, ..
    } = &**client;
    let mut streams = Vec::with_capacity(specs.len());
    for (Name { namespace, stream }, spec) in specs {
        let mut described = match &spec {
            Ok(spec) => of_spec(principal, spec),
            Err(error) => nothing(*error),
        };
        if let Ok(spec) = spec
            && request.want_shards
        {
            let handle = shared.shards.handle(spec.clone());
            described.shards = shards_of(client, spec).await;
            if handle.has_commits() {
                described.flags |= DescribedStream::HAS_COMMITS;
                if !handle.has_exempt_shard() {
                    described.flags |= DescribedStream::RETENTION_COVERS_COMMITS;
                }
            } else {
                described.flags |= DescribedStream::CAN_GROW;
            }
        }
        streams.push(DescribedStream {
            namespace,
            stream,
            ..described
        });
    }
    let streams = list(streams)?;
    Ok(RawDescribed { streams })
}

struct Name {
    namespace: Text,
    stream: Text,
}

/// Finds a stream by name. A caller with no permission on the stream does not learn whether it exists.
async fn find(client: &Client, namespace: &str, stream: &str) -> Result<StreamSpec, RawError> {
    let tenant = client.principal.tenant.as_str();
    let id = StreamId::new(tenant, namespace, stream);
    let id = id.map_err(|_| RawError::UnknownTopicOrPartition)?;
    if !is_visible(&client.principal, &id) {
        return Err(RawError::TopicAuthorizationFailed);
    }
    let found = client.shared.find(&id).await;
    let handle = found.ok_or(RawError::UnknownTopicOrPartition)?;
    Ok(StreamSpec::clone(&handle.spec()))
}

fn visible(client: &Client) -> Vec<(Name, Result<StreamSpec, RawError>)> {
    let catalogue = client.shared.names.catalogue();
    let Some(entry) = catalogue.tenant(client.principal.tenant.as_str()) else {
        return Vec::new();
    };
    let streams = entry
        .namespaces
        .values()
        .flat_map(|namespace| namespace.streams.values());
    streams
        .filter(|record| !record.restoring)
        .map(|record| crate::operations::catalogue::spec(record, &catalogue, &client.shared.config))
        .filter(|spec| is_visible(&client.principal, &spec.id))
        .take(DESCRIBED_MAX)
        .map(|spec| {
            let name = Name {
                namespace: spec.id.namespace.as_str().into(),
                stream: spec.id.stream.as_str().into(),
            };
            (name, Ok(spec))
        })
        .collect()
}

fn is_visible(principal: &felix_auth::Principal, id: &StreamId) -> bool {
    [
        Action::StreamPublish,
        Action::StreamSubscribe,
        Action::StreamManage,
        Action::KafkaDescribe,
    ]
    .into_iter()
    .any(|action| may(principal, action, id))
}

fn nothing(error: RawError) -> DescribedStream {
    DescribedStream {
        namespace: "".into(),
        stream: "".into(),
        error: error.number(),
        incarnation: 0,
        shard_count: 0,
        flags: 0,
        max_record_bytes: 0,
        retention_ms: -1,
        retention_bytes: -1,
        shards: List::default(),
    }
}

fn of_spec(principal: &felix_auth::Principal, spec: &StreamSpec) -> DescribedStream {
    let mut flags = 0;
    for (bit, action) in [
        (DescribedStream::MAY_PUBLISH, Action::StreamPublish),
        (DescribedStream::MAY_SUBSCRIBE, Action::StreamSubscribe),
        (DescribedStream::MAY_MANAGE, Action::StreamManage),
    ] {
        if may(principal, action, &spec.id) {
            flags |= bit;
        }
    }
    if spec.may_have_history {
        flags |= DescribedStream::HISTORY;
    }
    let bound = |bound: Option<u64>| bound.map_or(-1, |bound| i64::try_from(bound).unwrap_or(-1));
    let mut retention_ms = -1;
    let mut retention_bytes = -1;
    if let Kind::Durable {
        retention, cleanup, ..
    } = spec.kind
    {
        flags |= DescribedStream::DURABLE;
        if cleanup != Cleanup::Delete {
            flags |= DescribedStream::COMPACTED;
        }
        retention_ms = bound(retention.max_age_ms);
        retention_bytes = bound(retention.max_bytes);
    }
    DescribedStream {
        incarnation: spec.incarnation.0,
        shard_count: spec.shards,
        flags,
        max_record_bytes: spec.max_record_bytes,
        retention_ms,
        retention_bytes,
        error: 0,
        ..nothing(RawError::UnknownTopicId)
    }
}

const EMPTY: DescribedShard = DescribedShard {
    error: 0,
    generation: 0,
    start: 0,
    high_watermark: 0,
    bytes: 0,
};

/// Whether this broker has a shard's only copy, and that is neither open nor on disk.
async fn is_unused(shared: &BrokerContext, shard: &Shard) -> bool {
    if shard.handle.open_actor(shard.index).is_some()
        || shared.shards.role(&shard.handle.spec(), shard.index).ok() != Some(Role::Alone)
    {
        return false;
    }
    let store = Arc::clone(&shared.shards.store);
    let directory = shard.handle.spec().directory(&store.root, shard.index);
    let listing = tokio::task::spawn_blocking(move || store.disk.list(&directory)).await;
    matches!(listing, Ok(Err(error)) if error.kind() == std::io::ErrorKind::NotFound)
}

async fn shards_of(client: &Arc<Client>, spec: StreamSpec) -> List<DescribedShard> {
    let shared = &client.shared;
    let handle = shared.shards.handle(spec);
    let mut shards = Vec::new();
    for index in 0..handle.spec().shards {
        let shard = Shard {
            handle: Arc::clone(&handle),
            index: ShardIndex(index),
        };
        // Listing topics must not create a log for each of their shards.
        if is_unused(shared, &shard).await {
            shards.push(EMPTY);
            continue;
        }
        // Do not wait for a shard that another broker leads. If that shard is failing over, waiting would delay the
        // reply for the shards that this broker serves.
        let found = match shared.shards.role(&handle.spec(), shard.index) {
            Err(why @ (NotServed::Elsewhere(..) | NotServed::LeaderDown(_))) => {
                Err(RawError::of(&OpenFailed::from(why).failure().into()))
            }
            Ok(_) | Err(_) => actor(client, &shard).await,
        };
        shards.push(match found {
            Ok(actor) => {
                let marks = actor.marks();
                DescribedShard {
                    error: 0,
                    generation: actor.generation().0.into(),
                    start: marks.start.0,
                    high_watermark: marks.visible.0,
                    bytes: actor.log().map_or(0, |log| log.reader().bytes()),
                }
            }
            Err(error) => DescribedShard {
                error: error.number(),
                ..EMPTY
            },
        });
    }
    List::build(shards).unwrap_or_default()
}
