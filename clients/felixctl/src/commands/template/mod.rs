//! `namespace template ls | show | set | open | rm`.

mod file;

use felix_meta::http::{ItemStatus, ResourcesAnswer};
use felix_meta::{TemplateRecord, TemplateSpec};
use serde::Serialize;
use serde_json::{Value, json};

use super::replication::default_copies;
use super::{App, Collection};
use crate::api::Created;
use crate::cli::{TemplateCommand, TemplateSet};
use crate::confirm;
use crate::exit::Failure;
use crate::output::row;

pub(super) async fn run(app: &App, command: TemplateCommand) -> Result<(), Failure> {
    let templates = Collection::open(app, &app.settings()?, "template").await?;
    let api = &templates.api;
    let routes = &templates.routes;
    match command {
        TemplateCommand::Ls => {
            let items = templates.templates().await?.into_iter().map(Row::of);
            Ok(app.output.list("felixctl.template.ls/1", items)?)
        }
        TemplateCommand::Show { template } => {
            let held: TemplateRecord = templates.get(&template).await?;
            // Print the body that `set --file` takes.
            let spec = TemplateSpec {
                prefix: held.prefix,
                streams: held.streams,
                caches: held.caches,
                rooms_max: Some(held.rooms_max),
            };
            let text = serde_json::to_string_pretty(&json!(spec))
                .map_err(|error| Failure::failed(error.to_string()))?;
            Ok(app.output.text(&format!("{text}\n"))?)
        }
        TemplateCommand::Set(set) => {
            let copies = default_copies(&templates).await?;
            let body = match &set.file {
                Some(file) => file::read(file, copies)?,
                None => file::complete(from_flags(&set), copies)
                    .map_err(|error| Failure::usage(error.to_string()))?,
            };
            api.call(routes.set_template(&set.template, &body)).await?;
            Ok(app
                .output
                .say(&format!("template {} is set", set.template))?)
        }
        TemplateCommand::Open { template, scope } => {
            let (created, answer) = api.fetch_made(routes.open_room(&template, &scope)).await?;
            let state = match created {
                Created::New => "is open",
                Created::Unchanged => "was already open",
            };
            app.output.say(&format!("room {scope} {state}"))?;
            Ok(app
                .output
                .list("felixctl.template.open/1", parts(&answer))?)
        }
        TemplateCommand::Rm { template, yes } => {
            templates.get::<TemplateRecord>(&template).await?;
            let what = format!("template {template}; its rooms stay");
            confirm::destroy(&what, &template, yes.into())?;
            templates.delete(&template).await?;
            Ok(app.output.say(&format!("template {template} is removed"))?)
        }
    }
}

row! {
    /// A template, with only the names of its streams and caches.
    struct Row {
        template: String,
        prefix: String,
        streams: String,
        caches: String,
        rooms_max: u32,
    }
}

impl Row {
    fn of(record: TemplateRecord) -> Self {
        let streams: Vec<_> = record.streams.iter().map(|it| it.stream.as_str()).collect();
        let caches: Vec<_> = record.caches.iter().map(|it| it.cache.as_str()).collect();
        Self {
            template: record.template,
            prefix: record.prefix,
            streams: streams.join(", "),
            caches: caches.join(", "),
            rooms_max: record.rooms_max,
        }
    }
}

row! {
    /// A stream or cache of a room.
    struct PartRow<'a> {
        kind: PartKind,
        name: &'a str,
        status: ItemStatus,
    }
}

#[derive(Serialize)]
#[serde(rename_all = "snake_case")]
enum PartKind {
    Stream,
    Cache,
}

fn parts(answer: &ResourcesAnswer) -> impl Iterator<Item = PartRow<'_>> {
    let streams = answer.streams.iter().map(|stream| PartRow {
        kind: PartKind::Stream,
        name: stream.stream.stream.as_str(),
        status: stream.status,
    });
    let caches = answer.caches.iter().map(|cache| PartRow {
        kind: PartKind::Cache,
        name: cache.cache.cache.as_str(),
        status: cache.status,
    });
    streams.chain(caches)
}

/// The template that the flags describe, in the form of a template file.
fn from_flags(set: &TemplateSet) -> Value {
    let parts = |kind: &str, durable: &[String], in_memory: &[String]| -> Vec<Value> {
        let durable = durable.iter().map(|name| (name, true));
        let all = durable.chain(in_memory.iter().map(|name| (name, false)));
        all.map(|(name, durable)| json!({ kind: name, "durable": durable }))
            .collect()
    };
    json!({
        "prefix": set.prefix.as_deref().unwrap_or_default(),
        "streams": parts("stream", &set.streams, &set.memory_streams),
        "caches": parts("cache", &set.caches, &set.memory_caches),
        "rooms_max": set.rooms_max,
    })
}
