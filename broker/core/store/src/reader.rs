//! Reads pieces, manifests and sections through the cache.

use std::fmt;
use std::ops::Range;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};

use bytes::Bytes;
use felix_journal::{TimePoint, TimeScope};
use felix_model::{BatchHeader, Offset, Records};
use parking_lot::Mutex;

use crate::cache::{Cache, EvictionClass, Key, Reservation};
use crate::envelope::Envelope;
use crate::error::{Result, StoreError};
use crate::piece::{Block, FOOTER_BYTES_MAX, Footer, HistoryBatch, PieceRef, batches};
use crate::prefetch::{PIECES_AHEAD, RANGES, Runs};
use crate::store::{OBJECT_BYTES_MAX, PATIENCE, Store};

/// The usual size of the read cache.
pub const CACHE_BYTES_DEFAULT: u64 = 256 << 20;

/// The smallest size of the read cache.
pub const CACHE_BYTES_MIN: u64 = 8 << 20;

/// The memory that is reserved for a manifest or a section until its size is known.
const SEALED_BYTES_GUESS: u64 = 128 << 10;

/// How much of a piece's end is requested for its footer. It covers about 4,000 aborted transactions.
const TAIL_BYTES: u64 = 64 << 10;

/// A parsed manifest or section takes about this many times its stored size.
const PARSED_FACTOR: u64 = 2;

/// The most slow requests that are repeated at a time. If more are slow, the store is overloaded, and repeats add to that.
pub(crate) const RESENDS_MAX: usize = 8;

/// Reads from a store through a cache that all its clones share.
///
/// Each call fails after 10 s. Dropping a call leaves its download running, so that the next call finds the result.
#[derive(Clone)]
pub struct Reader(Arc<ReaderState>);

struct ReaderState {
    store: Store,
    cache: Arc<Cache>,
    runs: Mutex<Runs>,
    hits: AtomicU64,
    misses: AtomicU64,
    downloaded_bytes: AtomicU64,
}

/// Consecutive batches of one piece.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct HistoryPage {
    /// At least one batch. The first may begin below the requested offset.
    pub batches: Vec<HistoryBatch>,
    /// The end of the last batch.
    pub next: Offset,
}

/// The state of a reader's cache.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct ReaderStats {
    /// The memory in use or reserved.
    pub cached_bytes: u64,
    /// How often a block, footer, manifest or section was in memory.
    pub hits: u64,
    /// How often a reader had to wait for one.
    pub misses: u64,
    /// The total size of the downloaded blocks.
    pub downloaded_bytes: u64,
}

impl Reader {
    /// Makes a reader whose cache has `cache_bytes`, but at least [`CACHE_BYTES_MIN`].
    pub fn new(store: Store, cache_bytes: u64) -> Self {
        Self(Arc::new(ReaderState {
            store: store.with_patience(PATIENCE).with_resends_max(RESENDS_MAX),
            cache: Cache::new(cache_bytes.max(CACHE_BYTES_MIN)),
            runs: Mutex::default(),
            hits: AtomicU64::new(0),
            misses: AtomicU64::new(0),
            downloaded_bytes: AtomicU64::new(0),
        }))
    }

    /// The store that it reads from.
    pub fn store(&self) -> &Store {
        &self.0.store
    }

    /// The state of the cache.
    pub fn stats(&self) -> ReaderStats {
        ReaderStats {
            cached_bytes: self.0.cache.used(),
            hits: self.0.hits.load(Ordering::Relaxed),
            misses: self.0.misses.load(Ordering::Relaxed),
            downloaded_bytes: self.0.downloaded_bytes.load(Ordering::Relaxed),
        }
    }

