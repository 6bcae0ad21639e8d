//! Writes the objects of one round to the store.

use std::ops::Range;
use std::sync::Arc;

use bytes::Bytes;
use felix_engine::history::{Finished, GenerationStart, NewPiece, ObjectName, PIECE_BYTES, Upload};
use felix_engine::replica::StartRecord;
use felix_model::codec::encode_array;
use felix_model::{BatchHeader, Generation, Offset};
use felix_store::{PieceBuilder, Store};
use tokio_util::sync::CancellationToken;

use super::repair::LostPiece;
use super::worker::Job;
use crate::logs::log::RecoveryError;
use crate::logs::stream::history::object_store::OpenStore;
use crate::logs::stream::read::blocking;
use crate::logs::stream::transactions::aborts::AbortLookup;

/// A round ends after this many bytes, so that a backlog leaves the disk in steps.
const ROUND_BYTES: u64 = 64 * PIECE_BYTES;
const ROUND_BYTES_ON_LOW_DISK: u64 = 4 * PIECE_BYTES;

/// Bytes read from the log at a time. A larger step would keep publishes from the core for longer.
const PAGE_BYTES: usize = 64 << 10;

/// Other threads are offered the core after a page is read, and whenever this many of its bytes have been copied.
const YIELD_BYTES: usize = 8 << 10;

/// A piece that is ready to be sent.
struct EncodedPiece {
    bytes: Bytes,
    piece: NewPiece,
    generations: Vec<GenerationStart>,
}

impl Job {
    /// Uploads a round's pieces, sections and manifest. `generation` is the last one that the manifest has.
    pub(super) async fn upload(
        &self,
        open: &Arc<OpenStore>,
        mut upload: Upload,
        generation: Option<Generation>,
    ) -> Result<Finished, RecoveryError> {
        open.check_owner().await?;
        let first = upload.remaining().start;
        let sent = self.upload_pieces(open, &mut upload, generation).await;
        // Keep what the store has confirmed. The next round starts with the rest.
        if upload.remaining().start == first && !upload.has_replacements() {
            sent?;
        }
        let sections = self.remote.state.lock().sections.clone();
        let mut counter = u128::from_be_bytes(random()?);
        let finished = upload.finish(&sections, || {
            counter = counter.wrapping_add(1);
            encode_array(&counter)
        });
        let mut objects = Vec::new();
        for (name, section) in &finished.sections {
            objects.push((*name, section.encode()));
        }
        objects.push((finished.record.manifest, finished.manifest.encode()));
        for (name, bytes) in objects {
            self.check_open()?;
            let path = self.remote.path(name);
            open.store.put_sealed(&path, &bytes).await?;
        }
        open.check_owner().await?;
        Ok(finished)
    }

    /// Uploads the records of a lost piece under a new name. Returns `false` if they cannot be read from the disk.
    pub(super) async fn upload_again(
        &self,
        open: &OpenStore,
        upload: &mut Upload,
        lost: &LostPiece,
    ) -> Result<bool, RecoveryError> {
        open.check_owner().await?;
        let (turn, buffer) = self.streams.common.uploads.begin_piece().await?;
        let name = upload.piece_name(random()?);
        let job = self.clone();
        let store = open.store.clone();
        let offsets = lost.offsets.clone();
        let building = blocking(move || job.build(&store, name, buffer, offsets, None));
        let built = building.await?.and_then(|built| {
            let whole = built.filter(|it| it.piece.end == lost.offsets.end);
            whole.ok_or_else(|| "the records on disk end at another offset".into())
        });
        let built = match built {
            Ok(built) => built,
            Err(error) => {
                let piece = self.remote.path(lost.name);
                tracing::error!(piece, %error, "cannot build a lost piece again from the disk");
                return Ok(false);
            }
        };
        let path = self.remote.path(name);
        open.store.put(&path, built.bytes.clone()).await?;
        open.check_owner().await?;
        turn.finish(built.bytes);
        let replaced = upload.replace_piece(lost.name, built.piece);
        replaced.map_err(|piece| format!("{} is of another round", piece.name))?;
        let uploaded = &self.remote.metrics.history_uploaded_bytes;
        uploaded.increment(built.piece.bytes);
        Ok(true)
    }

