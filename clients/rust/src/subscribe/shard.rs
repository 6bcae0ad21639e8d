//! Reads one shard, and resubscribes after an interruption.

use std::collections::VecDeque;
use std::future::Future as _;
use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll, ready};

use felix_wire::error::Failure;
use felix_wire::event::EventBatch;
use felix_wire::extension::{Extension, ExtensionFrame, ExtensionReply, Extensions};
use felix_wire::flags::Layout;
use felix_wire::frame::{Frame, Incoming};
use felix_wire::message::{self, LogId, LogReset, Message, ShardMoved};
use tokio::task::JoinHandle;

use super::attach::{Attached, SubscribeRequest};
use super::event::{Batch, Event, Signal};
use crate::error::{CallFailed, ReadFailed, Refused};
use crate::frames::{Frames, FramesEnded};

/// The records of one shard, in order.
#[derive(Debug)]
pub(super) struct ShardReader {
    wish: Arc<SubscribeRequest>,
    source: Source,
    /// The offset after the last event handed out; `None` on in-memory streams.
    next: Option<u64>,
    pub(super) live: Option<u64>,
    /// The rest of the batch that [`Self::poll_next_event`] is reading.
    events: VecDeque<Event>,
    pub(super) lost: u64,
    /// Identifies the log that the offset in `next` refers to.
    pub(super) log: Option<LogId>,
    /// Signals that come before the next event.
    pending: VecDeque<Signal>,
    pub(super) resets: u64,
}

#[derive(Debug)]
enum Source {
    Live(Frames),
    /// Reconnecting. This runs in its own task, so it continues when the subscription is not polled.
    Seeking {
        attaching: Attaching,
        why: ResubscribeCause,
    },
    Ended,
}

#[derive(Debug)]
struct Attaching(JoinHandle<Result<Attached, ReadFailed>>);

/// Why a subscription has to resubscribe.
#[derive(Clone, Copy, Debug)]
enum ResubscribeCause {
    Disconnected,
    Moved,
    Lagged { lost: u64 },
}

/// A decoded frame of the event stream.
enum Decoded {
    Batch(Batch),
    Moved(ShardMoved),
    Lagged,
    Deleted,
    Failed(Failure),
}

type Signalled = Result<Option<Signal>, ReadFailed>;

impl ShardReader {
    pub(super) fn new(wish: SubscribeRequest, attached: Attached) -> Self {
        let mut subscription = Self {
            wish: Arc::new(wish),
            source: Source::Live(attached.frames),
            next: attached.start,
            live: attached.live,
            events: VecDeque::new(),
            lost: 0,
            log: attached.log,
            pending: VecDeque::new(),
            resets: 0,
        };
        if let Some((from, reset)) = attached.reset {
            subscription.reset(from, reset);
        }
        subscription
    }

    pub(super) fn shard(&self) -> u32 {
        self.wish.shard
    }

    /// The offset after the last delivered event.
    pub(super) fn position(&self) -> Option<u64> {
        self.events.front().map_or(self.next, |event| event.offset)
    }

    pub(super) fn poll_next_event(
        &mut self,
        cx: &mut Context<'_>,
    ) -> Poll<Result<Option<Event>, ReadFailed>> {
        loop {
            if let Some(event) = self.events.pop_front() {
                return Poll::Ready(Ok(Some(event)));
            }
            match ready!(self.poll_signal(cx))? {
                Some(Signal::Batch(batch)) => self.events.extend(batch.events()),
                Some(Signal::Deleted) | None => return Poll::Ready(Ok(None)),
                Some(
                    Signal::Resumed { .. }
                    | Signal::Moved { .. }
                    | Signal::Lagged { .. }
                    | Signal::Reset { .. },
                ) => {}
            }
        }
    }

