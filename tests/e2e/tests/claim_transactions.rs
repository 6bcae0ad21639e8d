//! Consumer groups and transactions on three brokers, with raw calls.

use std::time::{Duration, SystemTime};

use felix_client::raw::transactions::{
    ClaimsOf, TransactionAdd, TransactionAnswer, TransactionAppend, TransactionEnd,
    TransactionError, TransactionInit,
};
use felix_client::raw::{List, Raw, ShardsOf};
use felix_client::{Client, Group, GroupRecord, PollOptions, Start};
use felix_e2e::Home;
use felix_e2e::cluster::{Cluster, Outcome, until};
use felix_model::ProducerId;
use felix_model::batch::{BatchBuilder, BatchOptions, ProducerStamp};
use felix_model::transaction::set_transactional;
use felix_wire::extension::requests::Claim;

/// Starts a cluster with the stream `jobs`. Returns a client of a broker that does not lead it, and the one that does.
async fn start() -> Outcome<(Cluster, Client, usize)> {
    let cluster = Cluster::start(Home::new(env!("CARGO_BIN_EXE_felix-e2e"))?).await?;
    cluster.run("stream create jobs").await?;
    let leader = cluster.in_sync("jobs").await?;
    let client = cluster.client((leader + 1) % 3).await?;
    Ok((cluster, client, leader))
}

/// An open transaction. Its id is also the payload of its one record.
struct Open {
    raw: Raw,
    id: &'static str,
    added: TransactionAnswer,
}

impl Open {
    async fn publish(client: &Client, stream: &str, id: &'static str) -> Outcome<Self> {
        let raw = client.raw();
        let added = until(async || {
            let init = TransactionInit {
                id: id.into(),
                timeout_ms: 600_000,
                producer: None,
                epoch: -1,
            };
            let given = succeeded(raw.transaction(init).await?)?;
            let add = TransactionAdd {
                id: id.into(),
                producer: given.producer,
                epoch: given.epoch,
                checks_stamp: false,
                stamp: None,
                streams: List::build([ShardsOf {
                    namespace: "default".into(),
                    stream: stream.into(),
                    shards: List::build([0])?,
                }])?,
                group: None,
            };
            succeeded(raw.transaction(add).await?)
        })
        .await?;
        let mut batch = BatchBuilder::new(BatchOptions {
            producer: Some(ProducerStamp {
                id: ProducerId(added.producer),
                epoch: added.epoch,
                base_sequence: 0,
            }),
            ..BatchOptions::default()
        });
        batch.push(1_760_000_000_000, None, Some(id.as_bytes()), &[])?;
        let mut batch = batch.finish()?;
        set_transactional(&mut batch, true);
        let append = TransactionAppend {
            id: id.into(),
            number: added.stamp.clone(),
            shard: 0,
            generation: None,
            batch: batch.freeze(),
        };
        let stream = raw.stream("default", stream)?;
        until(async || Ok(stream.transaction_append(append.clone()).await?)).await?;
        Ok(Self { raw, id, added })
    }

    fn end(&self, commit: bool, claims: List<ClaimsOf>) -> TransactionEnd {
        TransactionEnd {
            id: self.id.into(),
            producer: self.added.producer,
            epoch: self.added.epoch,
            commit,
            stamp: self.added.stamp.clone(),
            caches: List::default(),
            claims,
        }
    }

    async fn decide(&self, commit: bool) -> Outcome {
        let end = self.end(commit, List::default());
        until(async || succeeded(self.raw.transaction(end.clone()).await?).map(drop)).await
    }

    /// Commits with the acknowledgement of one delivery, and returns the coordinator's error.
    async fn ack(&self, offset: u64, attempts: u32) -> Outcome<Option<TransactionError>> {
        let claims = List::build([ClaimsOf {
            namespace: "default".into(),
            stream: "jobs".into(),
            shard: 0,
            group: "g".into(),
            claims: List::build([Claim { offset, attempts }])?,
        }])?;
        let answer = self.raw.transaction(self.end(true, claims)).await?;
        Ok(TransactionError::from_number(answer.error))
    }
}

fn succeeded(answer: TransactionAnswer) -> Outcome<TransactionAnswer> {
    match answer.error {
        0 => Ok(answer),
        _ => Err(format!("{answer:?}").into()),
    }
}

