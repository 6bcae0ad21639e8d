//! Shows a stream shard's transactions to readers, operators and compaction.

use std::collections::BTreeMap;

use felix_engine::KafkaProduced;
use felix_engine::transactions::Begun;
use felix_journal::compact::Decisions;
use felix_model::transaction::Control;
use felix_model::{BatchHeader, Offset, ProducerId};

use super::StreamActor;

/// A Kafka or transactional producer of one shard.
#[derive(Clone, Copy, Debug, Default)]
pub(crate) struct ProducerView {
    pub(crate) last: Option<KafkaProduced>,
    pub(crate) open: Option<Begun>,
    /// The offset of the open transaction's first record.
    pub(crate) first_record: Option<Offset>,
}

impl StreamActor {
    /// Whether a batch below the stable mark is aborted. `None` if it lies below the start, where that is not known.
    pub(crate) fn is_aborted(&self, batch: &BatchHeader) -> Option<bool> {
        if !batch.is_transactional() || batch.is_control() {
            return Some(false);
        }
        let core = &self.lock().core;
        let is_known = batch.next_offset() > core.start();
        is_known.then(|| core.transactions().visibility().is_aborted(batch))
    }

    /// Whether the log has a trace of a transaction.
    pub(crate) fn has_transactions(&self) -> bool {
        !self.lock().core.transactions().is_unused()
    }

    /// See [`felix_engine::Shard::forget_aborted`].
    pub(crate) fn forget_aborted(&self, offset: Offset) {
        self.lock().core.forget_aborted(offset);
    }

    /// The transactions whose `Begin` is committed and whose marker is not.
    pub(crate) fn open_transactions(&self) -> Vec<Begun> {
        let core = &self.lock().core;
        core.transactions().committed().iter().copied().collect()
    }

    /// The Kafka producers, and those with an open transaction.
    pub(crate) fn producers(&self) -> BTreeMap<ProducerId, ProducerView> {
        let core = &self.lock().core;
        let mut views = BTreeMap::<_, ProducerView>::new();
        for batch in core.producers().iter_kafka() {
            views.entry(batch.produced.producer).or_default().last = Some(batch.produced);
        }
        for begun in core.transactions().committed().iter() {
            let producer = begun.control.producer.id;
            let view = views.entry(producer).or_default();
            view.open = Some(*begun);
            view.first_record = core.transactions().visibility().first_record(producer);
        }
        views
    }
}

impl Decisions for StreamActor {
    fn is_aborted(&self, batch: &BatchHeader) -> bool {
        // No reader sees a batch below the start, so it can go whatever its outcome was.
        Self::is_aborted(self, batch).unwrap_or(true)
    }

    fn is_fence(&self, marker: &Control) -> bool {
        let core = &self.lock().core;
        marker.position >= core.transactions().committed().fence(marker.coordinator)
    }
}
