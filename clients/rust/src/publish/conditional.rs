//! Publishes only if the shard ends at an expected offset.

use std::sync::Arc;

use felix_wire::error::{Code, Failure};
use felix_wire::message::{Message, PublishIf, RefusedReason};
use felix_wire::negotiate::Features;
use felix_wire::publish::Names;
use tokio::sync::oneshot;
use tokio::time::{Instant, timeout_at};

use super::answer::{Lost, NotPublished, Waiter};
use super::prepared::{Prepared, Stamp, common_shard, has_several_keys};
use super::{Ack, Published};
use crate::address::Address;
use crate::brokers::Brokers;
use crate::calls::{
    self, Attempt, CallOptions, MessageCall, Repeat, Request, ask_width, next_request_id,
    unexpected,
};
use crate::client::Client;
use crate::error::{CallFailed, PublishFailed};
use crate::record::Record;

impl Client {
    /// Appends records as one batch, but only if the shard's next offset is `expected`. Each record may have its own key
    /// and headers, but all keys must belong to one shard. It waits for the answers to earlier publishes to that shard.
    ///
    /// # Errors
    /// [`PublishFailed::OffsetMismatch`] if the offset differs. The error holds the actual next offset, and nothing was
    /// appended.
    pub async fn publish_if<I>(
        &self,
        stream: &str,
        expected: u64,
        records: I,
    ) -> Result<Published, PublishFailed>
    where
        I: IntoIterator<Item: Into<Record>>,
    {
        self.publish_if_to(stream, None, expected, records).await
    }

    /// Like [`publish_if`](Self::publish_if), but writes to the given shard instead of routing by key.
    pub async fn publish_if_on_shard<I>(
        &self,
        stream: &str,
        shard: u32,
        expected: u64,
        records: I,
    ) -> Result<Published, PublishFailed>
    where
        I: IntoIterator<Item: Into<Record>>,
    {
        self.publish_if_to(stream, Some(shard), expected, records)
            .await
    }

    async fn publish_if_to<I>(
        &self,
        stream: &str,
        shard: Option<u32>,
        expected: u64,
        records: I,
    ) -> Result<Published, PublishFailed>
    where
        I: IntoIterator<Item: Into<Record>>,
    {
        let target = self.target(stream)?;
        let records: Vec<Record> = records.into_iter().map(Into::into).collect();
        let key = records.first().and_then(|record| record.key.clone());
        let publish = Box::pin(self.send_if(target.clone(), shard, expected, records));
        if !self.inner.series.is_on(&self.inner.brokers) {
            return publish.await;
        }
        let stream = self.inner.numbered_stream(&target);
        Box::pin(stream.in_turn(shard, key.as_deref(), publish)).await
    }

    async fn send_if(
        &self,
        target: Names,
        mut shard: Option<u32>,
        expected: u64,
        records: Vec<Record>,
    ) -> Result<Published, PublishFailed> {
        let granted = self.inner.brokers.granted(0).await?;
        if shard.is_none() && has_several_keys(&records) {
            let width = ask_width(&self.inner.brokers, &target).await?;
            shard = Some(common_shard(&records, width)?);
        }
        // Plain payloads go in a `publish_if`, which names their shard itself.
        let is_rich = has_several_keys(&records) || records.iter().any(Record::is_rich);
        let prepared = Prepared::new(records, shard.filter(|_| is_rich), &target, granted)?;
        if prepared.is_rich() {
            let brokers = &self.inner.brokers;
            let how = CallOptions::new(Repeat::Unapplied);
            let mut request = RecordsIf {
                brokers,
                target,
                prepared,
                expected,
            };
            return Box::pin(calls::send(&brokers.config, &mut request, None, how)).await?;
        }
        let tenant_id = target.tenant().to_owned();
        let namespace = target.namespace().to_owned();
        let stream = target.stream().to_owned();
        let request_id = next_request_id();
        let message = PublishIf {
            tenant_id,
            namespace,
            stream,
            payloads: prepared.payloads()?,
            key: prepared.key_bytes(),
            shard,
            expected_offset: expected,
            request_id,
        };
        let mut call = MessageCall::new(&self.inner.brokers, message);
        call.how.repeat = Repeat::Unapplied;
        let call = call.needs(Features::PUBLISH_CONDITIONAL, "publish_if");
        read_publish_if(call.answer().await?, request_id, expected)
    }
}

