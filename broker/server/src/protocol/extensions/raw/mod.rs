//! Serves the `raw` extension, which appends and fetches record batches in their log format, and looks up offsets.
//!
//! Appends keep the order in which they were read. Other calls are answered when they are ready: a waiting fetch runs
//! on its own task, and log reads run on a blocking thread.

mod append;
mod describe;
mod fetch;
mod history;
mod lookup;
pub(super) mod shards;
mod trim;
mod view;
mod watch;

use felix_wire::error::{Code, Failure};
use felix_wire::extension::raw::{RawFetch, RawProducerGiven, RawProducerId};
use felix_wire::extension::requests::{Ask, Reply};

use self::view::View;
use super::calls::Turn;
use crate::protocol::stream::StreamState;

/// Carries out, in order, the calls on one stream that were read together.
#[expect(
    clippy::wildcard_enum_match_arm,
    reason = "dispatch sends only this family's calls here"
)]
pub(crate) async fn turn(state: &StreamState, Turn { names, requests }: Turn) {
    for (ask, caller) in requests {
        match ask {
            Ask::RawAppend(ask) => append::append(&state.client, &names, (ask, None), caller).await,
            Ask::TransactionAppend(ask) => {
                Box::pin(append::in_transaction(&state.client, &names, ask, caller)).await;
            }
            Ask::RawFetch(ask) => fetch::fetch(state, &names, (ask, View::Filtered), caller).await,
            Ask::KafkaFetch(ask) => {
                let view = View::of_kafka(ask.committed);
                let ask = RawFetch {
                    max_bytes: ask.max_bytes,
                    min_bytes: ask.min_bytes,
                    max_wait_ms: ask.max_wait_ms,
                    committed: ask.committed,
                    streams: ask.streams,
                };
                fetch::fetch(state, &names, (ask, view), caller).await;
            }
            Ask::RawProducerId(ask) => {
                let given = state.client.check_tenant(names.tenant());
                let given = given.and_then(|()| producer_id(&ask));
                shards::answer(caller, given.map(Reply::RawProducerId));
            }
            Ask::RawDescribe(ask) => describe::describe(state, &names, &ask, caller).await,
            Ask::RawOffsets(ask) => {
                lookup::offsets(state, &names, (ask.asks, View::Filtered), caller).await
            }
            Ask::KafkaListOffsets(ask) => {
                let view = View::of_kafka(ask.committed);
                lookup::offsets(state, &names, (ask.asks, view), caller).await;
            }
            Ask::RawEpochEnd(ask) => lookup::epoch_end(state, &names, &ask, caller).await,
            Ask::RawDeleteRecords(ask) => trim::delete_records(state, &names, ask, caller).await,
            Ask::HistoryDescribe(_)
            | Ask::HistoryVerify(_)
            | Ask::HistorySkip(_)
            | Ask::HistoryResume(_)
            | Ask::HistoryCheck(_)
            | Ask::HistoryClaim(_) => history::call(state, &names, ask, caller),
            _ => caller.fail(Failure::new(
                Code::Internal,
                "the call does not belong to the `raw` extension",
            )),
        }
    }
}

/// Returns a new producer id of 63 random bits, or the next epoch of an existing id. Ids are not secret; see
/// docs/security.md.
fn producer_id(ask: &RawProducerId) -> Result<RawProducerGiven, Failure> {
    const EPOCH_MAX: u16 = i16::MAX.cast_unsigned() - 1;
    match ask.id {
        Some(id) if ask.epoch < EPOCH_MAX && i64::try_from(id).is_ok() => Ok(RawProducerGiven {
            id,
            epoch: ask.epoch + 1,
        }),
        Some(_) | None => Ok(RawProducerGiven {
            id: crate::operations::records::producer_id()?,
            epoch: 0,
        }),
    }
}
