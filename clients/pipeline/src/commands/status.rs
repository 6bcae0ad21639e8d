//! Shows a pipeline's lag from its group's offsets, and asks the running instances what blocks them.

use std::collections::BTreeMap;

use felix_client::ListOptions;
use reqwest::{Method, RequestBuilder, StatusCode};
use serde::Serialize;

use super::{Exit, access, print_line};
use crate::config::Plan;
use crate::connect::Connector;
use crate::engine::jumps::{Warning, removed};
use crate::engine::status::Status;
use crate::failure::Outcome;
use crate::limits::REQUEST_TIMEOUT;
use crate::record::Partition;
use crate::source::Source;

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
    end: Option<u64>,
    lag: Option<u64>,
    /// The number of records that the source removed before the group committed them.
    lost: u64,
    /// Why the partition's end offset is unknown.
    #[serde(skip_serializing_if = "Option::is_none")]
    down: Option<String>,
}

impl Report {
    pub(super) async fn gather(plan: &Plan) -> Result<Self, Exit> {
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
        // If an instance reports that the source is down, asking the source would only time out.
        if instances
            .iter()
            .any(|instance| instance.source_down.is_some())
        {
            return Ok(Self {
                partitions: Vec::new(),
                instances,
            });
        }
        let connector = Connector::new(plan).await?;
        let partitions = rows(connector.source()?.as_ref()).await?;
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
            partitions,
            instances,
        })
    }

    /// Fails if the source is down, or if a partition's end offset is unknown.
    pub(super) fn outcome(&self) -> Result<(), Exit> {
        match self
            .instances
            .iter()
            .find_map(|instance| instance.source_down.as_ref())
        {
            Some(down) if self.partitions.is_empty() => Err(Exit(
                1,
                format!("the source is down: {} ({})", down.reason, down.code),
            )),
            Some(_) | None if self.partitions.iter().any(|row| row.down.is_some()) => {
                Err(Exit(1, "some partitions of the source are down".to_owned()))
            }
            Some(_) | None => Ok(()),
        }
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
        print_line(&format!(
            "{:width$} {:>12} {:>12} {:>12}",
            "PARTITION", "COMMITTED", "END", "LAG"
        ));
        for Row {
            topic,
            partition,
            committed,
            end,
            lag,
            lost,
            down,
        } in &self.partitions
        {
            print_line(&format!(
                "{:width$} {:>12} {:>12} {:>12}",
                format!("{topic}/{partition}"),
                number(*committed),
                number(*end),
                number(*lag)
            ));
            if let Some(down) = down {
                print_line(&format!("  down: {down}"));
            }
            if let Some(committed) = committed.filter(|_| *lost > 0) {
                print_line(&format!("  {}", removed(committed, committed + lost)));
            }
        }
        if self.instances.is_empty() {
            print_line(
                "No instance reports its status. To get reports, add `admin` to the file or, if the pipeline uses Felix, create the cache `pipelines`.",
            );
        }
        for instance in &self.instances {
            print_line(&format!(
                "instance {} has {} partitions",
                instance.instance,
                instance.partitions.len()
            ));
            if let Some(down) = &instance.source_down {
                print_line(&format!(
                    "  the source has been down for {}s: {} ({})",
                    down.seconds(),
                    down.reason,
                    down.code
                ));
            }
            for Warning {
                topic,
                partition,
                code,
                reason,
                ..
            } in &instance.warnings
            {
                print_line(&format!(
                    "  warning at {topic}/{partition}: {reason} ({code})"
                ));
            }
            for part in &instance.partitions {
                let partition = Partition::new(&part.topic, part.partition);
                for blocked in &part.blocked {
                    let at = blocked.offset.map_or_else(
                        || partition.to_string(),
                        |offset| partition.record_id(offset),
                    );
                    print_line(&format!(
                        "  blocked at {at}: {}: {} ({})",
                        blocked.destination, blocked.reason, blocked.code
                    ));
                }
            }
        }
    }
}

async fn rows(source: &dyn Source) -> Outcome<Vec<Row>> {
    let partitions = source.partitions().await?;
    let answers = source.each_end(&partitions, REQUEST_TIMEOUT).await;
    let up = partitions
        .iter()
        .zip(&answers)
        .filter(|(_, end)| end.is_ok());
    let up: Vec<Partition> = up.map(|(partition, _)| partition.clone()).collect();
    if let Some(Err(failure)) = answers.first().filter(|_| up.is_empty()) {
        return Err(failure.clone());
    }
    // Read the start offsets before the committed offsets. In the other order, a running instance could commit and
    // retention could advance between the two reads. The stale committed offset would then be below the start offset,
    // which looks like data loss.
    let starts = source.starts(&up).await?;
    let committed = source.committed(&partitions).await?;
    let bounds = starts.into_iter().zip(source.ends(&up).await?);
    let bounds: BTreeMap<_, _> = up.iter().zip(bounds).collect();
    let rows = partitions.iter().zip(committed).zip(answers);
    let rows = rows.map(|((partition, committed), answer)| {
        let committed = committed.map(|position| position.offset);
        let (start, end) = bounds.get(partition).copied().unzip();
        Row {
            topic: partition.topic.to_string(),
            partition: partition.index,
            committed,
            end,
            lag: end
                .zip(committed)
                .map(|(end, committed)| end.saturating_sub(committed)),
            lost: start
                .zip(committed)
                .map_or(0, |(start, committed)| start.saturating_sub(committed)),
            down: answer.err().map(|failure| failure.to_string()),
        }
    });
    Ok(rows.collect())
}

pub(super) async fn skip(plan: &Plan, id: &str) -> Result<(), Exit> {
    let request = request(plan, Method::POST, "skip")?;
    let request = request.ok_or_else(|| {
        Exit(
            2,
            "the instance needs an `admin` address with a port other than 0; give it in the file or with --admin".to_owned(),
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
            "the instance refused the request; the instance and this command must use the same `admin.skip_token_file`"
                .to_owned(),
        )),
        other => Err(Exit(1, format!("the instance answered {other}"))),
    }
}

fn request(plan: &Plan, method: Method, path: &str) -> Result<Option<RequestBuilder>, Exit> {
    // With port 0 the instance chose a port, which the file does not show.
    let Some(settings) = plan.admin.as_ref().filter(|admin| admin.listen.port() != 0) else {
        return Ok(None);
    };
    let client = crate::http::client()
        .build()
        .map_err(|error| Exit(1, error.to_string()))?;
    let token = access::token_for(plan, &method)?;
    let request = client.request(method, format!("http://{}/{path}", settings.listen));
    Ok(Some(
        token.into_iter().fold(request, RequestBuilder::bearer_auth),
    ))
}
