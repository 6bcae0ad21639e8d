//! Lists the producers of one shard, and aborts a transaction that hangs there.

use std::sync::Arc;

use felix_auth::Action;
use felix_model::Remedy;
use felix_wire::error::{Code, Failure};
use felix_wire::extension::requests::{List, Reply};
use felix_wire::extension::transactions::{
    ProducerListing, ShardAbort, ShardProducers, ShardProducersListed, TransactionError,
};
use felix_wire::publish::Names;

use super::hanging::{abort_marker, hangs, is_overdue};
use super::{failure, participant};
use crate::logs::registry::OpenShard;
use crate::operations::client::Client;
use crate::operations::kafka::shards::open_for;

pub(crate) async fn producers(
    client: &Arc<Client>,
    names: &Names,
    request: &ShardProducers,
) -> Result<Reply, Failure> {
    let actor = open_for(client, names, request.shard, Action::StreamSubscribe)
        .await?
        .actor;
    let marks = actor.marks();
    let mut producers = Vec::new();
    for (id, view) in actor.producers() {
        let epoch = view.open.map(|open| open.control.producer.epoch);
        let epoch = epoch
            .or_else(|| view.last.map(|last| last.epoch))
            .unwrap_or(0);
        let mut hanging = false;
        if let Some(begun) = view.open.filter(is_overdue) {
            // If the coordinator is unreachable, do not report the transaction as hanging. The coordinator may still
            // end it.
            hanging = hangs(&client.shared, &actor, &begun).await.unwrap_or(false);
        }
        let last = view.last.filter(|last| last.epoch == epoch);
        producers.push(ProducerListing {
            producer: id.0,
            epoch,
            last_sequence: last.map_or(-1, |last| last.last.into()),
            open_offset: view.open.map(|open| open.offset.0),
            first_offset: view.first_record.map(|offset| offset.0),
            started_ms: view.open.map_or(-1, |open| open.at.0.cast_signed()),
            hanging: hanging.into(),
        });
    }
    let producers = List::build(producers);
    Ok(Reply::ShardProducers(ShardProducersListed {
        stable: marks.stable.0,
        committed: marks.committed.0,
        producers: producers.map_err(|it| Failure::new(Code::LimitExceeded, it.to_string()))?,
    }))
}

pub(crate) async fn abort(
    client: &Arc<Client>,
    names: &Names,
    request: &ShardAbort,
) -> Result<Reply, Failure> {
    let OpenShard {
        handle,
        shard,
        actor,
    } = open_for(client, names, request.shard, Action::StreamManage).await?;
    let mut open = actor.open_transactions().into_iter();
    let Some(begun) = open.find(|it| it.control.producer.id.0 == request.producer) else {
        let message = format!(
            "producer {} has no open transaction on this shard; {}",
            request.producer,
            Remedy::ListTransactions
        );
        return Err(failure(Code::NotFound, TransactionError::NotFound, message));
    };
    if !hangs(&client.shared, &actor, &begun).await? {
        let message = "the transaction does not hang, and aborting it on only one shard would break its atomicity; abort it by its id";
        return Err(failure(
            Code::InvalidRequest,
            TransactionError::InvalidState,
            message,
        ));
    }
    let answer = participant::append(&client.shared, &handle, shard, abort_marker(&begun)).await?;
    let principal = &client.principal.subject;
    tracing::warn!(stream = %handle.spec().id, shard = request.shard, producer = request.producer, %principal, "an operator aborted a hanging transaction");
    Ok(Reply::ShardAbort(answer))
}
