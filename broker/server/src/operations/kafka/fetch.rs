//! Fetches whole batches from many shards. Batches in memory are returned at once, and the log is read on a blocking
//! thread. Reads from the history store run in the background, and a fetch takes those that are ready. A fetch that
//! finds too few bytes waits for more.

use std::collections::BTreeMap;
use std::sync::{Arc, OnceLock};
use std::time::Duration;

use bytes::Bytes;
use felix_engine::{Batch, Page};
use felix_model::Remedy;
use felix_model::forms::shown;
use felix_model::{BatchHeader, Incarnation, Offset, ProducerId, ShardIndex};
use felix_wire::error::{Code, Failure};
use felix_wire::extension::Refused;
use felix_wire::extension::raw::{
    EpochEnd, FetchHead, FetchShard, FetchedShard, RawError, RawFetch,
};
use felix_wire::extension::requests::List;
use felix_wire::extension::transactions::Aborted;
use tokio::sync::Notify;
use tokio::time::{Instant, timeout_at};

use super::lookup::end_of;
use super::shards::{Shard, list};
use super::view::{FetchEnds, View};
use super::watch::Watch;
use crate::errors::check_generation;
use crate::limits::{FETCH_BYTES_MAX, FETCH_SHARDS_MAX, FETCH_WAIT_MAX, FETCHED_UNREAD_BYTES};
use crate::logs::log::{Marks, page_of};
use crate::logs::readers::PageAsk;
use crate::logs::stream::read::ReadFailed;
use crate::logs::stream::shard::StreamActor;
use crate::logs::stream::transactions::aborts::AbortLookup;
use crate::operations::batches::log;
use crate::operations::client::Client;

/// The room in a frame for a reply's batches and the results of its shards.
const REPLY_BYTES_MAX: usize = felix_wire::limits::PAYLOAD_BYTES_MAX - 64 * 1024;

/// An encoded [`FetchedShard`] takes no more than this.
const SHARD_BYTES_MAX: usize = 48;

/// The most shards that one fetch reads from the history store. The others get their turn in later fetches.
const STORE_READS_MAX: usize = 64;

/// How long a fetch waits for its reads from the history store, even if it could answer. Otherwise a short wait, or a
/// busy shard in the same fetch, would leave out batches that are already cached.
const STORE_GRACE: Duration = Duration::from_millis(20);

/// A fetch's reads from the history store. They outlive the fetch, so that the next one finds their batches cached.
#[derive(Debug, Default)]
struct StoreReads {
    /// The result of each read, by the index of its target.
    results: BTreeMap<usize, Arc<OnceLock<Result<ShardBatches, RawError>>>>,
    /// Notified when a read ends.
    waker: Arc<Notify>,
}

/// One requested shard, or the error from looking it up.
#[derive(Debug)]
struct Target {
    request: FetchShard,
    shard: Result<Shard, RawError>,
}

/// A fetch whose names were looked up.
pub(crate) struct Fetch {
    client: Arc<Client>,
    /// When it is answered even with too few bytes.
    deadline: Instant,
    targets: Vec<Target>,
    max_bytes: usize,
    min_bytes: usize,
    view: View,
}

/// The results from all shards of a fetch.
#[derive(Debug, Default)]
struct Collected {
    shards: Vec<FetchedShard>,
    batches: Vec<Bytes>,
    aborted: Vec<Aborted>,
    bytes: usize,
    has_error: bool,
    actors: Vec<Arc<StreamActor>>,
}

/// The result from one shard.
#[derive(Clone, Debug)]
struct ShardBatches {
    marks: Marks,
    batches: Vec<Bytes>,
    aborted: Vec<(ProducerId, Offset)>,
}

/// The answer to a fetch.
#[derive(Debug)]
pub(crate) struct Fetched {
    pub(crate) head: FetchHead,
    /// The aborted transactions, for a Kafka client.
    pub(crate) aborted: Option<List<Aborted>>,
    pub(crate) batches: Vec<Bytes>,
}