    pub(super) fn poll_signal(&mut self, cx: &mut Context<'_>) -> Poll<Signalled> {
        loop {
            if let Some(signal) = self.pending.pop_front() {
                return Poll::Ready(Ok(Some(signal)));
            }
            let signal = match &mut self.source {
                Source::Live(frames) => match ready!(frames.poll_frame(cx)) {
                    Ok(Some(frame)) => self.handle_frame(frame),
                    // A clean end of the event stream is final. If the broker wanted the client to resubscribe, it
                    // would have sent a message first.
                    Ok(None) => self.end(Ok(None)),
                    Err(FramesEnded::Lost(_) | FramesEnded::Cut) => {
                        self.seek(ResubscribeCause::Disconnected, None, None);
                        continue;
                    }
                    Err(error @ (FramesEnded::Refused(_) | FramesEnded::Message(_))) => {
                        self.end(Err(CallFailed::Protocol {
                            what: error.to_string(),
                        }
                        .into()))
                    }
                },
                Source::Seeking { attaching, why } => {
                    let why = *why;
                    let attached = ready!(Pin::new(&mut attaching.0).poll(cx));
                    match attached {
                        Ok(attached) => self.attached(why, attached),
                        Err(error) => {
                            let what = format!("resuming failed: {error}");
                            self.end(Err(CallFailed::Protocol { what }.into()))
                        }
                    }
                }
                Source::Ended => Ok(None),
            };
            match signal {
                Ok(Some(Signal::Batch(batch))) if batch.is_empty() => {}
                Ok(None) if !matches!(self.source, Source::Ended) => {}
                signal => return Poll::Ready(signal),
            }
        }
    }

    /// Handles one frame. `Ok(None)` means either that there is nothing to report or that the subscription has ended.
    fn handle_frame(&mut self, frame: Incoming) -> Signalled {
        match decode_frame(self.wish.shard, frame) {
            Ok(Decoded::Batch(batch)) => Ok(Some(Signal::Batch(self.account(batch)))),
            Ok(Decoded::Moved(moved)) => {
                self.seek(ResubscribeCause::Moved, moved.resume_from, moved.addr);
                Ok(None)
            }
            // The broker has sent every event before the `resume_from` offset in its lag notice. So resuming after the
            // last event received misses nothing that is still in the log.
            Ok(Decoded::Lagged) => {
                self.seek(ResubscribeCause::Lagged { lost: 0 }, None, None);
                Ok(None)
            }
            Ok(Decoded::Deleted) => self.end(Ok(Some(Signal::Deleted))),
            Ok(Decoded::Failed(failure)) => {
                self.end(Err(ReadFailed::Ended(Refused::from(failure))))
            }
            Err(failed) => self.end(Err(failed.into())),
        }
    }

    /// Counts the events missed before a batch, and drops those that were already delivered.
    fn account(&mut self, mut batch: Batch) -> Batch {
        if let (Some(first), Some(next)) = (batch.first_offset(), self.next) {
            if first < next {
                batch.cut_below(next);
            } else if batch.lost_before == 0 {
                batch.lost_before = first
                    .saturating_sub(next)
                    .saturating_sub(batch.skipped_before);
            }
        }
        self.lost = self.lost.saturating_add(batch.lost_before);
        if let Some(next) = batch.next_offset() {
            self.next = Some(self.next.map_or(next, |before| before.max(next)));
        }
        batch
    }

    fn seek(&mut self, why: ResubscribeCause, resume_from: Option<u64>, at: Option<String>) {
        let next = match (self.next, resume_from) {
            (Some(next), Some(from)) => Some(next.max(from)),
            (next, from) => next.or(from),
        };
        self.next = next;
        let start = next.map_or(message::Start::Latest, message::Start::Offset);
        let at = at.and_then(|at| at.parse().ok());
        let wish = Arc::clone(&self.wish);
        let log = self.log;
        let attaching = tokio::spawn(async move { wish.attach_again(start, log, at).await });
        self.source = Source::Seeking {
            attaching: Attaching(attaching),
            why,
        };
    }

