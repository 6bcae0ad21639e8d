//! Answers requests to delete records below an offset.

use felix_model::Offset;
use felix_wire::error::{Code, Failure};
use felix_wire::extension::raw::{RawDeleteRecords, RawError, RawRecordsDeleted};
use felix_wire::extension::requests::Reply;
use felix_wire::publish::Names;

use super::{answer, failure, own_tenant};
use crate::operations::trim::Trim;
use crate::protocol::extensions::calls::Caller;
use crate::protocol::stream::StreamState;

pub(super) async fn delete_records(
    state: &mut StreamState,
    names: &Names,
    ask: &RawDeleteRecords,
    caller: Caller,
) {
    let outcome = delete(state, names, ask).await;
    answer(
        caller,
        outcome.map(|start| Reply::RawDeleteRecords(RawRecordsDeleted { start: start.0 })),
    );
}

async fn delete(
    state: &StreamState,
    names: &Names,
    ask: &RawDeleteRecords,
) -> Result<Offset, Failure> {
    own_tenant(state, names.tenant())?;
    let id = state.name(names.tenant(), names.namespace(), names.stream())?;
    let trim = Trim::admit(&state.conn.shared, &state.principal, &id, ask.shard).await;
    let trim = trim.map_err(|refused| match (refused.code(), refused.reason()) {
        (_, Some("not_durable" | "compacted")) => {
            refused.with_reason(RawError::PolicyViolation.word())
        }
        (Some(Code::InvalidRequest), _) => super::no_such_shard(ask.shard),
        _ => refused,
    })?;
    let marks = trim.marks();
    let before = ask.before.map_or(marks.committed, Offset);
    if before > marks.committed {
        let message = format!("the shard ends at {}", marks.committed);
        return Err(failure(
            Code::InvalidRequest,
            RawError::OffsetOutOfRange,
            message,
        ));
    }
    trim.delete(before).await
}
