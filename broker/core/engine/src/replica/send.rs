//! Sends the log to one other member: from memory, from disk, or as a copy of its compacted prefix.

use std::collections::VecDeque;

use bytes::Bytes;
use felix_model::{Offset, TimeMs};

use super::assignment::MemberId;
use super::io::{Effect, Loaded, Read};
use super::local::Local;
use super::message::{Body, Downstream, Offer, ReplicaReport, Upstream};
use super::timer::Backoff;

/// After this long without an answer, the sender asks for the receiver's position.
const ANSWER_MS: u64 = 1_000;
/// The timeout for the answer to a chunk. It is longer than [`ANSWER_MS`] because a timeout restarts the whole copy.
const CHUNK_ANSWER_MS: u64 = 30_000;

/// The transfer to one member.
#[derive(Debug)]
pub(super) struct Sender {
    to: MemberId,
    state: SendState,
    /// The member's latest answer to [`Downstream::Fence`].
    pub(super) answer: Option<ReplicaReport>,
    /// The offset up to which the member has acknowledged the log in this generation. `None` until it has saved the
    /// sender's history.
    pub(super) matched: Option<Offset>,
    /// The number of the latest leadership confirmation that the member answered.
    pub(super) confirmed: u64,
    next: Offset,
    /// End and size of each unacknowledged append.
    in_flight: VecDeque<(Offset, usize)>,
    in_flight_bytes: usize,
    /// When to give up waiting for an answer.
    expires: Option<TimeMs>,
    /// The start offset that the member was last told to trim its log to.
    start: Offset,
    cleaned_to: Offset,
    /// The ticket of the pending read that lists the records that survived compaction.
    listing: Option<u64>,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum SendState {
    Probing(Backoff),
    Answered,
    Offered,
    Streaming,
    Reading { ticket: u64 },
    Copying { ticket: u64, index: u32 },
}

impl Sender {
    pub(super) fn new(to: MemberId) -> Self {
        Self {
            to,
            state: SendState::Probing(Backoff::default()),
            answer: None,
            matched: None,
            confirmed: 0,
            next: Offset::ZERO,
            in_flight: VecDeque::new(),
            in_flight_bytes: 0,
            expires: None,
            start: Offset::ZERO,
            cleaned_to: Offset::ZERO,
            listing: None,
        }
    }

    /// Stops sending and asks for the member's position.
    pub(super) fn probe(&mut self) {
        self.enter(SendState::Probing(Backoff::default()));
    }

    fn enter(&mut self, state: SendState) {
        self.state = state;
        self.in_flight.clear();
        self.in_flight_bytes = 0;
        self.expires = None;
    }

    pub(super) fn is_probing(&self) -> bool {
        matches!(self.state, SendState::Probing(_))
    }

    pub(super) fn is_copying(&self) -> bool {
        matches!(self.state, SendState::Copying { .. })
    }

    /// Whether the member gets new batches straight from memory.
    pub(super) fn is_in_sync(&self, local: &Local) -> bool {
        self.state == SendState::Streaming
            && (self.next == local.end || local.tail.covers(self.next))
    }

    /// The next offset to send, or `None` while the sender is probing the member or sending it a copy of the log.
    pub(super) fn wants(&self) -> Option<Offset> {
        (!self.is_probing() && !self.is_copying()).then_some(self.next)
    }

    pub(super) fn next_timeout(&self) -> Option<TimeMs> {
        if let SendState::Probing(retry) = self.state {
            Some(retry.due)
        } else {
            self.expires
        }
    }

    pub(super) fn handle(&mut self, local: &mut Local, body: Upstream) {
        let known_run = self.answer.map(|answer| answer.run);
        let is_streaming = matches!(self.state, SendState::Streaming | SendState::Reading { .. });
        match body {
            Upstream::Hello(run) if self.is_probing() || is_streaming || known_run != Some(run) => {
                self.probe()
            }
            Upstream::Promised(answer) if self.is_probing() || known_run != Some(answer.run) => {
                self.answer = Some(answer);
                self.enter(SendState::Answered);
            }
            Upstream::Resume { end, cleaned_to } if !is_streaming && end <= local.end => {
                self.enter(SendState::Streaming);
                self.matched = Some(end);
                self.next = end;
                self.start = Offset::ZERO;
                self.cleaned_to = cleaned_to;
            }
            Upstream::Ack(held) if self.matched < Some(held) && held <= local.end => {
                self.acknowledged(local, held)
            }
            Upstream::NextChunk {
                copy: ticket,
                index,
            } if self.state
                == (SendState::Copying {
                    ticket,
                    index: index.wrapping_sub(1),
                }) =>
            {
                local.note_progress();
                self.read_chunk(local, ticket, index);
            }
            Upstream::Confirmed(round) => self.confirmed = self.confirmed.max(round),
            Upstream::Hello(_)
            | Upstream::Promised(_)
            | Upstream::Refused(_)
            | Upstream::Resume { .. }
            | Upstream::Ack(_)
            | Upstream::NextChunk { .. } => {}
        }
    }