/// A conditional publish of a record batch. It travels on a publish stream, and follows redirects to the leader.
struct RecordsIf<'a> {
    brokers: &'a Arc<Brokers>,
    target: Names,
    prepared: Prepared,
    expected: u64,
}

impl Request for RecordsIf<'_> {
    type Answer = Result<Published, PublishFailed>;

    async fn attempt(
        &self,
        at: Option<Address>,
        how: CallOptions,
        deadline: Instant,
    ) -> Result<Attempt<Self::Answer>, CallFailed> {
        let link = self.brokers.reach(at, how.slot, deadline).await?;
        let (told, outcome) = oneshot::channel();
        let sent = timeout_at(deadline, async {
            let pipe = self.brokers.pipe_to(&link).await?;
            let reserved = pipe.reserve(self.prepared.bytes).await.ok()?;
            let sent = pipe.submit(reserved, Waiter::Caller(told), |id, outbox| {
                let stamp = Stamp {
                    request: Some((id, Ack::Batch)),
                    producer: None,
                };
                self.prepared
                    .encode_rich(&self.target, stamp, Some(self.expected), outbox);
            });
            sent.ok()
        });
        sent.await
            .ok()
            .flatten()
            .ok_or_else(|| CallFailed::NotSent {
                why: "the broker did not accept the publish".to_owned(),
            })?;
        let outcome = timeout_at(deadline, outcome)
            .await
            .ok()
            .and_then(Result::ok);
        let outcome = outcome
            .unwrap_or_else(|| Err(NotPublished::Lost(Lost::because(true, "no answer in time"))));
        Ok(Attempt::Answered(match outcome {
            Ok(offset) => Ok(Published { offset }),
            Err(NotPublished::OutOfPlace(RefusedReason::OffsetMismatch { tail }, _)) => {
                Err(PublishFailed::OffsetMismatch {
                    next: tail,
                    expected: self.expected,
                })
            }
            Err(NotPublished::OutOfPlace(RefusedReason::NotLeader { addr, .. }, message)) => {
                let leader = addr.and_then(|addr| addr.parse().ok());
                let refused = Failure::new(Code::NotLeader, message).into();
                return Ok(Attempt::Redirected(leader, refused));
            }
            Err(why) => {
                let failed = PublishFailed::from(why);
                if let PublishFailed::Call(failed) = failed {
                    return Err(failed);
                }
                Err(failed)
            }
        }))
    }

    fn is_read(&self) -> bool {
        false
    }
}

fn read_publish_if(
    answer: Message,
    request_id: u64,
    expected: u64,
) -> Result<Published, PublishFailed> {
    #[expect(
        clippy::wildcard_enum_match_arm,
        reason = "no other message is a valid answer here"
    )]
    match answer {
        Message::PublishOk(ok) if ok.request_id == request_id => {
            Ok(Published { offset: ok.offset })
        }
        Message::PublishError(error) if error.request_id == request_id => {
            Err(CallFailed::Refused(error.into_failure().into()).into())
        }
        Message::PublishRefused(refused) if refused.request_id == request_id => {
            match refused.reason {
                RefusedReason::OffsetMismatch { tail } => Err(PublishFailed::OffsetMismatch {
                    next: tail,
                    expected,
                }),
                RefusedReason::NotLeader { .. }
                | RefusedReason::UnknownProducer
                | RefusedReason::SequenceExpired
                | RefusedReason::SequenceReused
                | RefusedReason::SequenceGap { .. } => {
                    let what = format!("unexpected {:?} in answer to publish_if", refused.reason);
                    Err(CallFailed::Protocol { what }.into())
                }
            }
        }
        other => Err(unexpected(&other).into()),
    }
}
