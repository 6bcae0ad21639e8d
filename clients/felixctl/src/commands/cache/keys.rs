//! `cache get | put | rm KEY | ls-keys | watch`.

use std::io::{self, Write as _};

use bytes::Bytes;
use felix_client::{
    Cache, Change, Client, Condition, Entry, Error, ListOptions, WatchFrom, WatchSignal,
};
use serde::Serialize;
use serde_json::Value;

use crate::cli::{CacheKeys, CachePut, CacheWatch, KeyRange, ValueSource};
use crate::commands::App;
use crate::commands::connect::{connect, failure, is_unknown_name};
use crate::commands::partial::{Partial, is_outage};
use crate::exit::{Exit, Failure};
use crate::output::{Columns as _, Listing, Report, Shape, escape, escape_line, json_text, row};
use crate::parse::show_time;
use crate::settings::Settings;
use crate::text::read_bytes;

/// The largest value that is read from a file or standard input. A larger value would not fit in any record.
const VALUE_BYTES_MAX: u64 = 16 * 1024 * 1024;

row! {
    struct EntryRow {
        key: String,
        value: Value,
        value_encoding: Value,
        version: Option<u64>,
        expires_at: Option<String>,
        expires_at_ms: Option<u64>,
    }
}

row! {
    struct ChangeRow<'a> {
        cache: &'a str,
        shard: u32,
        offset: u64,
        key: &'a str,
        value: Value,
        value_encoding: Value,
        expires_at_ms: Option<u64>,
        expires_at: Option<String>,
        retained: bool,
    }
}

/// The connection and the cache that a command uses.
pub(in crate::commands) struct Open {
    settings: Settings,
    pub(in crate::commands) client: Client,
    cache: Cache,
    name: String,
}

pub(in crate::commands) async fn open(app: &App, cache: &str) -> Result<Open, Failure> {
    let settings = app.settings()?;
    let client = connect(app, &settings).await?;
    let opened = client.cache(cache)?;
    Ok(Open {
        settings,
        client,
        cache: opened,
        name: cache.to_owned(),
    })
}

impl Open {
    /// Closes the connection. If the cache does not exist, adds similar names to the error.
    pub(in crate::commands) async fn done<T>(
        self,
        app: &App,
        result: Result<T, impl Into<Failure>>,
    ) -> Result<T, Failure> {
        self.client.close().await;
        match result.map_err(Into::into) {
            Err(failure) if is_unknown_name(&failure) => {
                let matches =
                    crate::commands::collection::matches(app, &self.settings, "cache", &self.name)
                        .await;
                Err(failure.suggesting("cache", &self.name, matches))
            }
            result => result,
        }
    }
}

pub(in crate::commands) async fn get(app: &App, cache: &str, key: &str) -> Result<(), Failure> {
    let open = open(app, cache).await?;
    let got = open.cache.get(key).await;
    let entry = open.done(app, got).await?.ok_or_else(|| absent(key))?;
    if app.output.is_json() {
        return Ok(app
            .output
            .one("felixctl.cache.entry/1", &entry_row(key, &entry))?);
    }
    print_value(app, &entry.value)
}

fn absent(key: &str) -> Failure {
    Failure::new(Exit::NotFound, format!("key {key:?} does not exist")).with_code("no_entry")
}

/// Writes the raw bytes to a file or a pipe. On a terminal, escapes control characters.
pub(in crate::commands) fn print_value(app: &App, value: &[u8]) -> Result<(), Failure> {
    if app.output.terminal {
        return Ok(app.output.text(&format!("{}\n", escape(value)))?);
    }
    let mut out = io::stdout().lock();
    match out.write_all(value).and_then(|()| out.flush()) {
        Err(error) if error.kind() == io::ErrorKind::BrokenPipe => Ok(()),
        written => Ok(written?),
    }
}

fn entry_row(key: &str, entry: &Entry) -> EntryRow {
    let (value, value_encoding) = json_text(Some(&entry.value));
    EntryRow {
        key: key.to_owned(),
        value,
        value_encoding,
        version: entry.version,
        expires_at: time(entry.expires_at_ms),
        expires_at_ms: entry.expires_at_ms,
    }
}

/// Formats Unix milliseconds for display.
fn time(ms: Option<u64>) -> Option<String> {
    i64::try_from(ms?).ok().map(show_time)
}

