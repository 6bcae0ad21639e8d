//! Sends calls to the right broker, and abandons a call when the control plane declares that broker down.
//!
//! Kafka answers a connection's requests in order, so a call that hangs on one broker would also stall the requests for
//! other partitions.

use std::collections::BTreeMap;
use std::sync::Arc;

use felix_client::CallFailed;
use felix_client::raw::{Raw, RawStream};
use felix_meta::Catalogue;
use futures_util::future::join_all;

use super::RequestContext;
use crate::routes::{Node, Routes, Target};
use crate::topics::Topic;
use crate::wire::codes::{NOT_LEADER_OR_FOLLOWER, UNKNOWN_TOPIC_OR_PARTITION};

/// The broker to call, or the error code for the client if no broker can be called.
pub(super) type Route = Result<Target, i16>;

impl RequestContext {
    pub(super) fn routes(&self) -> Routes<'_> {
        Routes {
            catalogue: self.shared.names.catalogue(),
            own: &self.shared.node,
        }
    }

    /// Routes a call to a partition's leader. Fails if at least half of the partition's replicas are down.
    pub(super) fn route(&self, routes: &Routes<'_>, topic: &Topic, shard: u32) -> Route {
        if self
            .shared
            .names
            .lacks_majority(&routes.catalogue, topic, shard)
        {
            return Err(NOT_LEADER_OR_FOLLOWER);
        }
        Ok(routes.leader(topic, shard))
    }

    /// Returns a client that calls one broker with the login's token.
    pub(super) async fn raw(&self, broker: Target) -> Result<Raw, CallFailed> {
        self.login
            .raw(&self.shared.upstream, self.address(broker).as_deref())
            .await
    }

    /// Returns a client for one topic on one broker.
    pub(super) async fn stream(
        &self,
        topic: &Topic,
        broker: Target,
    ) -> Result<Arc<RawStream>, CallFailed> {
        self.login
            .stream(&self.shared.upstream, topic, self.address(broker))
            .await
    }

    /// Runs a call, and abandons it if its broker is declared down. Waiting for the connection to time out would take
    /// much longer.
    pub(super) async fn while_live<T>(
        &self,
        broker: Target,
        call: impl Future<Output = Result<T, CallFailed>>,
    ) -> Result<T, CallFailed> {
        self.while_live_unless(broker, |_| false, call).await
    }

    /// Runs a call, and abandons it if its broker is declared down or at least half of its partition's replicas are
    /// down.
    pub(super) async fn while_served<T>(
        &self,
        broker: Target,
        topic: &Topic,
        shard: u32,
        call: impl Future<Output = Result<T, CallFailed>>,
    ) -> Result<T, CallFailed> {
        let is_lost = |now: &Catalogue| self.shared.names.lacks_majority(now, topic, shard);
        self.while_live_unless(broker, is_lost, call).await
    }

    async fn while_live_unless<T>(
        &self,
        broker: Target,
        is_lost: impl Fn(&Catalogue) -> bool,
        call: impl Future<Output = Result<T, CallFailed>>,
    ) -> Result<T, CallFailed> {
        let Some(id) = broker else { return call.await };
        tokio::select! {
            biased;
            reply = call => reply,
            () = self.shared.names.wait_for(|now| !now.cluster().is_live(id) || is_lost(now)) => {
                let why = format!("broker {id} is down or has no majority");
                Err(CallFailed::Unanswered { why, changes: true })
            }
        }
    }

    /// Groups `items` by broker and calls all the brokers concurrently. Returns a result for each item, in order.
    pub(super) async fn scatter<I, O, F>(
        &self,
        items: Vec<(Route, I)>,
        call: impl Fn(Target, Vec<I>) -> F,
    ) -> Vec<Result<O, i16>>
    where
        F: Future<Output = Result<Vec<O>, CallFailed>>,
    {
        let mut order = Vec::with_capacity(items.len());
        let mut shares: BTreeMap<Target, Vec<I>> = BTreeMap::new();
        for (route, item) in items {
            order.push(route);
            if let Ok(broker) = route {
                shares.entry(broker).or_default().push(item);
            }
        }
        let mut brokers = Vec::new();
        let mut calls = Vec::new();
        for (broker, share) in shares {
            brokers.push(broker);
            calls.push(self.while_live(broker, call(broker, share)));
        }
        let replies = join_all(calls)
            .await
            .into_iter()
            .map(|reply| reply.map(Vec::into_iter));
        let mut replies: BTreeMap<_, _> = brokers.into_iter().zip(replies).collect();
        let results = order
            .into_iter()
            .map(|route| match replies.get_mut(&route?) {
                Some(Ok(items)) => items.next().ok_or(UNKNOWN_TOPIC_OR_PARTITION),
                Some(Err(failed)) => Err(failed.raw_error().number()),
                None => Err(UNKNOWN_TOPIC_OR_PARTITION),
            });
        results.collect()
    }

    /// The address at which to call a broker. Returns `None` if the login's default connection should be used, as it is
    /// for a cluster's only broker and for the broker in this process.
    fn address(&self, broker: Target) -> Option<String> {
        let id = broker?;
        let catalogue = self.shared.names.catalogue();
        let broker = catalogue.cluster().broker(id)?;
        let is_here = self.shared.upstream.is_in_process()
            && Node::beside(broker).as_ref() == Some(&self.shared.node);
        (!is_here && !catalogue.cluster().has_one_broker()).then(|| broker.spec.client_addr.clone())
    }
}
