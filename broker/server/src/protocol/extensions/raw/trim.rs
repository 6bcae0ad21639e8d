//! Answers requests to delete records below an offset.

use std::sync::Arc;

use felix_model::Offset;
use felix_wire::error::{Code, Failure};
use felix_wire::extension::raw::{RawDeleteRecords, RawError, RawRecordsDeleted};
use felix_wire::extension::requests::Reply;
use felix_wire::publish::Names;

use super::shards::{answer, failure};
use crate::operations::client::Client;
use crate::operations::trim::Trim;
use crate::protocol::extensions::calls::Caller;
use crate::protocol::stream::StreamState;

pub(super) async fn delete_records(
    state: &StreamState,
    names: &Names,
    ask: RawDeleteRecords,
    caller: Caller,
) {
    let (client, names) = (Arc::clone(&state.client), names.clone());
    let is_to_the_end = ask.before.is_none();
    let deleting = Box::pin(async move {
        let start = delete(&client, &names, &ask).await;
        let deleted = start.map(|start| RawRecordsDeleted { start: start.0 });
        answer(caller, deleted.map(Reply::RawDeleteRecords));
    });
    // If the deletion reaches the end of the log, wait for it to finish. Otherwise it could also
    // delete records that later calls append. Other deletions run in the background.
    if is_to_the_end {
        deleting.await;
    } else {
        state.conn.tasks.spawn(deleting);
    }
}

async fn delete(client: &Client, names: &Names, ask: &RawDeleteRecords) -> Result<Offset, Failure> {
    let id = client.stream_id(names.tenant(), names.namespace(), names.stream())?;
    let trim = Trim::admit(&client.shared, &client.principal, &id, ask.shard).await;
    let trim = trim.map_err(|refused| match (refused.code(), refused.reason()) {
        (_, Some("not_durable" | "compacted")) => {
            refused.with_reason(RawError::PolicyViolation.word())
        }
        (Some(Code::InvalidRequest), _) => super::shards::no_such_shard(ask.shard),
        _ => refused,
    })?;
    let marks = trim.marks();
    let before = ask.before.map_or(marks.committed, Offset);
    if before > marks.committed {
        let message = format!(
            "cannot delete past the end of the shard, which is offset {}",
            marks.committed
        );
        return Err(failure(
            Code::InvalidRequest,
            RawError::OffsetOutOfRange,
            message,
        ));
    }
    trim.delete(before).await
}