    fn attached(
        &mut self,
        why: ResubscribeCause,
        attached: Result<Attached, ReadFailed>,
    ) -> Signalled {
        let attached = match attached {
            Ok(attached) => attached,
            // Retention deleted unread records. Continue at the oldest one, and report the loss.
            Err(ReadFailed::TooOld { requested, oldest }) if oldest > requested => {
                let lost = oldest - requested;
                self.lost = self.lost.saturating_add(lost);
                self.next = Some(oldest);
                self.seek(ResubscribeCause::Lagged { lost }, None, None);
                return Ok(None);
            }
            Err(failed) => return self.end(Err(failed)),
        };
        self.source = Source::Live(attached.frames);
        self.next = self.next.or(attached.start);
        self.log = attached.log;
        if let Some((from, reset)) = attached.reset {
            self.live = attached.live;
            self.reset(from, reset);
        }
        let at = self.next;
        self.pending.push_back(match why {
            ResubscribeCause::Disconnected => Signal::Resumed { at },
            ResubscribeCause::Moved => Signal::Moved {
                at,
                broker: attached.broker,
            },
            ResubscribeCause::Lagged { lost } => Signal::Lagged { lost, at },
        });
        Ok(None)
    }

    fn reset(&mut self, from: u64, LogReset { cause, offset: at }: LogReset) {
        self.next = Some(at);
        self.resets += 1;
        self.pending.push_back(Signal::Reset { cause, from, at });
    }

    fn end(&mut self, last: Signalled) -> Signalled {
        self.source = Source::Ended;
        last
    }
}

impl Drop for Attaching {
    fn drop(&mut self) {
        self.0.abort();
    }
}

fn decode_frame(shard: u32, frame: Incoming) -> Result<Decoded, CallFailed> {
    match frame {
        Incoming::Published(frame) => decode_published(shard, frame),
        Incoming::Extension(frame) => decode_extension(shard, frame),
    }
}

fn decode_published(shard: u32, frame: Frame) -> Result<Decoded, CallFailed> {
    let broken = |what: String| CallFailed::Protocol { what };
    match frame.layout() {
        Ok(Layout::Events) => {
            let batch = EventBatch::decode(frame.flags, frame.payload)
                .map_err(|error| broken(error.to_string()))?;
            Ok(Decoded::Batch(Batch::plain(shard, batch)))
        }
        Ok(Layout::Json) => {
            let message = Message::decode(&frame.payload);
            decode_message(shard, message.map_err(|error| broken(error.to_string()))?)
        }
        Ok(Layout::Publish | Layout::Ack) | Err(_) => {
            Err(broken("unexpected frame on an event stream".to_owned()))
        }
    }
}

fn decode_message(shard: u32, message: Message) -> Result<Decoded, CallFailed> {
    #[expect(
        clippy::wildcard_enum_match_arm,
        reason = "no other message is valid on an event stream"
    )]
    match message {
        Message::Event(one) => Ok(Decoded::Batch(Batch::listed(
            shard,
            one.offset,
            [one.payload],
        ))),
        Message::EventBatch(many) => {
            let payloads = many
                .payloads
                .iter()
                .map(|payload| many.payloads.bytes.slice_ref(payload));
            Ok(Decoded::Batch(Batch::listed(
                shard,
                many.base_offset,
                payloads,
            )))
        }
        Message::ShardMoved(moved) => Ok(Decoded::Moved(moved)),
        Message::SubscriptionLagged(_) => Ok(Decoded::Lagged),
        Message::StreamDeleted(_) => Ok(Decoded::Deleted),
        Message::Error(failure) => Ok(Decoded::Failed(failure)),
        other => {
            let what = format!("unexpected {} on an event stream", other.type_name());
            Err(CallFailed::Protocol { what })
        }
    }
}

fn decode_extension(shard: u32, frame: ExtensionFrame) -> Result<Decoded, CallFailed> {
    let granted: Extensions = [Extension::Records].into_iter().collect();
    match frame.answer(granted) {
        Ok(ExtensionReply::Deliver(deliver)) => Batch::records(shard, deliver).map(Decoded::Batch),
        Ok(ExtensionReply::Refused(refused)) => Ok(Decoded::Failed(refused.failure)),
        Ok(
            ExtensionReply::Published(_)
            | ExtensionReply::Reply(_)
            | ExtensionReply::Expiring(_)
            | ExtensionReply::Renewed(_),
        ) => {
            let what = "unexpected reply on an event stream".to_owned();
            Err(CallFailed::Protocol { what })
        }
        Err(refused) => Err(CallFailed::Protocol {
            what: refused.to_string(),
        }),
    }
}
