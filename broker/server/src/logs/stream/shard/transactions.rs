//! Exposes a stream shard's transactions to readers, operators and compaction.

use std::collections::BTreeMap;
use std::sync::Arc;

use felix_engine::KafkaProduced;
use felix_engine::transactions::{Aborts, OpenTransaction};
use felix_model::transaction::Control;
use felix_model::{Offset, ProducerId};

use super::StreamActor;
use crate::logs::stream::transactions::aborts::AbortFiles;

/// A Kafka or transactional producer of one shard.
#[derive(Clone, Copy, Debug, Default)]
pub(crate) struct ProducerView {
    pub(crate) last: Option<KafkaProduced>,
    pub(crate) open: Option<OpenTransaction>,
    /// The offset of the open transaction's first record.
    pub(crate) first_record: Option<Offset>,
}

impl StreamActor {
    /// Calls `look` with the aborted transactions and the shard's start, under the shard's lock.
    pub(crate) fn with_aborts<T>(&self, look: impl FnOnce(&Aborts, Offset) -> T) -> T {
        let core = &self.lock().core;
        look(core.transactions().aborts(), core.start())
    }

    pub(in crate::logs::stream) fn abort_files(&self) -> Option<Arc<AbortFiles>> {
        self.lock().abort_files.clone()
    }

    /// Moves the oldest aborts from memory to files. Only one call may run at a time. Blocking.
    pub(in crate::logs::stream) fn archive_aborts(&self, files: &AbortFiles) {
        let next = || self.lock().core.aborts_to_archive();
        while let Some(list) = next() {
            files.write(&list);
            self.lock().core.archive_aborts(list.block());
        }
    }

    /// Whether `marker` is the newest one that its coordinator has written to this shard.
    pub(crate) fn is_fence(&self, marker: &Control) -> bool {
        let core = &self.lock().core;
        marker.position >= core.transactions().committed().fence(marker.coordinator)
    }

    /// Whether any transaction has used this log.
    pub(crate) fn has_transactions(&self) -> bool {
        !self.lock().core.transactions().is_unused()
    }

    /// See [`felix_engine::Shard::forget_compacted`].
    pub(crate) fn forget_compacted(&self, offset: Offset) {
        self.lock().core.forget_compacted(offset);
    }

    /// The transactions whose `Begin` is committed and whose marker is not.
    pub(crate) fn open_transactions(&self) -> Vec<OpenTransaction> {
        let core = &self.lock().core;
        core.transactions().committed().iter().copied().collect()
    }

    /// A copy of the open transactions and the fences.
    pub(crate) fn gate(&self) -> felix_engine::transactions::Gate {
        self.lock().core.transactions().committed().clone()
    }

    /// Lists the Kafka producers, plus any other producers that have an open transaction.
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
