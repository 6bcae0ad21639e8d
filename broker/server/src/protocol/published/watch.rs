//! Watches: the changes of a key, or of all keys with a prefix, on an event stream.
//!
//! A watch is a reader of the shard's log with a filter. Current values come first when they were asked for, or when
//! compaction collapsed the history that was asked for; they are those whose records lie below the offset the reader
//! was attached at, and whatever changed since follows from the log, so nothing is missed in between.

use std::collections::VecDeque;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use felix_auth::{Action, Principal};
use felix_engine::cache::Found;
use felix_engine::keyed::{Entry, Key};
use felix_engine::{CloseReason, ReaderEnd, ReaderId, Start, SubscribeRefused};
use felix_journal::LogReader;
use felix_model::{CacheId, Offset, Record, Records, ShardIndex};
use felix_wire::error::{Code, Failure};
use felix_wire::extension::Extension;
use felix_wire::message::{
    CacheWatch, CacheWatchLagged, CacheWatchStarted, CursorReason, EventStreamHello, Message,
    SubscribeCursorError,
};
use felix_wire::negotiate::{Ending, Peer};

use super::watch_events::{Filter, event, events};
use crate::clock::expiry_now;
use crate::errors::{cache_closed, unreadable_at};
use crate::limits::PULL_BYTES;
use crate::logs::cache::shard::CacheActor;
use crate::logs::cache::values::{read_current, unreadable, value_of};
use crate::logs::cache::{CacheSpec, Kind};
use crate::logs::cluster::ShardKey;
use crate::logs::mailbox::{Delivery, Mailbox, ReaderEvent};
use crate::logs::position;
use crate::logs::spec::Spec;
use crate::operations::cache::shard_of_key;
use crate::operations::permissions::{cache_forbidden, may_key, may_prefix};
use crate::protocol::connection::{Conn, OpenSubscription};
use crate::protocol::event_stream::{Barred, ReadAccess, last_words, moved, write_until_revoked};
use crate::protocol::link::SendStream;
use crate::protocol::stream::StreamState;

/// How long a client may take to grant the event stream. Published clients grant a thousand ahead.
const EVENT_STREAM_WAIT: Duration = Duration::from_secs(5);

/// Current values one watch may begin with: what is to be sent is listed before the first of it is.
const RETAINED_MAX: usize = 2_000_000;

/// Entries taken at once under the shard's mutex.
const ROWS_PER_STEP: usize = 2048;

/// Current values written out at once.
const RETAINED_PER_WRITE: usize = 256;

/// Bytes read ahead for current values that are not in memory and lie close together.
const READ_AHEAD_BYTES: usize = 64 * 1024;

/// Answers `cache_watch`, and starts the event stream.
pub(crate) async fn watch(state: &mut StreamState, ask: CacheWatch) {
    match begin(state, ask).await {
        Ok((answer, egress)) => {
            state.answers.push(answer.encode());
            state.conn.tasks.spawn(egress.run());
        }
        Err(NotWatched::Cursor(error)) => state.answers.push(Message::from(error).encode()),
        Err(NotWatched::Failed(failure)) => {
            state.answers.push(state.peer.error(failure).encode());
        }
    }
}

enum NotWatched {
    Failed(Failure),
    Cursor(SubscribeCursorError),
}

impl From<Failure> for NotWatched {
    fn from(failure: Failure) -> Self {
        Self::Failed(failure)
    }
}

fn invalid(message: &str) -> Failure {
    Failure::new(Code::InvalidRequest, message)
}

fn filter(ask: &CacheWatch) -> Result<Filter, Failure> {
    if ask.retained && ask.from_offset.is_some() {
        return Err(invalid(
            "a watch begins with current values or at an offset, not both",
        ));
    }
    match (&ask.key, &ask.prefix) {
        (Some(key), None) => Ok(Filter::Key(Bytes::copy_from_slice(key.as_bytes()))),
        (None, Some(prefix)) => Ok(Filter::Prefix(Bytes::copy_from_slice(prefix.as_bytes()))),
        (Some(_), Some(_)) | (None, None) => Err(invalid("a watch names either a key or a prefix")),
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
            "a prefix of a cache with {shards} shards is watched shard by shard; name one"
        ))
        .with_reason("shard")),
    }
}

