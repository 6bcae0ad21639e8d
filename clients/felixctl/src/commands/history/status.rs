//! Shows the history of each broker, or of each shard of a stream.

use felix_client::raw::Text;
use serde_json::Value;

use super::{
    History, check_brokers, describe_left_out, is_behind, overview, problem, show_time_left,
};
use crate::commands::partial::Partial;
use crate::exit::{Exit, Failure};
use crate::output::{row, show_bytes};

impl History<'_> {
    pub(super) async fn show_brokers(&self) -> Result<(), Failure> {
        row! {
            struct Row<'a> {
                broker: &'a str,
                shards: u64,
                local_bytes: u64 => format(show_bytes),
                remote_bytes: u64 => format(show_bytes),
                waiting_bytes: u64 => format(show_bytes),
                disk_full_in_seconds: Option<u64> => format(show_seconds_left),
                problem: Option<String>,
                store: &'a str => wide(),
                keys: &'a [String] => wide(),
                deleted_streams: u64 => wide(),
            }
        }
        let api = self.api().await?;
        let overview = overview(&api).await?;
        let Some(store) = overview.store else {
            return Err(
                Failure::new(Exit::NotFound, "no store is named for history")
                    .with_hint("`felixctl history set URL` names one"),
            );
        };
        let keys = Vec::from_iter(store.keys);
        self.app.output.say(&match keys.as_slice() {
            [] => format!("{}, not encrypted", store.url),
            keys => format!("{}, encrypted with {}", store.url, keys.join(", ")),
        })?;
        let brokers = check_brokers(self.client, false).await?;
        if let Some(left_out) = describe_left_out(&api).await? {
            self.app.output.warn(&left_out);
        }
        let rows = brokers.iter().map(|broker| {
            let of_shard = broker.troubled.iter().find_map(|shard| {
                let problem = problem(&shard)?;
                Some(format!("{}/{}: {problem}", shard.stream, shard.shard))
            });
            let problem = broker.fault.as_ref().map(Text::to_string).or(of_shard);
            // While uploads keep up, they free the disk before it fills.
            let can_fill = problem.is_some() || is_behind(broker);
            Row {
                broker: broker.broker.as_str(),
                shards: broker.shards,
                local_bytes: broker.local_bytes,
                remote_bytes: broker.remote_bytes,
                waiting_bytes: broker.waiting_bytes,
                disk_full_in_seconds: broker.seconds_left.filter(|_| can_fill),
                problem,
                store: &store.url,
                keys: &keys,
                deleted_streams: overview.deleted_streams,
            }
        });
        Ok(self.app.output.list("felixctl.history.status/1", rows)?)
    }

    pub(super) async fn show_shards(&self, stream: &str) -> Result<(), Failure> {
        row! {
            struct Row {
                shard: u32,
                start: u64,
                local_start: u64,
                uploaded_end: u64,
                end: u64,
                local_bytes: u64 => format(show_bytes),
                remote_bytes: u64 => format(show_bytes),
                waiting_bytes: u64 => format(show_bytes),
                problem: Option<String>,
                damaged: Vec<String> => wide(),
                deletion_paused: bool => wide(),
            }
        }
        let count = self.shard_count(stream).await?;
        let raw = &self
            .client
            .raw()
            .stream(self.settings.namespace(), stream)?;
        let ask = |shard| async move { Ok(vec![raw.history(shard).await?]) };
        let found = Partial::of_stream(stream, count, ask).await?;
        let rows = found.rows.iter().map(|shard| Row {
            shard: shard.shard,
            start: shard.start,
            local_start: shard.local_start,
            uploaded_end: shard.uploaded_end,
            end: shard.end,
            local_bytes: shard.local_bytes,
            remote_bytes: shard.remote_bytes,
            waiting_bytes: shard.waiting_bytes,
            problem: problem(shard),
            damaged: Vec::from_iter(shard.damaged.iter().map(|object| object.to_string())),
            deletion_paused: shard.paused != 0,
        });
        self.app
            .output
            .list("felixctl.history.status.stream/1", rows)?;
        found.check(self.app.output)
    }
}

fn show_seconds_left(seconds: &Value) -> String {
    seconds.as_u64().map_or_else(|| "-".into(), show_time_left)
}
