//! Checks what a principal may do to streams, caches and groups.

use std::sync::Arc;

use felix_auth::{Action, Principal, Resource};
use felix_engine::cache::CacheOp;
use felix_engine::groups::{GroupName, GroupRequest, JobAction, QueueCall};
use felix_model::{CacheId, StreamId};
use felix_wire::error::{Code, Failure};

/// Refuses with `forbidden` unless the principal may do this to the stream.
pub(crate) fn check_stream(
    principal: &Principal,
    action: Action,
    id: &StreamId,
) -> Result<(), Failure> {
    if may(principal, action, id) {
        Ok(())
    } else {
        Err(forbidden(&action.to_string(), id))
    }
}

/// Like [`check_stream`], but ignores Kafka's ACLs. Use it for features that Kafka lacks, which no ACL allows.
pub(crate) fn check_native(
    principal: &Principal,
    action: Action,
    id: &StreamId,
) -> Result<(), Failure> {
    let resource = Resource::Stream {
        tenant: id.tenant.as_str(),
        namespace: id.namespace.as_str(),
        stream: id.stream.as_str(),
    };
    if principal.permissions.allows_directly(action, &resource) {
        Ok(())
    } else {
        Err(forbidden(&action.to_string(), id))
    }
}

/// Whether a principal may do something to a stream.
pub(crate) fn may(principal: &Principal, action: Action, id: &StreamId) -> bool {
    let resource = Resource::Stream {
        tenant: id.tenant.as_str(),
        namespace: id.namespace.as_str(),
        stream: id.stream.as_str(),
    };
    principal.allows(action, &resource)
}

/// The error for a missing permission. It never reveals whether the stream exists.
pub(crate) fn forbidden(action: &str, id: &StreamId) -> Failure {
    Failure::new(
        Code::Forbidden,
        format!("the token does not allow {action} on stream:{id}"),
    )
}

/// Refuses with `forbidden` unless the principal may make this group request.
pub(crate) fn check_group(
    principal: &Principal,
    id: &StreamId,
    request: &GroupRequest,
) -> Result<(), Failure> {
    let StreamId {
        tenant,
        namespace,
        stream,
    } = id;
    let tenant = tenant.as_str();
    let namespace = namespace.as_str();
    let stream = stream.as_str();
    let on_stream = Resource::Stream {
        tenant,
        namespace,
        stream,
    };
    let mut only_reads = false;
    let (action, group) = match request {
        GroupRequest::Poll(poll)
        | GroupRequest::Wait(poll)
        | GroupRequest::Claim { poll, .. }
        | GroupRequest::Acquire { poll, .. } => (Action::GroupConsume, Some(&poll.group)),
        GroupRequest::Settle(settle) => (Action::GroupConsume, Some(&settle.group)),
        GroupRequest::Letters { group, .. }
        | GroupRequest::Describe { group }
        | GroupRequest::Jobs { group, .. }
        | GroupRequest::Counts { group }
        | GroupRequest::PlanSeek { group, .. }
        | GroupRequest::Job {
            group,
            action: JobAction::Inspect,
            ..
        }
        | GroupRequest::Settings { group }
        | GroupRequest::Policy { group } => {
            only_reads = true;
            (Action::GroupConsume, Some(group))
        }
        GroupRequest::Redrive { group, .. }
        | GroupRequest::Discard { group, .. }
        | GroupRequest::Seek { group, .. }
        | GroupRequest::SetSettings { group, .. }
        | GroupRequest::SetPolicy { group, .. }
        | GroupRequest::SetPaused { group, .. }
        | GroupRequest::Job {
            group,
            action: JobAction::Retry | JobAction::Cancel,
            ..
        }
        | GroupRequest::Delete { group } => (Action::GroupManage, Some(group)),
        GroupRequest::List { .. } => {
            only_reads = true;
            (Action::GroupConsume, None)
        }
        GroupRequest::Queue(request) => match &request.call {
            QueueCall::Add { .. }
            | QueueCall::IsTaken(_)
            | QueueCall::Get {
                only_for: Some(_), ..
            }
            | QueueCall::Cancel {
                only_for: Some(_), ..
            } => {
                return check_native(principal, Action::StreamPublish, id);
            }
            QueueCall::Get { only_for: None, .. } | QueueCall::List { .. } => {
                only_reads = true;
                (Action::GroupConsume, Some(&request.group))
            }
            QueueCall::Cancel { only_for: None, .. } | QueueCall::Adopt(_) => {
                (Action::GroupManage, Some(&request.group))
            }
        },
        GroupRequest::Retain(_) => (Action::StreamManage, None),
        // Scheduled records are stream data too, so reading them needs the subscribe permission.
        GroupRequest::Schedules { records: true, .. } => {
            check_native(principal, Action::StreamSubscribe, id)?;
            return check_native(principal, Action::StreamPublish, id);
        }
        GroupRequest::Cancel { .. } if may(principal, Action::GroupManage, id) => return Ok(()),
        GroupRequest::AsOwner { request, .. } => return check_group(principal, id, request),
        GroupRequest::Schedule { .. }
        | GroupRequest::Recur { .. }
        | GroupRequest::Recurrences
        | GroupRequest::FindSchedule { .. }
        | GroupRequest::RunSchedule { .. }
        | GroupRequest::Cancel { .. }
        | GroupRequest::Schedules { .. } => {
            return check_native(principal, Action::StreamPublish, id);
        }
    };
    let resource = group.map_or(on_stream, |group| Resource::Group {
        tenant,
        namespace,
        stream,
        group: group.as_str(),
    });
    let is_allowed_by_acls = |group: &GroupName| {
        let group = group.as_str();
        share_operation(request).is_some_and(|operation| {
            principal.allows(operation, &Resource::KafkaGroup { tenant, group })
                && (operation != Action::KafkaRead
                    || principal.allows(Action::StreamSubscribe, &on_stream))
        })
    };
    let is_allowed = match only_reads {
        true => principal.permissions.allows_seeing_group(&resource),
        false => principal.allows(action, &resource),
    };
    if is_allowed || group.is_some_and(is_allowed_by_acls) {
        return Ok(());
    }
    Err(group_forbidden(action, id, group))
}