/// Looks up the streams. An error for one stream goes into its shards' results and does not fail the fetch.
pub(crate) async fn prepare(
    client: &Arc<Client>,
    tenant: &str,
    request: &RawFetch,
    view: View,
) -> Result<Fetch, Failure> {
    client.check_tenant(tenant)?;
    let deadline =
        Instant::now() + Duration::from_millis(request.max_wait_ms.into()).min(FETCH_WAIT_MAX);
    let shards: usize = request
        .streams
        .iter()
        .map(|stream| stream.shards.len())
        .sum();
    if shards > FETCH_SHARDS_MAX {
        let message = format!(
            "the fetch names {shards} shards, which is over the limit of {FETCH_SHARDS_MAX}"
        );
        return Err(Failure::new(Code::LimitExceeded, message));
    }
    let mut targets = Vec::with_capacity(shards);
    for stream in request.streams.iter() {
        let routed = client
            .stream_to_fetch(stream.namespace.as_str(), stream.stream.as_str())
            .await;
        let handle = routed.map_err(|failure| RawError::of(&Refused::from(failure)));
        let handle = handle.and_then(|handle| {
            let same = stream.incarnation == 0
                || handle.spec().incarnation == Incarnation(stream.incarnation);
            same.then_some(handle).ok_or(RawError::UnknownTopicId)
        });
        for request in stream.shards.iter() {
            let index = ShardIndex(request.shard);
            let shard = handle.clone().map(|handle| Shard { handle, index });
            targets.push(Target { request, shard });
        }
    }
    Ok(Fetch {
        client: Arc::clone(client),
        deadline,
        targets,
        max_bytes: (request.max_bytes as usize).min(FETCH_BYTES_MAX),
        min_bytes: request.min_bytes as usize,
        view,
    })
}

impl Fetch {
    /// The answer, if it needs no waiting. Most fetches of a busy stream are answered from memory.
    pub(crate) fn at_once(&self) -> Option<Result<Fetched, Failure>> {
        let found = self.in_memory()?;
        let is_enough = found.has_error || found.bytes >= self.min_bytes;
        (is_enough || self.deadline <= Instant::now()).then(|| found.finish(self.view))
    }

    /// Answers a fetch that has to wait for the log, for a shard to be opened, or for a commit. `unsent` gives the
    /// bytes of earlier answers that the client has not read.
    pub(crate) async fn wait(&self, unsent: impl Fn() -> usize) -> Result<Fetched, Failure> {
        let mut watch = None;
        let mut reads = StoreReads::default();
        loop {
            let has_room = unsent() < FETCHED_UNREAD_BYTES;
            if has_room {
                self.start_store_reads(&mut reads).await;
            }
            let is_reading = reads.is_pending();
            let found = self.read_all(has_room, &reads).await;
            // A shard may have opened just now, or its records may have just left the disk.
            let is_empty = found.bytes == 0 && !found.has_error;
            if has_room && is_empty && self.start_store_reads(&mut reads).await {
                continue;
            }
            // A native client treats an empty answer as the end of the log, so its fetch waits for the store even past its
            // own time limit. Kafka clients ask again.
            if is_reading && self.view == View::Filtered && is_empty {
                if watch.is_some() {
                    reads.waker.notified().await;
                }
                watch.get_or_insert_with(|| {
                    Watch::new(found.actors.iter(), Arc::clone(&reads.waker))
                });
                continue;
            }
            let over = Instant::now() >= self.deadline;
            if found.has_error || found.bytes >= self.min_bytes || over {
                return found.finish(self.view);
            }
            match &watch {
                // Read again at once, to catch commits between the first read and the start of the watch.
                None => watch = Some(Watch::new(found.actors.iter(), Arc::clone(&reads.waker))),
                Some(watch) => {
                    watch.woken(self.deadline).await;
                }
            }
        }
    }

    /// Collects batches from memory. Returns `None` if a shard must be opened or its log must be read.
    fn in_memory(&self) -> Option<Collected> {
        let mut collected = Collected::default();
        for Target { request, shard } in &self.targets {
            let Ok(shard) = shard else {
                collected.refuse(shard.as_ref().err().copied());
                continue;
            };
            let actor = shard.open_now(&self.client)?;
            if is_from_earlier_generation(request, &actor) {
                return None;
            }
            let budget = self.budget(&collected, request);
            let result = read_memory(&actor, request, budget, self.view)?;
            collected.take(result, request, self.view);
        }
        Some(collected)
    }

