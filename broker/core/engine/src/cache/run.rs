//! Runs the operations that arrive together. Each key is hashed once, and the entries are prefetched together.

use felix_model::TimeMs;
use felix_model::forms::REMEMBERED_WRITE_BYTES_MAX;

use super::{CacheEffect, CacheOp, CacheShard, CacheTicket};
use crate::keyed::Hashed;

/// About what a record takes in a batch, besides its key and value.
const RECORD_FRAMING_BYTES: usize = 32;

/// The room for operations to start with, if their number is not known.
const USUAL_RUN: usize = 64;

/// An operation with its hashed key.
#[derive(Clone, Copy, Debug)]
pub(super) struct Prepared<'a> {
    pub(super) ticket: CacheTicket,
    pub(super) op: &'a CacheOp,
    /// The key, or the prefix of a list.
    pub(super) key: Hashed<&'a [u8]>,
    is_counter: bool,
}

/// The records that the current run is expected to write, so that their batch is allocated once.
#[derive(Clone, Copy, Debug, Default)]
pub(super) struct Expected {
    pub(super) records: usize,
    pub(super) bytes: usize,
}

impl CacheShard {
    /// Like [`CacheInput::Ops`](super::CacheInput::Ops), for operations that the caller keeps.
    pub fn run<'a>(
        &mut self,
        now: TimeMs,
        ops: impl IntoIterator<Item = (CacheTicket, &'a CacheOp)>,
        effects: &mut Vec<CacheEffect>,
    ) {
        let ops = ops.into_iter();
        let mut prepared = Vec::with_capacity(ops.size_hint().0.max(USUAL_RUN));
        ops.for_each(|(ticket, op)| prepared.push(self.prepare(ticket, op)));
        self.run_prepared(now, prepared, effects);
    }

    fn run_prepared(
        &mut self,
        now: TimeMs,
        mut ops: Vec<Prepared<'_>>,
        effects: &mut Vec<CacheEffect>,
    ) {
        if self.intents.is_empty() {
            if ops.len() > 1 {
                self.prefetch(&mut ops);
                self.expected = Expected::of(&ops);
            }
            for op in ops {
                self.op(now, op, effects);
            }
            self.expected = Expected::default();
            self.values.end_reads();
        } else {
            self.hold_locked(now, ops, effects);
        }
        self.submit(now, effects);
        self.end_turn(now, effects);
    }

    pub(super) fn prepare<'a>(&self, ticket: CacheTicket, op: &'a CacheOp) -> Prepared<'a> {
        let (key, is_counter) = match op {
            CacheOp::Get { key }
            | CacheOp::Put { key, .. }
            | CacheOp::Delete { key, .. }
            | CacheOp::List { prefix: key, .. } => (self.index.hashed(&**key), false),
            CacheOp::Add { key, .. }
            | CacheOp::Sum { key }
            | CacheOp::DeleteCounter { key, .. }
            | CacheOp::ListCounters { prefix: key, .. } => (self.sums.hashed(&**key), true),
        };
        Prepared {
            ticket,
            op,
            key,
            is_counter,
        }
    }

    /// Loads the entries that `ops` need into the processor's cache. In a large cache an operation mostly waits for
    /// memory: a lookup can take three cache misses in a row. Each step here is a short loop over all keys, so that the
    /// misses of different keys overlap.
    fn prefetch(&mut self, ops: &mut [Prepared<'_>]) {
        for prepared in ops.iter_mut() {
            match prepared.is_counter {
                true => self.sums.probe(&mut prepared.key),
                false => self.index.probe(&mut prepared.key),
            }
        }
        let mut read = Vec::with_capacity(ops.len());
        for prepared in ops {
            if prepared.is_counter {
                self.sums.prefetch(prepared.key);
            } else if let Some(offset) = self.index.prefetch(prepared.key)
                && matches!(prepared.op, CacheOp::Get { .. })
            {
                read.push(offset);
            }
        }
        self.values.begin_reads(&read);
    }
}

impl Expected {
    /// Counts adds and unconditional puts. A batch stays in memory after it commits, so it must not keep room for the
    /// values of puts whose conditions failed.
    fn of(ops: &[Prepared<'_>]) -> Self {
        let mut expected = Self::default();
        for prepared in ops {
            let value_bytes = if let CacheOp::Put {
                value,
                condition: None,
                ..
            } = prepared.op
            {
                value.len()
            } else if matches!(prepared.op, CacheOp::Add { .. }) {
                0
            } else {
                continue;
            };
            expected.records += 1;
            expected.bytes += RECORD_FRAMING_BYTES + prepared.key.key.len() + value_bytes;
            if prepared.op.numbered().is_some() {
                expected.bytes += REMEMBERED_WRITE_BYTES_MAX;
            }
        }
        expected
    }
}
