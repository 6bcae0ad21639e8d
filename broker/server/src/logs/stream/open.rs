//! Recovers a stream shard from its log.

use std::sync::Arc;

use felix_engine::{Overflow, ProducerTable, Shard, ShardOptions};
use felix_model::ShardIndex;

use super::history::ShardHistory;
use super::marker;
use super::retention::log_start::recover_start;
use super::shard::{Stream, StreamActor};
use super::transactions::aborts::AbortFiles;
use super::{Kind, StreamHandle, Streams, state_snapshot};
use crate::logs::log::RecoveryError;
use crate::logs::registry::spec::Spec;

/// The most bytes that each shard of an in-memory stream holds.
const MEMORY_RING_BYTES: u64 = 64 * 1024 * 1024;

impl Streams {
    pub(super) fn recover(
        self: &Arc<Self>,
        handle: &Arc<StreamHandle>,
        shard: ShardIndex,
    ) -> Result<Arc<StreamActor>, RecoveryError> {
        let spec = handle.spec();
        if let Kind::Memory {
            overflow,
            reader_bytes,
        } = spec.kind
        {
            return Ok(self.open_memory(overflow, reader_bytes));
        }
        let store = &self.store;
        let directory = spec.directory(&store.root, shard);
        let opened = self.open_log(handle, shard)?;
        let log = &opened.log;
        let end = opened.end;
        let mut options = opened.shard_options();
        let producers = handle.recover_producers(store, shard, &log.reader(), &options)?;
        let kept = recover_start(store.disk.as_ref(), &directory, end)?;
        let first = producers.remote.map_or(opened.start, |(_, it)| it.start);
        options.start = first.max(kept);
        let mut state = None;
        if marker::exists(store, &directory) {
            let standby = &handle.state(shard).ok_or("no such shard")?.standby;
            state = state_snapshot::load(
                store,
                &directory,
                &opened,
                standby,
                state_snapshot::options(&spec),
            )?;
            if state.is_none() {
                // The log holds no commits, because all were refused or lost in a power cut. Remove the marker file.
                handle.unmark_commits(store, shard);
            }
        }
        let core = Shard::new(options, producers);
        let is_plain = core.transactions().is_unused();
        let core = core
            .with_visible_end(if is_plain { opened.visible_end() } else { end })
            .with_uploaded_ends()
            .with_start_records(opened.end_before_takeovers());
        let mut stream = Stream::new(core, state);
        stream.abort_files = Some(Arc::new(AbortFiles::new(&store.disk, &directory)));
        stream.remote = Some(Arc::new(ShardHistory::new(
            store,
            &self.metrics,
            &spec,
            shard,
        )));
        let actor = StreamActor::start(stream, Some(log.clone()), &self.timers);
        self.open_group_log_if_there(handle, &spec, shard, end, &actor)?;
        if let Err(error) = self.record_for_newcomers(&spec, shard, &actor) {
            tracing::warn!(stream = %spec.id, shard = shard.0, %error, "failed to record append times; the next retention pass tries again");
        }
        Ok(actor)
    }

    fn open_memory(&self, overflow: Overflow, reader_bytes: u64) -> Arc<StreamActor> {
        let options = ShardOptions::memory(MEMORY_RING_BYTES, reader_bytes, overflow);
        let producers = ProducerTable::new(options.limits.producers_max);
        let core = Shard::new(options, producers);
        StreamActor::start(Stream::new(core, None), None, &self.timers)
    }
}