async fn begin(state: &mut StreamState, ask: CacheWatch) -> Result<(Message, Egress), NotWatched> {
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
        // Compaction may have removed the records that would show a cut.
        let is_compacted = actor
            .log()
            .is_some_and(|log| from < log.reader().cleaned_to());
        is_stale = reset.is_some() || (known != log && is_compacted);
    }
    // No later change undoes one that was lost, so the watcher needs the current values.
    let mut attached = attach(&actor, from.filter(|_| !is_stale)).await?;
    attached.resnapshot |= is_stale;
    let with_values = ask.retained || attached.resnapshot;
    let retained = if with_values {
        current(&actor, &filter, attached.live).await?
    } else {
        Vec::new()
    };
    // Not before the watch stands: a stream that was opened and is dropped reaches the client as one that ends
    // without a hello.
    let stream = tokio::time::timeout(EVENT_STREAM_WAIT, conn.open_uni()).await;
    let Ok(Some(send)) = stream else {
        return Err(Failure::new(
            Code::LimitExceeded,
            "the client granted no stream to send events on",
        )
        .with_reason("event_streams")
        .into());
    };
    let subscription_id = conn.shared.subscriptions.next_id();
    let answer = CacheWatchStarted {
        subscription_id,
        resume_offset: attached.live.0,
        resnapshot: attached.resnapshot,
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
        position: attached.from,
        log: actor.log().map(|log| log.reader()),
        reader: attached.reader,
        mailbox: attached.mailbox,
        send,
        filter,
        retained: retained.into(),
        subscription_id,
        key: handle.spec().key(shard),
        access: ReadAccess::on(state, move |principal| check(principal, &id, &watched)),
        _open: open,
    };
    Ok((answer.into(), egress))
}

/// A reader that stands where a watch is to begin.
struct Attached {
    reader: Reader,
    mailbox: Arc<Mailbox>,
    /// Where it begins to read.
    from: Offset,
    /// What comes from here on is live. Exclusive end of what was committed.
    live: Offset,
    /// The history that was asked for is not whole any more: current values come in its place.
    resnapshot: bool,
}

async fn attach(actor: &Arc<CacheActor>, from: Option<Offset>) -> Result<Attached, NotWatched> {
    let is_collapsed = || from.is_some_and(|from| from < actor.history_start());
    let collapsed = is_collapsed();
    let start = match from {
        Some(from) if !collapsed => Start::Offset(from),
        Some(_) | None => Start::Latest,
    };
    let attached = match subscribe(actor, start).await {
        // Compaction came by meanwhile.
        Ok(_) if !collapsed && is_collapsed() => Err(SubscribeRefused::TooOld {
            oldest: actor.history_start(),
        }),
        attached => attached,
    };
    match attached {
        Err(SubscribeRefused::TooOld { .. }) => {
            let attached = subscribe(actor, Start::Latest).await;
            let attached = attached.map_err(|why| refused(why, from))?;
            Ok(Attached {
                resnapshot: true,
                ..attached
            })
        }
        Err(why) => Err(refused(why, from)),
        Ok(attached) => Ok(Attached {
            resnapshot: collapsed,
            ..attached
        }),
    }
}

async fn subscribe(actor: &Arc<CacheActor>, start: Start) -> Result<Attached, SubscribeRefused> {
    let (id, mailbox) = actor.subscribe(start);
    let reader = Reader {
        actor: Arc::clone(actor),
        id,
        mailbox: Arc::clone(&mailbox),
    };
    match mailbox.take().await {
        ReaderEvent::Subscribed { start, live } => Ok(Attached {
            reader,
            mailbox,
            from: start,
            live,
            resnapshot: false,
        }),
        ReaderEvent::Refused(why) => Err(why),
        // Nothing is delivered to a reader that did not ask.
        ReaderEvent::Deliver(_) | ReaderEvent::Ended(_) => Err(SubscribeRefused::Closed {
            reason: CloseReason::Reopening,
        }),
    }
}

