//! The calls that add, list, run and cancel schedules.

use std::convert::identity;
use std::sync::Arc;

use bytes::Bytes;
use felix_engine::groups::{Cron, GroupRefused, GroupReply, GroupRequest, ScheduleView, owner_of};
use felix_model::{ShardIndex, TimeMs, codec};
use felix_wire::error::{Code, Failure};
use felix_wire::extension::requests::{
    Answered, Header, List, RecurringAdd, RecurringList, RecurringListed, RecurringListing,
    ScheduleAdd, ScheduleCancel, ScheduleCancelled, ScheduleFound, ScheduleGet, ScheduleList,
    ScheduleListed, ScheduleOwnerList, ScheduleOwnersListed, ScheduleRun, Scheduled, Text, Waiting,
};

use super::{Context, GroupCall, Prepared, headers, page};
use crate::clock::now;
use crate::operations::groups::errors::{mismatch, refused};
use crate::operations::groups::queues::check_not_old_job;
use crate::operations::groups::schedule::{id_text, schedule_id, scheduled_batch};
use crate::operations::kafka::shards::list;
use crate::operations::schedule_owners::ScheduleOwners;

impl GroupCall for ScheduleAdd {
    fn prepare(&self, context: &Context<'_>) -> Result<Prepared, Failure> {
        let spec = context.spec;
        check_not_old_job(spec, &self.headers)?;
        let id = self.id.clone().map_or_else(random_id, Ok)?;
        let key = self.key.as_deref();
        let shard = self.shard.unwrap_or_else(|| {
            // Spread by id, so that a repeated request reaches the shard that knows the id.
            let by_id = spec.spread_keyless.then(|| id.as_str().as_bytes());
            spec.routing.shard(key.or(by_id), spec.shards).0
        });
        let owner = Some(context.client.principal.subject.as_ref());
        let request = GroupRequest::Schedule {
            id: schedule_id(&id)?,
            due: TimeMs(self.due_ms),
            batch: scheduled_batch(spec, owner, key, &self.headers, &self.value)?,
        };
        Ok(adding::<Self>(shard, request, id))
    }
}

fn random_id() -> Result<Text, Failure> {
    let mut bytes = [0; 16];
    getrandom::fill(&mut bytes).map_err(|error| Failure::new(Code::Internal, error.to_string()))?;
    Ok(format!("{:032x}", u128::from_be_bytes(bytes)).into())
}

impl GroupCall for RecurringAdd {
    fn prepare(&self, context: &Context<'_>) -> Result<Prepared, Failure> {
        let cron = Cron::new(self.recurrence.clone()).and_then(Cron::unless_misleading);
        let cron = cron.map_err(|bad| {
            Failure::new(Code::InvalidRequest, bad.to_string()).with_reason("bad_recurrence")
        })?;
        // Search for a run here, so that a search without result does not hold up the shard.
        if cron.after(now()).is_none() {
            return Err(refused(GroupRefused::NeverRuns));
        }
        let spec = context.spec;
        let key = self.key.as_deref();
        let ShardIndex(shard) = spec.routing.shard(key, spec.shards);
        let owner = Some(context.client.principal.subject.as_ref());
        let request = GroupRequest::Recur {
            id: schedule_id(&self.id)?,
            cron: Arc::new(cron),
            batch: scheduled_batch(spec, owner, key, &self.headers, &self.value)?,
        };
        Ok(adding::<Self>(shard, request, self.id.clone()))
    }
}

fn adding<A: Answered<Reply = Scheduled>>(shard: u32, request: GroupRequest, id: Text) -> Prepared {
    Prepared::new::<A>(shard, request, move |answer| {
        let GroupReply::Scheduled { due, created } = answer else {
            return Err(mismatch());
        };
        Ok(Scheduled {
            id,
            shard,
            due_ms: due.0,
            repeated: !created,
        })
    })
}

impl GroupCall for ScheduleCancel {
    fn prepare(&self, _: &Context<'_>) -> Result<Prepared, Failure> {
        let id = schedule_id(&self.id)?;
        let request = GroupRequest::Cancel { id };
        Ok(Prepared::new::<Self>(self.shard, request, |answer| {
            let GroupReply::Cancelled { existed } = answer else {
                return Err(mismatch());
            };
            Ok(ScheduleCancelled { existed })
        }))
    }
}

impl GroupCall for ScheduleGet {
    fn prepare(&self, context: &Context<'_>) -> Result<Prepared, Failure> {
        let id = schedule_id(&self.id)?;
        let request = GroupRequest::FindSchedule { id };
        Ok(finding::<Self>(context, self.shard, request))
    }
}

impl GroupCall for ScheduleRun {
    fn prepare(&self, context: &Context<'_>) -> Result<Prepared, Failure> {
        let id = schedule_id(&self.id)?;
        let request = GroupRequest::RunSchedule { id };
        Ok(finding::<Self>(context, self.shard, request))
    }
}

