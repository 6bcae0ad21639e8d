//! Resolves roles and rules into grants.

use std::collections::{BTreeMap, BTreeSet};

use crate::action::Action;
use crate::object::{NamePattern, Object};
use crate::permission::Permission;
use crate::token::Audience;

/// The role that the first administrators of a tenant are given.
pub const TENANT_ADMIN_ROLE: &str = "role:tenant-admin";

/// The longest chain of roles that is followed from a user. The limit also stops the search if roles inherit from each
/// other in a cycle.
const ROLE_STEPS_MAX: usize = 16;

/// A borrowed rule that allows a subject to perform an action on an object.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Policy<'a> {
    /// A role, or a principal named directly.
    pub subject: &'a str,
    /// An object of the grammar.
    pub object: &'a str,
    /// An action.
    pub action: &'a str,
}

/// A borrowed role assignment.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Grouping<'a> {
    /// The holder: a principal, a group, or another role.
    pub user: &'a str,
    /// The assigned role.
    pub role: &'a str,
}

/// A principal's grants, and the roles that they came from.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Held {
    /// The grants, sorted, without repeats.
    pub permissions: Vec<Permission>,
    /// The roles and groups that contributed grants, directly or through other roles. Sorted, and without the
    /// principal.
    pub roles: Vec<String>,
}

/// A principal's grants, from its own rules and from every role that it has directly or through other roles.
///
/// Rules that do not parse are skipped. Only a newer build can have stored them.
pub fn granted<'a>(
    principal: &'a str,
    groupings: impl IntoIterator<Item = Grouping<'a>>,
    policies: impl IntoIterator<Item = Policy<'a>>,
) -> Vec<Permission> {
    held_by(principal, [], groupings, policies).permissions
}

/// As [`granted`], but includes the principal's groups and also returns the contributing roles.
pub fn held_by<'a>(
    principal: &'a str,
    groups: impl IntoIterator<Item = &'a str>,
    groupings: impl IntoIterator<Item = Grouping<'a>>,
    policies: impl IntoIterator<Item = Policy<'a>>,
) -> Held {
    let mut roles_of: BTreeMap<&str, Vec<&str>> = BTreeMap::new();
    for grouping in groupings {
        roles_of
            .entry(grouping.user)
            .or_default()
            .push(grouping.role);
    }
    let mut subjects: BTreeSet<&str> = groups.into_iter().chain([principal]).collect();
    let mut newest: Vec<&str> = subjects.iter().copied().collect();
    for _ in 0..ROLE_STEPS_MAX {
        let found: Vec<&str> = newest
            .iter()
            .filter_map(|subject| roles_of.get(*subject))
            .flatten()
            .copied()
            .collect();
        newest = found
            .into_iter()
            .filter(|role| subjects.insert(role))
            .collect();
    }
    let mut giving: BTreeSet<&str> = BTreeSet::new();
    let mut permissions: BTreeSet<Permission> = BTreeSet::new();
    for policy in policies {
        let Some(subject) = subjects.get(policy.subject) else {
            continue;
        };
        let parsed = policy.action.parse().ok().zip(policy.object.parse().ok());
        let Some(Ok(permission)) = parsed.map(|(action, object)| Permission::new(action, object))
        else {
            continue;
        };
        giving.insert(subject);
        permissions.insert(permission);
    }
    add_intermediate_roles(&mut giving, &subjects, &roles_of);
    giving.remove(principal);
    Held {
        permissions: permissions.into_iter().collect(),
        roles: giving.into_iter().map(str::to_owned).collect(),
    }
}

