//! The object grammar of a grant.
//!
//! ```text
//! cluster:*                         node:{id}                      tenant:{t}
//! namespace:{t}/{ns|*}
//! stream:{t}/{ns}/{s|*|prefix*}     stream:{t}/*/*
//! cache:{t}/{ns}/{c|*|prefix*}      cache:{t}/*/*                  cache:{t}/{ns}/{c}/{key|prefix*}
//! group:{t}/{ns}/{s|*}/{g|*}        group:{t}/*/*/*                (after a `*` only `*`)
//! transaction:{t}/{id|*|prefix*}    kafka-group:{t}/{g|*|prefix*}
//! ```
//!
//! A prefix is a plain string prefix: `user:1*` covers `user:10`. Keys, transactional ids and Kafka groups may contain
//! `/` and `:`, other names may not.

use std::fmt;

use crate::resource::Resource;

mod concrete;
mod parse;
pub(crate) mod shape;

pub use parse::BadObject;
pub(crate) use parse::cut;

/// An exact name, a name prefix, or a wildcard.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub enum NamePattern {
    /// Every name.
    Any,
    /// Names that begin with this text, which is not empty.
    Prefix(Box<str>),
    /// This name alone.
    Exact(Box<str>),
}

impl NamePattern {
    /// Whether a name is covered.
    #[must_use]
    pub fn covers(&self, name: &str) -> bool {
        match self {
            Self::Any => true,
            Self::Prefix(prefix) => name.starts_with(&**prefix),
            Self::Exact(exact) => name == &**exact,
        }
    }

    /// Whether every name with this prefix is covered.
    fn covers_prefix(&self, asked: &str) -> bool {
        match self {
            Self::Any => true,
            Self::Prefix(prefix) => asked.starts_with(&**prefix),
            Self::Exact(_) => false,
        }
    }

    /// The names covered by both.
    fn intersect(&self, other: &Self) -> Option<Self> {
        match (self, other) {
            (Self::Any, pattern) | (pattern, Self::Any) => Some(pattern.clone()),
            (Self::Prefix(left), Self::Prefix(right)) if left.starts_with(&**right) => {
                Some(Self::Prefix(left.clone()))
            }
            (Self::Prefix(left), Self::Prefix(right)) => right
                .starts_with(&**left)
                .then(|| Self::Prefix(right.clone())),
            (Self::Exact(exact), pattern) | (pattern, Self::Exact(exact)) => {
                pattern.covers(exact).then(|| Self::Exact(exact.clone()))
            }
        }
    }

    /// Whether some name is covered by both.
    pub(crate) fn meets(&self, other: &Self) -> bool {
        self.intersect(other).is_some()
    }

    /// Whether this pattern covers every name that `other` covers.
    fn contains(&self, other: &Self) -> bool {
        self.intersect(other).as_ref() == Some(other)
    }
}

impl fmt::Display for NamePattern {
    fn fmt(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Any => out.write_str("*"),
            Self::Prefix(prefix) => write!(out, "{prefix}*"),
            Self::Exact(exact) => out.write_str(exact),
        }
    }
}

/// The target of a grant: one resource, or a set of resources.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub enum Object {
    /// The whole installation. It grants nothing inside a tenant.
    Cluster,
    /// One node. Like the cluster, it grants nothing inside a tenant.
    Node(Box<str>),
    /// A tenant itself.
    Tenant(Box<str>),
    /// Namespaces of a tenant.
    Namespace {
        /// Tenant, always literal.
        tenant: Box<str>,
        /// `Any` or `Exact`.
        namespace: NamePattern,
    },
    /// Streams of a tenant.
    Stream {
        /// Tenant, always literal.
        tenant: Box<str>,
        /// `Any` or `Exact`. It may be `Any` only if `stream` is `Any` too.
        namespace: NamePattern,
        /// Which streams.
        stream: NamePattern,
    },
    /// Whole caches of a tenant.
    Cache {
        /// Tenant, always literal.
        tenant: Box<str>,
        /// `Any` or `Exact`. It may be `Any` only if `cache` is `Any` too.
        namespace: NamePattern,
        /// Which caches.
        cache: NamePattern,
    },
    /// Keys of one cache.
    CacheKey {
        /// Tenant, always literal.
        tenant: Box<str>,
        /// Namespace, always literal.
        namespace: Box<str>,
        /// Cache, always literal.
        cache: Box<str>,
        /// `Prefix` or `Exact`.
        key: NamePattern,
    },
    /// Consumer groups of a stream.
    Group {
        /// Tenant, always literal.
        tenant: Box<str>,
        /// `Any` or `Exact`.
        namespace: NamePattern,
        /// `Any` or `Exact`.
        stream: NamePattern,
        /// `Any` or `Exact`.
        group: NamePattern,
    },
    /// Transactional ids of a tenant. They belong to no namespace.
    Transaction {
        /// Tenant, always literal.
        tenant: Box<str>,
        /// Which ids.
        id: NamePattern,
    },
    /// Kafka groups of a tenant. They belong to no namespace or stream.
    KafkaGroup {
        /// Tenant, always literal.
        tenant: Box<str>,
        /// Which groups.
        group: NamePattern,
    },
}

