//! Handles a stream shard's commits and its entity state.

use std::sync::Arc;

use bytes::Bytes;
use felix_engine::groups::Retained;
use felix_engine::state::{
    CommitOp, CommitRefused, Committed, Sieve, StateFold, StateFound, StateOptions, StateSnapshot,
    StateView,
};
use felix_engine::{AppendRefused, Appended, Ticket};
use felix_journal::ReadRefused;
use felix_model::Offset;
use felix_model::forms::Commit;

use super::{Reply, StreamActor};
use crate::logs::log::Log;

/// A callback for the outcome of a commit. It may run on any thread and must not block.
pub(crate) type OnCommitted = Box<dyn FnOnce(Result<Committed, CommitRefused>) + Send>;

/// Converts the outcome of an append into the outcome of a commit.
pub(super) fn outcome(
    outcome: Result<Appended, AppendRefused>,
) -> Result<Committed, CommitRefused> {
    match outcome {
        Ok(Appended::Committed { base, .. }) => Ok(Committed {
            offset: base,
            repeated: false,
        }),
        Ok(Appended::Duplicate { base, .. }) => Ok(Committed {
            offset: base,
            repeated: true,
        }),
        // Commits are never answered before they are in the log.
        Ok(Appended::Accepted) => Err(AppendRefused::OutcomeUnknown.into()),
        Err(refused) => Err(refused.into()),
    }
}

/// A shard's entity state, as recovered when the shard was opened.
pub(crate) struct KeptState {
    pub(crate) view: StateView,
    pub(crate) saved: Saved,
}

/// How much of a log the state snapshot covers. The rest is replayed when the shard is opened.
#[derive(Clone, Copy, Debug, Default)]
pub(crate) struct Saved {
    /// The snapshot covers every offset below this one.
    pub(crate) covered: Offset,
    /// The bytes of log after `covered`, including records that are not commits.
    pub(crate) bytes_since: u64,
}

impl Saved {
    pub(super) fn log_grew(&mut self, bytes: usize) {
        self.bytes_since = self.bytes_since.saturating_add(bytes as u64);
    }
}

/// One row in a listing of an entity's state.
pub(crate) type Row = (Bytes, StateFound);

pub(crate) struct StateListing {
    pub(crate) rows: Vec<Row>,
    /// Whether more pages follow.
    pub(crate) more: bool,
    /// The newest commit that the page reflects.
    pub(crate) as_of: Option<Offset>,
}

pub(crate) struct BegunSnapshot {
    /// The bytes that come before the pieces.
    pub(crate) front: Vec<u8>,
    pub(crate) snapshot: StateSnapshot,
    pub(crate) begun: Saved,
}

impl StreamActor {
    /// Checks and appends a commit. The shard's marker file for commits must already be on disk.
    pub(crate) fn commit(self: &Arc<Self>, op: CommitOp, options: StateOptions, done: OnCommitted) {
        self.with(|stream, io| {
            let ticket = Ticket(stream.waiting.insert(Reply::Commit(done)) as u64);
            stream.check_space(op.size(), io);
            let now = stream.now();
            let view = stream.view.get_or_insert_with(|| {
                // This is the shard's first commit, because recovery builds a view if the log has any. There is no
                // snapshot yet, so the next recovery replays the whole log.
                stream.saved = Saved {
                    covered: Offset::ZERO,
                    bytes_since: io.log.as_ref().map_or(0, |log| log.reader().bytes()),
                };
                Box::new(StateView::new(options, StateFold::new(options.once)))
            });
            let effects = &mut stream.effects;
            let answers = &mut stream.state_answers;
            view.commit(now, &mut stream.core, ticket, op, effects, answers);
            stream.perform_effects(io);
        });
    }

    /// One key of an entity's state, and the newest commit that the answer reflects.
    pub(crate) fn state_get(
        &self,
        entity: &[u8],
        key: &[u8],
    ) -> (Option<StateFound>, Option<Offset>) {
        match &mut self.lock().view {
            Some(view) => (view.get(entity, key), view.as_of()),
            None => (None, None),
        }
    }

