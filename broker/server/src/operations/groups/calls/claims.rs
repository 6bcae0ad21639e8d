//! The calls of workers, which claim records and settle their claims.

use std::sync::Arc;

use bytes::Bytes;
use felix_engine::groups::{
    Delivery, GroupName, GroupReply, GroupRequest, Holder, Item, Outcome, Poll, Settle,
    SettleRefused, Verb, limits,
};
use felix_model::Offset;
use felix_wire::error::{Code, Failure};
use felix_wire::extension::Extension;
use felix_wire::extension::raw::ShareAcquire;
use felix_wire::extension::requests::{
    Answered, Claim, Claimed, GroupAck, GroupClaim, GroupExtend, GroupExtended, GroupFail,
    GroupFailed, GroupNack, GroupPoll, GroupPolled, GroupRelease, GroupSetAside, GroupWait,
    GroupWaited, JobFinish, List, QueueFinish, QueueProgress, Settled, Text, Unsettled,
};
use felix_wire::limits::PAYLOAD_BYTES_MAX;

use super::{Context, GroupCall, Prepared, headers, seek_to};
use crate::operations::groups::errors::{mismatch, unsettled};
use crate::operations::groups::queues::check_size;
use crate::operations::groups::{holder, name};
use crate::operations::kafka::shards::list;

/// The largest record that fits in a frame together with the reply's other fields.
const RECORD_BYTES_MAX: usize = PAYLOAD_BYTES_MAX - 64 * 1024;

impl GroupCall for GroupPoll {
    fn prepare(&self, context: &Context<'_>) -> Result<Prepared, Failure> {
        let request = GroupRequest::Poll(Poll {
            max_records: self.max_records,
            wait_ms: self.wait_ms.into(),
            visibility_ms: self.visibility_ms.into(),
            reclaim: self.reclaim,
            worker_age_ms: self.worker_age_ms.unwrap_or(0),
            bytes_max: self.max_bytes as usize,
            ..context.poll(&self.group, self.consumer.as_ref())?
        });
        Ok(claiming::<Self>(context, self.shard, request, false))
    }
}

impl GroupCall for GroupClaim {
    fn prepare(&self, context: &Context<'_>) -> Result<Prepared, Failure> {
        let request = GroupRequest::Claim {
            poll: Poll {
                max_records: self.max_records,
                visibility_ms: self.visibility_ms.into(),
                reclaim: self.reclaim,
                is_busy: self.isolates && self.busy,
                worker_age_ms: self.worker_age_ms.unwrap_or(0),
                ..context.poll(&self.group, Some(&self.consumer))?
            },
            sequential: self.sequential,
        };
        let isolates = self.isolates;
        Ok(claiming::<Self>(context, self.shard, request, isolates))
    }
}

impl GroupCall for ShareAcquire {
    fn prepare(&self, context: &Context<'_>) -> Result<Prepared, Failure> {
        let request = GroupRequest::Acquire {
            poll: Poll {
                max_records: self.max_records,
                visibility_ms: self.visibility_ms.into(),
                bytes_max: self.max_bytes as usize,
                ..context.poll(&self.group, Some(&self.consumer))?
            },
            start: seek_to(self.start),
            policy: self.policy,
        };
        Ok(claiming::<Self>(context, self.shard, request, false))
    }
}

impl GroupCall for GroupWait {
    fn prepare(&self, context: &Context<'_>) -> Result<Prepared, Failure> {
        let request = GroupRequest::Wait(Poll {
            wait_ms: self.wait_ms.into(),
            ..context.poll(&self.group, None)?
        });
        let reply = |_| Ok(GroupWaited {});
        Ok(Prepared::new::<Self>(self.shard, request, reply))
    }
}

impl GroupCall for GroupAck {
    fn prepare(&self, context: &Context<'_>) -> Result<Prepared, Failure> {
        let verb = Verb::Ack;
        let settle = context.settle(&self.group, self.consumer.as_ref(), &self.claims, verb)?;
        Ok(settling::<Self>(self.shard, settle).pinned_to(self.incarnation))
    }
}

impl GroupCall for JobFinish {
    fn prepare(&self, context: &Context<'_>) -> Result<Prepared, Failure> {
        let receipt = self.receipt;
        let verb = Verb::Finish { receipt };
        let claims = list([self.claim.clone()])?;
        let settle = context.settle(&self.group, self.consumer.as_ref(), &claims, verb)?;
        Ok(settling::<Self>(self.shard, settle).pinned_to(self.incarnation))
    }
}

