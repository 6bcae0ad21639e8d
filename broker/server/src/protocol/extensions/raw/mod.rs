//! Serves the `raw` extension, which appends and fetches record batches in their log format, and looks up offsets.
//!
//! Appends keep the order in which they were read. Other calls are answered when they are ready: a waiting fetch runs
//! on its own task, and log reads run on a blocking thread.

mod append;
mod catalogue;

use std::sync::Arc;

use felix_wire::error::Failure;
use felix_wire::extension::raw::{RawFetch, RawProducerGiven, RawProducerId};
use felix_wire::extension::requests::Reply;
use felix_wire::publish::Names;

use super::calls::Caller;
use super::families::{LogCall, LookupCall, RawCall, Turn};
use crate::operations::client::Client;
use crate::operations::history::calls;
use crate::operations::kafka::view::View;
use crate::operations::kafka::{describe, fetch, lookup, trim};
use crate::protocol::stream::StreamState;

/// Carries out, in order, the calls on one stream that were read together.
pub(crate) async fn turn(state: &StreamState, Turn { names, requests }: Turn<RawCall>) {
    let client = &state.client;
    for (call, caller) in requests {
        match call {
            RawCall::Log(call) => log_call(state, &names, call, caller).await,
            RawCall::Catalogue(call) => catalogue::start(state, names.clone(), call, caller),
            RawCall::Lookup(call) => {
                // A deletion up to the end of the log must finish first. Otherwise it could also delete records that
                // later calls append.
                let is_awaited =
                    matches!(&call, LookupCall::RawDeleteRecords(it) if it.before.is_none());
                let client = Arc::clone(client);
                let names = names.clone();
                let answering = Box::pin(async move {
                    caller.reply(look_up(&client, &names, call).await);
                });
                match is_awaited {
                    true => answering.await,
                    false => drop(state.connection.tasks.spawn(answering)),
                }
            }
        }
    }
}

async fn log_call(state: &StreamState, names: &Names, call: LogCall, caller: Caller) {
    let client = &state.client;
    match call {
        LogCall::RawAppend(request) => append::append(client, names, request, None, caller).await,
        LogCall::TransactionAppend(request) => {
            Box::pin(append::in_transaction(client, names, request, caller)).await;
        }
        LogCall::RawFetch(request) => fetch(state, names, &request, View::Filtered, caller).await,
        LogCall::KafkaFetch(request) => {
            let view = View::of_kafka(request.committed);
            let request = RawFetch {
                max_bytes: request.max_bytes,
                min_bytes: request.min_bytes,
                max_wait_ms: request.max_wait_ms,
                committed: request.committed,
                streams: request.streams,
            };
            fetch(state, names, &request, view, caller).await;
        }
        LogCall::RawProducerId(request) => {
            let given = client.check_tenant(names.tenant());
            let given = given.and_then(|()| producer_id(&request));
            caller.reply(given.map(Reply::RawProducerId));
        }
    }
}

async fn fetch(state: &StreamState, names: &Names, request: &RawFetch, view: View, caller: Caller) {
    if let Err(failure) = state.client.check_tenant(names.tenant()) {
        return caller.fail(failure);
    }
    let fetch = match fetch::prepare(&state.client, request, view).await {
        Ok(fetch) => fetch,
        Err(failure) => return caller.fail(failure),
    };
    if let Some(fetched) = fetch.at_once() {
        return caller.answer_fetch(fetched);
    }
    let gone = state.gone.clone();
    state.connection.tasks.spawn(async move {
        let waiting = fetch.wait(|| caller.unsent());
        if let Some(fetched) = gone.run_until_cancelled(waiting).await {
            caller.answer_fetch(fetched);
        }
    });
}

async fn look_up(client: &Arc<Client>, names: &Names, call: LookupCall) -> Result<Reply, Failure> {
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
            Reply::HistoryVerify(calls::verify(client, names, &request).await?)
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
fn producer_id(request: &RawProducerId) -> Result<RawProducerGiven, Failure> {
    const EPOCH_MAX: u16 = i16::MAX.cast_unsigned() - 1;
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
