//! Reads a log for its peers, without holding up the log's task.

use std::collections::BTreeMap;
use std::ops::Range;
use std::sync::{Arc, OnceLock};

use felix_engine::replica::{Chunk, Input, Loaded, MemberId, Read, Replica};
use felix_journal::replica::{Prefix, Survivors};
use felix_journal::{DiskError, LogHandle, LogReader, ReadRefused};
use felix_model::{BatchHeader, Offset};

use crate::context::{Command, blocking};
use crate::limits::APPEND_BYTES;
use crate::store::Store;

type Pinned = OnceLock<Result<Prefix, DiskError>>;

/// The reads of one log on behalf of peers.
#[derive(Default)]
pub(crate) struct Reads {
    /// The copy of the log's compacted prefix that is being sent to each member.
    copies: BTreeMap<MemberId, Arc<Pinned>>,
}

impl Reads {
    pub(crate) fn start(&mut self, store: &Store, to: MemberId, ticket: u64, read: Read) {
        if read == Read::Chunk(0) {
            self.copies.insert(to, Arc::default());
        }
        let pinned = self.copies.get(&to).cloned().unwrap_or_default();
        let Store {
            context,
            id,
            mailbox,
            log,
            ..
        } = store.clone();
        let Some(log) = log.as_ref().map(LogHandle::reader) else {
            return;
        };
        tokio::spawn(async move {
            let _turn = context.peers.read_turn(to, &id).await;
            let loaded = blocking(move || match read {
                Read::Batches(range) => read_batches(&log, range),
                Read::Chunk(index) => read_chunk(&log, &pinned, ticket, index),
                Read::Survivors => Survivors::list(&log).map(Loaded::Survivors),
            });
            let loaded = loaded.await.unwrap_or_else(|error| {
                tracing::error!(log = &*id, broker = to.0, %error, "cannot read a log to send it to a peer");
                Loaded::Failed
            });
            mailbox.post(Command::Input(Input::Loaded(to, ticket, loaded)));
        });
    }

    /// Closes the files of the copies that are no longer being sent.
    pub(crate) fn release_copies(&mut self, replica: &Replica) {
        self.copies
            .retain(|member, _| replica.is_copying_to(*member));
    }
}

/// Reads batches as they were appended, and stops at the first that compaction has changed or removed.
fn read_batches(log: &LogReader, range: Range<Offset>) -> Result<Loaded, ReadRefused> {
    // Only a copy of the files gets a follower past a gap, so an empty one need not get the batches before it first.
    if range.start == Offset::ZERO && log.may_have_gaps() {
        return Ok(Loaded::Gone);
    }
    let page = match log.read(range.start, APPEND_BYTES, range.end) {
        Err(ReadRefused::BelowStart { .. }) => return Ok(Loaded::Gone),
        page => page?,
    };
    let mut batches = Vec::new();
    let mut end = range.start;
    for batch in page.batches {
        let is_whole =
            |header: &BatchHeader| !page.is_sparse || header.records() == header.offsets();
        match BatchHeader::parse(&batch) {
            Ok(header) if header.base() == end && is_whole(&header) => end = header.next_offset(),
            Ok(_) | Err(_) => break,
        }
        batches.push(batch);
    }
    Ok(match (batches.is_empty(), page.is_sparse) {
        (false, _) => Loaded::Batches(batches, end),
        (true, true) => Loaded::Gone,
        (true, false) => Loaded::Failed,
    })
}

fn read_chunk(
    log: &LogReader,
    pinned: &Pinned,
    copy: u64,
    index: u32,
) -> Result<Loaded, ReadRefused> {
    if index == 0 {
        // Check the files before sending them, because they are sent unchanged and the receiver would refuse a damaged
        // copy. Any damage that the check finds is reported for repair.
        log.check_compacted(Offset::ZERO..Offset::MAX)?;
    }
    let prefix = pinned
        .get_or_init(|| Prefix::of(log))
        .as_ref()
        .map_err(Clone::clone)?;
    let count = prefix.chunks();
    let end = prefix.end();
    let bytes = prefix.chunk(index)?;
    Ok(Loaded::Chunk(Chunk {
        copy,
        index,
        count,
        end,
        bytes,
    }))
}
