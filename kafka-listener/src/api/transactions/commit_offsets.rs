//! TxnOffsetCommit: stores a group's offsets, which take effect when the transaction commits.

use std::sync::Arc;

use felix_client::raw::transactions::TransactionOffsets;
use felix_client::raw::{List, OffsetsOf};
use kafka_protocol::messages::offset_commit_request::{
    OffsetCommitRequestPartition, OffsetCommitRequestTopic,
};
use kafka_protocol::messages::txn_offset_commit_request::TxnOffsetCommitRequestTopic;
use kafka_protocol::messages::txn_offset_commit_response::{
    TxnOffsetCommitResponsePartition, TxnOffsetCommitResponseTopic,
};
use kafka_protocol::messages::{TxnOffsetCommitRequest, TxnOffsetCommitResponse};

use super::codes::{for_version, of_reply};
use super::{Holder, Session, call_at, check_id, with_retries};
use crate::api::groups::{check_offsets, fill_errors};
use crate::api::{Head, RequestContext};
use crate::wire::codes::{
    COORDINATOR_LOAD_IN_PROGRESS, FENCED_MEMBER_EPOCH, GROUP_ID_NOT_FOUND, ILLEGAL_GENERATION,
    INVALID_PRODUCER_EPOCH, INVALID_REQUEST, NONE, STALE_MEMBER_EPOCH,
};

pub(in crate::api) async fn answer(
    context: Arc<RequestContext>,
    head: Head,
    request: TxnOffsetCommitRequest,
) -> TxnOffsetCommitResponse {
    let mut session = context.transactions.lock().await;
    let plain: Vec<_> = request.topics.iter().map(plain_form).collect();
    let (mut errors, streams) = check_offsets(&context, &plain).await;
    if !streams.is_empty() {
        let committed = commit(&context, &mut session, &request, streams).await;
        fill_errors(&mut errors, &committed);
    }
    let topics = plain.into_iter().zip(errors).map(|(topic, errors)| {
        let partitions = topic.partitions.iter().zip(errors).map(|(asked, error)| {
            TxnOffsetCommitResponsePartition::default()
                .with_partition_index(asked.partition_index)
                .with_error_code(expected_code(&head, error))
        });
        TxnOffsetCommitResponseTopic::default()
            .with_partitions(partitions.collect())
            .with_name(topic.name)
    });
    TxnOffsetCommitResponse::default().with_topics(topics.collect())
}

/// Converts one topic's offsets to the form that OffsetCommit uses.
fn plain_form(topic: &TxnOffsetCommitRequestTopic) -> OffsetCommitRequestTopic {
    let partitions = topic.partitions.iter().map(|partition| {
        OffsetCommitRequestPartition::default()
            .with_partition_index(partition.partition_index)
            .with_committed_offset(partition.committed_offset)
            .with_committed_leader_epoch(partition.committed_leader_epoch)
            .with_committed_metadata(partition.committed_metadata.clone())
    });
    OffsetCommitRequestTopic::default()
        .with_name(topic.name.clone())
        .with_partitions(partitions.collect())
}

async fn commit(
    context: &RequestContext,
    session: &mut Session,
    request: &TxnOffsetCommitRequest,
    streams: Vec<OffsetsOf>,
) -> Result<Vec<i16>, i16> {
    let instance = request.group_instance_id.as_ref();
    let broker_request = &TransactionOffsets {
        id: check_id(request.transactional_id.as_str())?,
        producer: request.producer_id.0.cast_unsigned(),
        epoch: request.producer_epoch,
        number: None,
        tag: 0,
        group: request.group_id.as_str().into(),
        generation: request.generation_id.into(),
        member: request.member_id.as_str().into(),
        instance: instance.map(|instance| instance.as_str().into()),
        streams: List::build(streams).map_err(|_| INVALID_REQUEST)?,
    };
    // The tag is a random number that tells the coordinator which offset commits belong together. Pick a new tag after
    // an attempt whose outcome is unknown. That attempt may still arrive during the next transaction, and must not pass
    // for one of that transaction's commits.
    let attempt = || {
        let tag = session.tag.take().or_else(|| getrandom::u64().ok());
        async move {
            let tag = tag.ok_or(COORDINATOR_LOAD_IN_PROGRESS)?;
            match send(
                context,
                TransactionOffsets {
                    tag,
                    ..broker_request.clone()
                },
            )
            .await
            {
                Err(COORDINATOR_LOAD_IN_PROGRESS) => Err(COORDINATOR_LOAD_IN_PROGRESS),
                committed => Ok((tag, committed)),
            }
        }
    };
    let (tag, committed) = with_retries(attempt).await?;
    session.tag = Some(tag);
    let mut errors = committed?;
    if errors.contains(&INVALID_PRODUCER_EPOCH) {
        let holder = Holder::of(context, broker_request.id.as_str()).await;
        for error in errors
            .iter_mut()
            .filter(|it| **it == INVALID_PRODUCER_EPOCH)
        {
            *error = holder.refusal(request.producer_id.0, request.producer_epoch);
        }
    }
    Ok(errors)
}

async fn send(context: &RequestContext, request: TransactionOffsets) -> Result<Vec<i16>, i16> {
    let broker = context
        .routes()
        .coordinator(context.login.tenant(), request.group.as_str());
    let reply = call_at(context, broker, request).await?;
    let errors: Vec<i16> = reply.errors.iter().map(of_reply).collect();
    match of_reply(reply.error) {
        NONE if errors.contains(&COORDINATOR_LOAD_IN_PROGRESS) => Err(COORDINATOR_LOAD_IN_PROGRESS),
        NONE => Ok(errors),
        error => Err(error),
    }
}

fn expected_code(head: &Head, error: i16) -> i16 {
    match error {
        // A Java producer treats these codes as fatal. `ILLEGAL_GENERATION` only makes it abort the transaction.
        STALE_MEMBER_EPOCH | FENCED_MEMBER_EPOCH | GROUP_ID_NOT_FOUND => ILLEGAL_GENERATION,
        _ => for_version(head, error),
    }
}