    /// Builds pieces one after the other, and sends several at a time.
    async fn upload_pieces(
        &self,
        open: &Arc<OpenStore>,
        upload: &mut Upload,
        mut generation: Option<Generation>,
    ) -> Result<(), RecoveryError> {
        let mut offsets = upload.remaining();
        let failed = CancellationToken::new();
        let mut bytes_left = match self.log.space.is_low() {
            true => ROUND_BYTES_ON_LOW_DISK,
            false => ROUND_BYTES,
        };
        let mut puts = Vec::new();
        let mut result = Ok(());
        while !offsets.is_empty() && bytes_left > 0 {
            let (turn, buffer) = self.streams.common.uploads.begin_piece().await?;
            if failed.is_cancelled() {
                break;
            }
            let name = upload.piece_name(random()?);
            let job = self.clone();
            let store = open.store.clone();
            let rest = offsets.clone();
            let building = blocking(move || job.build(&store, name, buffer, rest, generation));
            let built = match building.await? {
                Ok(Some(built)) => built,
                Ok(None) => break,
                Err(error) => {
                    result = Err(error);
                    break;
                }
            };
            offsets.start = built.piece.end;
            bytes_left = bytes_left.saturating_sub(built.piece.bytes);
            generation = generation.max(built.generations.last().map(|it| it.generation));
            let open = Arc::clone(open);
            let failed = failed.clone();
            let path = self.remote.path(name);
            puts.push(tokio::spawn(async move {
                let mut put = open.store.put(&path, built.bytes.clone()).await;
                // A directory may be unmounted and mounted again within one round, so check after each piece.
                if put.is_ok() {
                    put = open.check_owner().await;
                }
                if put.is_err() {
                    failed.cancel();
                }
                turn.finish(built.bytes);
                put.map(|()| (built.piece, built.generations))
            }));
        }
        for put in puts {
            let (piece, generations) = put.await??;
            let added = upload.add_piece(piece);
            added.map_err(|piece| format!("{} does not continue the history", piece.name))?;
            for start in generations {
                upload.add_generation(start);
            }
            let uploaded = &self.remote.metrics.history_uploaded_bytes;
            uploaded.increment(piece.bytes);
        }
        result
    }

    /// Builds a piece from the first batches in `offsets`. Returns `None` if there are none. Blocking.
    fn build(
        &self,
        store: &Store,
        name: ObjectName,
        buffer: Vec<u8>,
        mut offsets: Range<Offset>,
        mut generation: Option<Generation>,
    ) -> Result<Option<EncodedPiece>, RecoveryError> {
        let mut builder = PieceBuilder::new(store.keys(), &self.remote.path(name))?.reusing(buffer);
        let mut lookup = AbortLookup::for_log(self.actor(), &self.log);
        let log = self.log.reader();
        let mut generations = Vec::new();
        'pages: while !offsets.is_empty() {
            self.check_open()?;
            let page = log.read(offsets.start, PAGE_BYTES, offsets.end)?;
            let mut until_yield = 0_usize;
            for batch in &page.batches {
                if !builder.has_room(batch.len()) {
                    break 'pages;
                }
                if until_yield == 0 {
                    store.pace().yield_core();
                    until_yield = YIELD_BYTES;
                }
                until_yield = until_yield.saturating_sub(batch.len());
                let header = BatchHeader::parse(batch)?;
                builder.push(batch, lookup.is_aborted(&header)?)?;
                if let Some(next) = header.generation().filter(|it| Some(*it) > generation) {
                    generation = Some(next);
                    // A generation without a start record gets an empty list.
                    let record = StartRecord::parse(batch).map(|it| it.generations);
                    generations.push(GenerationStart {
                        generation: next,
                        offset: header.base(),
                        record: StartRecord {
                            generations: record.unwrap_or_default(),
                        },
                    });
                }
            }
            if page.next <= offsets.start {
                return Err(format!("the log cannot be read past offset {}", page.next).into());
            }
            offsets.start = page.next;
            let bytes = page.batches.iter().map(Bytes::len).sum();
            store.pace().wait_blocking(bytes);
            // Waking up may have taken the core from a publish.
            store.pace().yield_core();
        }
        if builder.is_empty() {
            return Ok(None);
        }
        let built = builder.finish()?;
        let piece = NewPiece {
            name,
            end: built.offsets.end,
            bytes: built.bytes.len() as u64,
            largest_time: (built.max_time >= 0).then_some(built.max_time),
            last_append: self.actor().appended_by(built.offsets.end),
        };
        Ok(Some(EncodedPiece {
            bytes: built.bytes,
            piece,
            generations,
        }))
    }
}

fn random() -> Result<[u8; 16], RecoveryError> {
    let mut bytes = [0; 16];
    getrandom::fill(&mut bytes).map_err(|error| error.to_string())?;
    Ok(bytes)
}
