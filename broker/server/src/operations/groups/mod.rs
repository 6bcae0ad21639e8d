//! Admits requests of consumer groups and schedules, and routes them to their shard.

pub(crate) mod calls;
mod cancel;
pub(crate) mod coordinators;
mod costs;
pub(crate) mod errors;
mod in_use;
pub(crate) mod limits;
pub(crate) mod members;
pub(crate) mod pointers;
pub(super) mod polls;
pub(crate) mod queue_metrics;
pub(crate) mod queue_retention;
pub(crate) mod queues;
pub(crate) mod schedule;
mod suspended;

use std::collections::BTreeMap;
use std::sync::Arc;

use felix_auth::Principal;
use felix_engine::CloseReason;
use felix_engine::groups::{GroupName, GroupReply, GroupRequest, Holder, QueueCall, Verb};
use felix_model::ShardIndex;
use felix_wire::error::{Code, Failure};
use felix_wire::extension::requests::{Reply, ScheduleCancel};
use serde::Serialize;

use self::costs::Stored;
use self::queues::Needs;
use super::client::Client;
use super::forward::{Leader, unreadable};
use super::permissions::check_group;
use super::publish::{Ack, reserve};
use super::shared::BrokerContext;
use super::submit::{Request, Target, submit};
use crate::errors::closed;
use crate::logs::registry::OpenShard;
use crate::logs::registry::handle::Admission;
use crate::logs::registry::open_failed::OpenFailed;
use crate::logs::stream::shard::StreamActor;
use crate::logs::stream::{Kind, StreamHandle, StreamSpec};

/// A callback for a group's answer, which gets a refusal as a failure. It must not block.
pub(crate) trait OnGroupReply: FnOnce(Result<GroupReply, Failure>) + Send + 'static {}

impl<F: FnOnce(Result<GroupReply, Failure>) + Send + 'static> OnGroupReply for F {}

/// A request that has passed the permission check.
pub(crate) struct Admitted {
    shard: ShardIndex,
    request: GroupRequest,
    stored: Option<Stored>,
    /// Whether the request may be forwarded to another broker. Only a request to cancel a schedule
    /// can be forwarded.
    may_forward: bool,
    /// Whether a deletion goes ahead although the group has workers.
    is_forced: bool,
}

/// Checks a request's permission and shard number. If the request stores data, charges that to the quotas.
pub(crate) fn admit(
    client: &Client,
    handle: &StreamHandle,
    shard: u32,
    request: GroupRequest,
) -> Result<Admitted, Failure> {
    let spec = handle.spec();
    check_group(&client.principal, &spec.id, &request)?;
    let stored = Stored::by(&request);
    stored.map_or(Ok(()), |stored| stored.charge(client, &spec))?;
    let shard = handle.index(shard)?;
    check_durable(&spec)?;
    Ok(Admitted {
        shard,
        request,
        stored,
        may_forward: false,
        is_forced: false,
    })
}

/// How far an upgrade must have come, if the request is one of a queue.
fn upgrade_needed(request: &GroupRequest) -> Option<Needs> {
    if let GroupRequest::Queue(request) = request {
        let adopts = matches!(request.call, QueueCall::Adopt(_));
        return Some(if adopts {
            Needs::Finalize
        } else {
            Needs::Adoption
        });
    }
    let GroupRequest::Settle(settle) = request else {
        return None;
    };
    matches!(settle.verb, Verb::Complete { .. } | Verb::Progress(_)).then_some(Needs::Finalize)
}

fn may_wait(request: &GroupRequest) -> bool {
    if let GroupRequest::Queue(request) = request {
        return matches!(request.call, QueueCall::Get { wait_ms: 1.., .. });
    }
    matches!(request, GroupRequest::Poll(poll) | GroupRequest::Wait(poll) if poll.wait_ms > 0)
}

