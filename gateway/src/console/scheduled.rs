//! Lists the records that are scheduled on a stream.

use axum::Json;
use axum::extract::Path;
use felix_client::Waiting;
use serde_json::{Value, json};

use super::caller::Caller;
use super::limits::{ITEMS, KEY_BYTES, PREVIEW_BYTES};
use super::refusal::Refusal;
use super::shown::cut;

/// Lists the first scheduled records. The reply's `more` field says whether there are others.
pub(super) async fn list(
    caller: Caller,
    Path((namespace, stream)): Path<(String, String)>,
) -> Result<Json<Value>, Refusal> {
    let schedule = caller.client(&namespace).await?.schedule(&stream)?;
    let waiting = schedule.list(ITEMS as usize + 1).await?;
    let items: Vec<Value> = waiting.iter().take(ITEMS as usize).map(item).collect();
    Ok(Json(
        json!({ "more": waiting.len() > items.len(), "items": items }),
    ))
}

fn item(record: &Waiting) -> Value {
    let recurrence = record.recurrence.as_ref();
    json!({
        "id": record.id,
        "shard": record.shard,
        "due_ms": record.due_ms,
        "key": record.key.as_deref().map(|key| cut(key, KEY_BYTES)),
        "value": record.value.as_deref().map(|value| cut(value, PREVIEW_BYTES)),
        "cron": recurrence.map(|it| &it.cron),
        "time_zone": recurrence.map(|it| &it.time_zone),
    })
}
