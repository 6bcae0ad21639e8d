//! Finds the streams that members of Kafka groups name.

use std::hash::{DefaultHasher, Hash as _, Hasher as _};
use std::sync::Arc;

use felix_auth::{Action, Principal, Resource};
use felix_engine::coordinator::{Topic, TopicName};
use felix_meta::Catalogue;

use crate::logs::coordinator::number;
use crate::operations::client::Client;

/// The namespace whose streams Kafka clients know by their plain names.
const DEFAULT_NAMESPACE: &str = "default";

/// The longest name of a topic. Kafka clients do not see a stream whose name would be longer.
const TOPIC_BYTES_MAX: usize = 249;

/// Looks up streams within the caller's tenant.
pub(super) struct Topics {
    catalogue: Arc<Catalogue>,
    principal: Arc<Principal>,
}

impl Topics {
    pub(super) fn of(client: &Client) -> Self {
        Self {
            catalogue: client.shared.names.catalogue(),
            principal: Arc::clone(&client.principal),
        }
    }

    /// A number that changes whenever a lookup may give another result, because a stream changed or the caller has
    /// another token.
    pub(super) fn version(&self) -> u64 {
        let catalogue = &self.catalogue;
        let caller = &self.principal;
        let mut hasher = DefaultHasher::new();
        (catalogue.cluster().epoch(), catalogue.sequences().streams).hash(&mut hasher);
        (&caller.subject, &caller.token_id, caller.issued_at_ms.0).hash(&mut hasher);
        hasher.finish()
    }

    /// The streams that the caller may read and whose topic names match.
    pub(super) fn matching(
        &self,
        is_match: impl Fn(&str) -> bool,
    ) -> impl Iterator<Item = TopicName> {
        let tenant = self.catalogue.tenant(self.principal.tenant.as_str());
        let namespaces = tenant.into_iter().flat_map(|it| it.namespaces.values());
        namespaces
            .flat_map(|it| it.streams.values())
            .filter_map(move |record| {
                let namespace = record.namespace.as_str();
                let stream = record.stream.as_str();
                let topic = match namespace {
                    DEFAULT_NAMESPACE => stream.to_owned(),
                    _ => format!("{namespace}.{stream}"),
                };
                if topic.len() > TOPIC_BYTES_MAX || !is_match(&topic) {
                    return None;
                }
                // The name may belong to another stream, which then hides this one.
                let (name, _) = self.named(&topic)?;
                (name.namespace == namespace && self.readable(&name).is_some()).then_some(name)
            })
    }

    /// Finds a stream, if the caller may read it.
    pub(super) fn readable(&self, name: &TopicName) -> Option<Topic> {
        let resource = Resource::Stream {
            tenant: self.principal.tenant.as_str(),
            namespace: &name.namespace,
            stream: &name.stream,
        };
        let allowed = self.principal.allows(Action::StreamSubscribe, &resource);
        self.stream(&name.namespace, &name.stream)
            .filter(|_| allowed)
    }

    /// Finds a topic's stream as the Kafka listener does: first in the default namespace, then as `namespace.stream`.
    pub(super) fn named(&self, topic: &str) -> Option<(TopicName, Topic)> {
        let dots = topic.match_indices('.');
        let splits = dots.filter_map(|(at, _)| Some((topic.get(..at)?, topic.get(at + 1..)?)));
        let splits = splits.filter(|(namespace, _)| *namespace != DEFAULT_NAMESPACE);
        let mut places = std::iter::once((DEFAULT_NAMESPACE, topic)).chain(splits);
        places.find_map(|(namespace, stream)| {
            let found = self.stream(namespace, stream)?;
            let namespace = namespace.to_owned();
            let stream = stream.to_owned();
            Some((TopicName { namespace, stream }, found))
        })
    }

    pub(super) fn stream(&self, namespace: &str, stream: &str) -> Option<Topic> {
        let record = self
            .catalogue
            .stream(self.principal.tenant.as_str(), namespace, stream)
            .filter(|record| !record.restoring)?;
        Some(Topic {
            number: number(record),
            width: record.shards,
        })
    }
}
