//! Receives the log from one other member. Truncates the local log where the two logs diverge, then appends and
//! acknowledges.

use bytes::Bytes;
use felix_model::{Offset, TimeMs};

use super::assignment::MemberId;
use super::io::{DiskOp, Effect, Forgotten};
use super::local::{Disk, Local};
use super::message::{Body, Chunk, Downstream, Offer, Upstream};
use super::timer::Backoff;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
struct NextChunk {
    copy: u64,
    index: u32,
}

/// The transfer from one member. Requests wait here until the log's queued writes are done.
#[derive(Debug)]
pub(super) struct Receiver {
    pub(super) from: MemberId,
    hello: Backoff,
    /// The log end in the sender's first offer. Set once the local log is a prefix of the sender's log.
    offered_end: Option<Offset>,
    acknowledged: Offset,
    is_fenced: bool,
    offer: Option<Offer>,
    chunk: Option<Chunk>,
    /// The copy that is being staged, and the index of its next chunk.
    staging: Option<NextChunk>,
    /// The sender is waiting to be told where to resume.
    owes_position: bool,
    trim: Option<Offset>,
    compaction: Option<(Offset, Bytes)>,
}

impl Receiver {
    pub(super) fn new(from: MemberId) -> Self {
        Self {
            from,
            hello: Backoff::default(),
            offered_end: None,
            acknowledged: Offset::ZERO,
            is_fenced: false,
            offer: None,
            chunk: None,
            staging: None,
            owes_position: false,
            trim: None,
            compaction: None,
        }
    }

    pub(super) fn is_synced(&self) -> bool {
        self.offered_end.is_some()
    }

    pub(super) fn connected(&mut self, peer: MemberId) {
        if peer == self.from {
            self.hello = Backoff::default();
        }
    }

    pub(super) fn next_timeout(&self) -> Option<TimeMs> {
        (!self.is_synced()).then_some(self.hello.due)
    }

    pub(super) fn handle(&mut self, local: &mut Local, body: Downstream) {
        match body {
            Downstream::Fence => self.is_fenced = true,
            Downstream::Confirm(round) => self.send(local, Upstream::Confirmed(round)),
            Downstream::Offer(offer) => {
                if offer.run == local.run {
                    self.offer = Some(offer);
                }
            }
            _ if !self.is_synced() => {}
            Downstream::Append(committed, batches) => {
                // Repeated batches and those after a gap are skipped. After a gap, the sender times out waiting for the
                // acknowledgement.
                for batch in batches {
                    local.write(batch);
                }
                local.committed = local.committed.max(committed.min(local.end));
                local.note_progress();
            }
            Downstream::Chunk(chunk) => self.chunk = Some(chunk),
            Downstream::Trim(start) => {
                // If this replica's log ends below the leader's start offset, trim all its records at once. Otherwise a
                // full disk could keep the replica from catching up.
                if local.disk == Disk::Open && local.held < start {
                    local.effects.push(Effect::Trim(local.held));
                }
                self.trim = self.trim.max(Some(start));
            }
            Downstream::Compact(after, survivors) => self.compaction = Some((after, survivors)),
        }
    }

    pub(super) fn advance(&mut self, local: &mut Local) {
        if local.is_settled()
            && let Some(offer) = self.offer.take()
        {
            self.accept(local, offer);
        }
        if local.is_settled()
            && let Some(chunk) = self.chunk.take()
        {
            self.stage(local, chunk);
        }
        if let Some(offered_end) = self.offered_end {
            self.acknowledge(local, offered_end);
        } else if self.hello.fire(local.now) && !self.is_fenced {
            self.send(local, Upstream::Hello(local.run));
        }
        if local.is_settled() && std::mem::take(&mut self.is_fenced) {
            self.send(local, Upstream::Promised(local.answer()));
        }
    }

    fn accept(&mut self, local: &mut Local, offer: Offer) {
        if !self.is_synced() {
            let keep = local
                .promise
                .history
                .fork(&offer.history)
                .min(offer.end)
                .min(local.end);
            if keep < local.end || local.disk == Disk::Damaged {
                // Truncate the divergent records before adopting the sender's history, which does not describe them.
                local.truncate(keep, &offer.history);
                self.offer = Some(offer);
                return;
            }
            self.offered_end = Some(offer.end);
            if local.promise.history != offer.history {
                local.promise.history = offer.history;
                local.save();
                // Mark the log dirty now, because a write usually follows. The new history and the dirty flag then share
                // one flush.
                local.mark_dirty();
            }
        }
        self.staging = None;
        self.owes_position = true;
    }

    fn stage(&mut self, local: &mut Local, chunk: Chunk) {
        if chunk.end <= local.end {
            // Refuse a copy that does not reach beyond the local log. Installing it would drop acknowledged records.
            self.staging = None;
        } else if chunk.index == 0
            || self.staging
                == Some(NextChunk {
                    copy: chunk.copy,
                    index: chunk.index,
                })
        {
            self.staging = (!chunk.is_last()).then(|| NextChunk {
                copy: chunk.copy,
                index: chunk.index + 1,
            });
            local.note_progress();
            local.begin(DiskOp::Stage(chunk));
        }
        self.owes_position = true;
    }

    fn acknowledge(&mut self, local: &mut Local, offered_end: Offset) {
        if local.disk != Disk::Open {
            return;
        }
        let held = local.held;
        // A replica that may have lost records is trusted again once it reaches `offered_end`. The leader made that
        // offer after the loss, so the offer covers every record that this replica had acknowledged.
        if held >= offered_end
            && local.promise.forgotten != Forgotten::Nothing
            && !local.is_leader()
        {
            local.promise.forgotten = Forgotten::Nothing;
            local.save();
        }
        if std::mem::take(&mut self.owes_position) {
            let position = match self.staging {
                Some(NextChunk { copy, index }) => Upstream::NextChunk { copy, index },
                None => Upstream::Resume {
                    end: held,
                    cleaned_to: local.extent.cleaned_to,
                },
            };
            self.send(local, position);
        }
        if held > std::mem::replace(&mut self.acknowledged, held) {
            self.send(local, Upstream::Ack(held));
        }
        if let Some(start) = self.trim.take_if(|start| *start <= held) {
            local.effects.push(Effect::Trim(start));
        }
        if let Some((_, survivors)) = self.compaction.take_if(|(after, _)| *after <= held) {
            local.effects.push(Effect::Compact(survivors));
        }
    }

    fn send(&self, local: &mut Local, body: Upstream) {
        local.send(self.from, Body::Up(body));
    }
}