pub(in crate::commands) async fn put(app: &App, args: &CachePut) -> Result<(), Failure> {
    row! { struct Row<'a> { key: &'a str, version: Option<u64> } }
    let value = value_of(&args.source)?;
    let condition = match (args.if_absent, args.if_version) {
        (true, _) => Some(Condition::Absent),
        (false, version) => version.map(Condition::Version),
    };
    let open = open(app, &args.cache).await?;
    let key = args.key.as_str();
    let stored = match (condition, args.ttl) {
        (Some(condition), ttl) => open.cache.put_if(key, value, condition, ttl).await,
        (None, Some(ttl)) => open.cache.put_with_ttl(key, value, ttl).await,
        (None, None) => open.cache.put(key, value).await,
    };
    let version = open.done(app, stored).await?;
    if args.ttl.is_some_and(|ttl| ttl.is_zero()) {
        app.output
            .warn("--ttl 0 expires the key at once; leave out --ttl to keep it");
    }
    if app.output.is_json() {
        return Ok(app
            .output
            .one("felixctl.cache.put/1", &Row { key, version })?);
    }
    let key = escape_line(key.as_bytes());
    let version = version.map_or_else(String::new, |version| format!(" at version {version}"));
    Ok(app.output.say(&format!("{key} is set{version}"))?)
}

/// The value of an argument, a file, or all of standard input.
pub(in crate::commands) fn value_of(source: &ValueSource) -> Result<Bytes, Failure> {
    let (name, read) = match (&source.value, &source.file) {
        (Some(value), _) => return Ok(value.clone().into()),
        (None, Some(file)) => (
            file.display().to_string(),
            std::fs::File::open(file).and_then(|file| read_bytes(file, VALUE_BYTES_MAX)),
        ),
        (None, None) => (
            "standard input".into(),
            read_bytes(io::stdin().lock(), VALUE_BYTES_MAX),
        ),
    };
    read.map(Bytes::from)
        .map_err(|error| Failure::usage(format!("{name}: {error}")))
}

pub(in crate::commands) async fn remove(
    app: &App,
    cache: &str,
    key: &str,
    if_version: Option<u64>,
) -> Result<(), Failure> {
    let open = open(app, cache).await?;
    let removed = match if_version {
        Some(version) => open.cache.delete_if(key, version).await.map(|()| true),
        None => open
            .cache
            .delete(key)
            .await
            .map(|removed| removed.is_some()),
    };
    let removed = open.done(app, removed).await?;
    report_removal(app, "felixctl.cache.rm/1", key, removed)
}

pub(in crate::commands) fn report_removal(
    app: &App,
    schema: &'static str,
    key: &str,
    removed: bool,
) -> Result<(), Failure> {
    row! { struct Row<'a> { key: &'a str, removed: bool } }
    if app.output.is_json() {
        return Ok(app.output.one(schema, &Row { key, removed })?);
    }
    let key = escape_line(key.as_bytes());
    let said = if removed {
        format!("{key} is removed")
    } else {
        format!("{key} did not exist")
    };
    Ok(app.output.say(&said)?)
}

pub(in crate::commands) async fn keys(app: &App, args: &CacheKeys) -> Result<(), Failure> {
    let fields = match args.values {
        true => EntryRow::FIELDS.to_vec(),
        false => EntryRow::without(&["value", "value_encoding", "expires_at_ms"]),
    };
    let open = open(app, &args.range.cache).await?;
    let cache = &open.cache;
    let values = args.values;
    let listing = Listing::new(app.output, "felixctl.cache.keys/1", &fields);
    let listed = list(
        app,
        &open,
        listing,
        &args.range,
        |shard, options| async move {
            let page = cache
                .list_on(shard, ListOptions { values, ..options })
                .await?;
            let rows = page
                .entries
                .iter()
                .map(|listed| (listed.key.clone(), entry_row(&listed.key, &listed.entry)));
            Ok((rows.collect(), page.next))
        },
    )
    .await;
    open.done(app, listed).await
}

/// Rows with their keys, and the key after which the next page starts.
pub(in crate::commands) type KeyPage<T> = (Vec<(String, T)>, Option<String>);

