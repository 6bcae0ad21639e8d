//! Checks the id and the record of a schedule.

use bytes::Bytes;
use felix_engine::groups::ScheduleId;
use felix_model::{BatchBuilder, BatchOptions};
use felix_wire::error::{Code, Failure};
use felix_wire::extension::requests::{Header, List, Text};

use crate::clock::now;
use crate::logs::stream::StreamSpec;
use crate::operations::publish::records::{Content, measure};

pub(crate) fn schedule_id(id: &Text) -> Result<ScheduleId, Failure> {
    ScheduleId::new(id.as_str().as_bytes()).map_err(|error| {
        let message = format!("invalid schedule id: {error}");
        Failure::new(Code::InvalidRequest, message).with_reason("bad_name")
    })
}

pub(crate) fn scheduled_batch(
    spec: &StreamSpec,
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
    Ok(batch)
}
