//! Lists a stream's open transactions, which block readers that see only committed records.

use axum::Json;
use axum::extract::Path;
use felix_client::raw::OpenTransaction;
use serde_json::{Value, json};

use super::caller::Caller;
use super::limits::ITEMS;
use super::refusal::Refusal;

/// Lists the oldest open transactions. The reply's `more` field says whether there are others.
pub(super) async fn list(
    caller: Caller,
    Path((namespace, stream)): Path<(String, String)>,
) -> Result<Json<Value>, Refusal> {
    let client = caller.client(&namespace).await?;
    let width = client.stream_shards(&stream).await?;
    let raw = client.raw().stream(&namespace, &stream)?;
    let mut open = raw.open_transactions(width.shards).await?;
    open.sort_by_key(|transaction| transaction.started_ms);
    let items: Vec<Value> = open.iter().take(ITEMS as usize).map(item).collect();
    Ok(Json(
        json!({ "more": open.len() > items.len(), "items": items }),
    ))
}

fn item(transaction: &OpenTransaction) -> Value {
    json!({
        "id": transaction.id,
        "producer": transaction.producer.to_string(),
        "shard": transaction.shard,
        "offset": transaction.offset,
        "held": transaction.held,
        "started_ms": transaction.started_ms,
        "hanging": transaction.is_hanging,
    })
}
