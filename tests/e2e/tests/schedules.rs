//! Tests scheduled records and batched acks with our client, against a real broker that is killed.

#![expect(clippy::unwrap_used, reason = "a test may panic")]

use std::time::{Duration, SystemTime, UNIX_EPOCH};

use felix_client::{Claim, Client, Delayed, GroupRecord, MissedRuns, PollOptions, Recurrence};
use felix_e2e::cluster::{Cluster, Outcome, PATIENCE};
use felix_e2e::{Home, Node, delayed, eventually};
use serde_json::Value;
use tokio::time::timeout;

const STREAM: &str = "orders";

/// More jobs than a shard holds in memory, so that most of them are in its index on disk.
const MANY: u64 = 7_500;

fn home() -> Home {
    Home::new(env!("CARGO_BIN_EXE_felix-e2e")).unwrap()
}

fn claim(record: &GroupRecord) -> Claim {
    Claim {
        offset: record.offset,
        attempts: record.attempts,
    }
}

async fn payloads(home: &Home) -> Vec<String> {
    home.payloads(STREAM).await.unwrap()
}

async fn restarted(home: &Home, node: Node) -> Node {
    node.kill().await.unwrap();
    home.start().await.unwrap()
}

#[tokio::test]
async fn scheduled_records_appear_once_in_the_order_of_their_times_through_kills() {
    let home = home();
    let mut node = home.start().await.unwrap();
    home.ok(&["stream", "create", STREAM]).await.unwrap();
    let now = SystemTime::now();
    let schedule = node.client().await.unwrap().schedule(STREAM).unwrap();
    for number in (0..40_u32).rev() {
        let due = now + Duration::from_millis(4_000 + u64::from(number) * 30);
        let added = schedule
            .add_named(&format!("s{number}"), due, number.to_string())
            .await
            .unwrap();
        assert!(!added.repeated);
    }
    let far = now + Duration::from_secs(3_600);
    schedule.add_named("never", far, "never").await.unwrap();
    let again = schedule.add_named("never", now, "never").await.unwrap();
    assert!(again.repeated);
    assert!(again.due_ms > 0);
    // Kill the node before, while and after the records fall due. Each must still appear once.
    for wanted in [0, 10, 25, 40] {
        let reached = async || (payloads(&home).await.len() >= wanted).then_some(());
        eventually(reached).await.unwrap();
        node = restarted(&home, node).await;
    }
    let expected: Vec<String> = (0..40).map(|number| number.to_string()).collect();
    assert_eq!(payloads(&home).await, expected);
    let schedule = node.client().await.unwrap().schedule(STREAM).unwrap();
    let known = schedule.add_named("s7", now, "7").await.unwrap();
    assert!(
        known.repeated,
        "the id of a recently fired schedule is still known"
    );
    assert!(schedule.cancel("never").await.unwrap());
    assert!(!schedule.cancel("never").await.unwrap());
    // A schedule in the past fires at once.
    schedule.add(now, "late").await.unwrap();
    let late = async || (payloads(&home).await.len() == 41).then_some(());
    eventually(late).await.unwrap();
    let metric = node.metric("felix_scheduled_records").await.unwrap();
    assert!(metric.abs() < f64::EPSILON, "{metric}");
    node.stop().await.unwrap();
}

#[tokio::test]
async fn jobs_that_fall_due_together_are_appended_once_through_kills_of_the_leader() -> Outcome {
    let plan = delayed::Plan {
        jobs: 9_000,
        kills: 1,
        due_in: Some(6),
    };
    delayed::run(home(), plan).await
}