fn refused(why: SubscribeRefused, from: Option<Offset>) -> NotWatched {
    let requested = from.map_or(0, |from| from.0);
    let cursor = |reason, available: Offset| {
        NotWatched::Cursor(SubscribeCursorError {
            reason,
            requested,
            available: available.0,
            trim_headers: None,
        })
    };
    match why {
        SubscribeRefused::TooOld { oldest } => cursor(CursorReason::TooOld, oldest),
        SubscribeRefused::InFuture { next } => cursor(CursorReason::InFuture, next),
        SubscribeRefused::TooManyReaders { .. } => {
            Failure::new(Code::LimitExceeded, why.to_string())
                .with_reason("subscriptions")
                .into()
        }
        SubscribeRefused::Duplicate => Failure::new(Code::Internal, why.to_string()).into(),
        SubscribeRefused::Closed { reason } => cache_closed(reason).into(),
    }
}

/// The live entries of the watched keys whose records lie below `until`, in order of these.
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
                format!("more than {RETAINED_MAX} current values; watch shorter pieces"),
            )
            .with_reason("retained"));
        }
    }
    found.sort_unstable_by_key(|(_, entry)| entry.offset);
    Ok(found)
}

/// A reader of a shard; dropped, it unsubscribes.
struct Reader {
    actor: Arc<CacheActor>,
    id: ReaderId,
    mailbox: Arc<Mailbox>,
}

impl Drop for Reader {
    fn drop(&mut self) {
        self.actor.unsubscribe(self.id, &self.mailbox);
    }
}

/// Writes one watch out.
struct Egress {
    conn: Arc<Conn>,
    peer: Peer,
    durable: bool,
    reader: Reader,
    mailbox: Arc<Mailbox>,
    /// Everything below it was delivered. Exclusive.
    position: Offset,
    /// Of a durable cache.
    log: Option<LogReader>,
    send: Box<dyn SendStream>,
    filter: Filter,
    /// Current values still to be sent.
    retained: VecDeque<(Key, Entry)>,
    subscription_id: u64,
    key: ShardKey,
    access: ReadAccess,
    _open: OpenSubscription,
}

impl Drop for Egress {
    fn drop(&mut self) {
        self.conn.shared.metrics.cache_watches.decrement(1.0);
    }
}

impl Egress {
    async fn run(mut self) {
        // The hello is the first thing on the stream and goes out in one write: a client waits for it before it
        // looks at any other stream.
        let hello = EventStreamHello {
            subscription_id: self.subscription_id,
        };
        let mut chunks = vec![Message::from(hello).encode()];
        let mut stopped = self.send.stopped();
        let login = Arc::clone(self.access.login());
        let moved = login.changed();
        tokio::pin!(moved);
        loop {
            if !chunks.is_empty()
                && write_until_revoked(self.send.as_mut(), &login, &mut chunks)
                    .await
                    .is_err()
            {
                return;
            }
            if !self.retained.is_empty() {
                // Current values are in no order to resume in: who is to come back has them all.
                if let Err(Barred::Refused(failure)) = self.access.look_ahead() {
                    return self.end(Some(Ending::Failed(failure))).await;
                }
                match self.next_retained().await {
                    Ok(frames) => chunks = frames,
                    Err(failure) => return self.end(Some(Ending::Failed(failure))).await,
                }
                continue;
            }
            self.reader.actor.pull(self.reader.id, PULL_BYTES);
            let said = loop {
                if let Err(barred) = self.access.look() {
                    return self.barred(barred).await;
                }
                tokio::select! {
                    biased;
                    said = self.mailbox.take() => break said,
                    () = &mut moved => moved.set(login.changed()),
                    _ = &mut stopped => return,
                }
            };
            match said {
                ReaderEvent::Deliver(delivery) if delivery.lost > 0 => {
                    let first = Offset(delivery.from.0.saturating_sub(delivery.lost));
                    return self.lagged(first).await;
                }
                // Compaction overtook the watch: deletions may be missing from what was read, and from what follows.
                ReaderEvent::Deliver(_) if is_overtaken(self.position, self.log.as_ref()) => {
                    let position = self.position;
                    return self.lagged(position).await;
                }
                ReaderEvent::Deliver(delivery) => {
                    if let Err(error) = self.deliver(&delivery, &mut chunks) {
                        tracing::error!(%error, "a stored batch of a cache cannot be delivered");
                        let failure = unreadable_at(self.position);
                        return self.end(Some(Ending::Failed(failure))).await;
                    }
                    if let Some(last) = delivery.batches.iter().last() {
                        self.position = last.end;
                    }
                }
                // What was revoked with a deletion is told as revoked.
                ReaderEvent::Ended(why) => match self.access.look() {
                    Err(barred) => return self.barred(barred).await,
                    Ok(()) => return self.ended(why).await,
                },
                ReaderEvent::Subscribed { .. } | ReaderEvent::Refused(_) => return,
            }
        }
    }

