//! Answers `trim_before`, and passes a trim's headers to readers that ask for a trimmed offset.

use felix_model::{Offset, ShardIndex, StreamId};
use felix_wire::error::Failure;
use felix_wire::message::{
    CursorReason, Message, PublishRefused, SubscribeCursorError, TrimBefore, TrimOk,
};
use felix_wire::negotiate::Features;

use crate::errors::NotPublished;
use crate::operations::trim::{Trim, headers};
use crate::protocol::stream::StreamState;

pub(super) async fn trim_before(state: &StreamState, ask: TrimBefore) -> Result<Message, Failure> {
    let id = state
        .client
        .stream_id(&ask.tenant_id, &ask.namespace, &ask.stream)?;
    let trim = Trim::admit(&state.client, &id, ask.shard).await?;
    let before = Offset(ask.before);
    let expected = Offset(ask.expected_offset);
    let request_id = ask.request_id;
    match trim.delete_if(before, expected, ask.headers).await {
        Ok((record, start)) => Ok(Message::from(TrimOk {
            request_id,
            offset: record.map(|offset| offset.0),
            oldest: start.0,
        })),
        Err(NotPublished::Refused(reason, message)) => Ok(Message::from(PublishRefused {
            request_id,
            reason,
            message,
        })),
        Err(NotPublished::Failed(failure)) => Err(failure),
    }
}

/// Adds the headers of the trim that deleted the requested offset, if the client supports them.
pub(super) async fn explain(
    state: &StreamState,
    id: &StreamId,
    shard: u32,
    error: &mut SubscribeCursorError,
) {
    if error.reason == CursorReason::TooOld && state.peer.has(Features::HEAD_TRIM) {
        error.trim_headers = headers(
            &state.conn.shared,
            id,
            ShardIndex(shard),
            Offset(error.available),
        )
        .await;
    }
}
