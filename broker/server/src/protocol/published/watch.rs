//! Serves watches, which send the changes of a key or a key prefix on an event stream.
//!
//! A watch is a filtered reader of the shard's log. It first sends the current values if the client
//! asks for them, or if compaction has removed the requested history. The current values are those
//! written below the offset at which the reader attached. Later changes come from the log, so none
//! is missed.

use std::collections::VecDeque;
use std::sync::Arc;

use bytes::Bytes;
use felix_auth::{Action, Principal};
use felix_engine::cache::Found;
use felix_engine::keyed::{Entry, Key};
use felix_engine::{CloseReason, Start, SubscribeRefused};
use felix_journal::LogReader;
use felix_model::{CacheId, Offset, Record, Records, ShardIndex};
use felix_wire::error::{Code, Failure};
use felix_wire::extension::Extension;
use felix_wire::message::{CacheWatch, CacheWatchLagged, CacheWatchStarted, Message};
use felix_wire::negotiate::Ending;

use super::egress::{Egress, NotStarted, Reader, Stop, open_event_stream};
use super::watch_events::{Filter, event, events};
use crate::clock::expiry_now;
use crate::errors::cache_closed;
use crate::logs::cache::shard::{Cache, CacheActor};
use crate::logs::cache::values::{read_current, unreadable, value_of};
use crate::logs::cache::{CacheSpec, Kind};
use crate::logs::position;
use crate::logs::spec::Spec;
use crate::operations::cache::shard_of_key;
use crate::operations::permissions::{cache_forbidden, may_key, may_prefix};
use crate::protocol::event_stream::{Barred, ReadAccess};
use crate::protocol::stream::StreamState;

/// The most current values that a watch may start with. They are all listed in memory before the first is sent.
const RETAINED_MAX: usize = 2_000_000;

/// The number of entries to copy each time the shard's mutex is taken.
const ROWS_PER_STEP: usize = 2048;

/// The most current values to send in one write.
const RETAINED_PER_WRITE: usize = 256;

/// How many bytes to read ahead when loading current values from the log. This helps when the values lie close
/// together.
const READ_AHEAD_BYTES: usize = 64 * 1024;

/// Answers `cache_watch`, and starts the event stream.
pub(crate) async fn watch(state: &mut StreamState, ask: CacheWatch) {
    match begin(state, ask).await {
        Ok((answer, watch)) => {
            state.answers.push(answer.encode());
            state.conn.tasks.spawn(watch.run());
        }
        Err(NotStarted::Cursor(error)) => state.answers.push(Message::from(error).encode()),
        Err(NotStarted::Failed(failure)) => state.answers.push(state.peer.error(failure).encode()),
    }
}

fn invalid(message: &str) -> Failure {
    Failure::new(Code::InvalidRequest, message)
}

fn filter(ask: &CacheWatch) -> Result<Filter, Failure> {
    if ask.retained && ask.from_offset.is_some() {
        return Err(invalid(
            "a watch can start with current values or at an offset, but not both",
        ));
    }
    match (&ask.key, &ask.prefix) {
        (Some(key), None) => Ok(Filter::Key(Bytes::copy_from_slice(key.as_bytes()))),
        (None, Some(prefix)) => Ok(Filter::Prefix(Bytes::copy_from_slice(prefix.as_bytes()))),
        (Some(_), Some(_)) | (None, None) => Err(invalid(
            "a watch needs either a key or a prefix, but not both",
        )),
    }
}

fn check(principal: &Principal, id: &CacheId, filter: &Filter) -> Result<(), Failure> {
    let allowed = match filter {
        Filter::Key(key) => may_key(principal, Action::CacheWatch, id, key),
        Filter::Prefix(prefix) => may_prefix(principal, Action::CacheWatch, id, prefix),
    };
    if allowed {
        Ok(())
    } else {
        Err(cache_forbidden("cache.watch", id))
    }
}

