//! Makes an operator's calls about history in the object store.

use std::time::Duration;

use super::{
    Asks, HistoryCheck, HistoryChecked, HistoryClaim, HistoryClaimed, HistoryDescribe,
    HistoryDiagnose, HistoryDiagnosed, HistoryFaults, HistoryFaultsFound, HistoryResume,
    HistorySkip, HistorySkipped, HistoryVerified, HistoryVerify, Raw, RawStream, ShardHistory,
};
use crate::calls::Repeat;
use crate::error::CallFailed;
use crate::keyed::unsendable;

/// Added to the request timeout of calls that wait for the store.
const STORE_PATIENCE: Duration = Duration::from_secs(30);

/// Added to the request timeout of a call that downloads several pieces.
const VERIFY_PATIENCE: Duration = Duration::from_secs(600);

impl Raw {
    /// Asks one broker about the store. Needs `node.view` on the cluster.
    pub async fn check_history(&self, request: HistoryCheck) -> Result<HistoryChecked, CallFailed> {
        self.ask(request, Repeat::Unapplied, STORE_PATIENCE).await
    }

    /// Asks one broker for the causes of its trouble with history. Needs `node.view` on the cluster.
    pub async fn diagnose_history(&self) -> Result<HistoryDiagnosed, CallFailed> {
        self.ask(HistoryDiagnose {}, Repeat::Unapplied, Duration::ZERO)
            .await
    }

    /// Has one broker write or read a store's `owner`. Needs `node.manage` on the cluster.
    pub async fn claim_history(&self, request: HistoryClaim) -> Result<HistoryClaimed, CallFailed> {
        self.ask(request, Repeat::Unapplied, STORE_PATIENCE).await
    }
}

impl RawStream {
    /// Asks a shard's leader which records are on its disk, and which are in the store.
    pub async fn history(&self, shard: u32) -> Result<ShardHistory, CallFailed> {
        let request = HistoryDescribe { shard };
        Ok(self
            .ask_about_history(shard, request, Repeat::Always, Duration::ZERO)
            .await?
            .shard)
    }

    /// Checks the next few objects of a shard. Needs `stream.manage`.
    pub async fn verify_history(
        &self,
        request: HistoryVerify,
    ) -> Result<HistoryVerified, CallFailed> {
        let found = self.history_faults(request.into()).await?;
        found.try_into().map_err(unsendable)
    }

    /// Lists the known faults of a shard's objects, or checks the next few objects, which needs `stream.manage`.
    pub async fn history_faults(
        &self,
        request: HistoryFaults,
    ) -> Result<HistoryFaultsFound, CallFailed> {
        let patience = request
            .verify_from
            .map_or(Duration::ZERO, |_| VERIFY_PATIENCE);
        self.ask_about_history(request.shard, request, Repeat::Unapplied, patience)
            .await
    }

    /// Gives up the records of a shard's damaged objects. Needs `stream.manage`.
    pub async fn skip_history(&self, shard: u32) -> Result<HistorySkipped, CallFailed> {
        let request = HistorySkip { shard };
        self.ask_about_history(shard, request, Repeat::Unapplied, VERIFY_PATIENCE)
            .await
    }

    /// Lets a shard delete from the store again. Needs `stream.manage`.
    pub async fn resume_history(&self, shard: u32) -> Result<ShardHistory, CallFailed> {
        let request = HistoryResume { shard };
        Ok(self
            .ask_about_history(shard, request, Repeat::Unapplied, STORE_PATIENCE)
            .await?
            .shard)
    }

    async fn ask_about_history<A: Asks>(
        &self,
        shard: u32,
        request: A,
        repeat: Repeat,
        patience: Duration,
    ) -> Result<A::Reply, CallFailed> {
        let Self { raw, names, .. } = self;
        let at = raw.broker.clone();
        let how = raw.how(repeat, patience);
        let inner = &raw.client.inner;
        inner.ask_leader(at, names, shard, request, how).await
    }
}
