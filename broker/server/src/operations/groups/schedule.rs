//! Checks the id, the record and the owner of a schedule.

use std::sync::Arc;

use bytes::Bytes;
use felix_auth::{Action, Principal};
use felix_engine::groups::{GroupRequest, ScheduleId};
use felix_model::forms::schedule_record;
use felix_model::{BatchBuilder, BatchOptions};
use felix_wire::error::{Code, Failure};
use felix_wire::extension::requests::{Header, List, Text};

use crate::clock::now;
use crate::logs::stream::{StreamHandle, StreamSpec};
use crate::operations::permissions::may;
use crate::operations::publish::records::{Content, measure};

pub(crate) fn schedule_id(id: &Text) -> Result<ScheduleId, Failure> {
    ScheduleId::new(id.as_str().as_bytes()).map_err(|error| {
        let message = format!("invalid schedule id: {error}");
        Failure::new(Code::InvalidRequest, message).with_reason("bad_name")
    })
}

pub(super) fn id_text(id: &ScheduleId) -> Text {
    String::from_utf8_lossy(id.as_bytes()).into_owned().into()
}

/// Limits a request to the principal's own schedules, unless the principal may manage the stream's groups.
pub(super) fn limit_to_own(
    principal: &Principal,
    handle: &StreamHandle,
    request: GroupRequest,
) -> GroupRequest {
    if request.changed_schedule().is_none()
        || may(principal, Action::GroupManage, &handle.spec().id)
    {
        return request;
    }
    GroupRequest::AsOwner {
        principal: Arc::clone(&principal.subject),
        request: Box::new(request),
    }
}

pub(crate) fn scheduled_batch(
    spec: &StreamSpec,
    owner: Option<&str>,
    key: Option<&[u8]>,
    headers: &List<Header>,
    value: &[u8],
) -> Result<Bytes, Failure> {
    let invalid =
        |error: &dyn std::fmt::Display| Failure::new(Code::InvalidRequest, error.to_string());
    let headers: Vec<Header> = headers.iter().collect();
    let pairs: Vec<(&[u8], Option<&[u8]>)> = headers
        .iter()
        .map(|header| (header.key.as_ref(), header.value.as_deref()))
        .collect();
    let mut builder = BatchBuilder::new(BatchOptions::default());
    let time = i64::try_from(now().0).unwrap_or(i64::MAX);
    builder
        .push(time, key, Some(value), &pairs)
        .map_err(|error| invalid(&error))?;
    let batch = builder.finish().map_err(|error| invalid(&error))?.freeze();
    measure(&Content::Records(batch.clone()), spec)?;
    let Some(owner) = owner else {
        return Ok(batch);
    };
    let mut builder = BatchBuilder::new(BatchOptions {
        internal: true,
        ..BatchOptions::default()
    });
    schedule_record(
        &mut builder,
        time,
        owner.as_bytes(),
        (key, Some(value)),
        &pairs,
    )
    .map_err(|error| invalid(&error))?;
    Ok(builder.finish().map_err(|error| invalid(&error))?.freeze())
}