fn shard(spec: &CacheSpec, filter: &Filter, asked: Option<u32>) -> Result<ShardIndex, Failure> {
    let shards = spec.shards;
    match (filter, asked) {
        (Filter::Key(key), _) => Ok(shard_of_key(key, shards)),
        (Filter::Prefix(_), Some(shard)) if shard < shards => Ok(ShardIndex(shard)),
        (Filter::Prefix(_), Some(shard)) => Err(invalid(&format!(
            "shard {shard} is out of range: the cache has {shards} shards"
        ))),
        (Filter::Prefix(_), None) if shards == 1 => Ok(ShardIndex(0)),
        (Filter::Prefix(_), None) => Err(invalid(&format!(
            "the cache has {shards} shards, so a prefix watch must name a shard"
        ))
        .with_reason("shard")),
    }
}

async fn begin(state: &mut StreamState, ask: CacheWatch) -> Result<(Message, Watch), NotStarted> {
    let filter = filter(&ask)?;
    let id = state
        .client
        .cache_id(&ask.tenant_id, &ask.namespace, &ask.cache)?;
    check(&state.client.principal, &id, &filter)?;
    let handle = state.client.cache(&id).await?;
    let shard = shard(&handle.spec(), &filter, ask.shard)?;
    let actor = state
        .conn
        .shared
        .caches
        .open(&handle, shard)
        .await
        .map_err(Failure::from)?;
    let conn = &state.conn;
    let open =
        conn.open_subscription(&state.client.used, state.client.user(id.namespace.as_str()))?;
    let positions = state.peer.extensions.contains(Extension::Positions);
    let log = positions.then(|| actor.log_id(handle.spec().incarnation));
    let from = ask.from_offset.map(Offset);
    let (mut reset, mut is_stale) = (None, false);
    if let (Some(log), Some(known), Some(from)) = (log, ask.log, from) {
        reset = position::check((actor.log(), actor.marks()), log, (known, from)).await?;
        // Treat a position as stale if it is from an older generation and compaction has passed it.
        // Compaction may have removed the evidence of a truncation.
        let is_compacted = actor
            .log()
            .is_some_and(|log| from < log.reader().cleaned_to());
        is_stale = reset.is_some() || (known != log && is_compacted);
    }
    // The watcher may have applied changes that the log has lost. Only the current values can correct that.
    let (reader, is_collapsed) = attach(&actor, from.filter(|_| !is_stale)).await?;
    let resnapshot = is_collapsed || is_stale;
    let retained = if ask.retained || resnapshot {
        current(&actor, &filter, reader.live).await?
    } else {
        Vec::new()
    };
    let send = open_event_stream(conn).await?;
    let subscription_id = conn.shared.subscriptions.next_id();
    let answer = CacheWatchStarted {
        subscription_id,
        resume_offset: reader.live.0,
        resnapshot,
        retained_count: ask.retained.then_some(retained.len() as u64),
        log,
        reset,
    };
    conn.shared.metrics.cache_watches.increment(1.0);
    let watched = filter.clone();
    let egress = Egress {
        conn: Arc::clone(conn),
        peer: state.peer,
        durable: matches!(handle.spec().kind, Kind::Durable { .. }),
        reader,
        send,
        subscription_id,
        key: handle.spec().key(shard),
        access: ReadAccess::on(state, move |principal| check(principal, &id, &watched)),
        _open: open,
    };
    let watch = Watch {
        egress,
        log: actor.log().map(|log| log.reader()),
        filter,
        retained: retained.into(),
    };
    Ok((answer.into(), watch))
}

/// Attaches a reader at `from`, or at the end. The flag is `true` if compaction has removed history after `from`, in
/// which case the reader starts at the end.
async fn attach(
    actor: &Arc<CacheActor>,
    from: Option<Offset>,
) -> Result<(Reader<Cache>, bool), NotStarted> {
    let start = from.map_or(Start::Latest, Start::Offset);
    let refused = |why| NotStarted::of(why, start, cache_closed);
    let is_collapsed = || from.is_some_and(|from| from < actor.history_start());
    if !is_collapsed() {
        match Reader::attach(actor, start).await {
            Ok(reader) if !is_collapsed() => return Ok((reader, false)),
            // Compaction removed the history meanwhile.
            Ok(_) | Err(SubscribeRefused::TooOld { .. }) => {}
            Err(why) => return Err(refused(why)),
        }
    }
    let reader = Reader::attach(actor, Start::Latest).await;
    Ok((reader.map_err(refused)?, true))
}