    /// Reads a sealed object and caches what `decode` makes of it. The object is damaged if that is `None`.
    pub async fn decoded<T: Send + Sync + 'static>(
        &self,
        tenant: &str,
        name: &str,
        decode: fn(&[u8]) -> Option<T>,
    ) -> Result<Arc<T>> {
        let start = |reservation: Reservation| {
            let this = self.clone();
            let name = name.to_owned();
            tokio::spawn(async move {
                let plain = this.0.store.get_sealed(&name, OBJECT_BYTES_MAX).await;
                let bytes = plain.as_ref().map_or(0, |plain| plain.len() as u64);
                let malformed = || StoreError::damaged(&name, "its contents are malformed");
                let value = plain.and_then(|plain| decode(&plain).ok_or_else(malformed));
                reservation.finish(value, bytes * PARSED_FACTOR);
            });
        };
        let key = whole(name);
        let (value, _) = limited(self.load(tenant, &key, SEALED_BYTES_GUESS, start)).await?;
        self.0.cache.mark(&key, EvictionClass::Read);
        Ok(value)
    }

    /// Reads from the first of `pieces`, which must hold `from`. The others follow it in the log, and are prefetched.
    ///
    /// The page has at most `max_bytes`, or one larger batch. It ends early rather than wait for a second block.
    pub async fn read(
        &self,
        tenant: &str,
        pieces: &[PieceRef],
        from: Offset,
        max_bytes: usize,
    ) -> Result<HistoryPage> {
        let outside = || StoreError::invalid(format!("no piece holds offset {from}"));
        let piece = pieces.first().ok_or_else(outside)?;
        let (footer, mut plain, has_waited) = limited(async {
            let footer = self.footer(tenant, piece).await?;
            let first = footer.blocks_from(from).first().ok_or_else(outside)?;
            let (plain, has_waited) = self.block(tenant, piece, &footer, first).await?;
            Ok((footer, plain, has_waited))
        })
        .await?;

        let blocks = footer.blocks_from(from);
        let start = blocks.first().map_or(from, |block| block.offsets.start);
        let mut run = self.0.runs.lock().get(&piece.name, start);
        if has_waited {
            run.widen();
            self.0.runs.lock().set(&piece.name, start, run);
        }
        let mut page = HistoryPage {
            batches: Vec::new(),
            next: from,
        };
        let mut bytes = 0;
        let mut has_finished_block = false;
        let mut key = whole(&piece.name);
        for block in blocks {
            key.block = Some(block.number);
            if has_finished_block {
                match self.peek(&key) {
                    Some((next, _)) => plain = next,
                    None => break,
                }
            }
            let unread = batches(Bytes::clone(&plain)).filter(|(it, _)| it.next_offset() > from);
            for (header, batch) in unread {
                bytes += batch.len();
                if bytes > max_bytes && !page.batches.is_empty() {
                    break;
                }
                page.next = header.next_offset();
                page.batches.push(HistoryBatch {
                    bytes: batch,
                    is_aborted: footer.is_aborted(header.base()),
                });
            }
            if page.next < block.offsets.end {
                self.0.cache.mark(&key, EvictionClass::Unread);
                break;
            }
            self.0.cache.mark(&key, EvictionClass::Read);
            has_finished_block = true;
            run.bytes += block.bytes();
            self.0.runs.lock().set(&piece.name, block.offsets.end, run);
        }
        if has_finished_block {
            self.prefetch(tenant, pieces, page.next, run.window);
        }
        Ok(page)
    }

    /// Finds a piece's first record in `offsets` whose time is at or after `time_ms`.
    pub async fn offset_for_time(
        &self,
        tenant: &str,
        piece: &PieceRef,
        scope: TimeScope,
        time_ms: i64,
        offsets: Range<Offset>,
    ) -> Result<Option<TimePoint>> {
        limited(async {
            let footer = self.footer(tenant, piece).await?;
            for block in overlapping(&footer, &offsets) {
                if block.max_time >= time_ms {
                    let plain = self.whole_block(tenant, piece, &footer, block).await?;
                    if let Some(found) = first_at(&plain, scope, time_ms, &offsets) {
                        return Ok(Some(found));
                    }
                }
            }
            Ok(None)
        })
        .await
    }

    /// The largest time of a piece's records in `offsets`, or -1.
    pub async fn max_time(
        &self,
        tenant: &str,
        piece: &PieceRef,
        scope: TimeScope,
        offsets: Range<Offset>,
    ) -> Result<i64> {
        limited(async {
            let footer = self.footer(tenant, piece).await?;
            let mut blocks = overlapping(&footer, &offsets);
            blocks.sort_by_key(|block| std::cmp::Reverse(block.max_time));
            let mut max = -1;
            for block in blocks {
                if block.max_time > max {
                    let plain = self.whole_block(tenant, piece, &footer, block).await?;
                    max = max.max(largest_time(&plain, scope, &offsets));
                }
            }
            Ok(max)
        })
        .await
    }

    fn peek<T: Send + Sync + 'static>(&self, key: &Key) -> Option<(Arc<T>, bool)> {
        let (value, was_awaited) = self.0.cache.peek(key)?;
        Some((value.downcast().ok()?, was_awaited))
    }

    /// Returns an entry, and whether a reader had to wait for it. Calls `start` if it is not on its way yet.
    async fn load<T: Send + Sync + 'static>(
        &self,
        tenant: &str,
        key: &Key,
        bytes: u64,
        start: impl FnOnce(Reservation),
    ) -> Result<(Arc<T>, bool)> {
        if let Some(found) = self.peek(key) {
            self.0.hits.fetch_add(1, Ordering::Relaxed);
            return Ok(found);
        }
        self.0.misses.fetch_add(1, Ordering::Relaxed);
        let (pending, reservation) = self.0.cache.demand(tenant, key, bytes).await;
        if let Some(reservation) = reservation {
            start(reservation);
        }
        match pending.wait().await?.downcast() {
            Ok(value) => Ok((value, true)),
            Err(_) => Err(StoreError::damaged(
                &key.name,
                "it is another kind of object",
            )),
        }
    }

    async fn footer(&self, tenant: &str, piece: &PieceRef) -> Result<Arc<Footer>> {
        let key = whole(&piece.name);
        let start = |reservation| self.start_footer(piece, reservation);
        let (footer, _): (Arc<Footer>, _) = self.load(tenant, &key, TAIL_BYTES, start).await?;
        self.0.cache.mark(&key, EvictionClass::Read);
        footer.check(piece)?;
        Ok(footer)
    }

    fn start_footer(&self, piece: &PieceRef, reservation: Reservation) {
        let this = self.clone();
        let piece = piece.clone();
        tokio::spawn(async move {
            let footer = download_footer(&this.0.store, &piece).await;
            let bytes = footer.as_ref().map_or(0, Footer::memory);
            reservation.finish(footer, bytes);
        });
    }

    async fn block(
        &self,
        tenant: &str,
        piece: &PieceRef,
        footer: &Arc<Footer>,
        block: &Block,
    ) -> Result<(Arc<Bytes>, bool)> {
        let start =
            |reservation| self.start_blocks(piece, footer, vec![(block.clone(), reservation)]);
        let key = block_key(piece, block);
        self.load(tenant, &key, block.bytes(), start).await
    }

    async fn whole_block(
        &self,
        tenant: &str,
        piece: &PieceRef,
        footer: &Arc<Footer>,
        block: &Block,
    ) -> Result<Arc<Bytes>> {
        let (plain, _) = self.block(tenant, piece, footer, block).await?;
        self.0
            .cache
            .mark(&block_key(piece, block), EvictionClass::Read);
        Ok(plain)
    }

    /// Downloads consecutive blocks with one request. Each can be read as soon as it has arrived.
    fn start_blocks(
        &self,
        piece: &PieceRef,
        footer: &Arc<Footer>,
        blocks: Vec<(Block, Reservation)>,
    ) {
        let (Some((first, _)), Some((last, _))) = (blocks.first(), blocks.last()) else {
            return;
        };
        let range = first.position.start..last.position.end;
        let mut download = self.0.store.download_range(&piece.name, piece.bytes, range);
        let this = self.clone();
        let footer = Arc::clone(footer);
        tokio::spawn(async move {
            let mut blocks = blocks.into_iter();
            while let Some((block, reservation)) = blocks.next() {
                match download.take(block.bytes()).await {
                    Ok(stored) => {
                        let downloaded = &this.0.downloaded_bytes;
                        downloaded.fetch_add(block.bytes(), Ordering::Relaxed);
                        reservation.finish(footer.open_block(&block, stored), block.bytes());
                    }
                    Err(error) => {
                        blocks.for_each(|(_, later)| later.fail(error.clone()));
                        return reservation.fail(error);
                    }
                }
            }
        });
    }

    /// Starts the ranges that begin within `window` bytes after `from`, and the footers within twice that.
    fn prefetch(&self, tenant: &str, pieces: &[PieceRef], from: Offset, window: u64) {
        let cache = &self.0.cache;
        let window = window.min(cache.prefetch_limit(tenant));
        let mut ahead = 0;
        for piece in pieces.iter().take(1 + PIECES_AHEAD) {
            if ahead >= 2 * window {
                return;
            }
            let mut key = whole(&piece.name);
            let Some((footer, _)) = self.peek::<Footer>(&key) else {
                if let Some(reservation) = cache.prefetch(tenant, &key, TAIL_BYTES) {
                    self.start_footer(piece, reservation);
                }
                ahead += piece.bytes;
                continue;
            };
            let mut range = Vec::new();
            let mut range_bytes = 0;
            for block in footer.blocks_from(from) {
                key.block = Some(block.number);
                let is_wanted = (ahead < window || !range.is_empty()) && !cache.contains(&key);
                let mut ends_range = true;
                if is_wanted {
                    let Some(reservation) = cache.prefetch(tenant, &key, block.bytes()) else {
                        return self.start_blocks(piece, &footer, range);
                    };
                    range.push((block.clone(), reservation));
                    range_bytes += block.bytes();
                    ends_range = range_bytes >= window / RANGES;
                }
                if ends_range {
                    self.start_blocks(piece, &footer, std::mem::take(&mut range));
                    range_bytes = 0;
                }
                ahead += block.bytes();
            }
            self.start_blocks(piece, &footer, range);
        }
    }
}

