//! Answers operators' calls about history in the object store.

use std::sync::Arc;

use felix_auth::{Action, Resource};
use felix_model::{Offset, for_people};
use felix_wire::error::{Code, Failure};
use felix_wire::extension::raw::{
    HistoryCheck, HistoryChecked, HistoryClaim, HistoryClaimed, HistoryDescribe, HistoryDescribed,
    HistoryDiagnosed, HistoryFaults, HistoryFaultsFound, HistoryResume, HistorySkip,
    HistorySkipped, HistoryVerified, HistoryVerify, ObjectFault, ShardFault, ShardHistory,
    SkippedOffsets,
};
use felix_wire::extension::requests::Text;
use felix_wire::publish::Names;

use crate::logs::registry::OpenShard;
use crate::logs::stream::StreamSpec;
use crate::operations::client::Client;
use crate::operations::history;
use crate::operations::kafka::shards::{list, open_for};
use crate::operations::permissions::may;
use crate::operations::shared::BrokerContext;

/// The most items in each list of a reply.
const LISTED_MAX: usize = 100;

/// Stands in for the store's error, which may name its bucket or path.
const ERROR_HIDDEN: &str =
    "the error is hidden; seeing it needs stream.manage, or node.view on the cluster";

pub(crate) async fn describe_shard(
    client: &Arc<Client>,
    names: &Names,
    request: &HistoryDescribe,
) -> Result<HistoryDescribed, Failure> {
    let served = open_for(client, names, request.shard, Action::StreamSubscribe).await?;
    let is_trusted = may(
        &client.principal,
        Action::StreamManage,
        &served.handle.spec().id,
    ) || check_cluster(client, Action::NodeView).is_ok();
    let mut shard = describe(&served);
    if !is_trusted && shard.error.is_some() {
        shard.error = Some(ERROR_HIDDEN.into());
    }
    Ok(HistoryDescribed { shard })
}

pub(crate) async fn resume(
    client: &Arc<Client>,
    names: &Names,
    request: &HistoryResume,
) -> Result<HistoryDescribed, Failure> {
    let served = open_for(client, names, request.shard, Action::StreamManage).await?;
    client.shared.shards.resume_history(&served).await?;
    let stream = served.handle.spec().id.to_string();
    let principal = &client.principal.subject;
    tracing::warn!(%stream, shard = request.shard, %principal, "an operator resumed deletion from the history store");
    let shard = describe(&served);
    Ok(HistoryDescribed { shard })
}

fn check_cluster(client: &Client, action: Action) -> Result<(), Failure> {
    if client.principal.allows(action, &Resource::Cluster) {
        return Ok(());
    }
    let message = format!("the token does not allow {action} on cluster:*");
    Err(Failure::new(Code::Forbidden, message))
}

fn describe(
    OpenShard {
        handle,
        shard,
        actor,
    }: &OpenShard<StreamSpec>,
) -> ShardHistory {
    let status = actor.history_status();
    let damaged = status.damaged.into_iter().take(LISTED_MAX);
    ShardHistory {
        stream: handle.spec().id.to_string().into(),
        shard: shard.0,
        start: status.start.0,
        local_start: status.local_start.max(status.start).0,
        uploaded_end: status.uploaded_end.0,
        end: status.end.0,
        local_bytes: status.local_bytes,
        remote_bytes: status.remote_bytes,
        waiting_bytes: status.waiting_bytes,
        error: status.last_error.map(for_people).map(Text::from),
        damaged: list(damaged.map(|fault| line(&fault))).unwrap_or_default(),
        paused: status.is_paused.into(),
    }
}

fn line(fault: &ObjectFault) -> Text {
    for_people(fault.to_string()).into()
}

pub(crate) async fn verify(
    client: &Arc<Client>,
    names: &Names,
    request: HistoryVerify,
) -> Result<HistoryVerified, Failure> {
    let found = faults(client, names, &request.into()).await?;
    HistoryVerified::try_from(found)
        .map_err(|error| Failure::new(Code::LimitExceeded, error.to_string()))
}

pub(crate) async fn faults(
    client: &Arc<Client>,
    names: &Names,
    request: &HistoryFaults,
) -> Result<HistoryFaultsFound, Failure> {
    if let Some(from) = request.verify_from {
        return verify_from(client, names, request.shard, from).await;
    }
    let served = open_for(client, names, request.shard, Action::StreamSubscribe).await?;
    let known = served.actor.history_status().damaged;
    Ok(HistoryFaultsFound {
        pieces: 0,
        faults: list(known.into_iter().take(LISTED_MAX))?,
        next: None,
    })
}

async fn verify_from(
    client: &Arc<Client>,
    names: &Names,
    shard: u32,
    from: u64,
) -> Result<HistoryFaultsFound, Failure> {
    let served = open_for(client, names, shard, Action::StreamManage).await?;
    let is_forgotten = |key: &String| {
        let catalogue = client.shared.names.catalogue();
        catalogue
            .history_store()
            .is_some_and(|it| !it.keys.contains(key))
    };
    let verified = served
        .actor
        .verify_history(&served.handle.spec(), Offset(from), is_forgotten)
        .await?;
    Ok(HistoryFaultsFound {
        pieces: verified.pieces,
        faults: list(verified.faults)?,
        next: verified.next.map(|next| next.0),
    })
}