/// Lists the live entries of the watched keys that were written below `until`, in offset order.
async fn current(
    actor: &Arc<CacheActor>,
    filter: &Filter,
    until: Offset,
) -> Result<Vec<(Key, Entry)>, Failure> {
    let (actor, filter) = (Arc::clone(actor), filter.clone());
    let listing = tokio::task::spawn_blocking(move || list(&actor, &filter, until));
    listing.await.unwrap_or_else(|_| {
        Err(Failure::new(
            Code::Internal,
            "listing the current values was interrupted",
        ))
    })
}

fn list(actor: &CacheActor, filter: &Filter, until: Offset) -> Result<Vec<(Key, Entry)>, Failure> {
    let mut found: Vec<(Key, Entry)> = Vec::new();
    if let Filter::Key(key) = filter {
        let entry = actor.current(key).map(|(entry, _)| entry);
        let entry = entry.filter(|entry| entry.is_live(expiry_now()) && entry.offset < until);
        return Ok(entry
            .map(|entry| (Key::from(key.as_ref()), entry))
            .into_iter()
            .collect());
    }
    let mut after: Option<Key> = None;
    loop {
        let rows = actor.walk(filter.prefix(), after.as_ref(), ROWS_PER_STEP);
        let Some((last, _)) = rows.last() else { break };
        after = Some(Key::clone(last));
        let now = expiry_now();
        found.extend(
            rows.into_iter()
                .filter(|(_, entry)| entry.is_live(now) && entry.offset < until),
        );
        if found.len() > RETAINED_MAX {
            return Err(Failure::new(
                Code::LimitExceeded,
                format!("more than {RETAINED_MAX} current values; watch a longer prefix"),
            )
            .with_reason("retained"));
        }
    }
    found.sort_unstable_by_key(|(_, entry)| entry.offset);
    Ok(found)
}

struct Watch {
    egress: Egress<Cache>,
    /// `None` for an in-memory cache.
    log: Option<LogReader>,
    filter: Filter,
    /// Current values still to be sent.
    retained: VecDeque<(Key, Entry)>,
}

impl Drop for Watch {
    fn drop(&mut self) {
        self.egress.conn.shared.metrics.cache_watches.decrement(1.0);
    }
}

impl Watch {
    async fn run(mut self) {
        let ending = match self.write_events().await {
            Stop::Silent => return,
            Stop::Lagged(position) => {
                let resume_from = position.0;
                let lagged = Message::from(CacheWatchLagged { resume_from });
                // Ignore write errors, because a client that has disconnected needs no final frame.
                let _ = self.egress.send.write_all(&mut [lagged.encode()]).await;
                None
            }
            Stop::Deleted => Some(Ending::Failed(cache_closed(CloseReason::Deleted))),
            Stop::Ending(ending) => Some(ending),
        };
        self.egress.end(ending).await;
    }

    async fn write_events(&mut self) -> Stop {
        let mut written = self.egress.write_hello().await;
        while written.is_ok() && !self.retained.is_empty() {
            written = match self.next_retained().await {
                Ok(mut frames) => self.egress.write(&mut frames).await,
                Err(failure) => return Stop::Ending(Ending::Failed(failure)),
            };
        }
        if written.is_err() {
            return Stop::Silent;
        }
        let shared = Arc::clone(&self.egress.conn.shared);
        let following = self.egress.follow(|delivery, position, frames| {
            if delivery.lost > 0 {
                let first = Offset(delivery.from.0.saturating_sub(delivery.lost));
                return Err(Stop::Lagged(first));
            }
            if is_overtaken(position, self.log.as_ref()) {
                return Err(Stop::Lagged(position));
            }
            let now = expiry_now();
            for batch in delivery.batches.iter() {
                events(batch, delivery.from, &self.filter, now, frames).map_err(|error| {
                    tracing::error!(%error, "a stored batch of a cache cannot be delivered");
                    Stop::unreadable(position)
                })?;
            }
            let metrics = &shared.metrics;
            metrics.delivered_messages.increment(frames.len() as u64);
            let last = delivery.batches.iter().last();
            Ok(last.map_or(position, |last| last.end))
        });
        following.await
    }

