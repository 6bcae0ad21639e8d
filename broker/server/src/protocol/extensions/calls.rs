//! Batches the calls of the `requests` extension: calls that were read together are grouped by
//! stream or cache. They are answered in any order.
//!
//! A call needs no task of its own. Its [`Caller`] travels with it, and the thread that completes the call answers it.

use std::sync::Arc;

use bytes::Bytes;
use felix_wire::error::{Code, Failure};
use felix_wire::extension::Refused;
use felix_wire::extension::raw::FetchHead;
use felix_wire::extension::requests::{Ask, Call, List, Reply};
use felix_wire::extension::transactions::{Aborted, KafkaFetched};
use felix_wire::publish::Names;
use tokio::sync::oneshot;

use crate::protocol::answers::Answers;

/// Answers one call. Dropping it unanswered tells the client that the outcome is unknown.
#[derive(Debug)]
pub(crate) struct Caller {
    answers: Arc<Answers>,
    to: To,
    answered: bool,
}

#[derive(Debug)]
enum To {
    /// A reply frame with this correlation id.
    Stream(u64),
    /// A channel to a caller in this process.
    InProcess(Option<oneshot::Sender<Outcome>>),
}

/// The result of a call.
pub(crate) type Outcome = Result<Reply, Refused>;

impl Caller {
    pub(crate) fn new(answers: &Arc<Answers>, correlation: u64) -> Self {
        answers.call_begins();
        Self {
            answers: Arc::clone(answers),
            to: To::Stream(correlation),
            answered: false,
        }
    }

    /// Creates the caller for an in-process call.
    pub(crate) fn in_process(answers: &Arc<Answers>, answer: oneshot::Sender<Outcome>) -> Self {
        answers.call_begins();
        Self {
            answers: Arc::clone(answers),
            to: To::InProcess(Some(answer)),
            answered: false,
        }
    }

    /// Answers the call.
    pub(crate) fn answer(mut self, outcome: Outcome) {
        self.send(outcome);
    }

    /// Answers the call with a failure.
    pub(crate) fn fail(self, failure: Failure) {
        self.answer(Err(failure.into()));
    }

    /// Answers a fetch without copying the batches. Only a `KafkaFetch` has a list of aborted transactions.
    pub(crate) fn answer_fetch(
        mut self,
        head: FetchHead,
        aborted: Option<List<Aborted>>,
        batches: Vec<Bytes>,
    ) {
        let To::Stream(correlation) = self.to else {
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
            To::Stream(correlation) => *correlation,
            To::InProcess(answer) => {
                if let Some(answer) = answer.take() {
                    // Sending fails only if the caller has stopped waiting.
                    let _ = answer.send(outcome);
                }
                return self.answers.call_ends_in_process();
            }
        };
        self.answers.call_ends(|replies| {
            let refused = match outcome {
                Ok(reply) => match reply.encode_into(correlation, replies) {
                    Ok(()) => return,
                    // Pages stay well below the frame limit, so encoding fails only when a single value is too large
                    // for a frame.
                    Err(error) => Failure::new(Code::LimitExceeded, error.to_string()).into(),
                },
                Err(refused) => refused,
            };
            replies.extend_from_slice(&refused.encode(correlation));
        });
    }
}

impl Drop for Caller {
    fn drop(&mut self) {
        if !self.answered {
            let unknown = || {
                Failure::new(
                    Code::Unacknowledged,
                    "the broker stopped waiting; the outcome is unknown",
                )
            };
            let failure = self.answers.ending().unwrap_or_else(unknown);
            self.send(Err(failure.into()));
        }
    }
}

/// The calls on one stream or cache, in the order they arrived.
#[derive(Debug)]
pub(crate) struct Turn {
    /// Tenant, namespace, and the stream or cache.
    pub(crate) names: Names,
    /// Each request, with the caller that answers it.
    pub(crate) requests: Vec<(Ask, Caller)>,
}

/// Which part of the broker carries a call out.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Family {
    Caches,
    Commits,
    Groups,
    Members,
    Raw,
    KafkaGroups,
    Transactions,
}

