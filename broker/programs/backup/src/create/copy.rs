//! Downloads the archives of shards and of the ledger, and turns to another broker if one fails.

use std::time::{Duration, Instant};

use felix_backup::{Failure, Part, Writer};
use felix_controlplane_client::routes::quote;
use felix_meta::{BrokerRecord, Catalogue};
use felix_model::Remedy;
use futures_util::{StreamExt as _, TryStreamExt as _};
use serde_json::json;
use tokio::sync::Mutex;

use super::{Cluster, RETRY_TIME, Shard, history_source, send, unavailable, warn_of_retry};

const SHARDS_AT_ONCE: usize = 4;
/// How often a long request checks that its broker is still live.
const LIVENESS_INTERVAL: Duration = Duration::from_secs(10);

/// A request for the ledger, to one of the servers that can send it.
struct LedgerRequest {
    /// The host that is asked, or `None` for a separate control plane.
    host: Option<BrokerRecord>,
    request: reqwest::RequestBuilder,
}

impl Cluster<'_> {
    pub(super) async fn copy_shards(
        &self,
        catalogue: &Catalogue,
        shards: Vec<Shard>,
        backup: &Writer,
    ) -> Result<Vec<Part>, Failure> {
        // After a failover, the remaining shards need not try their old leader first.
        let newest = &Mutex::new(catalogue.clone());
        let copies =
            futures_util::stream::iter(shards).map(|shard| self.copy_shard(newest, shard, backup));
        let copied: Vec<Option<Part>> = copies
            .buffer_unordered(SHARDS_AT_ONCE)
            .try_collect()
            .await?;
        Ok(copied.into_iter().flatten().collect())
    }

    /// Copies one shard from its leader. Returns `None` if its stream or cache was deleted meanwhile.
    async fn copy_shard(
        &self,
        newest: &Mutex<Catalogue>,
        shard: Shard,
        backup: &Writer,
    ) -> Result<Option<Part>, Failure> {
        let Shard {
            resource,
            index,
            until,
        } = shard;
        let holds = format!("{resource}/{index}");
        let body = json!({ "resource": resource, "shard": index, "until": until });
        let mut deadline = None;
        loop {
            let catalogue = newest.lock().await.clone();
            let cluster = catalogue.cluster();
            let assignment = cluster.assignment(&resource, index);
            let Some(assignment) = assignment.filter(|_| !catalogue.is_restoring(&resource)) else {
                return Ok(None);
            };
            let leader = cluster.broker(assignment.leader).ok_or_else(|| {
                Failure::Unavailable(format!(
                    "the backup is incomplete: no broker leads {holds}; {}",
                    Remedy::RunDoctor
                ))
            })?;
            let copying = async {
                let request = self.request(leader, "shard", &body).await?;
                download(request, backup, Some(holds.clone())).await
            };
            let why = match self.unless_down(leader, Box::pin(copying)).await {
                Ok(part) => return Ok(Some(part)),
                Err(Failure::Unavailable(why)) => why,
                Err(Failure::StartOver(why)) => {
                    return Err(Failure::StartOver(format!("{holds}: {why}")));
                }
                Err(failure) => return Err(failure),
            };
            let name = &leader.spec.node_id;
            if deadline.is_none() {
                warn_of_retry(&format!("{name} cannot send {holds}: {why}"));
            }
            // The leader may need a manifest from the history store. Time in which that store is down does not count.
            let failed_at = Instant::now();
            if let Some(source) = history_source(&catalogue) {
                Box::pin(source.wait_until_available(&self.events)).await?;
            }
            let give_up_at: &mut Instant = deadline.get_or_insert(failed_at + RETRY_TIME);
            *give_up_at += failed_at.elapsed();
            if *give_up_at < Instant::now() {
                return Err(Failure::Unavailable(format!(
                    "the backup is incomplete: {name} cannot send {holds}: {why}"
                )));
            }
            tokio::time::sleep(Duration::from_secs(1)).await;
            if let Ok(newer) = self.try_catalogue().await {
                *newest.lock().await = newer;
            }
        }
    }

    /// Any member of the control plane can send the ledger.
    pub(super) async fn copy_ledger(&self, backup: &Writer) -> Result<Part, Failure> {
        let mut requests = Vec::new();
        if self.has_hosts {
            let catalogue = self.try_catalogue().await?;
            for host in catalogue.cluster().brokers().filter(|it| it.is_live()) {
                let request = self.request(host, "ledger", &json!({})).await?;
                requests.push(LedgerRequest {
                    host: Some(host.clone()),
                    request,
                });
            }
        } else {
            for url in self.connection.controlplane_url.split(',') {
                let url = url.trim().trim_end_matches('/');
                let request = self.http.post(format!("{url}/v1/system/backup/archive"));
                requests.push(LedgerRequest {
                    host: None,
                    request: request.bearer_auth(self.token().await?),
                });
            }
        }
        let mut failure = Failure::Unavailable("no host is live".into());
        for LedgerRequest { host, request } in requests {
            let copying = Box::pin(download(request, backup, None));
            let copied = match host {
                Some(host) => self.unless_down(&host, copying).await,
                None => copying.await,
            };
            match copied {
                Err(next @ Failure::Unavailable(_)) => failure = next,
                Err(Failure::Refused(_)) if self.admin_url.is_some() => {
                    return Box::pin(self.copy_local_ledger(backup)).await;
                }
                outcome => return outcome,
            }
        }
        Err(failure)
    }

    /// Has a control plane on this machine write its ledger into a directory. It does that for a broker's token too,
    /// because only its own user can read the copy.
    async fn copy_local_ledger(&self, backup: &Writer) -> Result<Part, Failure> {
        let scratch = backup.scratch()?;
        let to = scratch.path().join("controlplane");
        let url = self.connection.controlplane_url.trim_end_matches('/');
        let url = format!("{url}/v1/system/backup?to={}", quote(&to.to_string_lossy()));
        send(self.http.post(url).bearer_auth(self.token().await?)).await?;
        backup.add_directory(scratch.path()).await
    }

    /// Gives up a request once the control plane finds its broker down. A frozen process keeps its connections open.
    pub(crate) async fn unless_down<T>(
        &self,
        broker: &BrokerRecord,
        request: impl Future<Output = Result<T, Failure>>,
    ) -> Result<T, Failure> {
        let down = async {
            loop {
                tokio::time::sleep(LIVENESS_INTERVAL).await;
                if let Ok(catalogue) = Box::pin(self.try_catalogue()).await
                    && !catalogue
                        .cluster()
                        .broker(broker.id)
                        .is_some_and(BrokerRecord::is_live)
                {
                    return Failure::Unavailable("the broker is down".into());
                }
            }
        };
        tokio::select! {
            answer = request => answer,
            failure = down => Err(failure),
        }
    }
}

/// Stores the archive that a request returns.
async fn download(
    request: reqwest::RequestBuilder,
    backup: &Writer,
    shard: Option<String>,
) -> Result<Part, Failure> {
    let chunks =
        futures_util::stream::try_unfold(send(request).await?, |mut response| async move {
            let chunk = response.chunk().await.map_err(unavailable)?;
            Ok::<_, Failure>(chunk.map(|chunk| (chunk, response)))
        });
    backup.add(shard, chunks).await
}