#[tokio::test]
async fn a_new_leader_lists_cancels_and_recognises_jobs_that_are_years_ahead() -> Outcome {
    let mut cluster = Cluster::start(home()).await?;
    let leader = cluster.in_sync(STREAM).await?;
    let schedule = cluster.client((leader + 1) % 3).await?.schedule(STREAM)?;
    let due = SystemTime::now() + Duration::from_secs(3_600 * 24 * 3_650);
    // The jobs take over 16 MiB, so the new leader starts from a checkpoint.
    let job = |number: u64| {
        Delayed::new(due + Duration::from_secs(number), vec![7_u8; 1_700]).id(number.to_string())
    };
    schedule.add_many((0..10_500).map(job)).await?;
    let noon = Recurrence::new("0 0 12 ? * SAT");
    let noon = schedule.add_recurring("noon", &noon, "x").await?;
    let first = schedule.page(None, 3).await?;

    cluster
        .brokers
        .get_mut(leader)
        .ok_or("no leader")?
        .kill()
        .await?;

    assert!(schedule.cancel("3").await?);
    assert!(schedule.add_named("4", due, "again").await?.repeated);
    let second = schedule.page(first.next.as_deref(), 3).await?;
    let listed = first.records.iter().chain(&second.records);
    let ids: Vec<&str> = listed.map(|it| it.id.as_str()).collect();
    assert_eq!(ids, ["noon", "0", "1", "2", "4", "5"]);
    let all = schedule.list(usize::MAX).await?;
    assert_eq!(all.len(), 10_500);
    assert_eq!(all.first().map(|it| it.due_ms), Some(noon.due_ms));
    let never = Recurrence::new("0 0 30 2 *");
    let refused = schedule.add_recurring("never", &never, "x").await;
    assert!(refused.unwrap_err().to_string().contains("matches no date"));
    Ok(())
}

#[tokio::test]
async fn a_cron_schedule_runs_once_each_second_across_a_failover() -> Outcome {
    let mut cluster = Cluster::start(home()).await?;
    let leader = cluster.in_sync(STREAM).await?;
    let client = cluster.client((leader + 1) % 3).await?;
    let mut events = client.subscribe(STREAM).records().from_earliest().await?;
    let mut recurrence = Recurrence::new("* * * * * *");
    recurrence.missed = MissedRuns::All;
    let schedule = client.schedule(STREAM)?;
    let mut expected_ms = schedule
        .add_recurring("tick", &recurrence, "x")
        .await?
        .due_ms;
    let mut killed_ms: Option<u64> = None;
    while killed_ms.is_none_or(|killed_ms| expected_ms < killed_ms + 2_000) {
        let event = timeout(PATIENCE, events.next()).await??;
        let event = event.ok_or("the subscription ended")?;
        let run = event.headers.last(b"felix-scheduled-at").flatten();
        assert_eq!(run.ok_or("a job has no time")?, expected_ms.to_string());
        assert!(event.timestamp_micros >= Some(expected_ms * 1_000));
        expected_ms += 1_000;
        if killed_ms.is_none() {
            let broker = cluster.brokers.get_mut(leader).ok_or("no leader")?;
            broker.kill().await?;
            killed_ms = Some(u64::try_from(UNIX_EPOCH.elapsed()?.as_millis())?);
        }
    }
    Ok(())
}

/// Schedules one job that is due soon, and then [`MANY`] for tomorrow, which push it into the index on disk.
async fn add_many_and_one_due_soon(client: &Client) -> Outcome {
    let schedule = client.schedule("jobs")?;
    let now = SystemTime::now();
    let soon = now + Duration::from_secs(4);
    schedule.add_named("soon", soon, "soon").await?;
    let due = now + Duration::from_secs(86_400);
    let job = |number: u64| Delayed::new(due, number.to_string()).id(number.to_string());
    schedule.add_many((0..MANY).map(job)).await?;
    assert!(schedule.cancel("0").await?);
    Ok(())
}

/// Checks that the jobs of [`add_many_and_one_due_soon`] are appended, listed and known by their ids.
async fn check_many(home: &Home, client: &Client) -> Outcome {
    let appended = async || home.payloads("jobs").await.ok().filter(|it| !it.is_empty());
    let appended = eventually(appended).await.ok_or("no job ran")?;
    // A job that falls due during a backup may be appended again after the restore.
    assert!(appended.iter().all(|it| it == "soon"), "{appended:?}");
    let schedule = client.schedule("jobs")?;
    let again = schedule.add_named("1", SystemTime::now(), "again").await?;
    assert!(again.repeated);
    assert!(schedule.cancel("2").await?);
    let listed = schedule.list(usize::MAX).await?;
    let mut numbers: Vec<u64> = Vec::new();
    for job in listed {
        assert_eq!(job.value.as_deref(), Some(job.id.as_bytes()));
        numbers.push(job.id.parse()?);
    }
    numbers.sort_unstable();
    assert!(numbers.into_iter().eq(std::iter::once(1).chain(3..MANY)));
    Ok(())
}

