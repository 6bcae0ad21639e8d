//! Keeps the batches that a majority holds, and works out from them alone what readers must see.

use std::sync::Arc;

use bytes::{Bytes, BytesMut};
use felix_engine::transactions::KafkaEnds;
use felix_engine::{Batch, BatchKind};
use felix_model::forms::TransactionRecord;
use felix_model::transaction::{Control, Outcome, Step, set_transactional};
use felix_model::{
    BatchBuilder, BatchHeader, BatchOptions, Generation, Offset, ProducerStamp, Records, TimeMs,
};

use super::jobs;

/// A replicated log.
#[derive(Default)]
pub(super) struct Log {
    /// The batches that retention removed stay here for the checks.
    pub(super) entries: Vec<Entry>,
    pub(super) spans: Vec<Span>,
    /// The generation of the only leader that can extend it.
    pub(super) generation: Generation,
    /// The number of entries that survive a power cut.
    pub(super) flushed: usize,
    /// The first offset that readers may ask for, and the first that is still on disk.
    pub(super) start: Offset,
    pub(super) files_start: Offset,
    /// The snapshots on the replicas' disks, with their ends.
    pub(super) snapshots: Vec<(Offset, Vec<u8>)>,
    /// Some leader has opened it without a snapshot of the removed batches.
    pub(super) has_forgotten: bool,
    /// An operator has accepted the loss of committed batches.
    pub(super) has_lost: bool,
    /// A replica's compacted copy.
    pub(super) compacted: Option<felix_journal::Log>,
    pub(super) full_until: TimeMs,
    /// Requests to it or their replies are lost until then.
    pub(super) cut_until: TimeMs,
    pub(super) is_deleted: bool,
}

pub(super) struct Entry {
    pub(super) batch: Arc<Batch>,
    pub(super) bytes: Bytes,
    pub(super) header: BatchHeader,
    pub(super) role: Role,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Role {
    /// A leader's start record.
    Start,
    Plain,
    Begin,
    /// A transaction's write, with the index of its span if one was open.
    Write(Option<usize>),
    Marker(Control),
}

/// One transaction on one log.
pub(super) struct Span {
    pub(super) begin: Control,
    pub(super) offset: Offset,
    /// The offset of its marker, and the marker.
    pub(super) marker: Option<(Offset, Control)>,
}

impl Span {
    /// Its outcome, if its marker lies below `end`.
    pub(super) fn outcome(&self, end: Offset) -> Option<Outcome> {
        match self.marker.as_ref().filter(|it| it.0 < end)?.1.step {
            Step::Marker(outcome) => Some(outcome),
            Step::Begin { .. } => None,
        }
    }
}

impl Log {
    pub(super) fn end(&self) -> Offset {
        self.entries.last().map_or(Offset::ZERO, |it| it.batch.end)
    }

    /// Whether it still holds every committed transaction.
    pub(super) fn is_intact(&self) -> bool {
        !self.is_deleted && !self.has_lost
    }

    /// Adds a batch that has its offsets. `None` if it is malformed.
    pub(super) fn push(&mut self, bytes: Bytes) -> Option<&Entry> {
        let header = BatchHeader::parse(&bytes).ok()?;
        let batch = Arc::new(Batch::from_log(bytes.clone()).ok()?);
        let is_open =
            |it: &Span| it.marker.is_none() && Some(it.begin.producer.id) == header.producer();
        let role = match (header.is_transactional(), header.is_control()) {
            (false, true) => Role::Start,
            (false, false) => Role::Plain,
            // A cache and a group log keep a `Begin` or a marker in an ordinary batch.
            (true, false) if header.is_internal() => {
                let first = Records::new(&bytes).ok()?.next()?.ok()?;
                let of_cache = TransactionRecord::read(&first).ok().map(|it| it.control);
                let control = of_cache.or_else(|| jobs::control_in(&bytes));
                control.map_or(Role::Plain, |it| self.control(it, batch.base))
            }
            (true, false) => Role::Write(self.spans.iter().rposition(is_open)),
            (true, true) => self.control(Control::parse(&bytes)?, batch.base),
        };
        self.entries.push(Entry {
            batch,
            bytes,
            header,
            role,
        });
        self.entries.last()
    }

