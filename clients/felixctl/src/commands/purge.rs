//! `stream purge`: deletes a stream's records and keeps its settings, groups and offsets.

use felix_client::ReadFailed;
use felix_client::raw::RawDeleteRecords;

use super::App;
use super::connect::connect;
use super::sub::reading::existing;
use crate::confirm::{self, Confirmation};
use crate::exit::Failure;

pub(super) async fn run(app: &App, stream: &str, asking: Confirmation) -> Result<(), Failure> {
    let settings = app.settings()?;
    let client = connect(app, &settings).await?;
    let width = || async {
        Ok(client
            .stream_shards(stream)
            .await
            .map_err(ReadFailed::from)?)
    };
    let width = existing(app, &settings, stream, width).await?;
    confirm::destroy(&format!("every record of stream {stream}"), stream, asking)?;
    let raw = client
        .raw()
        .stream(settings.namespace(), stream)
        .map_err(ReadFailed::from)?;
    for shard in 0..width.shards {
        if let Err(error) = raw
            .delete_records(RawDeleteRecords {
                shard,
                before: None,
            })
            .await
        {
            let mut failure = Failure::from(ReadFailed::from(error));
            failure.message = format!("purged {shard} of {} shards: {failure}", width.shards);
            return Err(failure);
        }
    }
    // The purge has succeeded, so a token that may not list transactions only misses the warning.
    for open in raw
        .open_transactions(width.shards)
        .await
        .unwrap_or_default()
    {
        let id = open
            .id
            .unwrap_or_else(|| format!("of producer {}", open.producer));
        app.output.warn(&format!(
            "the open transaction {id} keeps the space of shard {} from offset {} on; it is freed when that ends, or after `felixctl transaction abort`",
            open.shard, open.offset
        ));
    }
    client.close().await;
    Ok(app.output.say(&format!("purged stream {stream}"))?)
}