/// Waits for the group's next record.
async fn claim(group: &Group, visibility: Duration) -> Outcome<GroupRecord> {
    let options = PollOptions {
        max_records: 1,
        wait: Duration::from_secs(1),
        visibility,
        ..PollOptions::default()
    };
    until(async || Ok(group.poll(0, &options).await?.pop().ok_or("no record")?)).await
}

/// Acknowledges the group's next record, and returns its payload.
async fn finish_next(group: &Group) -> Outcome<String> {
    let record = claim(group, Duration::ZERO).await?;
    let (offset, attempts) = (record.offset, record.attempts);
    let claims = [felix_client::Claim { offset, attempts }];
    assert!(group.ack(0, &claims, None).await?.is_empty());
    Ok(String::from_utf8(record.value.unwrap_or_default().into())?)
}

async fn assert_caught_up(group: &Group) -> Outcome {
    let standing = until(async || Ok(group.describe(0).await?)).await?;
    assert_eq!((standing.lag, standing.in_flight, standing.owed), (0, 0, 0));
    assert!(group.poll(0, &PollOptions::default()).await?.is_empty());
    Ok(())
}

#[tokio::test]
async fn only_the_latest_worker_commits_a_job_and_only_once_although_the_leader_dies() -> Outcome {
    let (mut cluster, client, leader) = start().await?;
    cluster.run("stream create events").await?;
    let group = client.group("jobs", "g")?;
    client.publish("jobs", "job").await?;
    let stalled = claim(&group, Duration::from_millis(1)).await?;
    let latest = claim(&group, Duration::from_secs(600)).await?;
    assert_eq!((latest.offset, latest.attempts), (stalled.offset, 2));

    let unfenced = Open::publish(&client, "events", "unfenced").await?;
    let refused = unfenced.ack(latest.offset, 0).await.err();
    let refused = refused.ok_or("attempt 0 was accepted")?.to_string();
    assert!(refused.contains("attempt number"), "{refused}");
    unfenced.decide(false).await?;

    let broker = cluster.brokers.get_mut(leader).ok_or("no such broker")?;
    broker.kill().await?;
    let commit = async |id, job: &GroupRecord| {
        until(async || {
            let open = Open::publish(&client, "events", id).await?;
            match open.ack(job.offset, job.attempts).await? {
                Some(TransactionError::Conflict) => Err("the shard is unavailable".into()),
                error => Ok(error),
            }
        })
        .await
    };
    let lost = Some(TransactionError::ClaimLost);
    assert_eq!(commit("stalled", &stalled).await?, lost);
    assert_eq!(commit("latest", &latest).await?, None);
    assert_eq!(commit("again", &latest).await?, lost);
    assert_caught_up(&group).await?;

    client.publish("events", "last").await?;
    let events = client.group("events", "reader")?;
    assert_eq!(finish_next(&events).await?, "latest");
    assert_eq!(finish_next(&events).await?, "last");
    Ok(())
}

#[tokio::test]
async fn groups_and_schedules_see_only_committed_records_although_the_leader_dies() -> Outcome {
    let (mut cluster, client, leader) = start().await?;
    let (group, late) = (client.group("jobs", "g")?, client.group("jobs", "late")?);
    client.publish("jobs", "first").await?;
    let committed = Open::publish(&client, "jobs", "committed").await?;
    let aborted = Open::publish(&client, "jobs", "aborted").await?;
    let schedule = client.schedule("jobs")?;
    schedule.add(SystemTime::now(), "scheduled").await?;
    assert_eq!(finish_next(&group).await?, "first");
    late.seek(0, Start::Latest).await?;
    assert_caught_up(&group).await?;

    let broker = cluster.brokers.get_mut(leader).ok_or("no such broker")?;
    broker.kill().await?;
    assert_caught_up(&group).await?;
    aborted.decide(false).await?;
    committed.decide(true).await?;
    for group in [&group, &late] {
        assert_eq!(finish_next(group).await?, "committed");
        assert_eq!(finish_next(group).await?, "scheduled");
    }

    let trailing = Open::publish(&client, "jobs", "trailing").await?;
    trailing.decide(false).await?;
    assert_caught_up(&group).await?;
    late.seek(0, Start::Latest).await?;
    client.publish("jobs", "last").await?;
    for group in [&group, &late] {
        assert_eq!(finish_next(group).await?, "last");
        assert_caught_up(group).await?;
    }
    Ok(())
}