    /// Encodes the next few current values.
    async fn next_retained(&mut self) -> Result<Vec<Bytes>, Failure> {
        // An expired token stops the watch only after all current values are sent, because a client
        // cannot resume partway through them.
        if let Err(Barred::Refused(failure)) = self.egress.access.peek() {
            return Err(failure);
        }
        let step = self.retained.len().min(RETAINED_PER_WRITE);
        let rows: Vec<_> = self.retained.drain(..step).collect();
        let actor = Arc::clone(&self.egress.reader.actor);
        let reading = tokio::task::spawn_blocking(move || retained_frames(&actor, rows));
        reading.await.unwrap_or_else(|_| {
            Err(Failure::new(
                Code::Internal,
                "reading the current values was interrupted",
            ))
        })
    }
}

/// Whether compaction may have removed deletions that the watch has not seen. Call this after reading a page.
/// Compaction raises the log's tombstone floor before the compacted files become readable, so the check notices any
/// compaction that affected the page.
fn is_overtaken(position: Offset, log: Option<&LogReader>) -> bool {
    log.is_some_and(|log| position < log.tombstone_floor())
}

/// Encodes current values, which must be in offset order. If a value was overwritten and compacted away meanwhile, the
/// key's latest value is sent instead, so that the client gets as many values as it was told to expect. May block.
fn retained_frames(actor: &CacheActor, rows: Vec<(Key, Entry)>) -> Result<Vec<Bytes>, Failure> {
    let log = actor.log().map(|log| log.reader());
    let mut ahead = Ahead::default();
    let mut frames = Vec::with_capacity(rows.len());
    for (key, entry) in rows {
        let mut value = actor.value(entry.offset);
        if let (None, Some(log)) = (&value, &log) {
            value = ahead.value(log, &key, entry.offset)?;
        }
        let found = Found {
            version: entry.offset,
            expires: entry.expires,
            length: entry.length,
            value,
        };
        let found = read_current(actor, log.as_ref(), &key, found)?;
        let version = found.as_ref().map_or(entry.offset, |found| found.version);
        let value = found.and_then(|found| Some((found.value?, found.expires)));
        frames.push(event(&key, value, version, expiry_now()));
    }
    Ok(frames)
}

/// A read-ahead buffer of records. It saves reads when the wanted values lie close together in the log.
#[derive(Default)]
struct Ahead(VecDeque<Record>);

impl Ahead {
    fn value(
        &mut self,
        log: &LogReader,
        key: &[u8],
        offset: Offset,
    ) -> Result<Option<Bytes>, Failure> {
        let last = self.0.back().map(|record| record.offset);
        if last.is_none_or(|last| last < offset) {
            self.0.clear();
            let page = log
                .read(offset, READ_AHEAD_BYTES, log.end())
                .map_err(|error| unreadable(offset, &error))?;
            for batch in &page.batches {
                for record in Records::new(batch).map_err(|error| unreadable(offset, &error))? {
                    self.0
                        .push_back(record.map_err(|error| unreadable(offset, &error))?);
                }
            }
        }
        while self
            .0
            .pop_front_if(|record| record.offset < offset)
            .is_some()
        {}
        let found = self.0.front().filter(|record| record.offset == offset);
        match found {
            Some(record) => value_of(record.clone(), key),
            None => Ok(None),
        }
    }
}