    /// Returns a page of an entity's state.
    pub(crate) fn state_list(
        &self,
        entity: &[u8],
        prefix: &[u8],
        after: Option<&[u8]>,
        limit: usize,
    ) -> StateListing {
        match &mut self.lock().view {
            Some(view) => {
                let (rows, more) = view.list(entity, prefix, after, limit);
                StateListing {
                    rows,
                    more,
                    as_of: view.as_of(),
                }
            }
            None => StateListing {
                rows: Vec::new(),
                more: false,
                as_of: None,
            },
        }
    }

    /// Caches the values of a commit that was read from the log.
    pub(crate) fn state_learn(&self, offset: Offset, commit: &Commit) {
        if let Some(view) = &mut self.lock().view {
            view.learn(offset, commit);
        }
    }

    /// Whether the shard's log has commits, or has one in flight. A refused commit does not count.
    pub(crate) fn has_commits(&self) -> bool {
        let stream = self.lock();
        stream.view.as_ref().is_some_and(|view| view.has_commits())
    }

    /// Whether any entity holds a value.
    pub(crate) fn has_state(&self) -> bool {
        let stream = self.lock();
        stream.view.as_ref().is_some_and(|view| !view.is_empty())
    }

    /// Whether the entity state still needs a commit that lies below the log's start; see [`Sieve::keeps`].
    pub(crate) fn sift(&self, sieve: &mut Sieve, offset: Offset, commit: &Commit) -> bool {
        let stream = self.lock();
        let view = stream.view.as_ref();
        view.is_none_or(|view| sieve.keeps(view, offset, commit))
    }

    /// See [`StateView::carry_keys`].
    pub(crate) fn carry_keys(&self, from: Offset, change: &mut Retained) {
        if let Some(view) = &self.lock().view {
            view.carry_keys(from, change);
        }
    }

    /// Applies the start offset and the idempotency keys that the group log recorded.
    pub(crate) fn adopt(self: &Arc<Self>, retained: &Retained, options: StateOptions) {
        self.trimmed(retained.start);
        if !retained.keys.is_empty() {
            let empty = || Box::new(StateView::new(options, StateFold::new(options.once)));
            let mut stream = self.lock();
            stream.view.get_or_insert_with(empty).recall_keys(retained);
        }
    }

    /// Whether the record of a commit is still needed for the state; see [`StateView::keeps`].
    pub(crate) fn state_keeps(&self, offset: Offset, commit: &Commit) -> bool {
        let stream = self.lock();
        stream
            .view
            .as_ref()
            .is_some_and(|view| view.keeps(crate::clock::now(), offset, commit))
    }

    /// The bytes of log that the state snapshot does not cover. `None` if it covers every committed record, or there is
    /// no state.
    pub(crate) fn state_unsaved(&self) -> Option<u64> {
        let stream = self.lock();
        let view = stream.view.as_ref()?;
        let is_behind = view.has_commits() && stream.saved.covered < stream.core.committed();
        is_behind.then_some(stream.saved.bytes_since)
    }

    /// Begins a snapshot of the state. Returns its header, a cursor for the rest, and the value to pass to
    /// [`StreamActor::state_saved`] afterwards.
    pub(crate) fn state_snapshot(&self) -> Option<BegunSnapshot> {
        let stream = self.lock();
        let covered = stream.core.committed();
        let (front, snapshot) = stream.view.as_ref()?.begin_snapshot(covered);
        let bytes_since = stream.saved.bytes_since;
        let saved = Saved {
            covered,
            bytes_since,
        };
        Some(BegunSnapshot {
            front,
            snapshot,
            begun: saved,
        })
    }

    /// Marks a snapshot as saved to disk. `begun` comes from its [`BegunSnapshot`].
    pub(crate) fn state_saved(&self, begun: Saved) {
        let saved = &mut self.lock().saved;
        saved.covered = begun.covered;
        saved.bytes_since = saved.bytes_since.saturating_sub(begun.bytes_since);
    }

    /// The next piece of a snapshot. The shard keeps taking commits between pieces.
    pub(crate) fn state_piece(&self, snapshot: &mut StateSnapshot) -> Option<Vec<u8>> {
        snapshot.next(self.lock().view.as_ref()?)
    }
}

/// Reads the commit at `offset`, or `None` if there is none. Blocking.
///
/// # Errors
/// When the log cannot be read there.
pub(crate) fn read_commit(log: &Log, offset: Offset) -> Result<Option<Commit>, ReadRefused> {
    let record = log.reader().record(offset)?;
    Ok(record.and_then(|record| Commit::read(&record).ok().flatten()))
}