impl fmt::Debug for Reader {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_tuple("Reader").field(&self.0.store).finish()
    }
}

fn whole(name: &str) -> Key {
    Key {
        name: name.into(),
        block: None,
    }
}

fn block_key(piece: &PieceRef, block: &Block) -> Key {
    Key {
        block: Some(block.number),
        ..whole(&piece.name)
    }
}

impl Store {
    /// Checks that a piece exists, with its size and an intact footer. It does not download the blocks.
    pub async fn check_footer(&self, piece: &PieceRef) -> Result<()> {
        download_footer(self, piece).await?.check(piece)
    }
}

async fn download_footer(store: &Store, piece: &PieceRef) -> Result<Footer> {
    let name = &piece.name;
    let size = piece.bytes;
    let download_tail = |bytes: u64| async move {
        let bytes = bytes.min(size).min(FOOTER_BYTES_MAX);
        let mut download = store.download_range(name, size, size - bytes..size);
        download.take(bytes).await
    };
    let mut tail = download_tail(TAIL_BYTES).await?;
    if let Some(bytes) = Envelope::claimed_bytes(&tail).filter(|bytes| *bytes > TAIL_BYTES) {
        tail = download_tail(bytes).await?;
    }
    Footer::parse(store.keys(), name, &tail, size)
}

