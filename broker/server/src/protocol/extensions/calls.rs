//! Answers calls, in any order. A call needs no task of its own. Its [`StreamCaller`] travels with it, and the thread
//! that completes the call answers it.

use std::sync::Arc;

use bytes::BytesMut;
use felix_engine::cache::{CacheAnswer, CacheOp};
use felix_wire::error::{Code, Failure};
use felix_wire::extension::requests::Reply;
use felix_wire::extension::transactions::KafkaFetched;
use felix_wire::extension::{ExtensionFrame, Refused};
use felix_wire::publish::PublishTooLong;
use tokio::sync::oneshot;

use crate::operations::cache::{Origin, reply};
use crate::operations::caller::Caller;
use crate::operations::kafka::fetch::Fetched;
use crate::protocol::answers::AnswerQueue;

/// Answers one call of a client stream.
#[derive(Debug)]
pub(crate) struct StreamCaller {
    answers: Arc<AnswerQueue>,
    to: ReplyTarget,
    answered: bool,
}

#[derive(Debug)]
enum ReplyTarget {
    /// A reply frame with this correlation id.
    Stream(u64),
    /// A channel to a caller in this process.
    InProcess(Option<oneshot::Sender<Outcome>>),
}

/// The result of a call.
pub(crate) type Outcome = Result<Reply, Refused>;

impl StreamCaller {
    pub(crate) fn new(answers: &Arc<AnswerQueue>, correlation: u64) -> Self {
        answers.calls_begin(1);
        Self {
            answers: Arc::clone(answers),
            to: ReplyTarget::Stream(correlation),
            answered: false,
        }
    }

    /// Creates the caller for an in-process call.
    pub(crate) fn in_process(answers: &Arc<AnswerQueue>, answer: oneshot::Sender<Outcome>) -> Self {
        answers.calls_begin(1);
        Self {
            answers: Arc::clone(answers),
            to: ReplyTarget::InProcess(Some(answer)),
            answered: false,
        }
    }

    /// Answers a fetch without copying the batches.
    pub(crate) fn answer_fetch(mut self, fetched: Result<Fetched, Failure>) {
        let Fetched {
            head,
            aborted,
            batches,
        } = match fetched {
            Ok(fetched) => fetched,
            Err(failure) => return self.fail(failure),
        };
        let ReplyTarget::Stream(correlation) = self.to else {
            return self.answer(Ok(match aborted {
                None => head.with(batches),
                Some(aborted) => Reply::KafkaFetch(KafkaFetched {
                    shards: head.shards,
                    aborted,
                    batches: batches.into_iter().collect(),
                }),
            }));
        };
        let encoded = match aborted {
            None => head.encode(correlation),
            Some(aborted) => KafkaFetched::head(head, aborted, correlation),
        };
        match encoded {
            Ok(head) => {
                self.answered = true;
                self.answers.call_ends_with(head.freeze(), batches);
            }
            Err(error) => self.fail(Failure::new(Code::LimitExceeded, error.to_string())),
        }
    }

    /// Bytes of replies that wait for the client to read.
    pub(crate) fn unsent(&self) -> usize {
        self.answers.unsent()
    }

    fn send(&mut self, outcome: Outcome) {
        self.answered = true;
        let correlation = match &mut self.to {
            ReplyTarget::Stream(correlation) => *correlation,
            ReplyTarget::InProcess(answer) => {
                if let Some(answer) = answer.take() {
                    // Sending fails only if the caller has stopped waiting.
                    let _ = answer.send(outcome);
                }
                return self.answers.call_ends_in_process();
            }
        };
        self.answers.calls_end([outcome], |outcome, into| {
            encode(&outcome, correlation, into)
        });
    }
}

impl Caller for StreamCaller {
    fn answer(mut self, outcome: Outcome) {
        self.send(outcome);
    }
}

impl Drop for StreamCaller {
    fn drop(&mut self) {
        if !self.answered {
            self.send(Err(unknown_outcome(&self.answers)));
        }
    }
}

/// Calls on single keys keep their frames. They are forwarded as they came, and the leader's replies are passed on.
impl Origin for Arc<AnswerQueue> {
    type Caller = ExtensionFrame;

    fn frame(call: &ExtensionFrame, id: u64, into: &mut BytesMut) -> Result<(), PublishTooLong> {
        call.relay_into(id, into);
        Ok(())
    }

    fn answer<'a>(&self, answers: impl Iterator<Item = (Self::Caller, &'a CacheOp, CacheAnswer)>) {
        self.calls_end(answers, |(call, op, answer), into| {
            encode(&reply(op, answer), call.correlation, into);
        });
    }

    fn reply(&self, call: ExtensionFrame, outcome: Outcome) {
        self.calls_end([outcome], |outcome, into| {
            encode(&outcome, call.correlation, into);
        });
    }

    fn relay(&self, call: ExtensionFrame, reply: ExtensionFrame) {
        self.calls_end([reply], |reply, into| {
            reply.relay_into(call.correlation, into)
        });
    }

    fn abandon(&self, call: ExtensionFrame) {
        self.reply(call, Err(unknown_outcome(self)));
    }
}

#[inline]
fn encode(outcome: &Outcome, correlation: u64, into: &mut BytesMut) {
    let refused = match outcome {
        Ok(reply) => match reply.encode_into(correlation, into) {
            Ok(()) => return,
            // Pages stay well below the frame limit, so encoding fails only when a single value is too large for a
            // frame.
            Err(error) => &Failure::new(Code::LimitExceeded, error.to_string()).into(),
        },
        Err(refused) => refused,
    };
    into.extend_from_slice(&refused.encode(correlation));
}