    /// Starts a read for each open shard whose batches are in the history store, and waits briefly for the new reads.
    /// Returns whether there were any.
    async fn start_store_reads(&self, reads: &mut StoreReads) -> bool {
        let before = reads.results.len();
        let view = self.view;
        for (index, Target { request, shard }) in self.targets.iter().enumerate() {
            if reads.results.len() < STORE_READS_MAX
                && !reads.results.contains_key(&index)
                && let Ok(shard) = shard
                && let Some(actor) = shard.open_now(&self.client)
                && actor.is_in_store(Offset(request.offset))
            {
                let result = Arc::clone(reads.results.entry(index).or_default());
                let from = Offset(request.offset);
                let waker = Arc::clone(&reads.waker);
                let budget = self.budget(&Collected::default(), request);
                tokio::spawn(async move {
                    let found = read(&actor, from, budget, view).await;
                    result.get_or_init(|| found);
                    waker.notify_one();
                });
            }
        }
        let has_started = reads.results.len() > before;
        if has_started {
            let until = Instant::now() + STORE_GRACE;
            while reads.is_pending() && timeout_at(until, reads.waker.notified()).await.is_ok() {}
        }
        has_started
    }

    /// Collects batches from all shards, opening them and reading their logs as needed.
    async fn read_all(&self, has_room: bool, reads: &StoreReads) -> Collected {
        let mut collected = Collected::default();
        for (index, Target { request, shard }) in self.targets.iter().enumerate() {
            let shard = match shard {
                Ok(shard) => shard,
                Err(error) => {
                    collected.refuse(Some(*error));
                    continue;
                }
            };
            let actor = match shard.open(&self.client).await {
                Ok(actor) => actor,
                Err(failure) => {
                    collected.refuse(Some(RawError::of(&failure.into())));
                    continue;
                }
            };
            let budget = if has_room {
                self.budget(&collected, request)
            } else {
                Budget::NONE
            };
            match divergence(&actor, request).await {
                Ok(None) => {
                    let from = Offset(request.offset);
                    let result = match read_memory(&actor, request, budget, self.view) {
                        Some(result) => result,
                        None if actor.is_in_store(from) => {
                            reads.ready(index, &actor, budget, self.view)
                        }
                        None => read(&actor, from, budget, self.view).await,
                    };
                    collected.take(result, request, self.view);
                }
                Ok(Some(end)) => collected.diverge(&actor.marks(), &end, self.view),
                Err(error) => collected.refuse(Some(error)),
            }
            collected.actors.push(actor);
        }
        collected
    }

    fn budget(&self, collected: &Collected, request: &FetchShard) -> Budget {
        let left = self.max_bytes.saturating_sub(collected.bytes);
        Budget {
            bytes: left.min(request.max_bytes as usize),
            // The first shard with data returns at least one batch, whatever its size.
            one_at_least: collected.bytes == 0,
            batch_max: REPLY_BYTES_MAX - self.targets.len() * SHARD_BYTES_MAX,
        }
    }
}

impl StoreReads {
    fn is_pending(&self) -> bool {
        self.results.values().any(|result| result.get().is_none())
    }

    /// The result of a target's read if it has ended and fits the budget, or else no batches.
    fn ready(
        &self,
        index: usize,
        actor: &StreamActor,
        budget: Budget,
        view: View,
    ) -> Result<ShardBatches, RawError> {
        let result = self.results.get(&index).map(|result| result.get());
        // A read from a hanging store fails long after a Kafka fetch was answered, so later fetches report the failure.
        if matches!(result, Some(None)) && view != View::Filtered && actor.is_store_failing() {
            return Err(RawError::StorageError);
        }
        let found = result.flatten().cloned().transpose()?.filter(|found| {
            budget.one_at_least
                || found.batches.iter().map(Bytes::len).sum::<usize>() <= budget.bytes
        });
        Ok(found.unwrap_or_else(|| ShardBatches {
            marks: actor.marks(),
            batches: Vec::new(),
            aborted: Vec::new(),
        }))
    }
}

