//! Sends calls to the right broker, and gives them up when the control plane declares that broker down.

use std::collections::BTreeMap;
use std::sync::Arc;

use felix_client::CallFailed;
use felix_client::raw::{Raw, RawStream};
use futures_util::future::join_all;

use super::Ctx;
use crate::routes::{Node, Routes, Target};
use crate::topics::Topic;
use crate::wire::codes::UNKNOWN_TOPIC_OR_PARTITION;

impl Ctx {
    pub(super) fn routes(&self) -> Routes<'_> {
        Routes {
            catalogue: self.shared.names.catalogue(),
            own: &self.shared.node,
        }
    }

    /// Calls to a broker, with the client's token.
    pub(super) async fn raw(&self, broker: Target) -> Result<Raw, CallFailed> {
        self.who
            .raw(&self.shared.upstream, self.address(broker).as_deref())
            .await
    }

    /// Calls to a broker about one topic.
    pub(super) async fn stream(
        &self,
        topic: &Topic,
        broker: Target,
    ) -> Result<Arc<RawStream>, CallFailed> {
        self.who
            .stream(&self.shared.upstream, topic, self.address(broker))
            .await
    }

    /// Runs a call until its broker is declared down. The connection would take much longer to notice.
    pub(super) async fn while_live<T>(
        &self,
        broker: Target,
        call: impl Future<Output = Result<T, CallFailed>>,
    ) -> Result<T, CallFailed> {
        let Some(id) = broker else { return call.await };
        tokio::select! {
            biased;
            reply = call => reply,
            () = self.shared.names.broker_down(id) => {
                let why = format!("broker {id} is down");
                Err(CallFailed::Unanswered { why, changes: true })
            }
        }
    }

    /// Makes one call to each broker with its share of `items`, all at once. Returns a result for each item, in order.
    pub(super) async fn scatter<I, O, F>(
        &self,
        items: Vec<(Target, I)>,
        call: impl Fn(Target, Vec<I>) -> F,
    ) -> Vec<Result<O, i16>>
    where
        F: Future<Output = Result<Vec<O>, CallFailed>>,
    {
        let mut order = Vec::with_capacity(items.len());
        let mut shares: BTreeMap<Target, Vec<I>> = BTreeMap::new();
        for (broker, item) in items {
            order.push(broker);
            shares.entry(broker).or_default().push(item);
        }
        let (mut brokers, mut calls) = (Vec::new(), Vec::new());
        for (broker, share) in shares {
            brokers.push(broker);
            calls.push(self.while_live(broker, call(broker, share)));
        }
        let replies = join_all(calls)
            .await
            .into_iter()
            .map(|reply| reply.map(Vec::into_iter));
        let mut replies: BTreeMap<_, _> = brokers.into_iter().zip(replies).collect();
        let results = order.iter().filter_map(|broker| {
            Some(match replies.get_mut(broker)? {
                Ok(items) => items.next().ok_or(UNKNOWN_TOPIC_OR_PARTITION),
                Err(failed) => Err(failed.raw_error().number()),
            })
        });
        results.collect()
    }

    /// Where to reach a broker. `None` for the configured one, and for the one in this process.
    fn address(&self, broker: Target) -> Option<String> {
        let id = broker?;
        let catalogue = self.shared.names.catalogue();
        let broker = catalogue.cluster().broker(id)?;
        let is_here = self.shared.upstream.is_in_process()
            && Node::beside(broker).as_ref() == Some(&self.shared.node);
        (!is_here).then(|| broker.spec.client_addr.clone())
    }
}
