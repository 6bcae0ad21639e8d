//! Serves the calls that create, list and delete streams and caches.

use felix_client::{
    CacheDescription, CacheSettings, Client, StreamDescription, StreamSettings, SyncMode,
};

use crate::args::{Args, FromValue};
use crate::failure::{Failure, Outcome};
use crate::value::{Value, fields};

pub(crate) async fn call(client: Client, name: &str, mut args: Args) -> Outcome {
    Ok(match name {
        "list_streams" => Value::list(client.list_streams().await?.into_iter().map(stream)),
        "list_caches" => Value::list(client.list_caches().await?.into_iter().map(cache)),
        "delete_stream" => client.delete_stream(&args.text("name")?).await?.into(),
        "delete_cache" => client.delete_cache(&args.text("name")?).await?.into(),
        "create_stream" => {
            let name = args.text("name")?;
            let settings = stream_settings(&mut args)?;
            client.create_stream(&name, &settings).await?.into()
        }
        "create_cache" => {
            let name = args.text("name")?;
            let settings = cache_settings(&mut args)?;
            client.create_cache(&name, &settings).await?.into()
        }
        _ => return Err(Failure::unknown_call(name)),
    })
}

pub(crate) fn stream_settings(args: &mut Args) -> Outcome<StreamSettings> {
    let mut it = args.apply(StreamSettings::default(), "shards", StreamSettings::shards)?;
    it = args.apply(it, "replication", StreamSettings::replication)?;
    it = args.apply(it, "durable", StreamSettings::durable)?;
    it = args.apply(it, "sync", StreamSettings::sync)?;
    it = args.apply(it, "max_record_bytes", StreamSettings::max_record_bytes)?;
    it = args.apply(it, "retention", StreamSettings::retention)?;
    it = args.apply(it, "retention_bytes", StreamSettings::retention_bytes)?;
    it = args.apply(it, "compact", StreamSettings::compact)?;
    args.apply(it, "spread_keyless", StreamSettings::spread_keyless)
}

fn cache_settings(args: &mut Args) -> Outcome<CacheSettings> {
    let mut it = args.apply(CacheSettings::default(), "shards", CacheSettings::shards)?;
    it = args.apply(it, "replication", CacheSettings::replication)?;
    it = args.apply(it, "durable", CacheSettings::durable)?;
    it = args.apply(it, "sync", CacheSettings::sync)?;
    it = args.apply(it, "max_record_bytes", CacheSettings::max_record_bytes)?;
    args.apply(it, "memory_bytes", CacheSettings::memory_bytes)
}

impl FromValue for SyncMode {
    fn from_value(value: Value, name: &str) -> Outcome<Self> {
        let word = String::from_value(value, name)?;
        Self::from_name(&word).ok_or_else(|| {
            Failure::wrong_value(format!(
                "{name} is {word:?}, but must be \"on_commit\", \"periodic\" or \"none\""
            ))
        })
    }
}

fn stream(it: StreamDescription) -> Value {
    fields! {
        name: it.name,
        shards: it.shards,
        replication: it.replication,
        durable: it.durable,
        sync: it.sync.name(),
        max_record_bytes: it.max_record_bytes,
        retention: it.retention.map(|age| Value::int(age.as_secs())),
        retention_bytes: it.retention_bytes.map(Value::int),
        compact: it.compact,
        spread_keyless: it.spread_keyless,
        queue: it.queue.map(|queue| fields! {
            group: queue.group,
            keep_ms: Value::int(u64::try_from(queue.keep.as_millis()).unwrap_or(u64::MAX)),
            removes_finished: queue.removes_finished,
        }),
    }
}

fn cache(it: CacheDescription) -> Value {
    fields! {
        name: it.name,
        shards: it.shards,
        replication: it.replication,
        durable: it.durable,
        sync: it.sync.name(),
        max_record_bytes: it.max_record_bytes,
        memory_bytes: Value::int(it.memory_bytes),
    }
}