    fn deliver(
        &self,
        delivery: &Delivery,
        chunks: &mut Vec<Bytes>,
    ) -> Result<(), felix_model::BatchRefused> {
        let now = expiry_now();
        for batch in delivery.batches.iter() {
            events(batch, delivery.from, &self.filter, now, chunks)?;
        }
        let metrics = &self.conn.shared.metrics;
        metrics.delivered_messages.increment(chunks.len() as u64);
        Ok(())
    }

    /// The frames of some of the current values.
    async fn next_retained(&mut self) -> Result<Vec<Bytes>, Failure> {
        let step = self.retained.len().min(RETAINED_PER_WRITE);
        let rows: Vec<_> = self.retained.drain(..step).collect();
        let actor = Arc::clone(&self.reader.actor);
        let reading = tokio::task::spawn_blocking(move || retained_frames(&actor, rows));
        reading.await.unwrap_or_else(|_| {
            Err(Failure::new(
                Code::Internal,
                "reading the current values was interrupted",
            ))
        })
    }

    async fn barred(self, why: Barred) {
        let ending = match why {
            Barred::Expired => self.goes_on_at(self.position),
            Barred::Refused(failure) => Ending::Failed(failure),
        };
        self.end(Some(ending)).await;
    }

    /// The client is to watch again, from this offset.
    fn goes_on_at(&self, offset: Offset) -> Ending {
        let resume_from = self.durable.then_some(offset);
        moved(
            &self.conn.shared,
            &self.key,
            self.subscription_id,
            resume_from,
        )
    }

    async fn ended(self, why: ReaderEnd) {
        match why {
            ReaderEnd::TooOld { position, .. } => self.lagged(position).await,
            ReaderEnd::Unreadable { position } => {
                let failure = unreadable_at(position);
                self.end(Some(Ending::Failed(failure))).await;
            }
            // The connection is about to be closed, which is what makes a client resume elsewhere; a finished stream
            // would mean the end.
            ReaderEnd::Closed {
                reason: CloseReason::Stopping,
                ..
            } => {
                self.conn.closed().await;
            }
            ReaderEnd::Closed {
                reason: reason @ CloseReason::Deleted,
                ..
            } => self.end(Some(Ending::Failed(cache_closed(reason)))).await,
            ReaderEnd::Closed {
                reason: CloseReason::Moved | CloseReason::Reopening,
                resume,
            } => {
                let moved = self.goes_on_at(resume);
                self.end(Some(moved)).await;
            }
        }
    }

    async fn lagged(mut self, resume: Offset) {
        let lagged = CacheWatchLagged {
            resume_from: resume.0,
        };
        // A client that is gone needs no ending.
        let _ = self
            .send
            .write_all(&mut [Message::from(lagged).encode()])
            .await;
        self.end(None).await;
    }

    async fn end(mut self, ending: Option<Ending>) {
        let last = ending.and_then(|ending| self.peer.ending(ending));
        last_words(self.send.as_mut(), last.map(|last| last.encode())).await;
    }
}

/// Whether deletions that a watch has not seen yet may be gone from the log. Asked after a page was read: what is read
/// from compacted files is read after the floor was raised.
fn is_overtaken(position: Offset, log: Option<&LogReader>) -> bool {
    log.is_some_and(|log| position < log.tombstone_floor())
}

/// The events of current values, which are in order of their offsets. One that was overwritten and compacted away
/// meanwhile is told as the key's value of now, so that there are as many as were announced. Blocking.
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

/// Records read ahead, for rows that lie close together.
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