/// How much of a shard may go into the reply.
#[derive(Clone, Copy, Debug)]
struct Budget {
    bytes: usize,
    one_at_least: bool,
    /// The largest batch that fits the reply's frame.
    batch_max: usize,
}

impl Budget {
    const NONE: Self = Self {
        bytes: 0,
        one_at_least: false,
        batch_max: 0,
    };

    fn is_none(self) -> bool {
        self.bytes == 0 && !self.one_at_least
    }

    /// Keeps as many leading batches as fit the budget.
    fn cut(self, mut batches: Vec<Bytes>) -> Vec<Bytes> {
        let mut bytes = 0;
        let fit = batches.iter().take_while(|batch| {
            let first = bytes == 0 && self.one_at_least;
            bytes += batch.len();
            first || bytes <= self.bytes
        });
        let fit = fit.count();
        batches.truncate(fit);
        batches
    }
}

impl Collected {
    fn finish(self, view: View) -> Result<Fetched, Failure> {
        let aborted = (view != View::Filtered).then(|| list(self.aborted));
        Ok(Fetched {
            head: FetchHead {
                shards: list(self.shards)?,
                bytes: self.bytes,
            },
            aborted: aborted.transpose()?,
            batches: self.batches,
        })
    }

    fn refuse(&mut self, error: Option<RawError>) {
        self.has_error = true;
        self.shards.push(FetchedShard {
            error: error.map_or(0, RawError::number),
            high_watermark: u64::MAX,
            stable: u64::MAX,
            start: u64::MAX,
            diverging: None,
            diverging_end: 0,
            bytes: 0,
        });
    }

    /// Reports that the client's log diverges from the shard's. The fetch is then answered without waiting.
    fn diverge(&mut self, marks: &Marks, end: &EpochEnd, view: View) {
        let FetchEnds {
            high_watermark,
            stable,
        } = view.ends(marks);
        self.has_error = true;
        self.shards.push(FetchedShard {
            error: 0,
            high_watermark: high_watermark.0,
            stable: stable.0,
            start: marks.start.0,
            diverging: Some(end.generation.cast_unsigned()),
            diverging_end: end.end.cast_unsigned(),
            bytes: 0,
        });
    }

    fn take(&mut self, result: Result<ShardBatches, RawError>, request: &FetchShard, view: View) {
        let ShardBatches {
            marks,
            batches,
            aborted,
        } = match result {
            Ok(found) => found,
            Err(error) => {
                tracing::debug!(shard = request.shard, ?error, "cannot fetch from a shard");
                return self.refuse(Some(error));
            }
        };
        let bytes: usize = batches.iter().map(Bytes::len).sum();
        self.bytes += bytes;
        self.batches.extend(batches);
        let index = self.shards.len() as u32;
        let FetchEnds {
            high_watermark,
            stable,
        } = view.ends(&marks);
        for (ProducerId(producer), Offset(first)) in aborted {
            self.aborted.push(Aborted {
                index,
                producer,
                first,
            });
        }
        self.shards.push(FetchedShard {
            error: 0,
            high_watermark: high_watermark.0,
            stable: stable.0,
            start: marks.start.0,
            diverging: None,
            diverging_end: 0,
            bytes: u32::try_from(bytes).unwrap_or(u32::MAX),
        });
    }
}

/// Whether the client's last record is from an earlier generation than the shard's, so that their logs may diverge.
fn is_from_earlier_generation(request: &FetchShard, actor: &StreamActor) -> bool {
    let current = u64::from(actor.generation().0);
    request.last_generation.is_some_and(|last| last < current)
}

