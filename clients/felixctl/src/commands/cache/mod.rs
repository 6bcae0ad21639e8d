//! `cache ls | info | create | set | rm`: manages caches in the control plane. `keys.rs` handles their keys.

pub(super) mod keys;

use felix_meta::CacheRecord;
use serde_json::json;

use super::stream::put;
use super::{App, Collection, launch, restore_one};
use crate::cli::CacheCommand;
use crate::confirm;
use crate::exit::Failure;
use crate::output::{Field, Report};

const FIELDS: &[Field] = &[
    Field::plain("cache"),
    Field::plain("tenant_id").wide(),
    Field::plain("namespace").wide(),
    Field::plain("shards"),
    Field::plain("replication_factor"),
    Field::plain("consistency").wide(),
    Field::plain("durable"),
    Field::plain("sync").wide(),
    Field::plain("memory_bytes"),
    Field::plain("max_record_bytes").wide(),
    Field::plain("display_name").wide(),
];

pub(super) async fn run(app: &App, command: CacheCommand) -> Result<(), Failure> {
    match command {
        CacheCommand::Get { cache, key } => keys::get(app, &cache, &key).await,
        CacheCommand::Put(args) => keys::put(app, &args).await,
        CacheCommand::LsKeys(args) => keys::keys(app, &args).await,
        CacheCommand::Watch(args) => keys::watch(app, &args).await,
        CacheCommand::Restore { cache, source } => {
            let mut program = restore_one::program(app, "cache", &cache, source)?;
            Err(launch::replace_process(&mut program))
        }
        CacheCommand::Rm {
            cache,
            key: Some(key),
            if_version,
            ..
        } => keys::remove(app, &cache, &key, if_version).await,
        command @ (CacheCommand::Ls
        | CacheCommand::Info { .. }
        | CacheCommand::Create(_)
        | CacheCommand::Set { .. }
        | CacheCommand::Rm { key: None, .. }) => catalogue(app, command).await,
    }
}

async fn catalogue(app: &App, command: CacheCommand) -> Result<(), Failure> {
    let caches = Collection::open(app, &app.settings()?, "cache").await?;
    let api = &caches.api;
    match command {
        CacheCommand::Ls => {
            let all = caches.caches().await?;
            Ok(app
                .output
                .report(&Report::list("felixctl.cache.ls/1", FIELDS, all))?)
        }
        CacheCommand::Info { cache } => {
            let found: CacheRecord = caches.find(&cache).await?;
            Ok(app
                .output
                .report(&Report::one("felixctl.cache.info/1", FIELDS, &found))?)
        }
        CacheCommand::Create(create) => {
            let mut body = json!({
                "cache": create.cache,
                "display_name": create.display_name.as_deref().unwrap_or(&create.cache),
                "shards": create.shards,
                "durable": create.durable,
            });
            if let Some(body) = body.as_object_mut() {
                // Omit options that were not given, so that the server's defaults apply.
                put(body, "sync", create.sync);
                put(body, "memory_bytes", create.memory_size);
                put(body, "max_record_bytes", create.max_record_size);
            }
            create
                .replication
                .complete(&caches, &create.cache, create.durable, &mut body)
                .await?;
            let (created, cache) = api.fetch_made(caches.routes.create_cache(&body)).await?;
            app.output
                .say(&format!("cache {} {}", create.cache, created.outcome()))?;
            if app.output.is_brief() {
                return Ok(());
            }
            Ok(app
                .output
                .report(&Report::one("felixctl.cache.info/1", FIELDS, &cache))?)
        }
        CacheCommand::Set {
            cache,
            replication,
            consistency,
            sync,
        } => {
            let mut body = json!({ "replication_factor": replication, "consistency": consistency });
            if let Some(body) = body.as_object_mut() {
                put(body, "sync", sync);
            }
            let cache = api.fetch(caches.routes.update_cache(&cache, &body)).await?;
            Ok(app
                .output
                .report(&Report::one("felixctl.cache.info/1", FIELDS, &cache))?)
        }
        CacheCommand::Rm { cache, yes, .. } => {
            caches.find::<CacheRecord>(&cache).await?;
            let what = format!("cache {cache} and every entry in it");
            confirm::destroy(&what, &cache, yes.into())?;
            caches.delete(&cache).await?;
            Ok(app.output.say(&format!("cache {cache} is removed"))?)
        }
        CacheCommand::Get { .. }
        | CacheCommand::Put(_)
        | CacheCommand::LsKeys(_)
        | CacheCommand::Restore { .. }
        | CacheCommand::Watch(_) => Ok(()),
    }
}
