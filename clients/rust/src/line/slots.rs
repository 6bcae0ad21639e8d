//! Tracks the calls of one stream, from when they are queued until their callers take the answers.

use std::collections::VecDeque;
use std::task::{Context, Poll, Waker};

use bytes::{Bytes, BytesMut};
use felix_wire::extension::requests::{Ask, Call, Reply};
use felix_wire::extension::{ExtensionFrame, Refused};
use felix_wire::publish::PublishTooLong;
use slab::Slab;
use tokio::time::Instant;

use crate::error::{bulk_of, too_large};
use crate::limits::{CALL_BYTES, CALLS_UNANSWERED};
use crate::publish::Outbox;
use crate::session::RequestFailed;

/// The outcome of a call.
pub(crate) type CallOutcome = Result<Reply, Box<NoReply>>;

/// The outcome of a call, with the reply still in its frame. The caller decodes it, outside the lock.
pub(super) type Arrived = Result<ExtensionFrame, Box<NoReply>>;

/// Why a call has no reply.
#[derive(Clone, Debug)]
pub(crate) enum NoReply {
    Refused(Refused),
    /// The call never left this client.
    Unsent(RequestFailed),
    /// The stream was lost after the call was sent.
    Lost(String),
    /// The call was sent, and its deadline has passed.
    TimedOut,
}

/// The calls of one stream. A call takes its place in the order of calls at once, also if it must wait for the stream
/// to open or for room, so callers never queue for a lock.
///
/// Methods that answer calls add their callers' wakers to `woken`, to be woken after the lock is released.
#[derive(Debug, Default)]
pub(super) struct Slots {
    pub(super) outbox: Outbox,
    slots: Slab<Slot>,
    /// The calls that wait to be sent, oldest first. Some may have been cancelled.
    queued: VecDeque<Correlation>,
    serial: u32,
    is_open: bool,
    is_lost: bool,
    unanswered: usize,
    unanswered_bytes: usize,
    /// No waiting call has an earlier deadline. One timer serves all calls, because a timer per call would cost more
    /// than the call itself.
    pub(super) next_deadline: Option<Instant>,
}

/// A call's serial number and the index of its slot. The serial number tells a late answer from one to the slot's
/// next call.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
struct Correlation(u64);

impl Correlation {
    fn index(self) -> usize {
        self.0 as u32 as usize
    }

    fn is_after(self, other: Self) -> bool {
        let serial = |id: Self| (id.0 >> 32) as u32;
        serial(self).wrapping_sub(serial(other)).cast_signed() > 0
    }
}

#[derive(Debug)]
struct Slot {
    correlation: Correlation,
    deadline: Instant,
    waker: Option<Waker>,
    stage: Stage,
}

#[derive(Debug)]
enum Stage {
    /// The start of the frame, and a raw batch that follows without being copied.
    Queued(BytesMut, Bytes),
    Sent {
        bytes: usize,
    },
    Answered(Arrived),
}

impl Slots {
    pub(super) fn is_lost(&self) -> bool {
        self.is_lost
    }

    pub(super) fn unanswered(&self) -> usize {
        self.unanswered
    }

    /// Adds a call behind the earlier ones, and returns the index of its slot.
    pub(super) fn add(&mut self, call: &Call, deadline: Instant) -> usize {
        self.serial = self.serial.wrapping_add(1);
        let correlation =
            Correlation(u64::from(self.serial) << 32 | self.slots.vacant_key() as u64);
        let stage = self.encode(call, correlation).unwrap_or_else(|error| {
            let too_long = too_large(error, bulk_of(&call.ask));
            Stage::Answered(Err(Box::new(NoReply::Refused(too_long.into()))))
        });
        self.slots.insert(Slot {
            correlation,
            deadline,
            waker: None,
            stage,
        })
    }

    fn encode(&mut self, call: &Call, id: Correlation) -> Result<Stage, PublishTooLong> {
        let scratch = self.outbox.scratch();
        let start = scratch.len();
        let mut batch = None;
        if let Ask::RawAppend(append) = &call.ask {
            scratch.extend_from_slice(&append.head(&call.names, id.0)?);
            batch = Some(&append.batch);
        } else {
            call.encode_into(id.0, scratch)?;
        }
        let bytes = scratch.len() - start + batch.map_or(0, Bytes::len);
        if !self.queued.is_empty() || !self.has_room(bytes) {
            self.queued.push_back(id);
            let head = self.outbox.take_back(start);
            return Ok(Stage::Queued(head, batch.cloned().unwrap_or_default()));
        }
        if let Some(batch) = batch {
            self.outbox.put_shared(batch);
        }
        Ok(self.count_sent(bytes))
    }

