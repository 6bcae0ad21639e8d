//! Decides from the tenant's rules and accounts whether the owner of a recurring schedule may still publish.

use std::collections::HashMap;

use felix_auth::{Action, Audience, Grouping, Permissions, Policy, Resource, expand, held_by};
use felix_meta::installation::OPERATOR_PREFIX;
use felix_meta::{Catalogue, Revision, TenantEntry};
use felix_model::StreamId;

/// The length of the id of an identity provider's user, which is a SHA-256 in hexadecimal.
const USER_ID_BYTES: usize = 64;

/// The owners of one stream's schedules. Each is looked up once for each revision of the catalogue.
#[derive(Debug)]
pub(crate) struct ScheduleOwners {
    stream: StreamId,
    revision: Revision,
    may_publish: HashMap<String, bool>,
}

impl ScheduleOwners {
    pub(crate) fn of(stream: StreamId) -> Self {
        Self {
            stream,
            revision: Revision::default(),
            may_publish: HashMap::new(),
        }
    }

    pub(crate) fn may_publish(&mut self, catalogue: &Catalogue, owner: &str) -> bool {
        if self.revision != catalogue.revision() {
            self.revision = catalogue.revision();
            self.may_publish.clear();
        }
        let known = self.may_publish.entry(owner.to_owned());
        *known.or_insert_with(|| rules_allow(catalogue, &self.stream, owner))
    }
}

fn rules_allow(catalogue: &Catalogue, id: &StreamId, owner: &str) -> bool {
    let tenant = id.tenant.as_str();
    if let Some((operator, entry)) = owner
        .strip_prefix(OPERATOR_PREFIX)
        .zip(catalogue.installation())
    {
        return !entry.is_disabled(operator)
            && permissions(tenant, entry, operator)
                .allows(Action::TenantManage, &Resource::Cluster);
    }
    let stream = Resource::Stream {
        tenant,
        namespace: id.namespace.as_str(),
        stream: id.stream.as_str(),
    };
    catalogue.tenant(tenant).is_none_or(|entry| {
        !entry.is_disabled(owner)
            && permissions(tenant, entry, owner).allows_directly(Action::StreamPublish, &stream)
    })
}

/// The most that a principal's next token could allow. Only its identity provider knows a user's groups, so a user counts
/// as a member of all of them.
fn permissions(tenant: &str, entry: &TenantEntry, principal: &str) -> Permissions {
    let is_user = principal.len() == USER_ID_BYTES && !principal.contains(':');
    let holders = entry.groupings.iter().map(|it| it.user.as_str());
    let subjects = entry.policies.iter().map(|it| it.subject.as_str());
    let groups = holders
        .chain(subjects)
        .filter(|it| is_user && it.starts_with("group:"));
    let groupings = entry.groupings.iter().map(|it| Grouping {
        user: &it.user,
        role: &it.role,
    });
    let policies = entry.policies.iter().map(|it| Policy {
        subject: &it.subject,
        object: &it.object,
        action: &it.action,
    });
    let held = held_by(principal, groups, groupings, policies);
    Permissions::compile(tenant, expand(&held.permissions, Audience::Broker))
}