/// Refuses with `forbidden` unless the principal may be a member of the group.
pub(crate) fn check_member(
    principal: &Principal,
    id: &StreamId,
    group: &GroupName,
) -> Result<(), Failure> {
    check_on_group(principal, Action::GroupConsume, id, group)
}

/// Refuses with `forbidden` unless the principal may do this to the group.
pub(crate) fn check_on_group(
    principal: &Principal,
    action: Action,
    id: &StreamId,
    group: &GroupName,
) -> Result<(), Failure> {
    if principal.allows(action, &group_resource(id, group)) {
        Ok(())
    } else {
        Err(group_forbidden(action, id, Some(group)))
    }
}

/// What a publisher may do to its own jobs.
#[derive(Clone, Copy, Debug)]
pub(crate) enum JobAccess {
    See,
    Cancel,
}

/// The principal's name, if it has this access only to the jobs that it added.
pub(crate) fn only_for(
    principal: &Principal,
    id: &StreamId,
    group: &GroupName,
    access: JobAccess,
) -> Option<Arc<str>> {
    let resource = group_resource(id, group);
    let covers_all = match access {
        JobAccess::See => principal.permissions.allows_seeing_group(&resource),
        JobAccess::Cancel => principal.allows(Action::GroupManage, &resource),
    };
    let is_publisher = || check_native(principal, Action::StreamPublish, id).is_ok();
    (!covers_all && is_publisher()).then(|| Arc::clone(&principal.subject))
}

fn group_resource<'a>(id: &'a StreamId, group: &'a GroupName) -> Resource<'a> {
    Resource::Group {
        tenant: id.tenant.as_str(),
        namespace: id.namespace.as_str(),
        stream: id.stream.as_str(),
        group: group.as_str(),
    }
}

fn group_forbidden(action: Action, id: &StreamId, group: Option<&GroupName>) -> Failure {
    let object = group.map_or_else(
        || format!("stream:{id}"),
        |group| format!("group:{id}/{group}"),
    );
    let message = format!("the token does not allow {action} on {object}");
    Failure::new(Code::Forbidden, message)
}