    fn acknowledged(&mut self, local: &mut Local, held: Offset) {
        local.note_progress();
        self.matched = Some(held);
        self.next = self.next.max(held);
        while let Some((_, bytes)) = self.in_flight.pop_front_if(|(end, _)| *end <= held) {
            self.in_flight_bytes -= bytes;
            self.expires = (!self.in_flight.is_empty()).then(|| local.now.plus(ANSWER_MS));
        }
    }

    pub(super) fn loaded(&mut self, local: &mut Local, ticket: u64, loaded: Loaded) {
        let is_listing = self.listing.take_if(|listing| *listing == ticket).is_some();
        let is_awaited = matches!(
            self.state,
            SendState::Reading { ticket: awaited } | SendState::Copying { ticket: awaited, .. } if awaited == ticket
        );
        match loaded {
            // The follower may compact once it reaches the leader's current end. By then it has every record that
            // supersedes a compacted record.
            Loaded::Survivors(list) if is_listing => {
                self.send(local, Downstream::Compact(local.end, list))
            }
            _ if !is_awaited => {}
            Loaded::Batches(batches, end) => {
                self.state = SendState::Streaming;
                if end > self.next {
                    self.append(local, batches, end);
                }
            }
            Loaded::Gone => self.read_chunk(local, ticket, 0),
            Loaded::Chunk(chunk) => {
                self.expires = Some(local.now.plus(CHUNK_ANSWER_MS));
                self.send(local, Downstream::Chunk(chunk));
            }
            Loaded::Survivors(_) | Loaded::Failed => {
                self.enter(self.state);
                self.expires = Some(local.now.plus(ANSWER_MS));
            }
        }
    }

    fn read_chunk(&mut self, local: &mut Local, ticket: u64, index: u32) {
        self.enter(SendState::Copying { ticket, index });
        local
            .effects
            .push(Effect::Read(self.to, ticket, Read::Chunk(index)));
    }

    /// Describes the log to a member that has answered [`Downstream::Fence`].
    pub(super) fn offer(&mut self, local: &mut Local) {
        if let (SendState::Answered, Some(ReplicaReport { run, .. })) = (self.state, self.answer) {
            self.state = SendState::Offered;
            self.expires = Some(local.now.plus(ANSWER_MS));
            let history = local.promise.history.clone();
            let end = local.end;
            self.send(local, Downstream::Offer(Offer { run, history, end }));
        }
    }

    pub(super) fn advance(&mut self, local: &mut Local) {
        if self.expires.is_some_and(|expires| expires <= local.now) {
            self.probe();
        }
        if let SendState::Probing(retry) = &mut self.state
            && retry.fire(local.now)
        {
            self.send(local, Downstream::Fence);
        }
        if self.state == SendState::Streaming {
            self.fill_window(local);
            self.share_extent(local);
        }
    }

    fn fill_window(&mut self, local: &mut Local) {
        while self.next < local.end && self.in_flight_bytes < local.limits.window_bytes {
            let Some((batches, end)) = local.tail.read(self.next, local.limits.append_bytes) else {
                let ticket = local.ticket();
                self.state = SendState::Reading { ticket };
                let read = Read::Batches(self.next..local.held);
                return local.effects.push(Effect::Read(self.to, ticket, read));
            };
            self.append(local, batches, end);
        }
    }

    /// Tells a follower to apply the same retention and compaction as its leader.
    fn share_extent(&mut self, local: &mut Local) {
        if !local.is_leader() {
            return;
        }
        if self.start < local.extent.start {
            self.start = local.extent.start;
            self.send(local, Downstream::Trim(self.start));
        }
        if self.cleaned_to < local.extent.cleaned_to && self.listing.is_none() {
            self.cleaned_to = local.extent.cleaned_to;
            let ticket = *self.listing.insert(local.ticket());
            local
                .effects
                .push(Effect::Read(self.to, ticket, Read::Survivors));
        }
    }

    fn append(&mut self, local: &mut Local, batches: Vec<Bytes>, end: Offset) {
        let bytes = batches.iter().map(Bytes::len).sum();
        self.next = end;
        self.in_flight.push_back((end, bytes));
        self.in_flight_bytes += bytes;
        self.expires
            .get_or_insert_with(|| local.now.plus(ANSWER_MS));
        self.send(local, Downstream::Append(local.committed, batches));
    }

    fn send(&self, local: &mut Local, body: Downstream) {
        local.send(self.to, Body::Down(body));
    }
}
