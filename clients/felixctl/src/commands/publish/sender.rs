//! Groups records into batches and sends them as plain, idempotent or scheduled publishes.

use std::collections::BTreeMap;
use std::sync::atomic::{AtomicU32, Ordering};
use std::task::Poll;
use std::time::{Duration, SystemTime};

use felix_client::{
    Ack, CallFailed, Client, Error, IdempotentProducer, Publisher, Receipt, Schedule,
    ScheduledRecord, Width,
};
use tokio::task::coop::unconstrained;
use tokio::time::timeout;

use super::input::Line;
use super::record::Record;
use crate::cli::{AckWord, Pub};

/// Extra time on top of `--timeout`, so that the client library times out first. The library's error is more useful,
/// because it includes the broker's last refusal.
const GRACE: Duration = Duration::from_secs(1);

const TIMED_OUT: &str = "--timeout has passed; `felixctl doctor` shows whether the shard is served";

/// Records for one shard. The broker stores all of them or none.
pub(super) struct Batch {
    pub(super) shard: u32,
    /// Whether the request must name the shard, because the batch's keys differ or would route to another shard.
    explicit: bool,
    pub(super) lines: Vec<Line>,
}

/// The broker's answer to a batch that it accepted.
pub(super) enum Stored {
    /// The batch was appended. Holds the offset of its first record, if the stream has offsets.
    Appended(Option<u64>),
    Scheduled(ScheduledRecord),
}

/// The three ways to publish.
pub(super) enum Sender {
    Plain(Publisher),
    Idempotent(IdempotentProducer),
    /// Holds the due time, and the prefix of the ids if they are not random.
    Scheduled(Schedule, SystemTime, Option<String>),
}

/// Chooses each record's shard.
#[derive(Clone, Copy)]
pub(super) struct Router {
    /// The stream's shard count and routing. `None` when there is only one record to publish, which the broker routes
    /// itself.
    pub(super) width: Option<Width>,
    pub(super) keep_shards: bool,
}

impl Router {
    /// Picks a record's shard. With `--keep-shards`, an imported record goes to the shard that it was exported from.
    /// Otherwise a record with a key is routed by that key, so that it lands with later records that have the same key.
    /// An imported record without a key keeps its shard if this stream has that shard.
    pub(super) fn shard(self, record: &Record) -> u32 {
        match (record.shard, self.width) {
            (Some(shard), _) if self.keep_shards => shard,
            (Some(shard), Some(width)) if record.key.is_none() && shard < width.shards => shard,
            (_, Some(width)) if self.spreads(record) => {
                // Start at a different shard in each process, so that short runs spread too.
                static TURNS: AtomicU32 = AtomicU32::new(0);
                let turn = TURNS.fetch_add(1, Ordering::Relaxed);
                turn.wrapping_add(std::process::id()) % width.shards
            }
            _ => self.by_key(record),
        }
    }

    fn spreads(self, record: &Record) -> bool {
        record.key.is_none() && self.width.is_some_and(|width| width.spread_keyless)
    }

    fn by_key(self, record: &Record) -> u32 {
        self.width.map_or(0, |width| {
            width.routing.shard(record.key.as_deref(), width.shards).0
        })
    }
}

impl Sender {
    pub(super) async fn open(
        client: &Client,
        args: &Pub,
        due: Option<SystemTime>,
    ) -> Result<Self, Error> {
        let ack = match args.ack {
            AckWord::Message => Ack::Message,
            // Always ask for an acknowledgement, because otherwise the broker does not report a refusal.
            AckWord::Batch | AckWord::None => Ack::Batch,
        };
        Ok(match due {
            Some(due) => {
                Self::Scheduled(client.schedule(&args.stream)?, due, args.id_prefix.clone())
            }
            None if args.idempotent => {
                Self::Idempotent(client.idempotent_producer(&args.stream).await?)
            }
            None => Self::Plain(client.publisher(&args.stream)?.ack(ack)),
        })
    }

