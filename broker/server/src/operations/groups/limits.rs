//! Carries the messages with which a group's shards divide its limits, on this broker or to another.

use std::sync::Arc;
use std::time::Duration;

use felix_engine::groups::{InheritedSettings, Permits, ShardSettings, ShareKind, ShareMessage};
use felix_meta::SAFE_DEFAULTS;
use felix_model::{Incarnation, StreamId};
use felix_wire::error::{Code, Failure};
use felix_wire::extension::requests::{Call, GroupShare};
use felix_wire::extension::transactions::ParticipantAnswer;
use felix_wire::publish::Names;
use tokio::time::timeout;

use crate::logs::stream::StreamSpec;
use crate::operations::groups;
use crate::operations::shared::BrokerContext;
use crate::operations::transactions::courier;
use crate::operations::transactions::participant::{NotDone, done};

/// A message is given up after this time. The next report replaces it.
const SEND_TIMEOUT: Duration = Duration::from_secs(2);

/// Lets the groups of every shard send their messages. Call it before any shard opens.
pub(crate) fn start(shared: &Arc<BrokerContext>) {
    let weak = Arc::downgrade(shared);
    let runtime = shared.shards.runtime.clone();
    shared.shards.common.share_post.open(move |spec, message| {
        let Some(shared) = weak.upgrade() else { return };
        runtime.spawn(async move {
            if let Ok(Err(failure)) = timeout(SEND_TIMEOUT, send(&shared, &spec, message)).await {
                tracing::debug!(stream = %spec.id, %failure, "a shard cannot reach another to divide a group's limits");
            }
        });
    });
}

async fn send(
    shared: &Arc<BrokerContext>,
    spec: &StreamSpec,
    message: ShareMessage,
) -> Result<(), Failure> {
    let id = &spec.id;
    let names = Names::new(
        id.tenant.as_str(),
        id.namespace.as_str(),
        id.stream.as_str(),
    );
    let names = names.map_err(|error| Failure::new(Code::Internal, error.to_string()))?;
    let answer = match message.kind {
        ShareKind::Permits | ShareKind::AskSettings => None,
        ShareKind::Settings(answer) => Some(answer),
    };
    let mut inherited = answer.unwrap_or_default();
    // An older broker cannot read a policy or a pause. While it gets no answer, it starts no job.
    if shared
        .names
        .catalogue()
        .cluster()
        .awaits_finalize(SAFE_DEFAULTS)
    {
        if inherited.is_paused {
            return Ok(());
        }
        inherited.policy = None;
    }
    let request = GroupShare {
        incarnation: spec.incarnation.0,
        group: message.group.as_str().into(),
        from_shard: message.from,
        to_shard: message.to,
        version: message.version,
        bound_running: message.bound.running,
        bound_starts: message.bound.starts,
        running: message.permits.running,
        starts: message.permits.starts,
        asks_settings: message.kind == ShareKind::AskSettings,
        stored_shards: answer.map(|it| it.settings.map_or(0, |settings| settings.shards)),
        settings: inherited.settings.map(|it| it.group),
        policy: inherited.policy,
        paused: inherited.is_paused,
    };
    let request = request.into();
    courier::call(
        shared,
        Call {
            names,
            ask: request,
        },
    )
    .await
    .map(drop)
}

/// Passes a message to its shard, if this broker leads it. A message for a deleted stream is dropped.
pub(in crate::operations) async fn receive(
    shared: &BrokerContext,
    names: &Names,
    request: &GroupShare,
) -> Result<ParticipantAnswer, NotDone> {
    let Ok(id) = StreamId::new(names.tenant(), names.namespace(), names.stream()) else {
        return Ok(done());
    };
    let handle = shared.find(&id).await;
    let Some(handle) =
        handle.filter(|it| it.spec().incarnation == Incarnation(request.incarnation))
    else {
        return Ok(done());
    };
    let kind = match request.stored_shards {
        Some(shards) => ShareKind::Settings(InheritedSettings {
            settings: request.settings.map(|group| ShardSettings {
                group,
                shard: request.from_shard,
                shards,
            }),
            policy: request.policy,
            is_paused: request.paused,
        }),
        None if request.asks_settings => ShareKind::AskSettings,
        None => ShareKind::Permits,
    };
    let message = ShareMessage {
        group: groups::name(request.group.as_str())?,
        from: request.from_shard,
        to: request.to_shard,
        kind,
        version: request.version,
        bound: Permits {
            running: request.bound_running,
            starts: request.bound_starts,
        },
        permits: Permits {
            running: request.running,
            starts: request.starts,
        },
    };
    // This broker must know the sending shard. Otherwise it could report too few shards to a client that changes the
    // settings, and that shard would keep the old ones.
    handle.index(request.from_shard)?;
    let shard = handle.index(request.to_shard)?;
    let groups = if request.asks_settings {
        Some(shared.shards.open_groups(&handle, shard).await?)
    } else {
        shared.shards.open(&handle, shard).await?.groups()
    };
    if let Some(groups) = groups {
        groups.share(message);
    }
    Ok(done())
}
