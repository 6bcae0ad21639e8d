//! Admits requests of consumer groups and schedules, and routes them to their shard.
//!
//! [`call`] is the one way in, for JSON messages and for the frames of our own extension alike.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};

use felix_auth::Principal;
use felix_engine::AppendRefused;
use felix_engine::groups::{GroupRequest, Ticket, Totals};
use felix_wire::error::{Code, Failure};
use serde::Serialize;

use super::permissions::check_group;
use super::quotas::User;
use super::shared::Shared;
use crate::errors::append_failure;
use crate::logs::handle::Admission;
use crate::logs::leadership::Leadership;
use crate::logs::stream::{Kind, StreamHandle, StreamSpec};
use crate::logs::work_queue::shard::{QueueActor, Reply};

/// A poll that waits. Dropped before it is answered, it is taken back.
#[derive(Debug)]
pub(crate) struct PendingPoll {
    actor: Arc<QueueActor>,
    ticket: Ticket,
    answered: Arc<AtomicBool>,
}

impl PendingPoll {
    /// Whether the answer has left.
    pub(crate) fn is_answered(&self) -> bool {
        self.answered.load(Ordering::Acquire)
    }
}

impl Drop for PendingPoll {
    fn drop(&mut self) {
        if !self.is_answered() {
            self.actor.forget(self.ticket);
        }
    }
}

/// Asks the groups of one shard of a stream, once the principal may. What `reply` makes is called with the answer,
/// perhaps before this returns; when this refuses, it is not even made.
///
/// # Errors
/// Nothing was asked: the permission is missing, the shard is not served, or the stream keeps nothing that a group
/// could be durable beside.
pub(crate) async fn call(
    shared: &Arc<Shared>,
    principal: &Principal,
    (handle, shard): (&Arc<StreamHandle>, u32),
    ask: GroupRequest,
    reply: impl FnOnce(Leadership) -> Reply,
) -> Result<Option<PendingPoll>, Failure> {
    check_group(principal, &handle.spec().id, &ask)?;
    if let GroupRequest::Schedule { batch, .. } | GroupRequest::Recur { batch, .. } = &ask {
        let id = &handle.spec().id;
        let by = User {
            namespace: id.namespace.as_str(),
            principal: &principal.subject,
        };
        let written = shared.used(&id.tenant).write(by, batch.len() as u64, 1);
        written.map_err(|exceeded| shared.exceeded(exceeded))?;
    }
    let Admission {
        actor,
        token: _token,
    } = open_actor(shared, handle, shard).await?;
    if let GroupRequest::Schedule { batch, .. } | GroupRequest::Recur { batch, .. } = &ask
        && actor.group_log().space.refuses(batch.len() as u64)
    {
        return Err(append_failure(AppendRefused::StorageFull));
    }
    let waits =
        matches!(&ask, GroupRequest::Poll(poll) | GroupRequest::Wait(poll) if poll.wait_ms > 0);
    let reply = reply(actor.group_log().leadership());
    if !waits {
        actor.ask(ask, reply);
        return Ok(None);
    }
    let answered = Arc::new(AtomicBool::new(false));
    let heard = Arc::clone(&answered);
    let ticket = actor.ask(
        ask,
        Box::new(move |answer| {
            heard.store(true, Ordering::Release);
            reply(answer);
        }),
    );
    Ok(Some(PendingPoll {
        actor,
        ticket,
        answered,
    }))
}

async fn open_actor(
    shared: &Arc<Shared>,
    handle: &Arc<StreamHandle>,
    shard: u32,
) -> Result<Admission<QueueActor>, Failure> {
    let spec = handle.spec();
    let index = handle.index(shard)?;
    check_durable(&spec)?;
    loop {
        let Admission {
            actor: stream,
            token,
        } = shared.shards.admit(handle, index).await?;
        if let Some(actor) = stream.groups() {
            return Ok(Admission { actor, token });
        }
        drop(token);
        // If the shard was closed meanwhile, the next round finds out where it is.
        if let Err(error) = shared.shards.open_groups(handle, index).await
            && handle
                .open_actor(index)
                .is_some_and(|open| Arc::ptr_eq(&open, &stream))
        {
            return Err(error.failure());
        }
    }
}

