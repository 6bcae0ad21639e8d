//! Reads subscriptions and watches in batches. It reads only when the application asks, which bounds memory.
//!
//! A read returns a list of signals, each a list that begins with its kind and its shard:
//!
//! * `events, shard, log, next offset, lost, rows`; a row is `offset, payload, key, headers, time, skipped, tombstone`
//! * `change, shard, key, value, offset, expiry, retained`
//! * `notice, shard, fields`
//! * `failed, shard, error`
//! * `end, null`

use std::collections::BTreeMap;

use felix_client::{
    Batch, Client, LogPosition, MergedSubscription, Signal, Start, Subscription, WatchFrom,
    WatchSignal, Watched,
};
use futures_util::FutureExt;

use crate::args::Args;
use crate::failure::{Failure, Outcome};
use crate::pattern::Pattern;
use crate::value::{Value, fields, row};

/// A read stops collecting once it holds this many bytes.
const READ_BYTES: usize = 512 * 1024;

/// The overhead counted for each item, in addition to its payload.
const ITEM_BYTES: usize = 256;

/// An open subscription or watch.
#[derive(Debug)]
pub(crate) enum Reader {
    Shard(Box<Subscription>),
    Stream(MergedSubscription),
    Pattern(Box<Pattern>),
    Watch(Watched),
}

impl Reader {
    /// Opens a subscription. Also returns where each shard begins, as `shard, log, next offset`.
    pub(crate) async fn subscribe(client: Client, mut args: Args) -> Outcome<(Self, Value)> {
        let stream = args.text("stream")?;
        let start: Start = args.or_default("start")?;
        let positions = args.optional::<String>("position")?;
        let positions = positions.as_deref().map(parse_position).transpose()?;
        let plain: bool = args.or_default("plain")?;
        if let Some(shard) = args.optional("shard")? {
            let stored = positions.and_then(|mut all| all.remove(&shard));
            let start = stored.map_or(start, Start::Position);
            let one = client.subscribe(&stream).shard(shard).from(start);
            let one = if plain { one } else { one.records() }.await?;
            let begins = row![beginning(&one)];
            return Ok((Self::Shard(Box::new(one)), begins));
        }
        if !plain && positions.is_none() && matches!(start, Start::Offset(1..)) {
            require_one_shard(Box::pin(client.stream_shards(&stream)).await?.shards)?;
        }
        let mut all = client.subscribe_all(&stream).from(start);
        all = args.apply(all, "resume", |all, offsets: Vec<(u32, u64)>| {
            all.resume(offsets.into_iter().collect())
        })?;
        if let Some(positions) = positions {
            all = all.resume_at(positions);
        }
        let all = if plain { all } else { all.records() }.await?;
        let begins = beginnings(&all);
        Ok((Self::Stream(all), begins))
    }

    pub(crate) async fn pattern(client: Client, args: Args) -> Outcome<(Self, Value)> {
        let (pattern, begins) = Pattern::subscribe(client, args).await?;
        Ok((Self::Pattern(Box::new(pattern)), begins))
    }

    pub(crate) async fn watch(client: Client, mut args: Args) -> Outcome<(Self, Value)> {
        let cache = client.cache(&args.text("cache")?)?;
        let watch = match args.optional::<String>("key")? {
            Some(key) => cache.watch(&key),
            None => cache.watch_prefix(&args.or_default::<String>("prefix")?),
        };
        let from = match args.optional("start")? {
            Some(offset) => WatchFrom::Offset(offset),
            None if args.or_default("retained")? => WatchFrom::Retained,
            None => WatchFrom::Now,
        };
        let watched = watch.from(from).await?;
        let start = watched.start();
        let start = fields! {
            retained_count: start.retained_count.map(Value::int),
            resume_offset: start.resume_offset,
            resnapshot: start.resnapshot,
        };
        Ok((Self::Watch(watched), start))
    }

    /// Waits for one signal, and adds those that have already arrived.
    pub(crate) async fn read(&mut self) -> Value {
        let mut signals = Vec::new();
        let mut bytes = 0;
        let mut next = self.signal(&mut bytes).await;
        loop {
            let Some(signal) = next else {
                signals.push(end());
                break;
            };
            push(&mut signals, signal);
            bytes += ITEM_BYTES;
            if bytes >= READ_BYTES {
                break;
            }
            let Some(ready) = self.signal(&mut bytes).now_or_never() else {
                break;
            };
            next = ready;
        }
        Value::List(signals)
    }

    /// Waits for the next signal, and adds its size to `bytes`. Cancel-safe.
    async fn signal(&mut self, bytes: &mut usize) -> Option<Value> {
        let failed = |shard: Option<u32>, why| row!["failed", shard, Failure::from(why)];
        Some(match self {
            Self::Shard(one) => match one.next_signal().await {
                Ok(signal) => describe(one, signal?, bytes),
                Err(why) => failed(Some(one.shard()), why),
            },
            Self::Stream(all) => match all.next_signal().await {
                Ok(signal) => {
                    let (shard, signal) = signal?;
                    describe(all.shard(shard)?, signal, bytes)
                }
                Err(error) => failed(Some(error.shard), error.why),
            },
            Self::Pattern(pattern) => pattern.signal(bytes).await?,
            Self::Watch(watched) => match watched.next_signal().await {
                Ok(signal) => describe_watch(signal?, bytes),
                Err(why) => failed(None, why),
            },
        })
    }
}

