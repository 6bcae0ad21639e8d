//! ListTransactions: lists the transactional ids on the coordinators that this listener represents (see `routes.rs`).
//! Clients ask every listener and merge the results.

use std::collections::HashSet;
use std::sync::Arc;

use felix_client::raw::transactions::{TransactionList, TransactionListing};
use felix_model::ShardIndex;
use felix_model::routing::TRANSACTION_SHARDS;
use kafka_protocol::messages::list_transactions_response::TransactionState;
use kafka_protocol::messages::{
    ListTransactionsRequest, ListTransactionsResponse, ProducerId, TransactionalId,
};

use super::call;
use super::describe::state_name;
use crate::api::once::once;
use crate::api::{Head, RequestContext, text};
use crate::listener::now;

/// Kafka's states for a transaction that is open, or whose commit or abort markers are still being written.
const UNFINISHED: [&str; 4] = [
    "Ongoing",
    "PrepareCommit",
    "PrepareAbort",
    "PrepareEpochFence",
];
const FINISHED: [&str; 4] = ["Empty", "CompleteCommit", "CompleteAbort", "Dead"];

/// The filters of a request. An empty set selects everything.
struct Filter<'a> {
    states: HashSet<&'a str>,
    producers: HashSet<i64>,
    started_before_ms: i64,
}

pub(in crate::api) async fn answer(
    context: Arc<RequestContext>,
    _head: Head,
    request: ListTransactionsRequest,
) -> ListTransactionsResponse {
    let states = once(request.state_filters, Clone::clone);
    let filter = Filter {
        states: states.iter().map(|state| state.as_str()).collect(),
        producers: request.producer_id_filters.iter().map(|id| id.0).collect(),
        started_before_ms: match request.duration_filter {
            ..0 => i64::MAX,
            duration => now().0.cast_signed().saturating_sub(duration),
        },
    };
    let listed = list(&context, &filter).await;
    let unknown = states.into_iter().filter(|state| {
        !UNFINISHED.contains(&state.as_str()) && !FINISHED.contains(&state.as_str())
    });
    let response = ListTransactionsResponse::default();
    match listed {
        Ok(listed) => response
            .with_unknown_state_filters(unknown.collect())
            .with_transaction_states(listed),
        Err(error) => response.with_error_code(error),
    }
}

async fn list(context: &RequestContext, filter: &Filter<'_>) -> Result<Vec<TransactionState>, i16> {
    let mut listed = Vec::new();
    let unfinished =
        !filter.states.is_empty() && !FINISHED.iter().any(|state| filter.states.contains(state));
    let routes = context.routes();
    for shard in (0..TRANSACTION_SHARDS).map(ShardIndex) {
        let mut more = routes.listener(routes.transaction_coordinator(shard)) == *routes.own;
        let mut request = TransactionList {
            shard: shard.0,
            after: None,
            unfinished,
        };
        while more {
            let page = call(context, shard, request.clone()).await?;
            more = page.more && !page.transactions.is_empty();
            for listing in page.transactions.iter() {
                listed.extend(filter.selects(&listing).then(|| state(&listing)));
                request.after = Some(listing.id);
            }
        }
    }
    Ok(listed)
}

impl Filter<'_> {
    fn selects(&self, listing: &TransactionListing) -> bool {
        let producer = listing.producer.cast_signed();
        (self.states.is_empty() || self.states.contains(state_name(listing)))
            && (self.producers.is_empty() || self.producers.contains(&producer))
            && listing.started_ms < self.started_before_ms
    }
}

fn state(listing: &TransactionListing) -> TransactionState {
    TransactionState::default()
        .with_transactional_id(TransactionalId(text(listing.id.as_str())))
        .with_producer_id(ProducerId(listing.producer.cast_signed()))
        .with_transaction_state(text(state_name(listing)))
}