impl Object {
    /// The tenant the object names; `None` for the cluster and its nodes.
    #[must_use]
    pub fn tenant(&self) -> Option<&str> {
        match self {
            Self::Cluster | Self::Node(_) => None,
            Self::Tenant(tenant)
            | Self::Namespace { tenant, .. }
            | Self::Stream { tenant, .. }
            | Self::Cache { tenant, .. }
            | Self::CacheKey { tenant, .. }
            | Self::Group { tenant, .. }
            | Self::Transaction { tenant, .. }
            | Self::KafkaGroup { tenant, .. } => Some(tenant),
        }
    }

    /// Whether the object names caches by a prefix, which older releases cannot parse.
    #[must_use]
    pub const fn is_prefix_of_caches(&self) -> bool {
        matches!(
            self,
            Self::Cache {
                cache: NamePattern::Prefix(_),
                ..
            }
        )
    }

    /// Whether a grant over this object covers the resource.
    ///
    /// This considers only the one grant. [`crate::Permissions`] also applies the restrictions that group grants put on
    /// stream-wide grants.
    #[must_use]
    pub fn covers(&self, resource: &Resource<'_>) -> bool {
        if self.tenant() != resource.tenant() {
            return false;
        }
        match (self, *resource) {
            (Self::Cluster, Resource::Cluster) | (Self::Tenant(_), Resource::Tenant(_)) => true,
            (Self::Node(granted), Resource::Node(node)) => &**granted == node,
            (
                Self::Namespace {
                    namespace: granted, ..
                },
                Resource::Namespace { namespace, .. },
            ) => granted.covers(namespace),
            (
                Self::Stream {
                    namespace: granted_namespace,
                    stream: granted,
                    ..
                },
                Resource::Stream {
                    namespace, stream, ..
                }
                | Resource::Group {
                    namespace, stream, ..
                },
            ) => granted_namespace.covers(namespace) && granted.covers(stream),
            (
                Self::Cache {
                    namespace: granted_namespace,
                    cache: granted,
                    ..
                },
                Resource::Cache {
                    namespace, cache, ..
                }
                | Resource::CacheKey {
                    namespace, cache, ..
                }
                | Resource::CachePrefix {
                    namespace, cache, ..
                },
            ) => granted_namespace.covers(namespace) && granted.covers(cache),
            (
                Self::CacheKey {
                    namespace: granted_namespace,
                    cache: parent,
                    key: granted,
                    ..
                },
                Resource::CacheKey {
                    namespace,
                    cache,
                    key,
                    ..
                },
            ) => &**granted_namespace == namespace && &**parent == cache && granted.covers(key),
            (
                Self::CacheKey {
                    namespace: granted_namespace,
                    cache: parent,
                    key: granted,
                    ..
                },
                Resource::CachePrefix {
                    namespace,
                    cache,
                    prefix,
                    ..
                },
            ) => {
                &**granted_namespace == namespace
                    && &**parent == cache
                    && granted.covers_prefix(prefix)
            }
            (
                Self::Group {
                    namespace: granted_namespace,
                    stream: parent,
                    group: granted,
                    ..
                },
                Resource::Group {
                    namespace,
                    stream,
                    group,
                    ..
                },
            ) => {
                granted_namespace.covers(namespace)
                    && parent.covers(stream)
                    && granted.covers(group)
            }
            (Self::Transaction { id: granted, .. }, Resource::Transaction { id, .. }) => {
                granted.covers(id)
            }
            (Self::KafkaGroup { group: granted, .. }, Resource::KafkaGroup { group, .. }) => {
                granted.covers(group)
            }
            _ => false,
        }
    }