/// The Kafka operation on a group that allows a request, if share groups need the request. `KafkaRead` also needs the
/// right to read the stream.
#[expect(
    clippy::wildcard_enum_match_arm,
    reason = "no ACL allows other requests"
)]
fn share_operation(request: &GroupRequest) -> Option<Action> {
    match request {
        GroupRequest::Acquire { .. }
        | GroupRequest::Wait(_)
        | GroupRequest::Settle(_)
        | GroupRequest::Seek { .. } => Some(Action::KafkaRead),
        GroupRequest::Describe { .. } => Some(Action::KafkaDescribe),
        GroupRequest::Delete { .. } => Some(Action::KafkaDelete),
        GroupRequest::Policy { .. } | GroupRequest::SetPolicy { .. } => {
            Some(Action::KafkaAlterConfigs)
        }
        _ => None,
    }
}

/// Whether a principal may carry out an op.
///
/// # Errors
/// `forbidden`, naming the action. It never says whether the cache exists.
pub(crate) fn check_cache(
    principal: &Principal,
    id: &CacheId,
    op: &CacheOp,
) -> Result<(), Failure> {
    let action = cache_action(op);
    let allowed = match op {
        CacheOp::Get { key }
        | CacheOp::Put { key, .. }
        | CacheOp::Delete { key, .. }
        | CacheOp::Add { key, .. }
        | CacheOp::DeleteCounter { key, .. }
        | CacheOp::Sum { key } => may_key(principal, action, id, key),
        CacheOp::List { prefix, .. } | CacheOp::ListCounters { prefix, .. } => {
            may_prefix(principal, action, id, prefix)
        }
    };
    if allowed {
        Ok(())
    } else {
        Err(cache_forbidden(&action.to_string(), id))
    }
}

/// Returns a [`check_cache`] for many operations on one cache. It matches a grant on the whole cache only once.
pub(crate) fn cache_checker(
    principal: &Principal,
    id: &CacheId,
) -> impl FnMut(&CacheOp) -> Result<(), Failure> {
    let actions = [Action::CacheRead, Action::CacheWrite, Action::CounterAdd];
    let mut on_whole_cache = actions.map(|action| (action, None));
    move |op| {
        let action = cache_action(op);
        if let Some((_, known)) = on_whole_cache
            .iter_mut()
            .find(|(checked, _)| *checked == action)
            && *known.get_or_insert_with(|| may_all(principal, action, id))
        {
            return Ok(());
        }
        check_cache(principal, id, op)
    }
}

fn cache_action(op: &CacheOp) -> Action {
    match op {
        CacheOp::Get { .. }
        | CacheOp::List { .. }
        | CacheOp::Sum { .. }
        | CacheOp::ListCounters { .. } => Action::CacheRead,
        CacheOp::Put { .. } | CacheOp::Delete { .. } | CacheOp::DeleteCounter { .. } => {
            Action::CacheWrite
        }
        CacheOp::Add { .. } => Action::CounterAdd,
    }
}

pub(crate) fn may_key(principal: &Principal, action: Action, id: &CacheId, key: &[u8]) -> bool {
    let Ok(key) = std::str::from_utf8(key) else {
        return may_all(principal, action, id);
    };
    let resource = Resource::CacheKey {
        tenant: id.tenant.as_str(),
        namespace: id.namespace.as_str(),
        cache: id.cache.as_str(),
        key,
    };
    principal.allows(action, &resource)
}

pub(crate) fn may_prefix(
    principal: &Principal,
    action: Action,
    id: &CacheId,
    prefix: &[u8],
) -> bool {
    let Ok(prefix) = std::str::from_utf8(prefix) else {
        return may_all(principal, action, id);
    };
    let resource = Resource::CachePrefix {
        tenant: id.tenant.as_str(),
        namespace: id.namespace.as_str(),
        cache: id.cache.as_str(),
        prefix,
    };
    principal.allows(action, &resource)
}

/// Whether a principal may do `action` on the whole cache. A key that is not UTF-8 needs this, because per-key grants
/// are written as text.
fn may_all(principal: &Principal, action: Action, id: &CacheId) -> bool {
    let resource = Resource::Cache {
        tenant: id.tenant.as_str(),
        namespace: id.namespace.as_str(),
        cache: id.cache.as_str(),
    };
    principal.allows(action, &resource)
}

/// The error for a missing permission. It never reveals whether the cache exists.
pub(crate) fn cache_forbidden(action: &str, id: &CacheId) -> Failure {
    Failure::new(
        Code::Forbidden,
        format!("the token does not allow {action} on cache {id}"),
    )
}