impl Admitted {
    /// Sends the request to the shard's groups. A waiting poll is withdrawn when the client's stream ends.
    pub(crate) async fn submit(
        self,
        client: &Arc<Client>,
        handle: &Arc<StreamHandle>,
        done: impl OnGroupReply,
    ) {
        if let Some(needs) = upgrade_needed(&self.request)
            && let Err(failure) = queues::check_upgraded(&client.shared, handle, needs).await
        {
            return done(Err(failure));
        }
        if let GroupRequest::Delete { group } = &self.request {
            let spec = handle.spec();
            let checked = Box::pin(in_use::check(client, &spec, group, self.is_forced));
            if let Err(failure) = checked.await {
                return done(Err(failure));
            }
        }
        let to = Target {
            client,
            handle,
            shard: self.shard,
        };
        if let GroupRequest::RunSchedule { id } = &self.request
            && let Err(failure) = Box::pin(suspended::check(to, id)).await
        {
            return done(Err(failure));
        }
        submit(
            to,
            Call {
                admitted: self,
                done,
            },
        )
        .await;
    }
}

struct Call<D> {
    admitted: Admitted,
    done: D,
}

impl<D: OnGroupReply> Request for Call<D> {
    type Spec = StreamSpec;

    fn bytes(&self) -> usize {
        let stored = self.admitted.stored.map_or(0, |it| it.bytes as usize);
        if let GroupRequest::Settle(settle) = &self.admitted.request {
            return stored + size_of_val(settle.items.as_slice());
        }
        stored
    }

    fn may_forward(&self) -> bool {
        self.admitted.may_forward
    }

    fn is_ready(actor: &StreamActor) -> bool {
        actor.groups().is_some()
    }

    async fn admit(to: Target<'_, StreamSpec>) -> Result<Admission<StreamActor>, OpenFailed> {
        let streams = &to.client.shared.shards;
        loop {
            let Admission { actor, token } = streams.admit(to.handle, to.shard).await?;
            if Self::is_ready(&actor) {
                return Ok(Admission { actor, token });
            }
            drop(token);
            // If the shard was closed meanwhile, ignore the error. The next pass of the loop finds the shard's leader.
            if let Err(error) = streams.open_groups(to.handle, to.shard).await
                && to
                    .handle
                    .open_actor(to.shard)
                    .is_some_and(|open| Arc::ptr_eq(&open, &actor))
            {
                return Err(error);
            }
        }
    }

    async fn serve(self, to: Target<'_, StreamSpec>, actor: &Arc<StreamActor>) {
        let Self {
            admitted: Admitted {
                request, stored, ..
            },
            done,
        } = self;
        let Some(groups) = actor.groups() else {
            return done(Err(closed(CloseReason::Reopening)));
        };
        let shared = &to.client.shared;
        if let Some(stored) = stored
            && let Err(failure) = stored.check_room(&to.handle.spec(), actor, &groups)
        {
            return done(Err(failure));
        }
        // Jobs share the budget of the publishes in flight, and count as published.
        let mut published = None;
        if let Some(jobs) = stored.filter(|it| it.kind == costs::Kind::Jobs) {
            let tenant = &to.client.principal.tenant;
            match reserve(shared, tenant, jobs.bytes, 1, Ack::Committed).await {
                Ok(grant) => published = Some((jobs, grant, Arc::clone(&shared.metrics))),
                Err(failure) => return done(Err(failure)),
            }
        }
        let request = schedule::limit_to_own(&to.client.principal, to.handle, request);
        let leadership = groups.leadership();
        let reply = Box::new(move |answer| {
            if let GroupReply::Refused(why) = answer {
                return done(Err(leadership.explain(errors::refused(why))));
            }
            if let Some((jobs, _grant, metrics)) = published {
                metrics.published_messages.increment(jobs.records);
                metrics.published_bytes.increment(jobs.bytes);
            }
            done(Ok(answer));
        });
        if may_wait(&request) {
            to.client.polls.ask(groups, request, reply);
        } else {
            groups.ask(request, reply);
        }
    }