    /// Groups lines into one batch per shard, so that resending a refused batch cannot reorder the shard's records.
    /// Scheduled records are sent one by one.
    pub(super) fn batches(&self, lines: Vec<Line>, router: Router) -> Vec<Batch> {
        let mut batches: Vec<Batch> = Vec::new();
        let mut newest: BTreeMap<u32, usize> = BTreeMap::new();
        for line in lines {
            let shard = router.shard(&line.record);
            if !matches!(self, Self::Scheduled(..))
                && let Some(batch) = newest.get(&shard).and_then(|at| batches.get_mut(*at))
            {
                let last = batch.lines.last();
                batch.explicit |= last.is_none_or(|last| last.record.key != line.record.key);
                batch.lines.push(line);
                continue;
            }
            newest.insert(shard, batches.len());
            let explicit = shard != router.by_key(&line.record) || router.spreads(&line.record);
            batches.push(Batch {
                shard,
                explicit,
                lines: vec![line],
            });
        }
        batches
    }

    /// Sends the batches in order without waiting in between, and returns one answer for each. If a batch makes no
    /// progress for the duration `patience`, gives up on all the batches.
    pub(super) async fn send(
        &self,
        batches: &[Batch],
        patience: Duration,
    ) -> Vec<Result<Stored, Error>> {
        let mut limit = patience.saturating_add(GRACE);
        let mut receipts: Vec<Result<Receipt, _>> = Vec::new();
        let mut schedules = Vec::new();
        for batch in batches {
            let records = batch.lines.iter().map(|line| &line.record);
            // Once a batch fails to send, fail the later batches too. Storing them would leave a gap in the records.
            if let Some(Err(error)) = receipts.last() {
                receipts.push(Err(felix_client::PublishFailed::clone(error)));
                continue;
            }
            let sent = match (self, batch.explicit) {
                (Self::Plain(to), false) => timeout(limit, to.send_batch(records)).await,
                (Self::Plain(to), true) => {
                    timeout(limit, to.clone().shard(batch.shard).send_batch(records)).await
                }
                (Self::Idempotent(to), false) => timeout(limit, to.send_batch(records)).await,
                (Self::Idempotent(to), true) => {
                    timeout(limit, to.clone().shard(batch.shard).send_batch(records)).await
                }
                (Self::Scheduled(to, due, prefix), _) => {
                    let add = |line| schedule(to, *due, prefix.as_deref(), line);
                    schedules.extend(batch.lines.iter().map(add));
                    continue;
                }
            };
            receipts.push(sent.unwrap_or_else(|_| {
                limit = Duration::ZERO;
                let why = TIMED_OUT.to_owned();
                Err(CallFailed::NotSent { why }.into())
            }));
        }
        let mut answers = Vec::new();
        for added in join_in_order(schedules).await {
            answers.push(added.map(Stored::Scheduled).map_err(Error::from));
        }
        for receipt in receipts {
            let answer = timeout(limit, async { receipt?.await }).await;
            let answer = answer.unwrap_or_else(|_| {
                limit = Duration::ZERO;
                let why = TIMED_OUT.to_owned();
                let changes = true;
                Err(CallFailed::Unanswered { why, changes }.into())
            });
            let stored = answer.map(|published| Stored::Appended(published.offset));
            answers.push(stored.map_err(Error::from));
        }
        answers
    }
}

async fn schedule(
    to: &Schedule,
    due: SystemTime,
    id_prefix: Option<&str>,
    line: &Line,
) -> Result<ScheduledRecord, CallFailed> {
    let Some(prefix) = id_prefix else {
        return to.add(due, &line.record).await;
    };
    let id = format!("{prefix}{}", line.numbers.end());
    to.add_named(&id, due, &line.record).await
}

/// Runs requests together. They are always polled first to last, so they are sent in that order.
async fn join_in_order<F: Future>(requests: Vec<F>) -> Vec<F::Output> {
    let mut slots: Vec<_> = requests
        .into_iter()
        .map(|it| (Box::pin(it), None))
        .collect();
    let answers = std::future::poll_fn(|cx| {
        let mut all = Poll::Ready(());
        for (request, answer) in slots.iter_mut().filter(|(_, answer)| answer.is_none()) {
            match request.as_mut().poll(cx) {
                Poll::Ready(ready) => *answer = Some(ready),
                Poll::Pending => all = Poll::Pending,
            }
        }
        all
    });
    // Tokio's budget would stop each pass after a few dozen requests, and every pass polls all that are unanswered.
    unconstrained(answers).await;
    slots.into_iter().filter_map(|(_, answer)| answer).collect()
}