    /// The part of the two objects that both cover; `None` when there is none.
    #[must_use]
    pub fn intersect(&self, other: &Self) -> Option<Self> {
        if self.tenant() != other.tenant() {
            return None;
        }
        match (self, other) {
            (Self::Cluster, Self::Cluster) | (Self::Tenant(_), Self::Tenant(_)) => {
                Some(self.clone())
            }
            (Self::Node(left), Self::Node(right)) => (left == right).then(|| self.clone()),
            (
                Self::Namespace {
                    tenant,
                    namespace: left,
                },
                Self::Namespace {
                    namespace: right, ..
                },
            ) => Some(Self::Namespace {
                tenant: tenant.clone(),
                namespace: left.intersect(right)?,
            }),
            (
                Self::Stream {
                    tenant,
                    namespace: left_namespace,
                    stream: left,
                },
                Self::Stream {
                    namespace: right_namespace,
                    stream: right,
                    ..
                },
            ) => Some(Self::Stream {
                tenant: tenant.clone(),
                namespace: left_namespace.intersect(right_namespace)?,
                stream: left.intersect(right)?,
            }),
            (
                Self::Cache {
                    tenant,
                    namespace: left_namespace,
                    cache: left,
                },
                Self::Cache {
                    namespace: right_namespace,
                    cache: right,
                    ..
                },
            ) => Some(Self::Cache {
                tenant: tenant.clone(),
                namespace: left_namespace.intersect(right_namespace)?,
                cache: left.intersect(right)?,
            }),
            (
                Self::Cache {
                    namespace: granted_namespace,
                    cache: parent,
                    ..
                },
                key @ Self::CacheKey {
                    namespace, cache, ..
                },
            )
            | (
                key @ Self::CacheKey {
                    namespace, cache, ..
                },
                Self::Cache {
                    namespace: granted_namespace,
                    cache: parent,
                    ..
                },
            ) => (granted_namespace.covers(namespace) && parent.covers(cache)).then(|| key.clone()),
            (
                Self::CacheKey {
                    tenant,
                    namespace,
                    cache,
                    key: left,
                },
                Self::CacheKey {
                    namespace: right_namespace,
                    cache: right_parent,
                    key: right,
                    ..
                },
            ) if namespace == right_namespace && cache == right_parent => Some(Self::CacheKey {
                tenant: tenant.clone(),
                namespace: namespace.clone(),
                cache: cache.clone(),
                key: left.intersect(right)?,
            }),
            (
                Self::Group {
                    tenant,
                    namespace: left_namespace,
                    stream: left_parent,
                    group: left,
                },
                Self::Group {
                    namespace: right_namespace,
                    stream: right_parent,
                    group: right,
                    ..
                },
            ) => Some(Self::Group {
                tenant: tenant.clone(),
                namespace: left_namespace.intersect(right_namespace)?,
                stream: left_parent.intersect(right_parent)?,
                group: left.intersect(right)?,
            }),
            (
                Self::Stream {
                    namespace: granted_namespace,
                    stream: parent,
                    ..
                },
                Self::Group {
                    tenant,
                    namespace,
                    stream,
                    group,
                },
            )
            | (
                Self::Group {
                    tenant,
                    namespace,
                    stream,
                    group,
                },
                Self::Stream {
                    namespace: granted_namespace,
                    stream: parent,
                    ..
                },
            ) => group_within(tenant, granted_namespace, parent, namespace, stream, group),
            (Self::Transaction { tenant, id: left }, Self::Transaction { id: right, .. }) => {
                Some(Self::Transaction {
                    tenant: tenant.clone(),
                    id: left.intersect(right)?,
                })
            }
            (
                Self::KafkaGroup {
                    tenant,
                    group: left,
                },
                Self::KafkaGroup { group: right, .. },
            ) => Some(Self::KafkaGroup {
                tenant: tenant.clone(),
                group: left.intersect(right)?,
            }),
            _ => None,
        }
    }