impl Family {
    fn of(ask: &Ask) -> Self {
        match ask {
            Ask::CacheGet(_)
            | Ask::CacheGetMany(_)
            | Ask::CachePut(_)
            | Ask::CacheDelete(_)
            | Ask::CacheList(_)
            | Ask::CounterAdd(_)
            | Ask::CounterDelete(_)
            | Ask::CounterList(_)
            | Ask::TransactionGet(_)
            | Ask::CounterGet(_) => Self::Caches,
            Ask::StateGet(_) | Ask::StateList(_) | Ask::Commit(_) => Self::Commits,
            Ask::GroupPoll(_)
            | Ask::GroupAck(_)
            | Ask::GroupNack(_)
            | Ask::GroupExtend(_)
            | Ask::GroupSetAside(_)
            | Ask::GroupDeadLetters(_)
            | Ask::GroupRedrive(_)
            | Ask::GroupDiscard(_)
            | Ask::GroupSeek(_)
            | Ask::GroupDescribe(_)
            | Ask::GroupDelete(_)
            | Ask::GroupList(_)
            | Ask::GroupWait(_)
            | Ask::GroupRelease(_)
            | Ask::GroupFail(_)
            | Ask::GroupPolicyGet(_)
            | Ask::GroupPolicySet(_)
            | Ask::GroupClaim(_)
            | Ask::GroupSettingsGet(_)
            | Ask::GroupSettingsSet(_)
            | Ask::RecurringAdd(_)
            | Ask::RecurringList(_)
            | Ask::ScheduleAdd(_)
            | Ask::ScheduleCancel(_)
            | Ask::ScheduleList(_) => Self::Groups,
            Ask::MemberJoin(_)
            | Ask::MemberHeartbeat(_)
            | Ask::MemberLeave(_)
            | Ask::MemberList(_) => Self::Members,
            Ask::RawAppend(_)
            | Ask::RawFetch(_)
            | Ask::RawOffsets(_)
            | Ask::RawEpochEnd(_)
            | Ask::RawDeleteRecords(_)
            | Ask::RawProducerId(_)
            | Ask::RawDescribe(_)
            | Ask::HistoryDescribe(_)
            | Ask::HistoryVerify(_)
            | Ask::HistorySkip(_)
            | Ask::HistoryResume(_)
            | Ask::HistoryCheck(_)
            | Ask::HistoryClaim(_)
            | Ask::TransactionAppend(_)
            | Ask::KafkaFetch(_)
            | Ask::KafkaListOffsets(_) => Self::Raw,
            Ask::TransactionInit(_)
            | Ask::TransactionAdd(_)
            | Ask::TransactionEnd(_)
            | Ask::TransactionAbort(_)
            | Ask::TransactionList(_)
            | Ask::TransactionDescribe(_)
            | Ask::ShardProducers(_)
            | Ask::ShardAbort(_)
            | Ask::ParticipantControl(_)
            | Ask::GroupShare(_)
            | Ask::TransactionExpire(_)
            | Ask::TransactionKnown(_) => Self::Transactions,
            Ask::KafkaJoin(_)
            | Ask::KafkaSync(_)
            | Ask::KafkaHeartbeat(_)
            | Ask::KafkaLeave(_)
            | Ask::KafkaCommit(_)
            | Ask::TransactionOffsets(_)
            | Ask::KafkaOffsets(_)
            | Ask::KafkaForget(_)
            | Ask::KafkaDescribe(_)
            | Ask::KafkaList(_)
            | Ask::KafkaDelete(_)
            | Ask::ConsumerHeartbeat(_)
            | Ask::PatternHeartbeat(_)
            | Ask::ConsumerDescribe(_) => Self::KafkaGroups,
        }
    }
}

/// The calls that were read from a client stream and are not submitted yet.
#[derive(Debug, Default)]
pub(crate) struct Gathered(pub(crate) Vec<(Family, Turn)>);

impl Gathered {
    /// Queues a call behind the earlier calls that have the same `Family` and the same stream or cache.
    pub(crate) fn push(&mut self, call: Call, caller: Caller) {
        let Call { names, ask } = call;
        let family = Family::of(&ask);
        // Search from the end, because a call most often uses the same stream or cache as the previous call. The list
        // is short in any case.
        let same = self
            .0
            .iter_mut()
            .rev()
            .find(|(other, turn)| *other == family && turn.names.raw() == names.raw());
        match same {
            Some((_, turn)) => turn.requests.push((ask, caller)),
            None => {
                let requests = vec![(ask, caller)];
                self.0.push((family, Turn { names, requests }));
            }
        }
    }