pub(crate) async fn skip(
    client: &Arc<Client>,
    names: &Names,
    request: &HistorySkip,
) -> Result<HistorySkipped, Failure> {
    let served = &open_for(client, names, request.shard, Action::StreamManage).await?;
    let offsets = client.shared.shards.skip_history(served).await?;
    let stream = served.handle.spec().id.to_string();
    let principal = &client.principal.subject;
    tracing::warn!(%stream, shard = %served.shard, ?offsets, %principal, "an operator skipped damaged history");
    let skipped = list(offsets.iter().map(|range| SkippedOffsets {
        start: range.start.0,
        end: range.end.0,
    }))?;
    Ok(HistorySkipped { skipped })
}

pub(crate) async fn check(
    client: &Client,
    request: &HistoryCheck,
) -> Result<HistoryChecked, Failure> {
    check_cluster(client, Action::NodeView)?;
    let shared = Arc::clone(&client.shared);
    let local = &client.shared.shards.store;
    shared.names.lookups.refresh().await;
    let catalogue = shared.names.catalogue();
    let looking = async {
        let open = local.remote.writer()?;
        if let Some(named) = catalogue.history_store() {
            history::check(&open.store, named).await?;
        }
        let limit = if request.prefixes { LISTED_MAX } else { 0 };
        let unknown = history::unknown_prefixes(&open.store, &catalogue, limit).await;
        unknown.map_err(|error| error.to_string())
    };
    let (unknown, fault) = match looking.await {
        Ok(unknown) => (unknown, None),
        Err(fault) => (Vec::new(), Some(Text::from(for_people(fault)))),
    };
    let shards = tokio::task::spawn_blocking(move || led_shards(&shared)).await;
    let shards = shards.map_err(|error| Failure::new(Code::Internal, error.to_string()))?;
    let troubled = shards
        .iter()
        .filter(|it| it.error.is_some() || !it.damaged.is_empty() || it.paused != 0);
    let waiting_bytes: u64 = shards.iter().map(|it| it.waiting_bytes).sum();
    Ok(HistoryChecked {
        broker: client.shared.config.node_id.as_str().into(),
        shards: shards.len() as u64,
        local_bytes: shards.iter().map(|it| it.local_bytes).sum(),
        remote_bytes: shards.iter().map(|it| it.remote_bytes).sum(),
        waiting_bytes,
        free_bytes: local.journal.space().available,
        troubled: list(troubled.take(LISTED_MAX).cloned())?,
        unknown: list(unknown.into_iter().map(Text::from))?,
        fault,
        seconds_left: local.remote.seconds_left().filter(|_| waiting_bytes > 0),
    })
}

pub(crate) async fn diagnose(client: &Client) -> Result<HistoryDiagnosed, Failure> {
    check_cluster(client, Action::NodeView)?;
    let shared = Arc::clone(&client.shared);
    let catalogue = shared.names.catalogue();
    let open = shared.shards.store.remote.reader().ok();
    let lacks_key = match (open, catalogue.history_store()) {
        (Some(open), Some(named)) => history::missing_key(&open.store, named).is_some(),
        _ => false,
    };
    let damaged = tokio::task::spawn_blocking(move || first_faults(&shared)).await;
    let damaged = damaged.map_err(|error| Failure::new(Code::Internal, error.to_string()))?;
    Ok(HistoryDiagnosed {
        broker: client.shared.config.node_id.as_str().into(),
        damaged: list(damaged.into_iter().take(LISTED_MAX))?,
        lacks_key,
    })
}

/// The first damaged object of each open shard, in the order of [`led_shards`]. Blocking.
fn first_faults(shared: &BrokerContext) -> Vec<ShardFault> {
    let first = |open: OpenShard<StreamSpec>| {
        Some(ShardFault {
            stream: open.handle.spec().id.to_string().into(),
            shard: open.shard.0,
            fault: open.actor.history_status().damaged.into_iter().next()?,
        })
    };
    let mut faults: Vec<_> = shared
        .shards
        .open_shards()
        .into_iter()
        .filter_map(first)
        .collect();
    faults.sort_by_key(|it| (it.stream.clone(), it.shard));
    faults
}

/// The open shards with history, those with a damaged object first. Blocking.
fn led_shards(shared: &BrokerContext) -> Vec<ShardHistory> {
    let mut open = shared.shards.open_shards();
    open.retain(|OpenShard { handle, actor, .. }| {
        handle.spec().may_have_history || actor.history_record().is_some()
    });
    let mut shards: Vec<_> = open.iter().map(describe).collect();
    shards.sort_by_key(|it| (it.damaged.is_empty(), it.stream.clone(), it.shard));
    shards
}

pub(crate) async fn claim(
    client: &Client,
    request: &HistoryClaim,
) -> Result<HistoryClaimed, Failure> {
    check_cluster(client, Action::NodeManage)?;
    let names = &client.shared.names;
    let url = request.url.as_str();
    let owner = if request.adopt {
        history::owner(url).await?
    } else {
        names.lookups.refresh().await;
        history::claim(&names.catalogue(), url).await?
    };
    let owner = owner.into();
    Ok(HistoryClaimed { owner })
}
