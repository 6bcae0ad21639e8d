//! `namespace template ls | show | set | open | rm`.

use felix_meta::{CacheSpec, Consistency, StreamSpec, TemplateSpec};
use serde_json::{Value, json};

use super::replication::default_copies;
use super::{App, Collection};
use crate::api::Created;
use crate::cli::{TemplateCommand, TemplateSet};
use crate::confirm;
use crate::exit::Failure;
use crate::output::{Field, Report};

const FIELDS: &[Field] = &[
    Field::plain("template"),
    Field::plain("prefix"),
    Field::plain("streams"),
    Field::plain("caches"),
    Field::plain("rooms_max"),
];
const ROOM_FIELDS: &[Field] = &[
    Field::plain("kind"),
    Field::plain("name"),
    Field::plain("status"),
];

pub(super) async fn run(app: &App, command: TemplateCommand) -> Result<(), Failure> {
    let templates = Collection::open(app, &app.settings()?, "template").await?;
    let (api, routes) = (&templates.api, &templates.routes);
    match command {
        TemplateCommand::Ls => {
            let items = templates.list().await?.into_iter().map(named);
            Ok(app
                .output
                .report(&Report::list("felixctl.template.ls/1", FIELDS, items))?)
        }
        TemplateCommand::Show { template } => {
            let mut held = templates.get(&template).await?;
            // What is left is the body that sets it.
            if let Some(fields) = held.as_object_mut() {
                for name in ["tenant_id", "namespace", "template"] {
                    fields.remove(name);
                }
            }
            let text = serde_json::to_string_pretty(&held)
                .map_err(|error| Failure::failed(error.to_string()))?;
            Ok(app.output.text(&format!("{text}\n"))?)
        }
        TemplateCommand::Set(set) => {
            let copies = default_copies(&templates).await?;
            let body = match &set.file {
                Some(file) => super::template_file::read(file, copies)?,
                None => replicated(spec(&set)?, copies),
            };
            api.call(routes.set_template(&set.template, &body)).await?;
            Ok(app
                .output
                .say(&format!("template {} is set", set.template))?)
        }
        TemplateCommand::Open { template, scope } => {
            let (created, answer) = api.make(routes.open_room(&template, &scope)).await?;
            let state = match created {
                Created::New => "is open",
                Created::Unchanged => "was already open",
            };
            app.output.say(&format!("room {scope} {state}"))?;
            Ok(app.output.report(&Report::list(
                "felixctl.template.open/1",
                ROOM_FIELDS,
                parts(&answer),
            ))?)
        }
        TemplateCommand::Rm { template, yes } => {
            templates.get(&template).await?;
            let what = format!("template {template}; its rooms stay");
            confirm::destroy(&what, &template, yes.into())?;
            templates.delete(&template).await?;
            Ok(app.output.say(&format!("template {template} is removed"))?)
        }
    }
}

/// A template with the names alone of what it brings.
fn named(mut template: Value) -> Value {
    for (list, name) in [("streams", "stream"), ("caches", "cache")] {
        let items = template.get(list).and_then(Value::as_array);
        let names: Vec<&str> = items
            .into_iter()
            .flatten()
            .filter_map(|item| item.get(name).and_then(Value::as_str))
            .collect();
        let names = names.join(", ");
        if let Some(fields) = template.as_object_mut() {
            fields.insert(list.to_owned(), Value::String(names));
        }
    }
    template
}

/// The streams and caches of a room, one a row.
fn parts(answer: &Value) -> Vec<Value> {
    let mut rows = Vec::new();
    for (list, kind) in [("streams", "stream"), ("caches", "cache")] {
        let items = answer.get(list).and_then(Value::as_array);
        for item in items.into_iter().flatten() {
            let name = item.get(kind).and_then(|held| held.get(kind));
            rows.push(json!({ "kind": kind, "name": name, "status": item.get("status") }));
        }
    }
    rows
}

/// Gives the durable streams and caches of a template as many copies as `create` would.
fn replicated(mut template: TemplateSpec, copies: u32) -> TemplateSpec {
    if copies > 1 {
        for stream in template.streams.iter_mut().filter(|it| it.durable) {
            (stream.replication_factor, stream.consistency) = (copies, Consistency::Quorum);
        }
        for cache in (template.caches.iter_mut()).filter(|it| it.durable != Some(false)) {
            (cache.replication_factor, cache.consistency) = (copies, Consistency::Quorum);
        }
    }
    template
}

fn spec(set: &TemplateSet) -> Result<TemplateSpec, Failure> {
    let bad = |error: felix_model::BadName| Failure::usage(error.to_string());
    let stream = |name: &String, durable: bool| -> Result<StreamSpec, Failure> {
        let spec = StreamSpec::new(name.parse().map_err(bad)?);
        Ok(StreamSpec { durable, ..spec })
    };
    let cache = |name: &String, durable: bool| -> Result<CacheSpec, Failure> {
        let spec = CacheSpec::new(name.parse().map_err(bad)?);
        let durable = Some(durable);
        Ok(CacheSpec { durable, ..spec })
    };
    let durable = set.streams.iter().map(|name| stream(name, true));
    let memory = set.memory_streams.iter().map(|name| stream(name, false));
    let streams = durable.chain(memory).collect::<Result<_, _>>()?;
    let durable = set.caches.iter().map(|name| cache(name, true));
    let memory = set.memory_caches.iter().map(|name| cache(name, false));
    let caches = durable.chain(memory).collect::<Result<_, _>>()?;
    Ok(TemplateSpec {
        prefix: set.prefix.clone().unwrap_or_default(),
        streams,
        caches,
        rooms_max: set.rooms_max,
    })
}
