//! Backs up a cluster that uses transactions or history: records an end offset for every log, and then copies each log
//! up to that offset.
//!
//! [`felix_meta::backup`] explains the steps.

use std::hash::{BuildHasher as _, RandomState};
use std::time::{Duration, Instant};

use felix_backup::{Failure, Part, Source, Writer};
use felix_meta::backup::{
    BackupId, Ends, NOTING, PAUSE_MS_FIRST, PAUSE_MS_MAX, RENEW_MS, ShardEnd, Step, confirmed,
};
use felix_meta::{BrokerRecord, Catalogue};
use felix_model::Remedy;
use futures_util::future::{join_all, try_join_all};
use serde_json::{Value, json};

use super::{Cluster, RETRY_TIME, Shard, durable_shards, send, unavailable, warn_of_retry};

/// How long a host may take for a step. Steps that open every shard or wait for a compaction get `SURVEY_TIME` instead.
const STEP_TIME: Duration = Duration::from_secs(5);
const SURVEY_TIME: Duration = Duration::from_secs(600);

/// The durable shards, each with its recorded end.
struct NotedEnds {
    /// The catalogue is read after the ends, so it lists every shard that has a committed transaction.
    catalogue: Catalogue,
    shards: Vec<Shard>,
}

impl Cluster<'_> {
    /// Whether a transaction was ever begun. A wrong `false` is safe, because hosts then refuse the copy.
    pub(super) async fn uses_transactions(&self) -> Result<bool, Failure> {
        let catalogue = self.catalogue().await?;
        let hosts = live(&catalogue);
        let answers = self.ask(&hosts, BackupId(0), Step::FindTransactions).await;
        Ok(answers.iter().flatten().any(|used| !used.is_empty()))
    }

    pub(super) async fn copy_at_one_moment(
        &self,
        writer: &mut Writer,
        history: Option<Source>,
    ) -> Result<Vec<Part>, Failure> {
        let deadline = Instant::now() + RETRY_TIME;
        let mut has_warned = false;
        let mut pause_ms = PAUSE_MS_FIRST;
        loop {
            let backup = BackupId(RandomState::new().hash_one(0));
            let catalogue = self.catalogue().await?;
            let hosts = live(&catalogue);
            let copying = async {
                let NotedEnds { catalogue, shards } =
                    self.note_ends(&catalogue, backup, &mut pause_ms).await?;
                let mut copied = self.copy_shards(&catalogue, shards, writer).await;
                if let (Ok(parts), Some(source)) = (&mut copied, history.clone()) {
                    let added = writer
                        .add_history(parts, source, self.without_history)
                        .await;
                    copied = added.and(copied);
                }
                Ok(copied)
            };
            let noted = tokio::select! {
                noted = Box::pin(copying) => noted,
                never = self.renew(&hosts, backup) => match never {},
            };
            // Ignore failures, because a hold on compaction and retention expires if it is not released.
            self.ask(&hosts, backup, Step::Release).await;
            match noted {
                Ok(copied) => return copied,
                Err(Failure::Unavailable(why)) if Instant::now() < deadline => {
                    if !std::mem::replace(&mut has_warned, true) {
                        warn_of_retry(&why);
                    }
                }
                Err(Failure::Unavailable(why)) => {
                    let why = format!("the backup is incomplete: {why}; {}", Remedy::RunDoctor);
                    return Err(Failure::Unavailable(why));
                }
                Err(failure) => return Err(failure),
            }
            tokio::time::sleep(Duration::from_secs(1)).await;
        }
    }

    /// Keeps renewing the hosts' holds on compaction and retention. Failures are ignored, because copying a shard
    /// detects an expired hold.
    async fn renew(&self, hosts: &[&BrokerRecord], backup: BackupId) -> std::convert::Infallible {
        loop {
            tokio::time::sleep(Duration::from_millis(RENEW_MS)).await;
            self.ask(hosts, backup, Step::Renew).await;
        }
    }

    /// Records where each durable shard ends. If transactions resumed too soon, it doubles `pause_ms` for the next attempt.
    async fn note_ends(
        &self,
        catalogue: &Catalogue,
        backup: BackupId,
        pause_ms: &mut u64,
    ) -> Result<NotedEnds, Failure> {
        let all = live(catalogue);
        let mut hosts = Vec::new();
        let mut ready = Vec::new();
        let mut silent = None;
        for (host, answer) in all.iter().zip(self.ask(&all, backup, Step::Hold).await) {
            match answer {
                Ok(ends) => {
                    hosts.push(*host);
                    ready.extend(ends);
                }
                Err(failure) => silent = Some(failure),
            }
        }
        // The next steps pause transactions, so fail now if any shard cannot be copied.
        let ready = confirmed(ready.clone(), &ready);
        with_ends(catalogue, ready).map_err(|missing| silent.unwrap_or(missing))?;
        let token = &self.token().await?;
        let limit_ms = *pause_ms;
        let everywhere = async |step| {
            let body = json!({ "backup": backup, "step": step, "pause_ms": limit_ms });
            let limit = time_for(step) + Duration::from_millis(limit_ms - PAUSE_MS_FIRST);
            let answers = hosts
                .iter()
                .map(|host| self.send_step(host, &body, token, limit));
            try_join_all(answers).await.map(|answers| answers.concat())
        };
        // This has the token checked, so that the hosts need not ask the control plane during the pause.
        everywhere(Step::Renew).await?;
        let began = Instant::now();
        let noting = async {
            let mut noted = Vec::new();
            for step in NOTING {
                noted.extend(everywhere(step).await?);
            }
            Ok::<_, Failure>(noted)
        };
        let noted = noting.await;
        if began.elapsed() >= Duration::from_millis(limit_ms) {
            *pause_ms = PAUSE_MS_MAX.min(2 * limit_ms);
        }
        let noted = noted?;
        let later = self.try_catalogue().await?;
        let confirmations = hosts
            .iter()
            .map(|host| self.step(host, backup, Step::Confirm));
        let ends = confirmed(noted, &try_join_all(confirmations).await?.concat());
        with_ends(&later, ends).map(|shards| NotedEnds {
            catalogue: later,
            shards,
        })
    }

    async fn ask(
        &self,
        hosts: &[&BrokerRecord],
        backup: BackupId,
        step: Step,
    ) -> Vec<Result<Vec<ShardEnd>, Failure>> {
        join_all(hosts.iter().map(|host| self.step(host, backup, step))).await
    }

    async fn step(
        &self,
        host: &BrokerRecord,
        backup: BackupId,
        step: Step,
    ) -> Result<Vec<ShardEnd>, Failure> {
        let body = json!({ "backup": backup, "step": step });
        let token = self.token().await?;
        self.send_step(host, &body, &token, time_for(step)).await
    }

    async fn send_step(
        &self,
        host: &BrokerRecord,
        body: &Value,
        token: &str,
        limit: Duration,
    ) -> Result<Vec<ShardEnd>, Failure> {
        let asking = async {
            let request = self.post_without_token(host, "step").await?.json(body);
            let request = request.bearer_auth(token);
            let response = send(request.timeout(limit)).await?;
            response.json().await.map_err(unavailable)
        };
        let answer = self.unless_down(host, Box::pin(asking)).await;
        answer.map_err(|failure| {
            let Failure::Unavailable(why) = failure else {
                return failure;
            };
            let name = &host.spec.node_id;
            Failure::Unavailable(format!("{name} cannot record where its logs end: {why}"))
        })
    }
}

const fn time_for(step: Step) -> Duration {
    match matches!(step, Step::Hold | Step::Confirm) {
        true => SURVEY_TIME,
        false => STEP_TIME,
    }
}

fn live(catalogue: &Catalogue) -> Vec<&BrokerRecord> {
    let brokers = catalogue.cluster().brokers();
    brokers.filter(|broker| broker.is_live()).collect()
}

/// Gives each durable shard its recorded end. Fails if any shard has no recorded end.
fn with_ends(catalogue: &Catalogue, mut ends: Ends) -> Result<Vec<Shard>, Failure> {
    let with_end = |shard: Shard| {
        let Shard {
            resource, index, ..
        } = shard;
        let placement = catalogue.cluster().placement(&resource);
        let end = placement.and_then(|it| ends.remove(&(resource.clone(), it.incarnation, index)));
        match end {
            Some(end) => Ok(Shard {
                resource,
                index,
                until: Some(end),
            }),
            None => Err(Failure::Unavailable(format!(
                "cannot find where {resource}/{index} ends: it has no stable leader, or transactions resumed too soon"
            ))),
        }
    };
    durable_shards(catalogue).map(with_end).collect()
}