/// Adds the roles through which the principal inherits a role in `giving`. Losing such an intermediate role also loses
/// the inherited grants.
fn add_intermediate_roles<'a>(
    giving: &mut BTreeSet<&'a str>,
    subjects: &BTreeSet<&'a str>,
    roles_of: &BTreeMap<&str, Vec<&'a str>>,
) {
    for _ in 0..ROLE_STEPS_MAX {
        let more: Vec<&str> = subjects
            .iter()
            .copied()
            // A token need not list a group that only leads to a role. If the group loses the role, every token that
            // lists the role is revoked.
            .filter(|subject| !subject.starts_with("group:") && !giving.contains(subject))
            .filter(|subject| {
                roles_of
                    .get(subject)
                    .is_some_and(|roles| roles.iter().any(|role| giving.contains(role)))
            })
            .collect();
        if more.is_empty() {
            break;
        }
        giving.extend(more);
    }
}

/// Adds the grants implied by managing a tenant or namespace, and removes those that the audience has no use for.
///
/// Managing a tenant includes its namespaces, sessions, quotas and transactional ids. Managing a namespace includes its
/// streams and caches. Only the control plane uses the right to delegate, so tokens for brokers never carry it.
#[must_use]
pub fn expand(held: &[Permission], audience: Audience) -> Vec<Permission> {
    let mut all: BTreeSet<Permission> = held.iter().cloned().collect();
    for grant in held {
        match (&grant.action, &grant.object) {
            (Action::TenantManage, Object::Tenant(tenant)) => {
                all.insert(Permission {
                    action: Action::NamespaceManage,
                    object: Object::Namespace {
                        tenant: tenant.clone(),
                        namespace: NamePattern::Any,
                    },
                });
                all.extend(over(tenant, [Action::SessionManage, Action::QuotaManage]));
                all.extend(within(tenant, &NamePattern::Any));
                all.insert(Permission {
                    action: Action::TransactionUse,
                    object: Object::Transaction {
                        tenant: tenant.clone(),
                        id: NamePattern::Any,
                    },
                });
            }
            (Action::NamespaceManage, Object::Namespace { tenant, namespace }) => {
                all.extend(within(tenant, namespace));
            }
            _ => {}
        }
    }
    all.into_iter()
        .filter(|grant| audience != Audience::Broker || grant.action != Action::TokenDelegate)
        .collect()
}

/// The rules of [`TENANT_ADMIN_ROLE`] in a new tenant.
#[must_use]
pub fn tenant_admin_policies(tenant: &str) -> Vec<Permission> {
    let over_the_tenant = [
        Action::TenantManage,
        Action::RbacView,
        Action::RbacPolicyManage,
        Action::RbacAssignmentManage,
        Action::AuditView,
    ];
    let mut rules: Vec<Permission> = over(tenant, over_the_tenant).collect();
    rules.push(Permission {
        action: Action::NamespaceManage,
        object: Object::Namespace {
            tenant: tenant.into(),
            namespace: NamePattern::Any,
        },
    });
    rules
}

/// Grants over a tenant itself.
fn over<const N: usize>(tenant: &str, actions: [Action; N]) -> impl Iterator<Item = Permission> {
    actions.into_iter().map(move |action| Permission {
        action,
        object: Object::Tenant(tenant.into()),
    })
}

