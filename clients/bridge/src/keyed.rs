//! Serves the calls on caches, counters, commits and schedules.

use bytes::Bytes;
use felix_client::{
    Client, Commit, Condition, Delayed, Entry, ListOptions, Recurrence, ScheduledRecord, Waiting,
};

use crate::args::Args;
use crate::failure::{Failure, Outcome};
use crate::value::{Value, fields, row};

pub(crate) async fn cache(client: Client, name: &str, mut args: Args) -> Outcome {
    let cache = client.cache(&args.text("cache")?)?;
    if name == "list" {
        let page = cache.list(list_options(&mut args)?).await?;
        let entries = page.entries.into_iter().map(|it| entry(it.key, it.entry));
        return Ok(row![Value::list(entries), page.next]);
    }
    let key = args.text("key")?;
    Ok(match name {
        "get" => cache.get(&key).await?.map(|it| it.value).into(),
        "entry" => cache.get(&key).await?.map(|it| entry(key, it)).into(),
        "put" => match (args.bytes("value")?, args.optional("ttl")?) {
            (value, Some(ttl)) => cache.put_with_ttl(&key, value, ttl).await?.into(),
            (value, None) => cache.put(&key, value).await?.into(),
        },
        "put_if" => {
            let version = args.optional("version")?;
            let condition = version.map_or(Condition::Absent, Condition::Version);
            let value = args.bytes("value")?;
            let ttl = args.optional("ttl")?;
            cache.put_if(&key, value, condition, ttl).await?.into()
        }
        "delete" => cache.delete(&key).await?.map(|it| it.value).into(),
        "delete_if" => cache
            .delete_if(&key, args.required("version")?)
            .await?
            .into(),
        _ => return Err(Failure::unknown_call(name)),
    })
}

fn list_options(args: &mut Args) -> Outcome<ListOptions> {
    Ok(ListOptions {
        prefix: args.or_default("prefix")?,
        after: args.optional("after")?,
        limit: args.or_default("limit")?,
        values: true,
    })
}

fn entry(key: String, entry: Entry) -> Value {
    let expiry = entry.expires_at_ms.map(Value::int);
    fields! { key: key, value: entry.value, version: entry.version, expires_at_ms: expiry }
}

pub(crate) async fn counter(client: Client, name: &str, mut args: Args) -> Outcome {
    let counter = client.counter(&args.text("cache")?)?;
    if name == "list" {
        let page = counter.list(list_options(&mut args)?).await?;
        let counters = page.counters.into_iter().map(|(key, sum)| row![key, sum]);
        return Ok(row![Value::list(counters), page.next]);
    }
    let key = args.text("key")?;
    Ok(match name {
        "get" => counter.get(&key).await?.into(),
        "add" => match (args.required("delta")?, args.optional::<Bytes>("once")?) {
            (delta, Some(once)) => counter.add_once(&key, delta, once).await?.value.into(),
            (delta, None) => counter.add(&key, delta).await?.into(),
        },
        "add_timed" => {
            let delta = args.required("delta")?;
            let ttl = args.required("ttl")?;
            let added = match args.optional::<Bytes>("once")? {
                Some(once) => counter.add_once_with_ttl(&key, delta, once, ttl).await?,
                None => counter.add_with_ttl(&key, delta, ttl).await?,
            };
            let left_ms = added.expires_in.unwrap_or_default().as_millis();
            let left_ms = Value::int(u64::try_from(left_ms).unwrap_or(u64::MAX));
            fields! { value: added.value, expires_in_ms: left_ms }
        }
        "delete" => counter.delete(&key).await?.into(),
        _ => return Err(Failure::unknown_call(name)),
    })
}

pub(crate) async fn entity(client: Client, name: &str, mut args: Args) -> Outcome {
    let stream = args.text("stream")?;
    let entity = args.bytes("entity")?;
    match name {
        "commit" => {
            let mut commit = client.commit(&stream, entity, args.bytes("payload")?);
            for (key, value) in args.or_default::<Vec<(String, Option<Bytes>)>>("state")? {
                commit = match value {
                    Some(value) => commit.put(&key, value),
                    None => commit.delete(&key),
                };
            }
            for (key, version) in args.or_default::<Vec<(String, Option<u64>)>>("if_versions")? {
                commit = commit.if_version(&key, version);
            }
            commit = args.apply(commit, "at_offset", Commit::at_offset)?;
            commit = args.apply(commit, "once", |it, key: Bytes| it.once(key))?;
            Ok(commit.await?.offset.into())
        }
        "state" => {
            let state = client.state(&stream, entity)?;
            let read = state.read(&args.text("key")?).await?;
            let (value, version) = read.entry.map(|it| (it.value, it.version)).unzip();
            Ok(fields! { value: value, version: version, as_of: read.as_of })
        }
        _ => Err(Failure::unknown_call(name)),
    }
}

pub(crate) async fn schedule(client: Client, name: &str, mut args: Args) -> Outcome {
    let schedule = client.schedule(&args.text("stream")?)?;
    let added = match name {
        "add" => {
            let due = args.required("at")?;
            let record = args.record()?;
            match args.optional::<String>("id")? {
                Some(id) => schedule.add_named(&id, due, record).await?,
                None => schedule.add(due, record).await?,
            }
        }
        "add_many" => {
            let jobs = args.required::<Vec<Args>>("jobs")?.into_iter().map(delayed);
            let jobs = jobs.collect::<Outcome<Vec<_>>>()?;
            let added = schedule.add_many(jobs).await?;
            return Ok(Value::list(added.into_iter().map(scheduled)));
        }
        "page" => {
            let after: Option<String> = args.optional("after")?;
            let page = schedule
                .page(after.as_deref(), args.required("limit")?)
                .await?;
            let records = Value::list(page.records.into_iter().map(waiting));
            return Ok(row![records, page.next]);
        }
        "add_recurring" => {
            let id = args.text("id")?;
            let recurrence = recurrence(&mut args)?;
            schedule
                .add_recurring(&id, &recurrence, args.record()?)
                .await?
        }
        "cancel" => return Ok(schedule.cancel(&args.text("id")?).await?.into()),
        "list" => {
            let all = schedule.list(args.required("limit")?).await?;
            return Ok(Value::list(all.into_iter().map(waiting)));
        }
        _ => return Err(Failure::unknown_call(name)),
    };
    Ok(scheduled(added))
}

pub(crate) fn delayed(mut args: Args) -> Outcome<Delayed> {
    let delayed = Delayed::new(args.required("at")?, args.record()?);
    args.apply(delayed, "id", |it, id: String| it.id(id))
}

fn scheduled(added: ScheduledRecord) -> Value {
    fields! { id: added.id, shard: added.shard, due_ms: Value::int(added.due_ms) }
}

fn recurrence(args: &mut Args) -> Outcome<Recurrence> {
    let mut recurrence = Recurrence::new(args.text("cron")?);
    if let Some(zone) = args.optional("time_zone")? {
        recurrence.time_zone = zone;
    }
    if let Some(missed) = args.optional::<String>("missed")? {
        let missed = missed.parse::<felix_client::MissedRuns>();
        recurrence.missed = missed.map_err(|why| Failure::wrong_value(why.to_string()))?;
    }
    Ok(recurrence)
}

fn waiting(record: Waiting) -> Value {
    let (cron, zone) = record.recurrence.map(|it| (it.cron, it.time_zone)).unzip();
    fields! {
        id: record.id,
        shard: record.shard,
        due_ms: Value::int(record.due_ms),
        key: record.key,
        payload: record.value.unwrap_or_default(),
        cron: cron,
        time_zone: zone,
    }
}