    async fn forward(self, to: Target<'_, StreamSpec>, leader: Leader) {
        let Self {
            admitted: Admitted { request, .. },
            done,
        } = self;
        let GroupRequest::Cancel { id } = request else {
            return done(Err(Failure::not_leader(leader.owner)));
        };
        let cancel = ScheduleCancel {
            id: String::from_utf8_lossy(id.as_bytes()).as_ref().into(),
            shard: Some(to.shard.0),
        };
        let id = &to.handle.spec().id;
        let names = [
            id.tenant.as_str(),
            id.namespace.as_str(),
            id.stream.as_str(),
        ];
        let on_reply = |reply: Result<Reply, felix_wire::extension::Refused>| {
            done(match reply {
                Ok(Reply::ScheduleCancel(cancelled)) => {
                    let existed = cancelled.existed;
                    Ok(GroupReply::Cancelled { existed })
                }
                Ok(_) => Err(unreadable()),
                Err(refused) => Err(refused.failure),
            });
        };
        leader.call(names, cancel.into(), on_reply).await;
    }

    fn refuse(self, _: Target<'_, StreamSpec>, failure: Failure) {
        (self.done)(Err(failure));
    }
}

/// Checks a group's name.
pub(crate) fn name(group: &str) -> Result<GroupName, Failure> {
    GroupName::new(group).map_err(|error| {
        let message = format!("invalid group name: {error}");
        Failure::new(Code::InvalidRequest, message).with_reason("bad_name")
    })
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
    paused: bool,
}

/// The lag of each stream and group, summed over the open shards.
pub(crate) fn lags(shared: &BrokerContext) -> BTreeMap<(String, String), u64> {
    let mut lags = BTreeMap::new();
    for listed in listing(shared) {
        *lags.entry((listed.stream, listed.group)).or_default() += listed.lag;
    }
    lags
}

/// Every group of every open shard.
pub(crate) fn listing(shared: &BrokerContext) -> Vec<ListedGroup> {
    let mut listed = Vec::new();
    for OpenShard {
        handle,
        shard,
        actor,
    } in shared.shards.open_shards()
    {
        let spec = handle.spec();
        let shard = shard.0;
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
                paused: group.is_paused,
            });
        }
    }
    listed
}

/// Builds the identity under which a connection holds claims. A group member is identified by its consumer name and its
/// principal.
///
/// # Errors
/// The consumer's name is invalid.
pub(crate) fn holder(
    consumer: Option<&str>,
    connection: u64,
    principal: &Principal,
) -> Result<Holder, Failure> {
    let member = consumer
        .map(|consumer| {
            GroupName::new(consumer).map_err(|error| {
                let message = format!("invalid consumer name: {error}");
                Failure::new(Code::InvalidRequest, message).with_reason("bad_name")
            })?;
            let subject: &str = &principal.subject;
            Ok::<_, Failure>(
                [consumer.as_bytes(), b"\0", subject.as_bytes()]
                    .concat()
                    .into(),
            )
        })
        .transpose()?;
    Ok(Holder { connection, member })
}

/// The consumer's name in a member that [`holder`] built, without the principal.
pub(crate) fn consumer_of(member: &[u8]) -> Option<&str> {
    let (consumer, _) = std::str::from_utf8(member).ok()?.split_once('\0')?;
    Some(consumer)
}

#[cfg(test)]
mod tests {
    use felix_auth::{Permission, Permissions};
    use felix_engine::groups::ScheduleId;
    use felix_model::TimeMs;

    use felix_model::StreamId;

    use super::*;

    #[test]
    fn schedules_need_native_permissions_and_reading_them_needs_subscribe() {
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
        for acl in ["kafka.write:stream:t/n/s", "kafka.all:stream:t/*/*"] {
            for request in [&cancel, &list(false), &GroupRequest::Recurrences] {
                assert!(
                    check_group(&principal(&[acl]), &id, request).is_err(),
                    "{acl}"
                );
            }
        }
        let reads_by_acl = principal(&["stream.publish:stream:t/n/s", "kafka.read:stream:t/n/s"]);
        assert!(check_group(&reads_by_acl, &id, &list(true)).is_err());
    }
}