async fn limited<T>(read: impl Future<Output = Result<T>>) -> Result<T> {
    let late = |_| Err(StoreError::unavailable("a read took more than 10 s"));
    tokio::time::timeout(PATIENCE, read)
        .await
        .unwrap_or_else(late)
}

fn overlapping<'a>(footer: &'a Footer, offsets: &Range<Offset>) -> Vec<&'a Block> {
    let later = footer.blocks_from(offsets.start).iter();
    later
        .take_while(|it| it.offsets.start < offsets.end)
        .collect()
}

fn first_at(
    block: &Bytes,
    scope: TimeScope,
    time_ms: i64,
    offsets: &Range<Offset>,
) -> Option<TimePoint> {
    batches(block.clone())
        .filter(|(header, batch)| header.max_timestamp >= time_ms && scope.includes(header, batch))
        .flat_map(|(header, batch)| times(&header, &batch, offsets))
        .find(|point| point.timestamp_ms >= time_ms)
}

fn largest_time(block: &Bytes, scope: TimeScope, offsets: &Range<Offset>) -> i64 {
    let mut max = -1;
    for (header, batch) in batches(block.clone()) {
        if header.max_timestamp > max && scope.includes(&header, &batch) {
            let points = times(&header, &batch, offsets);
            max = points.iter().fold(max, |max, it| max.max(it.timestamp_ms));
        }
    }
    max
}

/// The times of a batch's records in `offsets`. As on disk, a batch that does not decode counts as one record.
fn times(header: &BatchHeader, batch: &Bytes, offsets: &Range<Offset>) -> Vec<TimePoint> {
    let point = |offset, timestamp_ms| TimePoint {
        offset,
        timestamp_ms,
    };
    let decoded = Records::new(batch).ok().and_then(|records| {
        let points = records.map(|it| it.ok().map(|it| point(it.offset, it.timestamp_ms)));
        points.collect::<Option<Vec<_>>>()
    });
    let first = header.base().max(offsets.start);
    let mut points = decoded.unwrap_or_else(|| vec![point(first, header.max_timestamp)]);
    points.retain(|it| offsets.contains(&it.offset) && it.offset < header.next_offset());
    points
}