impl GroupCall for QueueFinish {
    fn prepare(&self, context: &Context<'_>) -> Result<Prepared, Failure> {
        check_count(self.jobs.len())?;
        let results: Vec<_> = self.jobs.iter().map(|job| job.result).collect();
        for result in results.iter().flatten() {
            check_size(context.spec, "a result", result.len())?;
        }
        let keep_ms = self.keep_ms;
        let verb = Verb::Complete { results, keep_ms };
        let claims = list(self.jobs.iter().map(|job| job.claim))?;
        let settle = context.settle(&self.group, Some(&self.consumer), &claims, verb)?;
        Ok(settling::<Self>(self.shard, settle).pinned_to(self.incarnation))
    }
}

impl GroupCall for QueueProgress {
    fn prepare(&self, context: &Context<'_>) -> Result<Prepared, Failure> {
        check_size(context.spec, "a job's progress", self.progress.len())?;
        // A copy, so that the groups do not keep the whole frame.
        let verb = Verb::Progress(Bytes::copy_from_slice(&self.progress));
        let claims = list([self.claim.clone()])?;
        let settle = context.settle(&self.group, None, &claims, verb)?;
        Ok(settling::<Self>(self.shard, settle).pinned_to(self.incarnation))
    }
}

impl GroupCall for GroupNack {
    fn prepare(&self, context: &Context<'_>) -> Result<Prepared, Failure> {
        let delay_ms = self.delay_ms;
        let verb = Verb::Nack { delay_ms };
        let settle = context.settle(&self.group, self.consumer.as_ref(), &self.claims, verb)?;
        Ok(settling::<Self>(self.shard, settle).pinned_to(self.incarnation))
    }
}

impl GroupCall for GroupRelease {
    fn prepare(&self, context: &Context<'_>) -> Result<Prepared, Failure> {
        let verb = Verb::Release;
        let settle = context.settle(&self.group, self.consumer.as_ref(), &self.claims, verb)?;
        Ok(settling::<Self>(self.shard, settle).pinned_to(self.incarnation))
    }
}

impl GroupCall for GroupSetAside {
    fn prepare(&self, context: &Context<'_>) -> Result<Prepared, Failure> {
        let reason = reason(&self.reason);
        let verb = Verb::Bury { reason };
        let settle = context.settle(&self.group, self.consumer.as_ref(), &self.claims, verb)?;
        Ok(settling::<Self>(self.shard, settle).pinned_to(self.incarnation))
    }
}

impl GroupCall for GroupExtend {
    fn prepare(&self, context: &Context<'_>) -> Result<Prepared, Failure> {
        let verb = Verb::Extend { ms: self.extend_ms };
        let settle = context.settle(&self.group, self.consumer.as_ref(), &self.claims, verb)?;
        let items = settle.items.clone();
        let reply = move |answer| {
            let results = results(answer)?;
            let granted = results.iter().find_map(|result| match result {
                Ok(Outcome::Extended(ms)) => Some(*ms),
                Ok(_) | Err(_) => None,
            });
            Ok(GroupExtended {
                visible_ms: granted.unwrap_or(0),
                unsettled: not_settled(&items, &results)?,
            })
        };
        let request = GroupRequest::Settle(settle);
        Ok(Prepared::new::<Self>(self.shard, request, reply).pinned_to(self.incarnation))
    }
}

impl GroupCall for GroupFail {
    fn prepare(&self, context: &Context<'_>) -> Result<Prepared, Failure> {
        let verb = Verb::Fail {
            delay_ms: self.delay_ms,
            reason: reason(&self.reason),
        };
        let claims = list([self.claim.clone()])?;
        let settle = context.settle(&self.group, self.consumer.as_ref(), &claims, verb)?;
        let request = GroupRequest::Settle(settle);
        Ok(Prepared::new::<Self>(self.shard, request, failed).pinned_to(self.incarnation))
    }
}

/// A poll for one record that does not wait. Each call overrides the fields that it has.
pub(crate) fn default_poll(group: GroupName, holder: Holder) -> Poll {
    Poll {
        group,
        holder,
        max_records: 1,
        wait_ms: 0,
        visibility_ms: 0,
        reclaim: false,
        is_busy: false,
        worker_age_ms: 0,
        bytes_max: 0,
        record_bytes_max: RECORD_BYTES_MAX,
    }
}

