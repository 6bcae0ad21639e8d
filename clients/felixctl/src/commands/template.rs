//! `namespace template ls | show | set | open | rm`.

use serde_json::{Value, json};

use super::replication::default_copies;
use super::{App, Collection, template_file};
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
    let api = &templates.api;
    let routes = &templates.routes;
    match command {
        TemplateCommand::Ls => {
            let items = templates.list().await?.into_iter().map(named);
            Ok(app
                .output
                .report(&Report::list("felixctl.template.ls/1", FIELDS, items))?)
        }
        TemplateCommand::Show { template } => {
            let mut held = templates.get(&template).await?;
            // The remaining fields are the body that `set --file` takes.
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
                Some(file) => template_file::read(file, copies)?,
                None => template_file::complete(from_flags(&set), copies)
                    .map_err(|error| Failure::usage(error.to_string()))?,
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

/// Replaces a template's streams and caches with their names.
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

/// The streams and caches of a room, one per row.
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