    /// A call above the limit of bytes is sent alone.
    fn has_room(&self, bytes: usize) -> bool {
        let fits = self.unanswered_bytes + bytes <= CALL_BYTES || self.unanswered == 0;
        self.is_open && self.unanswered < CALLS_UNANSWERED && fits
    }

    fn count_sent(&mut self, bytes: usize) -> Stage {
        self.unanswered += 1;
        self.unanswered_bytes += bytes;
        Stage::Sent { bytes }
    }

    pub(super) fn open(&mut self) {
        self.is_open = true;
    }

    /// Moves the queued calls that now have room to the outbox.
    pub(super) fn send_queued(&mut self, woken: &mut Vec<Waker>) {
        while let Some(&next) = self.queued.front() {
            if let Some(Stage::Queued(head, batch)) = self.slot(next).map(|slot| &slot.stage) {
                let bytes = head.len() + batch.len();
                if !self.has_room(bytes) {
                    return;
                }
                let sent = self.count_sent(bytes);
                if let Some(Stage::Queued(head, batch)) = self.advance(next, sent, woken) {
                    self.outbox.put_owned(head);
                    self.outbox.put_shared(&batch);
                }
            }
            self.queued.pop_front();
        }
    }

    /// Takes the broker's answer. An answer without a slot belongs to a cancelled call.
    pub(super) fn answer(&mut self, correlation: u64, answer: Arrived, woken: &mut Vec<Waker>) {
        let id = Correlation(correlation);
        if self
            .slot(id)
            .is_some_and(|slot| matches!(slot.stage, Stage::Sent { .. }))
        {
            self.advance(id, Stage::Answered(answer), woken);
        }
    }

    /// Fails every waiting call, and takes no more.
    pub(super) fn lose(&mut self, why: &str, woken: &mut Vec<Waker>) {
        self.is_lost = true;
        self.fail_where(|_| true, why, &NoReply::Lost(why.to_owned()), woken);
    }

    /// Fails the calls that wait for a stream that could not be opened.
    pub(super) fn fail_to_open(&mut self, failed: &RequestFailed, woken: &mut Vec<Waker>) {
        self.is_lost = true;
        for id in std::mem::take(&mut self.queued) {
            let unsent = Box::new(NoReply::Unsent(failed.clone()));
            self.advance(id, Stage::Answered(Err(unsent)), woken);
        }
    }

    /// Handles a call that was refused because the token expired. Fails every later call too, and takes no more, so
    /// that new calls open another stream.
    pub(super) fn expire(&mut self, correlation: u64, refused: &Refused, woken: &mut Vec<Waker>) {
        self.is_lost = true;
        let is_later = |slot: &Slot| slot.correlation.is_after(Correlation(correlation));
        let sent = NoReply::Refused(refused.clone());
        self.fail_where(is_later, &refused.to_string(), &sent, woken);
    }

    /// Fails the calls whose deadlines have passed.
    pub(super) fn time_out(&mut self, now: Instant, woken: &mut Vec<Waker>) {
        if self.next_deadline.is_some_and(|next| next <= now) {
            let why = "the broker did not accept the call in time";
            self.fail_where(|slot| slot.deadline <= now, why, &NoReply::TimedOut, woken);
            self.next_deadline = self.waiting().map(|slot| slot.deadline).min();
        }
    }

    fn fail_where(
        &mut self,
        is_failed: impl Fn(&Slot) -> bool,
        why_unsent: &str,
        if_sent: &NoReply,
        woken: &mut Vec<Waker>,
    ) {
        let if_unsent = NoReply::Unsent(RequestFailed::Lost {
            sent: false,
            why: why_unsent.to_owned(),
        });
        let failed = self.waiting().filter(|slot| is_failed(slot));
        let failed = failed.map(|slot| match slot.stage {
            Stage::Queued(..) => (slot.correlation, &if_unsent),
            Stage::Sent { .. } | Stage::Answered(_) => (slot.correlation, if_sent),
        });
        for (id, why) in failed.collect::<Vec<_>>() {
            self.advance(id, Stage::Answered(Err(Box::new(why.clone()))), woken);
        }
    }