impl Context<'_> {
    fn poll(&self, group: &Text, consumer: Option<&Text>) -> Result<Poll, Failure> {
        Ok(default_poll(name(group.as_str())?, self.holder(consumer)?))
    }

    fn settle(
        &self,
        group: &Text,
        consumer: Option<&Text>,
        claims: &List<Claim>,
        verb: Verb,
    ) -> Result<Settle, Failure> {
        check_count(claims.len())?;
        let items = claims.iter().map(|claim| Item {
            offset: Offset(claim.offset),
            attempts: claim.attempts,
        });
        Ok(Settle {
            group: name(group.as_str())?,
            verb,
            items: items.collect(),
            holder: Some(self.holder(consumer)?),
        })
    }

    fn holder(&self, consumer: Option<&Text>) -> Result<Holder, Failure> {
        let consumer = consumer.map(Text::as_str);
        holder(consumer, self.connection, &self.client.principal)
    }
}

fn check_count(claims: usize) -> Result<(), Failure> {
    let limit = limits::MOVED_MAX;
    if claims <= limit {
        return Ok(());
    }
    let message = format!("{claims} claims at once are over the limit of {limit}");
    Err(Failure::new(Code::InvalidRequest, message).with_reason("too_many"))
}

fn claiming<A: Answered<Reply = GroupPolled>>(
    context: &Context<'_>,
    shard: u32,
    request: GroupRequest,
    isolates: bool,
) -> Prepared {
    let is_granted = context.extensions.contains(Extension::Incarnations);
    let incarnation = is_granted.then_some(context.spec.incarnation.0);
    Prepared::new::<A>(shard, request, move |answer| {
        let (alone, deliveries) = if let GroupReply::Records(deliveries) = answer {
            (deliveries.iter().any(|it| it.is_alone), deliveries)
        } else if matches!(answer, GroupReply::Drain) {
            (true, Vec::new())
        } else {
            return Err(mismatch());
        };
        Ok(GroupPolled {
            alone: alone && isolates,
            records: list(deliveries.into_iter().map(claimed))?,
            incarnation,
        })
    })
}

fn claimed(delivery: Delivery) -> Claimed {
    let record = delivery.record;
    Claimed {
        offset: record.offset.0,
        attempts: delivery.attempts,
        skipped_before: delivery.skipped_before,
        timestamp_ms: record.timestamp_ms,
        headers: headers(&record),
        key: record.key,
        value: record.value,
    }
}

fn settling<A: Answered<Reply = Settled>>(shard: u32, settle: Settle) -> Prepared {
    let items = settle.items.clone();
    Prepared::new::<A>(shard, GroupRequest::Settle(settle), move |answer| {
        let unsettled = not_settled(&items, &results(answer)?)?;
        Ok(Settled { unsettled })
    })
}

fn results(answer: GroupReply) -> Result<Vec<Result<Outcome, SettleRefused>>, Failure> {
    let GroupReply::Settled(results) = answer else {
        return Err(mismatch());
    };
    Ok(results)
}

fn not_settled(
    items: &[Item],
    results: &[Result<Outcome, SettleRefused>],
) -> Result<List<Unsettled>, Failure> {
    list(items.iter().zip(results).filter_map(|(item, result)| {
        let why = (*result).err()?;
        Some(Unsettled {
            offset: item.offset.0,
            attempts: item.attempts,
            code: unsettled(why).code().map_or(0, Code::number),
        })
    }))
}

fn failed(answer: GroupReply) -> Result<GroupFailed, Failure> {
    let outcome = results(answer)?.pop().transpose().map_err(unsettled)?;
    match outcome {
        Some(Outcome::Retry(ms)) => Ok(GroupFailed { retry_ms: Some(ms) }),
        Some(Outcome::DeadLetter) => Ok(GroupFailed { retry_ms: None }),
        // The record is finished, or on its way to another worker.
        Some(Outcome::Done | Outcome::Extended(_)) | None => Err(unsettled(SettleRefused::Stale)),
    }
}

fn reason(text: &Text) -> Option<Arc<str>> {
    let text = text.as_str();
    (!text.is_empty()).then(|| text.into())
}