    fn control(&mut self, control: Control, offset: Offset) -> Role {
        if let Step::Begin { .. } = control.step {
            self.spans.push(Span {
                begin: control,
                offset,
                marker: None,
            });
            return Role::Begin;
        }
        let name = (control.coordinator, control.number);
        let is_ended =
            |it: &&mut Span| it.marker.is_none() && (it.begin.coordinator, it.begin.number) == name;
        if let Some(span) = self.spans.iter_mut().rfind(is_ended) {
            span.marker = Some((offset, control));
        }
        Role::Marker(control)
    }

    /// Loses the batches that were not flushed.
    pub(super) fn cut_power(&mut self) {
        if self.flushed == self.entries.len() {
            return;
        }
        self.spans.clear();
        for entry in std::mem::take(&mut self.entries).drain(..self.flushed) {
            self.push(entry.bytes);
        }
        let end = self.end();
        self.snapshots.retain(|snapshot| snapshot.0 <= end);
    }

    /// The batches that have an offset from `from` up to `until`.
    pub(super) fn between(&self, from: Offset, until: Offset) -> &[Entry] {
        let first = self.entries.partition_point(|it| it.batch.end <= from);
        let end = self.entries.partition_point(|it| it.batch.base < until);
        let found = self.entries.get(first..end).filter(|_| from < until);
        found.unwrap_or_default()
    }

    /// Whether a batch's records have taken effect once the log is committed up to `end`.
    pub(super) fn counts(&self, entry: &Entry, end: Offset) -> bool {
        match entry.role {
            Role::Plain => true,
            Role::Write(Some(span)) => self.spans[span].outcome(end) == Some(Outcome::Commit),
            Role::Write(None) | Role::Start | Role::Begin | Role::Marker(_) => false,
        }
    }

    pub(super) fn stable(&self, committed: Offset) -> Offset {
        let is_open = |it: &&Span| it.marker.as_ref().is_none_or(|it| it.0 >= committed);
        let oldest = self.spans.iter().find(is_open);
        oldest.map_or(committed, |it| it.offset.min(committed))
    }

    /// The offset of the first undecided write, or `committed` if there is none. Kafka's clients stop there.
    pub(super) fn kafka_stable(&self, committed: Offset) -> Offset {
        let is_undecided = |it: &&Entry| {
            matches!(it.role, Role::Write(Some(span))
                if self.spans[span].outcome(committed).is_none())
        };
        let mut unstable = self.between(self.stable(committed), committed).iter();
        (unstable.find(is_undecided)).map_or(committed, |it| it.batch.base)
    }

    /// The end of the last batch below `until` that passes a test.
    pub(super) fn last_end(&self, until: Offset, test: impl Fn(&Entry) -> bool) -> Offset {
        let last = self
            .between(Offset::ZERO, until)
            .iter()
            .rfind(|it| test(it));
        last.map_or(Offset::ZERO, |it| it.batch.end)
    }

    pub(super) fn kafka_ends(&self, until: Offset) -> KafkaEnds {
        let is_listed =
            |it: &Entry| it.batch.kind == BatchKind::Data || matches!(it.role, Role::Marker(_));
        KafkaEnds {
            listed: self.last_end(until, is_listed),
            fetched: self.last_end(until, |it| !matches!(it.role, Role::Begin)),
        }
    }

    /// The design lets a transaction hang only after a loss, or if its `Begin` got past a fence that retention removed.
    pub(super) fn may_hang(&self, Span { begin, offset, .. }: &Span) -> bool {
        let is_fence = |it: &Entry| {
            matches!(it.role, Role::Marker(marker)
                if marker.coordinator == begin.coordinator && marker.position > begin.position)
        };
        let removed = self.between(Offset::ZERO, self.files_start.min(*offset));
        self.has_lost || (self.has_forgotten && removed.iter().any(is_fence))
    }
}

/// Builds a batch from keys and values. With a producer it is transactional.
pub(super) fn batch<K: AsRef<[u8]>, V: AsRef<[u8]>>(
    producer: Option<ProducerStamp>,
    records: impl IntoIterator<Item = (K, Option<V>)>,
    headers: &[(&[u8], Option<&[u8]>)],
) -> Option<BytesMut> {
    let mut builder = BatchBuilder::new(BatchOptions {
        producer,
        ..BatchOptions::default()
    });
    for (key, value) in records {
        let value = value.as_ref().map(AsRef::as_ref);
        builder.push(0, Some(key.as_ref()), value, headers).ok()?;
    }
    let mut batch = builder.finish().ok()?;
    set_transactional(&mut batch, producer.is_some());
    Some(batch)
}
