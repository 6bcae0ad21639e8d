//! The resources that requests act on.

/// The target of a request, borrowed from the request.
///
/// Wildcards appear only in grants ([`crate::Object`]), never in a request. A request for a whole cache or a key prefix
/// still covers many keys, so it needs a grant that covers all of them.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Resource<'a> {
    /// The whole installation.
    Cluster,
    /// One node by id.
    Node(&'a str),
    /// One tenant.
    Tenant(&'a str),
    /// One namespace of a tenant.
    Namespace {
        /// Tenant that owns the namespace.
        tenant: &'a str,
        /// Name of the namespace.
        namespace: &'a str,
    },
    /// One stream.
    Stream {
        /// Tenant that owns the stream.
        tenant: &'a str,
        /// Namespace of the stream.
        namespace: &'a str,
        /// Name of the stream.
        stream: &'a str,
    },
    /// One consumer group of a stream.
    Group {
        /// Tenant that owns the stream.
        tenant: &'a str,
        /// Namespace of the stream.
        namespace: &'a str,
        /// Name of the stream.
        stream: &'a str,
        /// Name of the group.
        group: &'a str,
    },
    /// A whole cache, every key of it.
    Cache {
        /// Tenant that owns the cache.
        tenant: &'a str,
        /// Namespace of the cache.
        namespace: &'a str,
        /// Name of the cache.
        cache: &'a str,
    },
    /// One key of a cache.
    CacheKey {
        /// Tenant that owns the cache.
        tenant: &'a str,
        /// Namespace of the cache.
        namespace: &'a str,
        /// Name of the cache.
        cache: &'a str,
        /// The key.
        key: &'a str,
    },
    /// Every key of a cache that begins with a prefix, as a prefix watch asks for.
    CachePrefix {
        /// Tenant that owns the cache.
        tenant: &'a str,
        /// Namespace of the cache.
        namespace: &'a str,
        /// Name of the cache.
        cache: &'a str,
        /// The key prefix. An empty prefix means the whole cache.
        prefix: &'a str,
    },
    /// One transactional id.
    Transaction {
        /// Tenant that owns the id.
        tenant: &'a str,
        /// The transactional id, which is any text.
        id: &'a str,
    },
    /// One Kafka group, whichever streams it reads.
    KafkaGroup {
        /// Tenant that owns the group.
        tenant: &'a str,
        /// Name of the group, which is any text.
        group: &'a str,
    },
}

impl<'a> Resource<'a> {
    /// The resource's tenant, or `None` for the cluster and its nodes.
    #[must_use]
    pub const fn tenant(&self) -> Option<&'a str> {
        match *self {
            Self::Cluster | Self::Node(_) => None,
            Self::Tenant(tenant)
            | Self::Namespace { tenant, .. }
            | Self::Stream { tenant, .. }
            | Self::Group { tenant, .. }
            | Self::Cache { tenant, .. }
            | Self::CacheKey { tenant, .. }
            | Self::CachePrefix { tenant, .. }
            | Self::Transaction { tenant, .. }
            | Self::KafkaGroup { tenant, .. } => Some(tenant),
        }
    }
}
