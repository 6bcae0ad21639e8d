//! InitProducerId with a transactional id, AddOffsetsToTxn and EndTxn. Each is one call to the id's coordinator.

use std::sync::Arc;

use felix_client::raw::List;
use felix_client::raw::transactions::{TransactionAdd, TransactionEnd, TransactionInit};
use kafka_protocol::messages::{
    AddOffsetsToTxnRequest, AddOffsetsToTxnResponse, EndTxnRequest, EndTxnResponse,
    InitProducerIdRequest,
};

use super::check_id;
use super::codes::for_version;
use crate::api::producer_id::ProducerGrant;
use crate::api::{Head, RequestContext};
use crate::wire::codes::NONE;

/// Acquires a transactional id, and returns its producer id, its new epoch and the throttle time.
pub(in crate::api) async fn init(
    context: &RequestContext,
    head: &Head,
    id: &str,
    request: &InitProducerIdRequest,
) -> Result<ProducerGrant, i16> {
    let mut session = context.transactions.lock().await;
    let id = check_id(id)?;
    // Some clients send 0 when they have no producer id. Brokers never assign the id 0.
    let producer = Some(request.producer_id.0).filter(|id| !matches!(id, -1 | 0));
    let broker_request = TransactionInit {
        id: id.clone(),
        timeout_ms: request.transaction_timeout_ms.try_into().unwrap_or(0),
        producer: producer.map(i64::cast_unsigned),
        epoch: producer.map_or(0, |_| request.producer_epoch),
    };
    match session.call(context, id, broker_request).await {
        Ok(answer) => Ok(ProducerGrant {
            id: answer.producer.cast_signed(),
            epoch: answer.epoch,
            throttle_ms: session.throttle_ms(),
        }),
        Err(error) => Err(for_version(head, error)),
    }
}

pub(in crate::api) async fn add_offsets(
    context: Arc<RequestContext>,
    head: Head,
    request: AddOffsetsToTxnRequest,
) -> AddOffsetsToTxnResponse {
    let added = async {
        let mut session = context.transactions.lock().await;
        let id = check_id(request.transactional_id.as_str())?;
        let broker_request = TransactionAdd {
            id: id.clone(),
            producer: request.producer_id.0.cast_unsigned(),
            epoch: request.producer_epoch,
            checks_stamp: true,
            stamp: session.stamp(&id),
            streams: List::default(),
            group: Some(request.group_id.as_str().into()),
        };
        session.call(&context, id, broker_request).await
    };
    let error = added.await.err().unwrap_or(NONE);
    AddOffsetsToTxnResponse::default().with_error_code(for_version(&head, error))
}

pub(in crate::api) async fn end(
    context: Arc<RequestContext>,
    head: Head,
    request: EndTxnRequest,
) -> EndTxnResponse {
    let mut session = context.transactions.lock().await;
    let ended = async {
        let id = check_id(request.transactional_id.as_str())?;
        let broker_request = TransactionEnd {
            id: id.clone(),
            producer: request.producer_id.0.cast_unsigned(),
            epoch: request.producer_epoch,
            commit: request.committed,
            stamp: session.stamp(&id),
            caches: List::default(),
            claims: List::default(),
        };
        session.call(&context, id, broker_request).await
    };
    let error = ended.await.err().unwrap_or(NONE);
    // Do not throttle after an error. The transaction may still be open, and a pause would keep its readers waiting.
    let throttle_ms = if error == NONE {
        session.throttle_ms()
    } else {
        0
    };
    EndTxnResponse::default()
        .with_throttle_time_ms(throttle_ms)
        .with_error_code(for_version(&head, error))
}