fn within(tenant: &str, namespace: &NamePattern) -> Vec<Permission> {
    let over_streams = [
        Action::StreamPublish,
        Action::StreamSubscribe,
        Action::StreamTrim,
        Action::StreamManage,
        Action::GroupConsume,
    ];
    let over_caches = [Action::CacheRead, Action::CacheWrite, Action::CacheManage];
    let stream = Object::Stream {
        tenant: tenant.into(),
        namespace: namespace.clone(),
        stream: NamePattern::Any,
    };
    let cache = Object::Cache {
        tenant: tenant.into(),
        namespace: namespace.clone(),
        cache: NamePattern::Any,
    };
    over_streams
        .map(|action| Permission {
            action,
            object: stream.clone(),
        })
        .into_iter()
        .chain(over_caches.map(|action| Permission {
            action,
            object: cache.clone(),
        }))
        .collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_principal_gets_the_rules_of_direct_and_inherited_roles() {
        let groupings = [
            Grouping {
                user: "p:alice",
                role: "role:lead",
            },
            Grouping {
                user: "role:lead",
                role: "role:reader",
            },
            Grouping {
                user: "p:bob",
                role: "role:writer",
            },
        ];
        let policies = [
            rule("role:reader", "stream:t/ns/s", "stream.subscribe"),
            rule("role:writer", "stream:t/ns/s", "stream.publish"),
            rule("p:alice", "cache:t/ns/c", "cache.read"),
        ];
        let held = granted("p:alice", groupings, policies);
        let held: Vec<String> = held.iter().map(ToString::to_string).collect();
        assert_eq!(
            held,
            ["stream.subscribe:stream:t/ns/s", "cache.read:cache:t/ns/c"]
        );
    }

    #[test]
    fn groups_grant_their_roles_and_contributing_roles_are_listed() {
        let group = "group:https://login.example.com#writers";
        let groupings = [
            grouping(group, "role:lead"),
            grouping("role:lead", "role:writer"),
            grouping("p:alice", "role:empty"),
            grouping("p:bob", "role:other"),
        ];
        let policies = [
            rule("role:writer", "stream:t/ns/s", "stream.publish"),
            rule("p:alice", "cache:t/ns/c", "cache.read"),
            rule("role:other", "cache:t/ns/c", "cache.write"),
        ];
        let held = held_by("p:alice", [group], groupings, policies);
        assert_eq!(held.permissions.len(), 2);
        assert_eq!(held.roles, ["role:lead", "role:writer"]);
        let direct = [rule(group, "stream:t/ns/s", "stream.publish")];
        assert_eq!(
            held_by("p:alice", [group], groupings, direct).roles,
            [group]
        );
        let alone = held_by("p:alice", [], groupings, policies);
        assert_eq!((alone.permissions.len(), alone.roles.len()), (1, 0));
    }

    #[test]
    fn a_loop_of_roles_ends() {
        let groupings = [
            Grouping {
                user: "p",
                role: "role:a",
            },
            Grouping {
                user: "role:a",
                role: "role:b",
            },
            Grouping {
                user: "role:b",
                role: "role:a",
            },
        ];
        let held = granted("p", groupings, [rule("role:b", "tenant:t", "rbac.view")]);
        assert_eq!(held.len(), 1);
    }

    #[test]
    fn managing_a_tenant_grants_everything_inside_it() {
        let expanded = expand(&tenant_admin_policies("t"), Audience::Broker);
        for wanted in [
            "ns.manage:namespace:t/*",
            "stream.publish:stream:t/*/*",
            "stream.manage:stream:t/*/*",
            "cache.write:cache:t/*/*",
            "session.manage:tenant:t",
            "quota.manage:tenant:t",
        ] {
            assert!(expanded.contains(&wanted.parse().unwrap()), "{wanted}");
        }
    }

    #[test]
    fn managing_a_namespace_grants_only_its_contents() {
        let held = ["ns.manage:namespace:t/ns".parse().unwrap()];
        let expanded = expand(&held, Audience::Broker);
        assert!(expanded.contains(&"stream.publish:stream:t/ns/*".parse().unwrap()));
        assert!(
            expanded
                .iter()
                .all(|grant| !grant.to_string().contains("t/*"))
        );
    }

    #[test]
    fn a_cluster_grant_implies_nothing_inside_a_tenant() {
        let held: [Permission; 1] = ["tenant.manage:cluster:*".parse().unwrap()];
        assert_eq!(expand(&held, Audience::ControlPlane), held);
    }

    #[test]
    fn brokers_never_see_the_right_to_act_for_others() {
        let held: [Permission; 1] = ["token.delegate:tenant:t".parse().unwrap()];
        assert!(expand(&held, Audience::Broker).is_empty());
        assert_eq!(expand(&held, Audience::ControlPlane), held);
    }

    const fn grouping<'a>(user: &'a str, role: &'a str) -> Grouping<'a> {
        Grouping { user, role }
    }

    fn rule<'a>(subject: &'a str, object: &'a str, action: &'a str) -> Policy<'a> {
        Policy {
            subject,
            object,
            action,
        }
    }
}