#[tokio::test]
async fn jobs_in_the_index_on_disk_survive_a_backup_and_restore() -> Outcome {
    let (old, new) = (home(), home());
    let node = old.start().await?;
    old.ok(&["stream", "create", "jobs"]).await?;
    add_many_and_one_due_soon(&node.client().await?).await?;
    let copy = old.path().join("copy").display().to_string();
    old.ok(&["backup", &copy]).await?;
    node.kill().await?;

    let data = new.data().display().to_string();
    new.ok(&["restore", &copy, "--data-dir", &data]).await?;
    let node = new.start().await?;
    check_many(&new, &node.client().await?).await
}

#[tokio::test]
async fn jobs_in_the_index_on_disk_survive_a_move_to_a_broker_without_a_copy() -> Outcome {
    let cluster = Cluster::start(home()).await?;
    cluster.run("stream create jobs --replication 1").await?;
    let client = cluster.client(0).await?;
    add_many_and_one_due_soon(&client).await?;
    let shard: Value = serde_json::from_str(&cluster.run("shard info jobs --json").await?)?;
    let leader = shard.get("leader").and_then(Value::as_str);
    let other = cluster.brokers.iter().find(|it| Some(&*it.name) != leader);
    let to = &other.ok_or("no other broker")?.name;
    cluster
        .run(&format!("shard move jobs --to {to} --wait"))
        .await?;
    check_many(&cluster.home, &client).await?;
    assert_eq!(cluster.home.payloads("jobs").await?, ["soon"]);
    Ok(())
}

#[tokio::test]
async fn a_batch_of_acks_settles_valid_claims_and_returns_the_others() {
    let home = home();
    let node = home.start().await.unwrap();
    home.ok(&["stream", "create", STREAM]).await.unwrap();
    let client = node.client().await.unwrap();
    let numbers: Vec<String> = (0..100).map(|number| number.to_string()).collect();
    client.publish_batch(STREAM, numbers).await.unwrap();
    let group = client.group(STREAM, "g").unwrap();
    let options = PollOptions {
        max_records: 60,
        consumer: Some("w1".to_owned()),
        ..PollOptions::default()
    };
    let records = group.poll(0, &options).await.unwrap();
    assert_eq!(records.len(), 60);
    let claims: Vec<Claim> = records.iter().map(claim).collect();
    // A consumer cannot acknowledge another consumer's claims.
    let foreign = group.ack(0, &claims, Some("w2")).await.unwrap();
    assert_eq!(foreign.len(), 60);
    let (odd, even): (Vec<Claim>, Vec<Claim>) =
        claims.into_iter().partition(|claim| claim.offset % 2 == 1);
    assert_eq!(group.ack(0, &odd, Some("w1")).await.unwrap(), []);
    let node = restarted(&home, node).await;
    let client = node.client().await.unwrap();
    let group = client.group(STREAM, "g").unwrap();
    // The records have not been redelivered, so the old claims are still valid.
    assert_eq!(group.ack(0, &even[..10], Some("w1")).await.unwrap(), []);
    let mut left = Vec::new();
    loop {
        let records = group.poll(0, &options).await.unwrap();
        if records.is_empty() {
            break;
        }
        let claims: Vec<Claim> = records.iter().map(claim).collect();
        left.extend(records.iter().map(|record| record.offset));
        assert_eq!(group.ack(0, &claims, Some("w1")).await.unwrap(), []);
    }
    let expected: Vec<u64> = (20..60).step_by(2).chain(60..100).collect();
    assert_eq!(left, expected);
    let standing = group.describe(0).await.unwrap();
    assert_eq!(standing.committed, Some(100));
    node.stop().await.unwrap();
}
