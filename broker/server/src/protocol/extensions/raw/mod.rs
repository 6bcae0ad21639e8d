//! Serves the `raw` extension, which appends and fetches record batches in their log format, and looks up offsets.
//!
//! Appends keep the order in which they were read. Other calls are answered when they are ready: a waiting fetch runs
//! on its own task, and log reads run on a blocking thread.

mod catalogue;

use std::sync::Arc;

use felix_wire::extension::raw::RawFetch;
use felix_wire::extension::requests::Reply;
use felix_wire::publish::Names;

use super::calls::StreamCaller;
use super::families::Turn;
use crate::operations::caller::Caller as _;
use crate::operations::families::{LogCall, LookupCall, RawCall};
use crate::operations::kafka::calls::{look_up, producer_id};
use crate::operations::kafka::view::View;
use crate::operations::kafka::{append, fetch};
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

async fn log_call(state: &StreamState, names: &Names, call: LogCall, caller: StreamCaller) {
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
            let given = producer_id(client, names, &request);
            caller.reply(given.map(Reply::RawProducerId));
        }
    }
}

async fn fetch(
    state: &StreamState,
    names: &Names,
    request: &RawFetch,
    view: View,
    caller: StreamCaller,
) {
    let fetch = match fetch::prepare(&state.client, names.tenant(), request, view).await {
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