/// Finds where the client's log diverges from the shard's, if it does. The logs diverge if the shard has no record from
/// the client's last generation, or if that generation ends below the client's offset.
async fn divergence(
    actor: &Arc<StreamActor>,
    request: &FetchShard,
) -> Result<Option<EpochEnd>, RawError> {
    let (Some(last_generation), Some(_)) = (request.last_generation, actor.log()) else {
        return Ok(None);
    };
    if !is_from_earlier_generation(request, actor) {
        return Ok(None);
    }
    let marks = actor.marks();
    let end = end_of(actor, last_generation).await?;
    let is_before = |number: i64, other: u64| u64::try_from(number).is_ok_and(|it| it < other);
    let diverges = is_before(end.generation, last_generation) || is_before(end.end, request.offset);
    // Divergence at or below the log's start cannot be detected, because those records are gone.
    Ok(Some(end).filter(|_| diverges && Offset(request.offset) > marks.start))
}

/// Reads a shard's batches from memory. Returns `None` if the log must be read.
fn read_memory(
    actor: &Arc<StreamActor>,
    request: &FetchShard,
    budget: Budget,
    view: View,
) -> Option<Result<ShardBatches, RawError>> {
    if let Err(error) = check_generation(request.generation, actor.generation()) {
        return Some(Err(error));
    }
    let from = Offset(request.offset);
    let (marks, recent) = actor.recent(from, budget.bytes as u64);
    if from < marks.start || from > marks.committed {
        return Some(Err(RawError::OffsetOutOfRange));
    }
    let lookup = AbortLookup::for_memory(actor);
    if from >= view.until(&marks) || budget.is_none() {
        return Some(found(lookup, marks, view, &[], budget));
    }
    Some(found(lookup, marks, view, &recent?, budget))
}

fn found(
    lookup: AbortLookup<'_>,
    marks: Marks,
    view: View,
    batches: &[Arc<Batch>],
    budget: Budget,
) -> Result<ShardBatches, RawError> {
    let until = view.until(&marks);
    let readable = batches.iter().take_while(|batch| batch.base < until);
    let raw = readable.map(|batch| raw(batch));
    let raw: Vec<Bytes> = raw.collect::<Result<_, _>>()?;
    let bytes = raw.first().map_or(0, Bytes::len);
    let limit = budget.batch_max;
    if bytes > limit {
        let offset = batches.first().map(|batch| batch.base.0);
        tracing::warn!(
            offset,
            bytes,
            limit,
            "a batch is too large to fetch; {}",
            Remedy::ReadLargeBatch
        );
        return Err(RawError::MessageTooLarge);
    }
    let mut batches = budget.cut(raw);
    Ok(ShardBatches {
        marks,
        aborted: view.aborted(lookup, &mut batches)?,
        batches,
    })
}

/// Returns a batch in its log format, without the broker's internal data.
fn raw(batch: &Batch) -> Result<Bytes, RawError> {
    let unreadable = |error: &dyn std::fmt::Display| {
        tracing::error!(offset = batch.base.0, %error, "a stored batch cannot be fetched");
        RawError::CorruptMessage
    };
    let log = log(batch).map_err(|error| unreadable(&error))?;
    let header = BatchHeader::parse(&log).map_err(|error| unreadable(&error))?;
    if !header.is_internal() {
        return Ok(log);
    }
    if let Some(shown) = batch.shown() {
        return Ok(shown.clone());
    }
    let shown = shown(&log).map_err(|error| unreadable(&error))?;
    Ok(batch.shown_or(|| shown).clone())
}

/// Reads a shard's log.
async fn read(
    actor: &Arc<StreamActor>,
    from: Offset,
    budget: Budget,
    view: View,
) -> Result<ShardBatches, RawError> {
    if actor.log().is_none() {
        // An in-memory stream has no log, so records that have left memory are gone.
        return Err(RawError::OffsetOutOfRange);
    }
    let request = PageAsk {
        from,
        max_bytes: budget.bytes as u32,
        until: view.until(&actor.marks()),
    };
    let shard = Arc::clone(actor);
    let reading = actor.read(request, move |page, lookup| match page_of(page) {
        Page::Batches(batches) | Page::Sparse { batches, .. } => {
            found(lookup, shard.marks(), view, &batches, budget)
        }
        Page::BelowStart { .. } | Page::Unreadable => Err(RawError::StorageError),
    });
    match reading.await {
        Ok(found) => found,
        Err(ReadFailed::BelowStart { .. }) => Err(RawError::OffsetOutOfRange),
        Err(_) => Err(RawError::StorageError),
    }
}
