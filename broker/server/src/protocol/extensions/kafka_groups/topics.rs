//! Finds the streams that members of Kafka groups name.

use std::sync::Arc;

use felix_auth::{Action, Principal, Resource};
use felix_engine::coordinator::{Topic, TopicName};
use felix_meta::Catalogue;

use crate::logs::coordinator::number;
use crate::operations::client::Client;

/// The namespace whose streams Kafka clients know by their plain names.
const DEFAULT_NAMESPACE: &str = "default";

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
            let (namespace, stream) = (namespace.to_owned(), stream.to_owned());
            Some((TopicName { namespace, stream }, found))
        })
    }

    fn stream(&self, namespace: &str, stream: &str) -> Option<Topic> {
        let record = self
            .catalogue
            .stream(self.principal.tenant.as_str(), namespace, stream)?;
        Some(Topic {
            number: number(record),
            width: record.shards,
        })
    }
}
