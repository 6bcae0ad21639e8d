//! Bodies of the four change feeds of the original Felix API.

use std::sync::Arc;

use serde::Serialize;
use utoipa::ToSchema;

use crate::change::{Changed, Op};
use crate::record::{CacheRecord, NamespaceRecord, StreamRecord, TenantRecord};

/// The records of a feed's snapshot, or some of its changes.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, ToSchema)]
pub struct FeedPage<T> {
    pub items: Vec<T>,
    /// The sequence number of the next change.
    pub next_seq: u64,
}

/// One change of a feed.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, ToSchema)]
pub struct FeedChange {
    pub seq: u64,
    pub op: Op,
    #[serde(flatten)]
    pub subject: FeedSubject,
}

/// A changed object's name, and its new record, which is null if it was deleted.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, ToSchema)]
#[serde(untagged)]
pub enum FeedSubject {
    Tenant {
        key: String,
        tenant: Option<TenantRecord>,
    },
    Namespace {
        key: FeedKey,
        namespace: Option<NamespaceRecord>,
    },
    Stream {
        key: FeedKey,
        #[schema(value_type = Option<StreamRecord>)]
        stream: Option<Arc<StreamRecord>>,
    },
    Cache {
        key: FeedKey,
        #[schema(value_type = Option<CacheRecord>)]
        cache: Option<Arc<CacheRecord>>,
    },
}

/// Names a namespace, or a stream or cache in it.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, ToSchema)]
pub struct FeedKey {
    pub tenant_id: String,
    pub namespace: String,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub stream: Option<String>,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub cache: Option<String>,
}

impl FeedKey {
    fn of_namespace(tenant: &str, namespace: &str) -> Self {
        Self {
            tenant_id: tenant.to_owned(),
            namespace: namespace.to_owned(),
            stream: None,
            cache: None,
        }
    }
}

impl From<Changed> for FeedSubject {
    fn from(changed: Changed) -> Self {
        match changed {
            Changed::Tenant(name, tenant) => Self::Tenant {
                key: name.to_string(),
                tenant,
            },
            Changed::Namespace(tenant, name, namespace) => Self::Namespace {
                key: FeedKey::of_namespace(tenant.as_str(), name.as_str()),
                namespace,
            },
            Changed::Stream(tenant, namespace, name, stream) => Self::Stream {
                key: FeedKey {
                    stream: Some(name.to_string()),
                    ..FeedKey::of_namespace(tenant.as_str(), namespace.as_str())
                },
                stream,
            },
            Changed::Cache(tenant, namespace, name, cache) => Self::Cache {
                key: FeedKey {
                    cache: Some(name.to_string()),
                    ..FeedKey::of_namespace(tenant.as_str(), namespace.as_str())
                },
                cache,
            },
        }
    }
}
