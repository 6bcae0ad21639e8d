//! Consumer groups and transactions on three brokers, with raw calls.

use std::time::{Duration, SystemTime};

use felix_client::raw::List;
use felix_client::raw::transactions::{ClaimsOf, TransactionError};
use felix_client::{Client, Group, GroupRecord, PollOptions, Start};
use felix_e2e::Home;
use felix_e2e::cluster::{Cluster, Outcome, until};
use felix_wire::extension::requests::Claim;

use crate::transactions::Producer;

/// Starts a cluster with the stream `jobs`. Returns a client of a broker that does not lead it, and the one that does.
async fn start() -> Outcome<(Cluster, Client, usize)> {
    let cluster = Cluster::start(Home::new(env!("CARGO_BIN_EXE_felix-e2e"))?).await?;
    cluster.run("stream create jobs").await?;
    let leader = cluster.in_sync("jobs").await?;
    let client = cluster.client((leader + 1) % 3).await?;
    Ok((cluster, client, leader))
}

/// Opens a transaction with one record, whose payload is the transactional id.
async fn open(client: &Client, stream: &str, id: &'static str) -> Outcome<Producer> {
    until(async || {
        let mut producer = Producer::init(client, id, 600_000).await?;
        producer.write_to(stream, id).await?;
        Ok(producer)
    })
    .await
}

async fn decide(mut producer: Producer, commit: bool) -> Outcome {
    until(async || match producer.end(commit).await? {
        None => Ok(()),
        Some(error) => Err(error.word().into()),
    })
    .await
}

pub(crate) fn ack(offset: u64, attempts: u32) -> Outcome<List<ClaimsOf>> {
    Ok(List::build([ClaimsOf {
        namespace: "default".into(),
        stream: "jobs".into(),
        shard: 0,
        group: "g".into(),
        claims: List::build([Claim { offset, attempts }])?,
        incarnation: None,
    }])?)
}

/// Waits for the group's next record.
pub(crate) async fn claim(group: &Group, visibility: Duration) -> Outcome<GroupRecord> {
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

pub(crate) async fn assert_caught_up(group: &Group) -> Outcome {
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

    let mut unfenced = open(&client, "events", "unfenced").await?;
    let refused = unfenced.end_with(true, ack(latest.offset, 0)?).await.err();
    let refused = refused.ok_or("attempt 0 was accepted")?.to_string();
    assert!(refused.contains("attempt number"), "{refused}");
    decide(unfenced, false).await?;

    let broker = cluster.brokers.get_mut(leader).ok_or("no such broker")?;
    broker.kill().await?;
    let commit = async |id, job: &GroupRecord| {
        until(async || {
            let mut producer = open(&client, "events", id).await?;
            match producer
                .end_with(true, ack(job.offset, job.attempts)?)
                .await?
            {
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
    let committed = open(&client, "jobs", "committed").await?;
    let aborted = open(&client, "jobs", "aborted").await?;
    let schedule = client.schedule("jobs")?;
    schedule.add(SystemTime::now(), "scheduled").await?;
    assert_eq!(finish_next(&group).await?, "first");
    late.seek(0, Start::Latest).await?;
    assert_caught_up(&group).await?;

    let broker = cluster.brokers.get_mut(leader).ok_or("no such broker")?;
    broker.kill().await?;
    assert_caught_up(&group).await?;
    decide(aborted, false).await?;
    decide(committed, true).await?;
    for group in [&group, &late] {
        assert_eq!(finish_next(group).await?, "committed");
        assert_eq!(finish_next(group).await?, "scheduled");
    }

    let trailing = open(&client, "jobs", "trailing").await?;
    decide(trailing, false).await?;
    assert_caught_up(&group).await?;
    late.seek(0, Start::Latest).await?;
    client.publish("jobs", "last").await?;
    for group in [&group, &late] {
        assert_eq!(finish_next(group).await?, "last");
        assert_caught_up(group).await?;
    }
    Ok(())
}
