//! Lists the checksums of a replica's batches, and exchanges such lists with other brokers.

use std::collections::BTreeMap;
use std::io;

use bytes::{BufMut, Bytes};
use felix_engine::replica::{MemberId, Phase};
use felix_journal::{LogReader, ReadRefused};
use felix_model::codec::{self, Cursor, Encoding, Field, Prefixed, layout};
use felix_model::transaction::is_stub;
use felix_model::{BatchHeader, Generation, Offset};
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::time::timeout;

use crate::codec::{LogName, Malformed};
use crate::context::{Command, Mailbox, blocking};
use crate::limits::{APPEND_BYTES, COMPARE_EVERY, FRAME_BYTES_MAX, SILENCE};
use crate::options::LogId;
use crate::peers::{Inbox, Tunnel};

/// A request for one page of checksums.
pub(crate) struct Request {
    pub(crate) log: LogId,
    /// The leader's generation.
    pub(crate) generation: Generation,
    /// The offset at which the page starts.
    pub(crate) from: Offset,
}

/// A replica's answer for one page of its log.
pub(crate) enum Checksums {
    /// No checksums are available. Either the replica is not leading or following in the requested generation, or it
    /// cannot read the page now, or the requesting broker is not a replica of the log.
    Unknown,
    /// The page is damaged, and could not be repaired yet.
    Damaged,
    /// The offset at which the next page starts, and the checksums of this page's batches.
    Page(Offset, Batches),
}

/// The generation and CRC of each batch that compaction has not changed, keyed by the batch's first offset.
pub(crate) type Batches = BTreeMap<Offset, (Generation, u32)>;

/// Reads a page of this broker's replica.
///
/// While a replica leads or follows in a generation, its log is a prefix of that generation's log. The generation is
/// checked before and after the read. Generations only rise, so if both checks pass, no later leader has truncated or
/// written the log in between.
pub(crate) async fn read(replica: &Mailbox, generation: Generation, from: Offset) -> Checksums {
    if !is_current(replica, generation).await {
        return Checksums::Unknown;
    }
    let Some((log, _)) = replica.ask(Command::Reader).await else {
        return Checksums::Unknown;
    };
    let checksums = match blocking(move || read_page(&log, from)).await {
        Ok(page) => page,
        // If the log was replaced meanwhile, the old reader may report false damage. Check with a fresh reader.
        Err(ReadRefused::Damaged(_)) => match replica.ask(Command::Reader).await {
            Some((log, _)) if log.damage().is_some() => Checksums::Damaged,
            Some(_) | None => Checksums::Unknown,
        },
        Err(_) => Checksums::Unknown,
    };
    if is_current(replica, generation).await {
        checksums
    } else {
        Checksums::Unknown
    }
}

async fn is_current(replica: &Mailbox, generation: Generation) -> bool {
    replica.ask(Command::Status).await.is_some_and(|status| {
        status.generation == generation && matches!(status.phase, Phase::Leading | Phase::Following)
    })
}

/// Lists the checksums of the page that starts at `from`. The reader verifies each batch against its CRC, so comparing
/// CRCs is enough to compare contents.
fn read_page(log: &LogReader, from: Offset) -> Result<Checksums, ReadRefused> {
    let from = from.max(log.start());
    let page = log.read(from, APPEND_BYTES, Offset::MAX)?;
    log.check_compacted(from..page.next)?;
    let batches = page
        .batches
        .iter()
        .filter_map(|batch| BatchHeader::parse(batch).ok())
        // Skip batches that compaction has changed, because replicas compact at different times.
        .filter(|header| header.records() == header.offsets() && !is_stub(header))
        .map(|header| {
            let generation = header.generation().unwrap_or_default();
            (header.base(), (generation, header.crc))
        });
    Ok(Checksums::Page(page.next, batches.collect()))
}

/// Asks a follower for a page.
pub(crate) async fn ask(follower: &mut Tunnel, request: &Request) -> io::Result<Checksums> {
    timeout(SILENCE, send(follower, request)).await??;
    timeout(SILENCE, receive(follower)).await?
}

/// Answers a leader's requests until it closes the connection.
pub(crate) async fn answer(mut leader: Tunnel, id: MemberId, logs: &dyn Inbox) -> io::Result<()> {
    loop {
        let request: Request = timeout(COMPARE_EVERY, receive(&mut leader)).await??;
        let Request {
            log,
            generation,
            from,
        } = request;
        let checksums = match logs.mailbox(id, &log) {
            Some(replica) => read(&replica, generation, from).await,
            None => Checksums::Unknown,
        };
        timeout(SILENCE, send(&mut leader, &checksums)).await??;
    }
}

pub(crate) async fn send(peer: &mut Tunnel, message: &impl Field) -> io::Result<()> {
    let mut frame = Vec::new();
    Prefixed::<u32>::put_slice(&codec::encode(message), &mut frame);
    peer.write_all(&frame).await?;
    peer.flush().await
}

pub(crate) async fn receive<T: Field>(peer: &mut Tunnel) -> io::Result<T> {
    let length = peer.read_u32().await? as usize;
    let mut body = Vec::new();
    let mut frame = peer.take(length.min(FRAME_BYTES_MAX) as u64);
    let is_whole = frame.read_to_end(&mut body).await? == length;
    Bytes::from(body)
        .field()
        .filter(|_| is_whole)
        .ok_or_else(|| io::Error::other(Malformed))
}

layout! { Request { log as LogName, generation, from } }
layout! { enum Checksums { 0 => Unknown, 1 => Damaged, 2 => Page(next, batches as PageRows) } }

/// The checksums of a page. They have no count, and fill the rest of the frame.
struct PageRows;

impl Encoding<Batches> for PageRows {
    fn put(batches: &Batches, to: &mut impl BufMut) {
        for (base, checksum) in batches {
            base.put(to);
            checksum.put(to);
        }
    }

    fn read(from: &mut impl Cursor) -> Option<Batches> {
        Some(std::iter::from_fn(|| from.field::<(Offset, _)>()).collect())
    }
}
