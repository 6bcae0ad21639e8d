//! Answers requests to delete records below an offset.

use std::sync::Arc;

use felix_model::Offset;
use felix_wire::error::{Code, Failure};
use felix_wire::extension::raw::{RawDeleteRecords, RawError, RawRecordsDeleted};
use felix_wire::publish::Names;

use super::shards::failure;
use crate::operations::client::Client;
use crate::operations::trim::Trim;

pub(crate) async fn delete_records(
    client: &Arc<Client>,
    names: &Names,
    request: &RawDeleteRecords,
) -> Result<RawRecordsDeleted, Failure> {
    let id = client.stream_id(names.tenant(), names.namespace(), names.stream())?;
    let trim = Trim::admit(client, &id, request.shard).await;
    let trim = trim.map_err(|refused| match (refused.code(), refused.reason()) {
        (_, Some("not_durable" | "compacted")) => {
            refused.with_reason(RawError::PolicyViolation.word())
        }
        (Some(Code::InvalidRequest), _) => super::shards::no_such_shard(request.shard),
        _ => refused,
    })?;
    let marks = trim.marks();
    let before = request.before.map_or(marks.committed, Offset);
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
    let start = trim.delete(before).await?.0;
    Ok(RawRecordsDeleted { start })
}