    /// Whether `other` lies within this object in the resource hierarchy.
    ///
    /// This decides who may write rules. A tenant contains everything in the tenant, and a namespace contains
    /// everything in the namespace. The cluster and the nodes contain only themselves.
    #[must_use]
    pub fn holds(&self, other: &Self) -> bool {
        if self.tenant() != other.tenant() {
            return false;
        }
        match (self, other) {
            (Self::Tenant(_), _) => true,
            (
                Self::Namespace {
                    namespace: granted_namespace,
                    ..
                },
                Self::Namespace { namespace, .. }
                | Self::Stream { namespace, .. }
                | Self::Cache { namespace, .. }
                | Self::Group { namespace, .. },
            ) => granted_namespace.contains(namespace),
            (
                Self::Namespace {
                    namespace: granted_namespace,
                    ..
                },
                Self::CacheKey { namespace, .. },
            ) => granted_namespace.covers(namespace),
            _ => self.intersect(other).as_ref() == Some(other),
        }
    }
}

/// Intersects a stream object with a group object. A group object cannot express a stream prefix, so a prefix
/// intersects only with a group object that names its stream exactly.
fn group_within(
    tenant: &str,
    granted_namespace: &NamePattern,
    parent: &NamePattern,
    namespace: &NamePattern,
    stream: &NamePattern,
    group: &NamePattern,
) -> Option<Object> {
    let stream = parent.intersect(stream)?;
    if matches!(stream, NamePattern::Prefix(_)) {
        return None;
    }
    let namespace = granted_namespace.intersect(namespace)?;
    // The grammar cannot express "this group on every stream", because only `*` may follow a `*`.
    if stream == NamePattern::Any && *group != NamePattern::Any {
        return None;
    }
    Some(Object::Group {
        tenant: tenant.into(),
        namespace,
        stream,
        group: group.clone(),
    })
}

impl fmt::Display for Object {
    fn fmt(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Cluster => out.write_str("cluster:*"),
            Self::Node(node) => write!(out, "node:{node}"),
            Self::Tenant(tenant) => write!(out, "tenant:{tenant}"),
            Self::Namespace { tenant, namespace } => write!(out, "namespace:{tenant}/{namespace}"),
            Self::Stream {
                tenant,
                namespace,
                stream,
            } => {
                write!(out, "stream:{tenant}/{namespace}/{stream}")
            }
            Self::Cache {
                tenant,
                namespace,
                cache,
            } => {
                write!(out, "cache:{tenant}/{namespace}/{cache}")
            }
            Self::CacheKey {
                tenant,
                namespace,
                cache,
                key,
            } => {
                write!(out, "cache:{tenant}/{namespace}/{cache}/{key}")
            }
            Self::Group {
                tenant,
                namespace,
                stream,
                group,
            } => {
                write!(out, "group:{tenant}/{namespace}/{stream}/{group}")
            }
            Self::Transaction { tenant, id } => write!(out, "transaction:{tenant}/{id}"),
            Self::KafkaGroup { tenant, group } => write!(out, "kafka-group:{tenant}/{group}"),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_scope_holds_its_contents_and_the_cluster_holds_only_itself() {
        let holds = |scope: &str, object: &str| {
            scope
                .parse::<Object>()
                .unwrap()
                .holds(&object.parse::<Object>().unwrap())
        };
        assert!(holds("tenant:t", "stream:t/*/*"));
        assert!(holds("tenant:t", "tenant:t"));
        assert!(!holds("tenant:t", "stream:u/*/*"));
        assert!(!holds("tenant:t", "cluster:*"));
        assert!(!holds("cluster:*", "tenant:t"));
        assert!(!holds("cluster:*", "node:n"));
        assert!(holds("namespace:t/ns", "cache:t/ns/c/k*"));
        assert!(holds("cache:t/ns/doc-*", "cache:t/ns/doc-a/k*"));
        assert!(!holds("cache:t/ns/doc-*", "cache:t/ns/*"));
        assert!(holds("namespace:t/*", "stream:t/*/*"));
        assert!(!holds("namespace:t/ns", "stream:t/*/*"));
        assert!(!holds("namespace:t/ns", "tenant:t"));
        assert!(holds("stream:t/ns/*", "stream:t/ns/room.*"));
        assert!(!holds("stream:t/ns/room.*", "stream:t/ns/*"));
        assert!(holds("stream:t/ns/*", "group:t/ns/s/g"));
    }
}