/// Refuses a call about an offset that names no shard, unless the stream has only one.
pub(crate) fn require_one_shard(shards: u32) -> Outcome<()> {
    if shards > 1 {
        return Err(Failure::wrong_value(format!(
            "the stream has {shards} shards, each with its own offsets; say which one with `shard`"
        )));
    }
    Ok(())
}

/// Appends `signal` to `signals`. Events that continue the previous signal's log are merged into that signal, because a
/// row is cheaper to convert than a whole signal.
fn push(signals: &mut Vec<Value>, mut signal: Value) {
    use Value::{Int, List};
    if let (Some(List(last)), List(new)) = (signals.last_mut(), &mut signal)
        && let [source @ .., next, _, List(rows)] = last.as_mut_slice()
        && let [new_source @ .., new_next, Int(0), List(new_rows)] = new.as_mut_slice()
        && source == new_source
    {
        std::mem::swap(next, new_next);
        rows.append(new_rows);
    } else {
        signals.push(signal);
    }
}

pub(crate) fn end() -> Value {
    row!["end", ()]
}

/// Parses a comma-separated list of `SHARD=POSITION`, such as `0=1000@7.2,1=30@7.1`.
pub(crate) fn parse_position(text: &str) -> Outcome<BTreeMap<u32, LogPosition>> {
    let entry = |entry: &str| {
        let (shard, position) = entry.split_once('=')?;
        Some((shard.parse().ok()?, position.parse().ok()?))
    };
    let entries = text.trim().split(',').filter(|entry| !entry.is_empty());
    let parsed: Option<_> = entries.map(entry).collect();
    parsed.ok_or_else(|| Failure::wrong_value(format!("{text:?} is not a subscription's position")))
}

fn log(subscription: &Subscription) -> Option<String> {
    subscription.log().map(|log| log.to_string())
}

pub(crate) fn beginnings(all: &MergedSubscription) -> Value {
    let shards = (0..u32::MAX).map_while(|shard| all.shard(shard));
    Value::list(shards.map(beginning))
}

fn beginning(subscription: &Subscription) -> Value {
    row![
        subscription.shard(),
        log(subscription),
        subscription.position()
    ]
}

pub(crate) fn describe(subscription: &Subscription, signal: Signal, bytes: &mut usize) -> Value {
    let notice = match signal {
        Signal::Batch(batch) => return events(subscription, &batch, bytes),
        Signal::Resumed { at } => fields! { kind: "resumed", at: at },
        Signal::Moved { at, broker } => fields! { kind: "moved", at: at, broker: broker },
        Signal::Lagged { lost, at } => fields! { kind: "lagged", at: at, missed: Value::int(lost) },
        Signal::Reset { cause, at, .. } => {
            fields! { kind: "reset", at: at, cause: cause.name(), log: log(subscription) }
        }
        Signal::Deleted => fields! { kind: "deleted" },
        _ => fields! { kind: "other" },
    };
    row!["notice", subscription.shard(), notice]
}

fn events(subscription: &Subscription, batch: &Batch, bytes: &mut usize) -> Value {
    let mut skipped = batch.skipped_before();
    let rows = Value::list(batch.events().map(|event| {
        *bytes += ITEM_BYTES + event.payload.len();
        row![
            event.offset,
            event.payload,
            event.key,
            Value::headers(&event.headers),
            event
                .timestamp_micros
                .map(|micros| Value::int(micros / 1_000)),
            Value::int(std::mem::take(&mut skipped)),
            event.is_tombstone,
        ]
    }));
    let lost = Value::int(batch.lost_before());
    row![
        "events",
        batch.shard(),
        log(subscription),
        batch.next_offset(),
        lost,
        rows
    ]
}

fn describe_watch(signal: WatchSignal, bytes: &mut usize) -> Value {
    match signal {
        WatchSignal::Change(change) => {
            *bytes += change.value.as_ref().map_or(0, |value| value.len());
            let expiry = change.expires_at_ms.map(Value::int);
            row![
                "change",
                change.shard,
                change.key,
                change.value,
                change.offset,
                expiry,
                change.retained
            ]
        }
        WatchSignal::CaughtUp { .. } => row!["notice", (), fields! { kind: "caught_up" }],
        WatchSignal::Resnapshot { shard } => row!["notice", shard, fields! { kind: "resnapshot" }],
        WatchSignal::Reset { shard, cause } => {
            row![
                "notice",
                shard,
                fields! { kind: "reset", cause: cause.name() }
            ]
        }
        _ => row!["notice", (), fields! { kind: "other" }],
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn events_are_joined_unless_the_shard_or_log_changes_or_records_were_lost() {
        let events = |shard: u32, log: &str, lost, offsets: &[u64]| {
            let next = offsets.last().map(|last| last + 1);
            let rows = Value::list(offsets.iter().copied());
            row!["events", shard, log, next, Value::Int(lost), rows]
        };
        let apart = [
            events(0, "7.1", 2, &[5]),
            events(0, "7.2", 0, &[6]),
            events(1, "7.2", 0, &[7]),
            end(),
        ];
        let mut signals = vec![events(0, "7.1", 1, &[1])];
        push(&mut signals, events(0, "7.1", 0, &[2]));
        for signal in apart.clone() {
            push(&mut signals, signal);
        }
        assert_eq!(signals[0], events(0, "7.1", 1, &[1, 2]));
        assert_eq!(signals[1..], apart);
    }
}