    fn waiting(&self) -> impl Iterator<Item = &Slot> {
        let slots = self.slots.iter().map(|(_, slot)| slot);
        slots.filter(|slot| !matches!(slot.stage, Stage::Answered(_)))
    }

    /// The slot of a call, unless it was cancelled.
    fn slot(&self, id: Correlation) -> Option<&Slot> {
        let slot = self.slots.get(id.index());
        slot.filter(|slot| slot.correlation == id)
    }

    /// Moves a call to its next stage, and returns the stage that it leaves.
    #[inline]
    fn advance(&mut self, id: Correlation, next: Stage, woken: &mut Vec<Waker>) -> Option<Stage> {
        let slot = self.slots.get_mut(id.index());
        let slot = slot.filter(|slot| slot.correlation == id)?;
        woken.extend(slot.waker.take());
        let left = std::mem::replace(&mut slot.stage, next);
        self.free_room(&left);
        Some(left)
    }

    fn free_room(&mut self, left: &Stage) {
        if let Stage::Sent { bytes } = left {
            self.unanswered -= 1;
            self.unanswered_bytes -= bytes;
        }
    }

    /// Waits until a call is no longer queued. Returns why it was not sent, if it was not.
    pub(super) fn poll_sent(
        &mut self,
        index: usize,
        cx: &Context<'_>,
    ) -> Poll<Result<(), RequestFailed>> {
        let Some(slot) = self.slots.get_mut(index) else {
            return Poll::Ready(Ok(()));
        };
        if let Stage::Queued(..) = slot.stage {
            slot.waker = Some(cx.waker().clone());
            return Poll::Pending;
        }
        if let Stage::Answered(Err(no_reply)) = &slot.stage
            && let NoReply::Unsent(failed) = &**no_reply
        {
            return Poll::Ready(Err(failed.clone()));
        }
        Poll::Ready(Ok(()))
    }

    /// Takes a call's answer, which frees its slot.
    pub(super) fn poll_answer(&mut self, index: usize, cx: &Context<'_>) -> Poll<Arrived> {
        if let Some(slot) = self.slots.get_mut(index)
            && !matches!(slot.stage, Stage::Answered(_))
        {
            slot.waker = Some(cx.waker().clone());
            return Poll::Pending;
        }
        match self.slots.try_remove(index).map(|slot| slot.stage) {
            Some(Stage::Answered(answer)) => Poll::Ready(answer),
            Some(Stage::Queued(..) | Stage::Sent { .. }) | None => Poll::Pending,
        }
    }

    /// Frees the slot of a call whose caller has stopped waiting. A queued call is then never sent.
    pub(super) fn cancel(&mut self, index: usize) {
        if let Some(slot) = self.slots.try_remove(index) {
            self.free_room(&slot.stage);
        }
    }
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use felix_wire::error::Code;
    use felix_wire::extension::requests::CachePut;
    use felix_wire::frame::{Accepts, Incoming, split};
    use felix_wire::publish::Names;

    use super::*;

    #[test]
    fn calls_that_waited_for_the_stream_leave_together_and_in_order() {
        let mut slots = Slots::default();
        let indexes = [1, 2, 3].map(|bytes| add(&mut slots, bytes));
        slots.cancel(indexes[1]);
        add(&mut slots, 4);
        assert_eq!(written(&mut slots), []);
        slots.open();
        add(&mut slots, 5);
        let sizes: Vec<_> = written(&mut slots).iter().map(|it| it.1).collect();
        assert_eq!(sizes, [1, 3, 4, 5]);
    }

    #[test]
    fn a_call_beyond_the_limit_of_calls_waits_for_an_answer() {
        let mut slots = opened();
        (0..=CALLS_UNANSWERED).for_each(|_| _ = add(&mut slots, 1));
        let sent = written(&mut slots);
        assert_eq!(sent.len(), CALLS_UNANSWERED);
        slots.answer(sent[7].0, stored(7), &mut Vec::new());
        assert_eq!(written(&mut slots).len(), 1);
    }