fn finding<A: Answered<Reply = ScheduleFound>>(
    context: &Context<'_>,
    shard: u32,
    request: GroupRequest,
) -> Prepared {
    let shards = context.spec.shards;
    Prepared::new::<A>(shard, request, move |answer| {
        let GroupReply::Due(due) = answer else {
            return Err(mismatch());
        };
        let due_ms = due.map(|due| due.0);
        Ok(ScheduleFound { shards, due_ms })
    })
}

impl GroupCall for RecurringList {
    fn prepare(&self, _: &Context<'_>) -> Result<Prepared, Failure> {
        let request = GroupRequest::Recurrences;
        Ok(Prepared::new::<Self>(self.shard, request, |answer| {
            let GroupReply::Recurrences(all) = answer else {
                return Err(mismatch());
            };
            let schedules = list(all.into_iter().map(|(id, recurrence)| RecurringListing {
                id: id_text(&id),
                recurrence,
            }))?;
            Ok(RecurringListed { schedules })
        }))
    }
}

impl GroupCall for ScheduleList {
    fn prepare(&self, context: &Context<'_>) -> Result<Prepared, Failure> {
        listing::<Self>(context, self, |page| ScheduleListed {
            records: page.records,
            cursor: page.cursor,
        })
    }
}

impl GroupCall for ScheduleOwnerList {
    fn prepare(&self, context: &Context<'_>) -> Result<Prepared, Failure> {
        let call = ScheduleList {
            limit: self.limit,
            shard: None,
            cursor: self.cursor.clone(),
            want_values: true,
        };
        listing::<Self>(context, &call, identity)
    }
}

fn listing<A: Answered>(
    context: &Context<'_>,
    call: &ScheduleList,
    reply: fn(ScheduleOwnersListed) -> A::Reply,
) -> Result<Prepared, Failure> {
    let (shard, after) = match &call.cursor {
        Some(cursor) => decode_cursor(cursor)?,
        None => (call.shard.unwrap_or(0), None),
    };
    let next_shard = shard
        .checked_add(1)
        .filter(|next| call.shard.is_none() && *next < context.spec.shards);
    let request = GroupRequest::Schedules {
        after,
        limit: page(call.limit),
        records: call.want_values,
    };
    let catalogue = context.client.shared.names.catalogue();
    let mut rights = ScheduleOwners::of(context.spec.id.clone());
    Ok(Prepared::new::<A>(shard, request, move |answer| {
        let GroupReply::Schedules { schedules, more } = answer else {
            return Err(mismatch());
        };
        let cursor = match more {
            true => Some(cursor(shard, schedules.last())),
            false => next_shard.map(|next| cursor(next, None)),
        };
        let owner = |view: &ScheduleView| view.record.as_ref().and_then(owner_of);
        let owners = schedules.iter().map(|view| owner(view).unwrap_or_default());
        let owners = list(owners.map(Text::from))?;
        let records = list(schedules.into_iter().map(|view| {
            let is_suspended = view.is_recurring
                && owner(&view).is_some_and(|it| !rights.may_publish(&catalogue, &it));
            waiting(view, shard, is_suspended)
        }))?;
        Ok(reply(ScheduleOwnersListed {
            records,
            owners,
            cursor,
        }))
    }))
}

fn waiting(view: ScheduleView, shard: u32, is_suspended: bool) -> Waiting {
    let record = view.record;
    let mut headers = record.as_ref().map(headers).unwrap_or_default();
    if is_suspended {
        let notice = Header {
            key: Bytes::from_static(Waiting::SUSPENDED_HEADER),
            value: Some(Bytes::from_static(
                b"its owner may no longer publish to the stream",
            )),
        };
        headers = List::build(headers.iter().chain([notice])).unwrap_or(headers);
    }
    Waiting {
        id: id_text(&view.id),
        shard,
        due_ms: view.due.0,
        headers,
        key: record.as_ref().and_then(|record| record.key.clone()),
        value: record.and_then(|record| record.value),
    }
}

/// Encodes the cursor for the next page of schedules: the shard, then the last schedule's due time and order number. A
/// cursor with only a shard points to the start of that shard.
fn cursor(shard: u32, after: Option<&ScheduleView>) -> Bytes {
    Bytes::from(match after {
        Some(last) => codec::encode(&(shard, (last.due, last.order))),
        None => codec::encode(&shard),
    })
}

fn decode_cursor(cursor: &Bytes) -> Result<(u32, Option<(TimeMs, u64)>), Failure> {
    let within = codec::decode(cursor).map(|(shard, after)| (shard, Some(after)));
    let decoded = within.or_else(|| codec::decode(cursor).map(|shard| (shard, None)));
    decoded.ok_or_else(|| {
        let message = "invalid cursor; use the one returned with the previous page";
        Failure::new(Code::InvalidRequest, message)
    })
}
