//! Answers the calls that look something up, and hands out producer ids.

use std::sync::Arc;

use felix_wire::error::Failure;
use felix_wire::extension::raw::{RawProducerGiven, RawProducerId};
use felix_wire::extension::requests::Reply;
use felix_wire::publish::Names;

use super::view::View;
use super::{describe, lookup, trim};
use crate::operations::client::Client;
use crate::operations::families::LookupCall;
use crate::operations::history::calls;

pub(crate) async fn look_up(
    client: &Arc<Client>,
    names: &Names,
    call: LookupCall,
) -> Result<Reply, Failure> {
    client.check_tenant(names.tenant())?;
    Ok(match call {
        LookupCall::RawDescribe(request) => {
            Reply::RawDescribe(describe::describe(client, &request).await?)
        }
        LookupCall::RawOffsets(request) => {
            Reply::RawOffsets(lookup::offsets(client, names, &request.asks, View::Filtered).await?)
        }
        LookupCall::KafkaListOffsets(request) => {
            let view = View::of_kafka(request.committed);
            Reply::KafkaListOffsets(lookup::offsets(client, names, &request.asks, view).await?)
        }
        LookupCall::RawEpochEnd(request) => {
            Reply::RawEpochEnd(lookup::epoch_end(client, names, &request).await?)
        }
        LookupCall::RawDeleteRecords(request) => {
            Reply::RawDeleteRecords(trim::delete_records(client, names, &request).await?)
        }
        LookupCall::HistoryDescribe(request) => {
            Reply::HistoryDescribe(calls::describe_shard(client, names, &request).await?)
        }
        LookupCall::HistoryVerify(request) => {
            Reply::HistoryVerify(calls::verify(client, names, request).await?)
        }
        LookupCall::HistorySkip(request) => {
            Reply::HistorySkip(calls::skip(client, names, &request).await?)
        }
        LookupCall::HistoryResume(request) => {
            Reply::HistoryResume(calls::resume(client, names, &request).await?)
        }
        LookupCall::HistoryCheck(request) => {
            Reply::HistoryCheck(calls::check(client, &request).await?)
        }
        LookupCall::HistoryClaim(request) => {
            Reply::HistoryClaim(calls::claim(client, &request).await?)
        }
        LookupCall::HistoryFaults(request) => {
            Reply::HistoryFaults(calls::faults(client, names, &request).await?)
        }
        LookupCall::HistoryDiagnose(_) => Reply::HistoryDiagnose(calls::diagnose(client).await?),
    })
}

/// Returns a new producer id of 63 random bits, or the next epoch of an existing id. Ids are not secret; see
/// docs/security.md.
pub(crate) fn producer_id(
    client: &Client,
    names: &Names,
    request: &RawProducerId,
) -> Result<RawProducerGiven, Failure> {
    const EPOCH_MAX: u16 = i16::MAX.cast_unsigned() - 1;
    client.check_tenant(names.tenant())?;
    match request.id {
        Some(id) if request.epoch < EPOCH_MAX && i64::try_from(id).is_ok() => {
            Ok(RawProducerGiven {
                id,
                epoch: request.epoch + 1,
            })
        }
        Some(_) | None => Ok(RawProducerGiven {
            id: crate::operations::publish::records::producer_id()?,
            epoch: 0,
        }),
    }
}