/// The answer to a call that was dropped.
fn unknown_outcome(answers: &AnswerQueue) -> Refused {
    let message = "the broker stopped waiting; the outcome is unknown";
    let unknown = || Failure::new(Code::Unacknowledged, message);
    answers.ending().unwrap_or_else(unknown).into()
}

#[cfg(test)]
mod tests {
    use felix_wire::error::Retry;
    use felix_wire::extension::requests::{
        Ask, CacheGet, Call, CounterGet, CounterValue, GroupDescribe,
    };
    use felix_wire::extension::{Extension, ExtensionReply, Extensions};
    use felix_wire::flags::Flags;
    use felix_wire::frame::{Accepts, Incoming, split};
    use felix_wire::negotiate::{Features, Peer};

    use felix_wire::publish::Names;

    use super::*;
    use crate::protocol::extensions::families::GatheredCalls;

    fn answers() -> Arc<AnswerQueue> {
        AnswerQueue::new(&Peer {
            flags: Flags::ALL,
            features: Features::ALL,
            extensions: Extension::ALL.into_iter().collect(),
            publish_window: None,
        })
    }

    /// Takes the queued answers, with their correlation ids.
    fn taken(answers: &AnswerQueue) -> Vec<(u64, ExtensionReply)> {
        let mut out = Vec::new();
        answers.take(&mut out).unwrap();
        let granted: Extensions = Extension::ALL.into_iter().collect();
        let frames = frames(out.concat().as_slice().into()).into_iter();
        frames
            .map(|it| (it.correlation, it.answer(granted).unwrap()))
            .collect()
    }

    fn frames(mut buffer: BytesMut) -> Vec<ExtensionFrame> {
        let accepts = Accepts {
            payload_bytes_max: usize::MAX,
            extensions: true,
        };
        let mut read = Vec::new();
        while let Some(Incoming::Extension(frame)) = split(&mut buffer, accepts).unwrap() {
            read.push(frame);
        }
        read
    }

    fn frame(correlation: u64, object: &str, request: impl Into<Ask>) -> ExtensionFrame {
        let names = Names::new("t", "n", object).unwrap();
        let request = request.into();
        let mut bytes = BytesMut::new();
        Call {
            names,
            ask: request,
        }
        .encode_into(correlation, &mut bytes)
        .unwrap();
        frames(bytes).remove(0)
    }

    fn key(key: &str) -> CacheGet {
        CacheGet { key: key.into() }
    }

    #[test]
    fn calls_on_one_object_stay_together_in_their_order() {
        let answers = answers();
        let mut gathered = GatheredCalls::default();
        let describe = GroupDescribe {
            shard: 0,
            group: "g".into(),
        };
        let mut malformed = frame(5, "a", key("5"));
        malformed.flags = 0x8000;
        let others = [frame(2, "a", describe), malformed];
        for frame in [frame(0, "a", key("1")), frame(1, "ab", key("2"))] {
            gathered.push_frame(frame, &answers).unwrap();
        }
        for frame in others {
            assert_eq!(gathered.push_frame(frame.clone(), &answers), Err(frame));
        }
        for frame in [
            frame(3, "a", key("3")),
            frame(4, "a", CounterGet { key: "4".into() }),
        ] {
            gathered.push_frame(frame, &answers).unwrap();
        }
        // Dropping the runs answers their calls, one run after the other.
        drop(gathered);
        let taken = taken(&answers);
        assert!(taken.iter().all(|(_, answer)| is_unknown(answer)));
        let order: Vec<_> = taken.iter().map(|it| it.0).collect();
        assert_eq!(order, [0, 3, 4, 1]);
    }

    #[test]
    fn a_forwarded_call_and_its_reply_change_only_their_correlation() {
        let answers = answers();
        // Neither body could be decoded, so they pass only if nothing tries.
        let opaque = |correlation| ExtensionFrame {
            body: "opaque".into(),
            ..frame(correlation, "a", key("k"))
        };
        let mut sent = BytesMut::new();
        <Arc<AnswerQueue>>::frame(&opaque(7), 99, &mut sent).unwrap();
        assert_eq!(sent, opaque(99).encode());
        answers.relay(frame(7, "a", key("k")), opaque(99));
        let mut out = Vec::new();
        answers.take(&mut out).unwrap();
        assert_eq!(out, [opaque(7).encode()]);
    }

    fn is_unknown(answer: &ExtensionReply) -> bool {
        matches!(answer, ExtensionReply::Refused(it) if it.failure.retry() == Retry::OutcomeUnknown)
    }

    #[test]
    fn calls_are_answered_under_their_correlation_in_any_order() {
        let answers = answers();
        let first = StreamCaller::new(&answers, 1);
        let second = StreamCaller::new(&answers, 2);
        let reply = Reply::CounterGet(CounterValue {
            value: Some(3),
            expires_in_ms: None,
            repeated: false,
        });
        second.answer(Ok(reply.clone()));
        first.fail(Failure::new(Code::NotFound, "no such cache"));
        let taken = taken(&answers);
        assert_eq!(taken[0], (2, ExtensionReply::Reply(reply)));
        assert!(matches!(&taken[1], (1, ExtensionReply::Refused(refused))
            if refused.failure.code() == Some(Code::NotFound)));
    }

    #[test]
    fn a_call_that_is_dropped_has_an_unknown_outcome() {
        let answers = answers();
        drop(StreamCaller::new(&answers, 9));
        assert!(matches!(&taken(&answers)[..], [(9, answer)] if is_unknown(answer)));
        assert!(answers.is_idle());
    }
}