    #[test]
    fn a_small_call_does_not_overtake_one_that_waits_for_bytes() {
        let mut slots = opened();
        let large = CALL_BYTES / 2 + 1;
        let first = [large, large, 1].map(|bytes| add(&mut slots, bytes))[0];
        assert_eq!(written(&mut slots).len(), 1);
        slots.cancel(first);
        let sizes: Vec<_> = written(&mut slots).iter().map(|it| it.1).collect();
        assert_eq!(sizes, [large, 1]);
    }

    #[test]
    fn a_late_answer_does_not_reach_the_next_call_of_its_slot() {
        let mut slots = opened();
        let cancelled = add(&mut slots, 1);
        slots.cancel(cancelled);
        assert_eq!(add(&mut slots, 2), cancelled);
        let sent = written(&mut slots);
        slots.answer(sent[0].0, stored(1), &mut Vec::new());
        assert!(answer(&mut slots, cancelled).is_pending());
        slots.answer(sent[1].0, stored(2), &mut Vec::new());
        assert!(matches!(answer(&mut slots, cancelled), Poll::Ready(Ok(it)) if it.body == "2"));
    }

    #[test]
    fn only_a_call_that_never_left_is_reported_as_unsent() {
        let lose = |slots: &mut Slots| slots.lose("lost", &mut Vec::new());
        let time_out = |slots: &mut Slots| {
            slots.next_deadline = Some(Instant::now());
            slots.time_out(Instant::now() + Duration::from_secs(1), &mut Vec::new());
        };
        for end in [lose as fn(&mut Slots), time_out] {
            let mut slots = opened();
            let indexes = [(); 2].map(|()| add(&mut slots, CALL_BYTES / 2 + 1));
            end(&mut slots);
            let unsent = indexes.map(|index| match answer(&mut slots, index) {
                Poll::Ready(Err(why)) => matches!(*why, NoReply::Unsent(_)),
                Poll::Ready(Ok(_)) | Poll::Pending => panic!("the call has not failed"),
            });
            assert_eq!(unsent, [false, true]);
            assert_eq!(written(&mut slots).len(), 1);
        }
    }

    #[test]
    fn a_call_that_fits_no_frame_is_refused_as_over_a_limit_and_sends_nothing() {
        let mut slots = opened();
        let index = slots.add(&put(&"k".repeat(70_000), 1), Instant::now());
        let Poll::Ready(Err(why)) = answer(&mut slots, index) else {
            panic!("the call has not failed");
        };
        let code = Some(Code::LimitExceeded);
        assert!(matches!(*why, NoReply::Refused(it) if it.failure.code() == code));
        add(&mut slots, 2);
        let sizes: Vec<_> = written(&mut slots).iter().map(|it| it.1).collect();
        assert_eq!(sizes, [2]);
    }

    fn opened() -> Slots {
        let mut slots = Slots::default();
        slots.open();
        slots
    }

    fn add(slots: &mut Slots, value_bytes: usize) -> usize {
        slots.add(&put("", value_bytes), Instant::now())
    }

    fn put(key: &str, value_bytes: usize) -> Call {
        let put = CachePut {
            key: key.into(),
            value: vec![0; value_bytes].into(),
            ttl_ms: None,
            condition: None,
            number: None,
            follows: None,
        };
        Call {
            names: Names::new("", "", "").unwrap(),
            ask: put.into(),
        }
    }

    fn stored(version: u64) -> Arrived {
        Ok(ExtensionFrame {
            kind: 0,
            flags: 0,
            correlation: 0,
            body: version.to_string().into(),
        })
    }

    fn answer(slots: &mut Slots, index: usize) -> Poll<Arrived> {
        slots.poll_answer(index, &Context::from_waker(Waker::noop()))
    }

    /// The correlation id and the value's size of each put that is ready to be written.
    fn written(slots: &mut Slots) -> Vec<(u64, usize)> {
        slots.send_queued(&mut Vec::new());
        let mut outbox = std::mem::take(&mut slots.outbox);
        let mut bytes = BytesMut::from(outbox.chunks().concat().as_slice());
        let accepts = Accepts {
            payload_bytes_max: usize::MAX,
            extensions: true,
        };
        let mut puts = Vec::new();
        while let Some(Incoming::Extension(frame)) = split(&mut bytes, accepts).unwrap() {
            let put: CachePut = frame.fields(&frame.names().unwrap()).unwrap();
            puts.push((frame.correlation, put.value.len()));
        }
        puts
    }
}
