//! Checks the permission for a Kafka group, and finds its coordinator.

use std::collections::BTreeSet;
use std::sync::Arc;

use felix_auth::{Action, Resource};
use felix_engine::coordinator::GroupId;
use felix_wire::error::{Code, Failure};
use felix_wire::extension::raw::RawError;
use felix_wire::extension::requests::Text;

use crate::logs::coordinator::{CoordinatorShard, number, shard_of};
use crate::operations::client::Client;
use crate::operations::groups::coordinators;
use crate::operations::kafka::shards::failure;

/// The longest name of a group, a member or an instance, as in Kafka's logs.
pub(super) const NAME_BYTES_MAX: usize = 255;

/// An operation on a group's positions in one stream.
#[derive(Clone, Copy, Debug)]
pub(super) enum PositionUse {
    Commit,
    Describe,
    Forget,
    DeleteGroup,
}

/// The most successful group permission checks that one client stream caches.
const ALLOWED_MAX: usize = 1_024;

/// A group that the caller may act on, and its coordinator.
pub(super) struct Group {
    pub(super) id: GroupId,
    pub(super) coordinator: Arc<CoordinatorShard>,
}

/// Checks the group's name and the caller's permission, and returns the group's id.
pub(crate) fn allow(client: &Client, group: &Text, action: Action) -> Result<GroupId, Failure> {
    let group = group.as_str();
    if group.is_empty() || group.len() > NAME_BYTES_MAX {
        let message = format!("a group name must have 1 to {NAME_BYTES_MAX} bytes");
        return Err(failure(
            Code::InvalidRequest,
            RawError::InvalidGroupId,
            message,
        ));
    }
    if !may(client, group, action) {
        let action = actions(action).on_stream.name();
        let message = format!("the token does not allow {action} of group {group} on any stream");
        return Err(failure(
            Code::Forbidden,
            RawError::GroupAuthorizationFailed,
            message,
        ));
    }
    Ok(GroupId {
        tenant: client.principal.tenant.as_str().to_owned(),
        group: group.to_owned(),
    })
}

/// Like [`allow`], but also waits for the group's coordinator.
pub(super) async fn coordinator(
    client: &Arc<Client>,
    group: &Text,
    action: Action,
) -> Result<Group, Failure> {
    let id = allow(client, group, action)?;
    let coordinator = coordinators::of_shard(client, shard_of(&id)).await;
    let coordinator = coordinator.map_err(no_coordinator)?;
    Ok(Group { id, coordinator })
}

/// Checks that the caller may take part in a group: by an ACL on the group, or by a permission on a stream in which
/// the group has positions. A group without positions belongs to no stream yet, so [`allow`] is enough for it.
pub(super) fn check_member(client: &Client, group: &Group) -> Result<(), Failure> {
    let id = &group.id;
    let by_name = Resource::KafkaGroup {
        tenant: id.tenant.as_str(),
        group: id.group.as_str(),
    };
    let key = (Action::KafkaRead, id.group.clone());
    if client.principal.allows(Action::KafkaRead, &by_name)
        || client.allowed.lock().kafka_groups.contains(&key)
    {
        return Ok(());
    }
    let numbers: BTreeSet<u64> = group.coordinator.with_state(|core| {
        let partitions = core.positions(id).into_iter().flat_map(|it| it.keys());
        partitions.map(|partition| partition.number).collect()
    });
    if numbers.is_empty() {
        return Ok(());
    }
    let catalogue = client.shared.names.catalogue();
    let tenant = catalogue.tenant(id.tenant.as_str());
    let namespaces = tenant.into_iter().flat_map(|it| it.namespaces.values());
    let mut has_streams = false;
    for record in namespaces.flat_map(|it| it.streams.values()) {
        if !numbers.contains(&number(record)) {
            continue;
        }
        has_streams = true;
        let namespace = record.namespace.as_str();
        let stream = record.stream.as_str();
        if may_in(client, id, namespace, stream, PositionUse::Commit) {
            remember(client, key);
            return Ok(());
        }
    }
    if !has_streams {
        return Ok(());
    }
    let message = format!(
        "group {} reads only streams on which the token does not allow group.consume; use another group name",
        id.group
    );
    Err(failure(
        Code::Forbidden,
        RawError::GroupAuthorizationFailed,
        message,
    ))
}

