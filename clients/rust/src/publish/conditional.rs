//! Publishes only if the shard ends at an expected offset.

use felix_wire::message::{Message, PublishIf, RefusedReason};
use felix_wire::negotiate::Features;

use super::Published;
use super::prepared::{Prepared, Purpose};
use crate::calls::{MessageCall, Repeat, next_request_id, owned, unexpected};
use crate::client::Client;
use crate::error::{CallFailed, PublishFailed};
use crate::record::Record;

impl Client {
    /// Appends records with the same key as one batch, but only if the shard's next offset is `expected`.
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
        let granted = self.inner.brokers.granted(0).await?;
        let prepared = Prepared::new(records, shard, Purpose::Checked, &target, granted)?;
        let (tenant_id, namespace, stream) = owned(&target);
        let request_id = next_request_id();
        let ask = PublishIf {
            tenant_id,
            namespace,
            stream,
            payloads: prepared.payloads()?,
            key: prepared.key_bytes(),
            shard,
            expected_offset: expected,
            request_id,
        };
        let mut call = MessageCall::new(&self.inner.brokers, ask);
        call.how.repeat = Repeat::Unapplied;
        let call = call.needs(Features::PUBLISH_CONDITIONAL, "publish_if");
        read_publish_if(call.answer().await?, request_id, expected)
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