pub(super) fn check_durable(spec: &StreamSpec) -> Result<(), Failure> {
    if matches!(spec.kind, Kind::Memory { .. }) {
        let message = "consumer groups and schedules need a durable stream: this one is in memory";
        return Err(Failure::new(Code::InvalidRequest, message).with_reason("not_durable"));
    }
    Ok(())
}

/// One group in the operator's listing.
#[derive(Clone, Debug, Serialize)]
pub(crate) struct ListedGroup {
    stream: String,
    shard: u32,
    group: String,
    #[serde(skip_serializing_if = "Option::is_none")]
    committed: Option<u64>,
    next: u64,
    tail: u64,
    lag: u64,
    in_flight: u64,
    owed: u64,
    dead_letters: u64,
    trimmed: u64,
    waiting_polls: u64,
}

/// Sums over the groups of all open shards.
pub(crate) fn totals(shared: &Shared) -> Totals {
    let mut sum = Totals::default();
    for (_, _, actor) in shared.shards.open_shards() {
        if let Some(groups) = actor.groups() {
            let totals = groups.totals();
            sum.groups += totals.groups;
            sum.lag += totals.lag;
            sum.in_flight += totals.in_flight;
            sum.owed += totals.owed;
            sum.dead_letters += totals.dead_letters;
            sum.waiting += totals.waiting;
            sum.trimmed += totals.trimmed;
            sum.schedules += totals.schedules;
        }
    }
    sum
}

/// The lag of each stream and group, summed over the open shards.
pub(crate) fn lags(shared: &Shared) -> BTreeMap<(String, String), u64> {
    let mut lags = BTreeMap::new();
    for listed in listing(shared) {
        *lags.entry((listed.stream, listed.group)).or_default() += listed.lag;
    }
    lags
}

/// Every group of every open shard.
pub(crate) fn listing(shared: &Shared) -> Vec<ListedGroup> {
    let mut listed = Vec::new();
    for (handle, shard, actor) in shared.shards.open_shards() {
        let (spec, shard) = (handle.spec(), shard.0);
        let Some(groups) = actor.groups() else {
            continue;
        };
        for group in groups.descriptions() {
            listed.push(ListedGroup {
                stream: spec.id.to_string(),
                shard,
                group: group.group.to_string(),
                committed: group.committed.map(|offset| offset.0),
                next: group.next.0,
                tail: group.tail.0,
                lag: group.lag,
                in_flight: group.in_flight,
                owed: group.owed,
                dead_letters: group.dead_letters,
                trimmed: group.trimmed,
                waiting_polls: group.waiting,
            });
        }
    }
    listed
}

#[cfg(test)]
mod tests {
    use felix_auth::{Permission, Permissions};
    use felix_engine::groups::ScheduleId;
    use felix_model::TimeMs;

    use felix_model::StreamId;

    use super::*;

    #[test]
    fn who_may_only_publish_may_not_read_what_waits_for_its_time() {
        let principal = |grants: &[&str]| {
            let grants = grants
                .iter()
                .map(|grant| grant.parse::<Permission>().unwrap());
            Principal::new(
                "t".parse().unwrap(),
                "p",
                (TimeMs(0), TimeMs(1)),
                Arc::new(Permissions::compile("t", grants)),
            )
        };
        let publisher = principal(&["stream.publish:stream:t/n/s"]);
        let both = principal(&[
            "stream.publish:stream:t/n/s",
            "stream.subscribe:stream:t/n/s",
        ]);
        let id = StreamId::new("t", "n", "s").unwrap();
        let list = |records| GroupRequest::Schedules {
            after: None,
            limit: 1,
            records,
        };
        let cancel = GroupRequest::Cancel {
            id: ScheduleId::new(b"x").unwrap(),
        };
        assert!(check_group(&publisher, &id, &list(false)).is_ok());
        assert!(check_group(&publisher, &id, &cancel).is_ok());
        let refused = check_group(&publisher, &id, &list(true)).unwrap_err();
        assert_eq!(refused.code(), Some(Code::Forbidden));
        assert!(check_group(&both, &id, &list(true)).is_ok());
    }
}