/// Maps a failure to reach a coordinator to its Kafka error.
pub(super) fn no_coordinator(error: Failure) -> Failure {
    if error.code() == Some(Code::NotLeader) {
        return error.with_reason(RawError::NotCoordinator.word());
    }
    failure(
        Code::ShardUnavailable,
        RawError::CoordinatorNotAvailable,
        error.to_string(),
    )
}

/// Two actions, either of which is enough.
struct Alternatives {
    /// The native action.
    on_stream: Action,
    /// The Kafka operation.
    on_group: Action,
}

/// Returns the actions that allow `using`, which is `GroupConsume`, `GroupManage`, `KafkaDescribe`,
/// `KafkaDescribeConfigs` or `KafkaAlterConfigs`.
fn actions(using: Action) -> Alternatives {
    if using == Action::GroupManage {
        Alternatives {
            on_stream: using,
            on_group: Action::KafkaDelete,
        }
    } else if using == Action::KafkaAlterConfigs {
        Alternatives {
            on_stream: Action::GroupManage,
            on_group: using,
        }
    } else if using == Action::KafkaDescribe || using == Action::KafkaDescribeConfigs {
        Alternatives {
            on_stream: Action::GroupConsume,
            on_group: using,
        }
    } else {
        Alternatives {
            on_stream: using,
            on_group: Action::KafkaRead,
        }
    }
}

/// Whether the caller may act on a group's positions in one stream: by a native permission, or by Kafka ACLs on both the
/// group and the stream.
pub(super) fn may_in(
    client: &Client,
    id: &GroupId,
    namespace: &str,
    stream: &str,
    using: PositionUse,
) -> bool {
    let consume = Action::GroupConsume;
    let read = Some(Action::StreamSubscribe);
    let (native, operation, on_stream) = match using {
        PositionUse::Commit => (consume, Action::KafkaRead, read),
        PositionUse::Describe => (consume, Action::KafkaDescribe, Some(Action::KafkaDescribe)),
        PositionUse::Forget => (consume, Action::KafkaDelete, read),
        PositionUse::DeleteGroup => (Action::GroupManage, Action::KafkaDelete, None),
    };
    let tenant = id.tenant.as_str();
    let group = id.group.as_str();
    let principal = &client.principal;
    let of_stream = Resource::Group {
        tenant,
        namespace,
        stream,
        group,
    };
    let stream = Resource::Stream {
        tenant,
        namespace,
        stream,
    };
    let is_allowed = match using {
        PositionUse::Describe => principal.permissions.allows_seeing_group(&of_stream),
        PositionUse::Commit | PositionUse::Forget | PositionUse::DeleteGroup => {
            principal.allows(native, &of_stream)
        }
    };
    is_allowed
        || (principal.allows(operation, &Resource::KafkaGroup { tenant, group })
            && on_stream.is_none_or(|action| principal.allows(action, &stream)))
}

/// Whether the caller may act on a group. A Kafka group does not belong to one stream, so a native permission for this
/// group name on any stream of the tenant is enough. Members must also pass [`check_member`].
pub(super) fn may(client: &Client, group: &str, using: Action) -> bool {
    let Alternatives {
        on_stream: action,
        on_group: operation,
    } = actions(using);
    let tenant = client.principal.tenant.as_str();
    if client
        .principal
        .allows(operation, &Resource::KafkaGroup { tenant, group })
    {
        return true;
    }
    let only_reads = matches!(using, Action::KafkaDescribe | Action::KafkaDescribeConfigs);
    let key = (using, group.to_owned());
    if client.allowed.lock().kafka_groups.contains(&key) {
        return true;
    }
    let catalogue = client.shared.names.catalogue();
    let Some(entry) = catalogue.tenant(tenant) else {
        return false;
    };
    let allowed = entry.namespaces.iter().any(|(namespace, contents)| {
        contents.streams.keys().any(|stream| {
            let resource = Resource::Group {
                tenant,
                namespace: namespace.as_ref(),
                stream: stream.as_ref(),
                group,
            };
            match only_reads {
                true => client.principal.permissions.allows_seeing_group(&resource),
                false => client.principal.allows(action, &resource),
            }
        })
    });
    if allowed {
        remember(client, key);
    }
    allowed
}

/// Caches a successful check.
fn remember(client: &Client, key: (Action, String)) {
    let known = &mut client.allowed.lock().kafka_groups;
    if known.len() >= ALLOWED_MAX {
        known.clear();
    }
    known.insert(key);
}