/// Prints a range of keys. `page` fetches one page of a shard, or of all shards for `None`.
pub(in crate::commands) async fn list<T: Serialize, F>(
    app: &App,
    open: &Open,
    mut listing: Listing,
    range: &KeyRange,
    page: impl Fn(Option<u32>, ListOptions) -> F,
) -> Result<(), Failure>
where
    F: Future<Output = Result<KeyPage<T>, Error>>,
{
    let mut left = usize::try_from(range.limit).unwrap_or(usize::MAX);
    let mut after = range.after.clone();
    let mut partial = None;
    let more = loop {
        let options = ListOptions {
            prefix: range.prefix.clone(),
            after,
            // Fetch one key more than the limit, to find out whether the list is truncated.
            limit: u32::try_from(left.saturating_add(1)).unwrap_or(u32::MAX),
            values: false,
        };
        let fetched = page(None, options.clone()).await;
        let (rows, next) = match fetched.map_err(|error| failure(&error)) {
            Err(failed) if is_outage(&failed) => {
                let count = open.cache.shards().await?;
                let ask = |shard| rows_of_shard(&page, shard, options.clone());
                let mut found = Box::pin(Partial::of_cache(&open.name, count, ask)).await?;
                let mut rows = std::mem::take(&mut found.rows);
                rows.sort_by(|(one, _), (other, _)| one.cmp(other));
                partial = Some(found);
                (rows, None)
            }
            fetched => fetched?,
        };
        listing.push(rows.iter().take(left).map(|(_, row)| row))?;
        if rows.len() > left || next.is_none() {
            break rows.len() > left;
        }
        left -= rows.len();
        after = next;
    };
    listing.finish()?;
    if more {
        app.output.warn_of_more(range.limit);
    }
    partial.map_or(Ok(()), |found| found.check(app.output))
}

/// Fetches pages of one shard, until it has `options.limit` rows or the shard has no more.
async fn rows_of_shard<T, F>(
    page: &impl Fn(Option<u32>, ListOptions) -> F,
    shard: u32,
    mut options: ListOptions,
) -> Result<Vec<(String, T)>, Failure>
where
    F: Future<Output = Result<KeyPage<T>, Error>>,
{
    let mut rows = Vec::new();
    loop {
        let fetched = page(Some(shard), options.clone()).await;
        let (found, next) = fetched.map_err(|error| failure(&error))?;
        rows.extend(found);
        if next.is_none() || rows.len() >= options.limit as usize {
            return Ok(rows);
        }
        options.after = next;
    }
}

pub(in crate::commands) async fn watch(app: &App, args: &CacheWatch) -> Result<(), Failure> {
    let open = open(app, &args.cache).await?;
    let outages = crate::commands::sub::outages::report(app.output, &open.client);
    let followed = follow(app, &open.cache, args).await;
    drop(outages);
    open.done(app, followed).await
}

async fn follow(app: &App, cache: &Cache, args: &CacheWatch) -> Result<(), Failure> {
    let watch = match &args.key {
        Some(key) => cache.watch(key),
        None => cache.watch_prefix(args.prefix.as_deref().unwrap_or_default()),
    };
    let from = match (args.retained, args.from_offset) {
        (true, _) => WatchFrom::Retained,
        (false, Some(offset)) => WatchFrom::Offset(offset),
        (false, None) => WatchFrom::Now,
    };
    let mut left = args.count.unwrap_or(u64::MAX);
    let mut watched = watch.from(from).await?;
    while left > 0 {
        let Some(signal) = watched.next_signal().await? else {
            let gone = format!("cache {} was deleted", args.cache);
            return Err(Failure::new(Exit::NotFound, gone));
        };
        match signal {
            WatchSignal::Change(change) => {
                app.output.text(&change_line(app, &args.cache, &change))?;
                left -= 1;
            }
            WatchSignal::CaughtUp { values } => {
                eprintln!(
                    "{} shown. Waiting for changes.",
                    crate::output::counted(values, "key")
                );
            }
            WatchSignal::Reset { shard, cause } => eprintln!("shard {shard}: the log was {cause}"),
            WatchSignal::Resnapshot { shard } => {
                eprintln!(
                    "shard {shard}: older changes are gone, so the current values are shown again"
                )
            }
            _ => {}
        }
    }
    Ok(())
}

fn change_line(app: &App, cache: &str, change: &Change) -> String {
    if !app.output.is_json() {
        let key = escape_line(change.key.as_bytes());
        return match (&change.value, app.output.shape) {
            (_, Shape::Name) => app.output.name(&change.key) + "\n",
            (Some(value), _) => format!("{key}  {}\n", escape_line(value)),
            (None, _) => format!("{key}  (gone)\n"),
        };
    }
    let (value, value_encoding) = json_text(change.value.as_deref());
    let row = ChangeRow {
        cache,
        shard: change.shard,
        offset: change.offset,
        key: &change.key,
        value,
        value_encoding,
        expires_at_ms: change.expires_at_ms,
        expires_at: time(change.expires_at_ms),
        retained: change.retained,
    };
    Report::of("felixctl.cache.change/1", &row).ndjson()
}