    pub(crate) fn is_empty(&self) -> bool {
        self.0.is_empty()
    }
}

#[cfg(test)]
mod tests {
    use bytes::BytesMut;
    use felix_wire::error::Retry;
    use felix_wire::extension::requests::{CacheGet, CounterGet, CounterValue, GroupDescribe};
    use felix_wire::extension::{Answer, Extension, Extensions};
    use felix_wire::flags::Flags;
    use felix_wire::frame::{Accepts, Incoming, split};
    use felix_wire::negotiate::{Features, Peer};

    use super::*;

    fn answers() -> Arc<Answers> {
        Answers::new(&Peer {
            flags: Flags::ALL,
            features: Features::ALL,
            extensions: Extension::ALL.into_iter().collect(),
            publish_window: None,
        })
    }

    /// Takes the queued answers, with their correlation ids.
    fn taken(answers: &Answers) -> Vec<(u64, Answer)> {
        let mut out = Vec::new();
        answers.take(&mut out).unwrap();
        let mut buffer = BytesMut::new();
        for piece in out {
            buffer.extend_from_slice(&piece);
        }
        let accepts = Accepts {
            payload_bytes_max: usize::MAX,
            extensions: true,
        };
        let granted: Extensions = Extension::ALL.into_iter().collect();
        let mut read = Vec::new();
        while let Some(frame) = split(&mut buffer, accepts).unwrap() {
            let Incoming::Extension(frame) = frame else {
                panic!("{frame:?}")
            };
            read.push((frame.correlation, frame.answer(granted).unwrap()));
        }
        read
    }

    fn call(object: &str, ask: impl Into<Ask>) -> Call {
        let names = Names::new("t", "n", object).unwrap();
        let ask = ask.into();
        Call { names, ask }
    }

    fn key(key: &str) -> CacheGet {
        CacheGet { key: key.into() }
    }

    #[test]
    fn calls_on_one_object_stay_together_in_their_order() {
        let answers = answers();
        let mut gathered = Gathered::default();
        let describe = GroupDescribe {
            shard: 0,
            group: "g".into(),
        };
        let calls = [
            call("a", key("1")),
            call("b", key("2")),
            call("a", describe),
            call("a", key("3")),
            call("a", CounterGet { key: "4".into() }),
        ];
        for (correlation, call) in calls.into_iter().enumerate() {
            gathered.push(call, Caller::new(&answers, correlation as u64));
        }
        let turns: Vec<_> = gathered
            .0
            .iter()
            .map(|(family, turn)| {
                let requests = turn.requests.iter().map(|(_, caller)| match caller.to {
                    To::Stream(correlation) => correlation,
                    To::InProcess(_) => u64::MAX,
                });
                (*family, turn.names.stream(), requests.collect::<Vec<_>>())
            })
            .collect();
        assert_eq!(
            turns,
            [
                (Family::Caches, "a", vec![0, 3, 4]),
                (Family::Caches, "b", vec![1]),
                (Family::Groups, "a", vec![2]),
            ]
        );
    }

    #[test]
    fn calls_are_answered_under_their_correlation_in_any_order() {
        let answers = answers();
        let (first, second) = (Caller::new(&answers, 1), Caller::new(&answers, 2));
        let reply = Reply::CounterGet(CounterValue {
            value: Some(3),
            expires_in_ms: None,
            repeated: false,
        });
        second.answer(Ok(reply.clone()));
        first.fail(Failure::new(Code::NotFound, "no such cache"));
        let taken = taken(&answers);
        assert_eq!(taken[0], (2, Answer::Reply(reply)));
        assert!(matches!(&taken[1], (1, Answer::Refused(refused))
            if refused.failure.code() == Some(Code::NotFound)));
    }

    #[test]
    fn a_call_that_is_dropped_has_an_unknown_outcome() {
        let answers = answers();
        drop(Caller::new(&answers, 9));
        assert!(
            matches!(&taken(&answers)[..], [(9, Answer::Refused(refused))]
            if refused.failure.retry() == Retry::OutcomeUnknown)
        );
        assert!(answers.is_idle());
    }
}
