//! Shows a pipeline's lag from its group's offsets, and what blocks it from its running instances.

use felix_client::ListOptions;
use reqwest::{Method, RequestBuilder, StatusCode};
use serde::Serialize;

use super::{Exit, access, say};
use crate::config::Plan;
use crate::connect::Connector;
use crate::engine::status::Status;
use crate::record::Partition;

#[derive(Serialize)]
pub(super) struct Report {
    partitions: Vec<Row>,
    instances: Vec<Status>,
}

#[derive(Serialize)]
struct Row {
    topic: String,
    partition: u32,
    committed: Option<u64>,
    end: u64,
    lag: Option<u64>,
}

impl Report {
    pub(super) async fn gather(plan: &Plan) -> Result<Self, Exit> {
        let connector = Connector::new(plan).await?;
        let source = connector.source()?;
        let partitions = source.partitions().await?;
        let (committed, ends) = (
            source.committed(&partitions).await?,
            source.ends(&partitions).await?,
        );
        let rows =
            partitions
                .iter()
                .zip(committed)
                .zip(ends)
                .map(|((partition, committed), end)| {
                    let committed = committed.map(|position| position.offset);
                    let lag = committed.map(|committed| end.saturating_sub(committed));
                    Row {
                        topic: partition.topic.to_string(),
                        partition: partition.index,
                        committed,
                        end,
                        lag,
                    }
                });
        let mut instances: Vec<Status> = Vec::new();
        if let Some(request) = request(plan, Method::GET, "status")?
            && let Ok(answer) = request.send().await
        {
            instances.extend(
                answer
                    .json::<Status>()
                    .await
                    .ok()
                    .filter(|status| status.pipeline == plan.name),
            );
        }
        if let Some(cache) = connector.status_cache() {
            let options = ListOptions {
                prefix: format!("{}/", plan.name),
                values: true,
                ..ListOptions::default()
            };
            for entry in cache
                .list(options)
                .await
                .into_iter()
                .flat_map(|page| page.entries)
            {
                let status = serde_json::from_slice::<Status>(&entry.entry.value).ok();
                let status = status.filter(|status| {
                    instances
                        .iter()
                        .all(|known| known.instance != status.instance)
                });
                instances.extend(status);
            }
        }
        Ok(Self {
            partitions: rows.collect(),
            instances,
        })
    }

    pub(super) fn print(&self) {
        let number = |number: Option<u64>| {
            number.map_or_else(|| "-".to_owned(), |number| number.to_string())
        };
        let width = self
            .partitions
            .iter()
            .map(|row| row.topic.len() + 5)
            .fold(9, usize::max);
        say(&format!(
            "{:width$} {:>12} {:>12} {:>12}",
            "PARTITION", "COMMITTED", "END", "LAG"
        ));
        for Row {
            topic,
            partition,
            committed,
            end,
            lag,
        } in &self.partitions
        {
            say(&format!(
                "{:width$} {:>12} {end:>12} {:>12}",
                format!("{topic}/{partition}"),
                number(*committed),
                number(*lag)
            ));
        }
        if self.instances.is_empty() {
            say(
                "No instance reports its status. A running one does so if the file has `admin`, or uses Felix and the cache `pipelines` exists.",
            );
        }
        for instance in &self.instances {
            say(&format!(
                "instance {} has {} partitions",
                instance.instance,
                instance.partitions.len()
            ));
            for part in &instance.partitions {
                let partition = Partition::new(&part.topic, part.partition);
                for blocked in &part.blocked {
                    let at = blocked.offset.map_or_else(
                        || partition.to_string(),
                        |offset| partition.record_id(offset),
                    );
                    say(&format!(
                        "  blocked at {at}: {}: {} ({})",
                        blocked.destination, blocked.reason, blocked.code
                    ));
                }
            }
        }
    }
}

pub(super) async fn skip(plan: &Plan, id: &str) -> Result<(), Exit> {
    let request = request(plan, Method::POST, "skip")?;
    let request = request.ok_or_else(|| {
        Exit(
            2,
            "the instance needs an `admin` address; give it in the file or with --admin".to_owned(),
        )
    })?;
    match request
        .json(id)
        .send()
        .await
        .map_err(|error| Exit(1, format!("the instance does not answer: {error}")))?
        .status()
    {
        StatusCode::NO_CONTENT => Ok(()),
        StatusCode::NOT_FOUND => Err(Exit(
            1,
            format!("{id} does not block this instance; see `pipeline status`"),
        )),
        StatusCode::UNAUTHORIZED | StatusCode::FORBIDDEN => Err(Exit(
            1,
            "the instance refused; it and this command need the same `admin.skip_token_file`"
                .to_owned(),
        )),
        other => Err(Exit(1, format!("the instance answered {other}"))),
    }
}

fn request(plan: &Plan, method: Method, path: &str) -> Result<Option<RequestBuilder>, Exit> {
    let Some(settings) = &plan.admin else {
        return Ok(None);
    };
    let client = crate::webhook::http_client()
        .build()
        .map_err(|error| Exit(1, error.to_string()))?;
    let token = access::token_for(plan, &method)?;
    let request = client.request(method, format!("http://{}/{path}", settings.listen));
    Ok(Some(
        token.into_iter().fold(request, RequestBuilder::bearer_auth),
    ))
}
