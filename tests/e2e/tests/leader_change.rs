//! Requests of our client that are in flight when their shard changes its leader.

use std::time::Duration;

use felix_client::PollOptions;
use felix_e2e::cluster::{Cluster, Outcome, PATIENCE, until};
use felix_e2e::{Home, LossyPath};
use tokio::time::timeout;

/// The longest that a broker holds a poll. A test that waited longer would miss one that is stuck at the old leader.
const WAIT: Duration = Duration::from_secs(30);

#[tokio::test]
async fn a_waiting_poll_consumer_and_worker_get_the_next_record_after_a_move() -> Outcome {
    let cluster = start("stream create s").await?;
    let leader = cluster.in_sync("s").await?;
    let client = cluster.client(leader).await?;
    let polled = client.group("s", "polled")?;
    let consumed = client.group("s", "consumed")?;
    let mut consumer = consumed.consumer("c").wait(WAIT).await?;
    let worked = client.group("s", "worked")?;
    let mut worker = worked.worker("w").await?;
    let options = PollOptions {
        wait: WAIT,
        ..PollOptions::default()
    };
    let to = &cluster.brokers[(leader + 1) % 3].name;
    let move_and_publish = async {
        cluster
            .run(&format!("shard move s --shard 0 --to {to} --wait"))
            .await?;
        let producer = client.idempotent_producer("s").await?;
        Outcome::Ok(producer.publish(to.clone()).await?)
    };
    // The old leader answers a waiting poll with no records. Consumers and workers poll again by themselves.
    let poll = async {
        loop {
            let records = polled.poll(0, &options).await?;
            if !records.is_empty() {
                return Outcome::Ok(records);
            }
        }
    };
    let all = async { tokio::join!(poll, consumer.next(), worker.next(), move_and_publish) };
    let (records, delivery, job, published) = timeout(WAIT, Box::pin(all)).await?;
    published?;
    let (records, delivery, job) = (records?, delivery?.ok_or("ended")?, job?);
    let expected = Some(to.as_bytes());
    let values: Vec<_> = records.iter().map(|it| it.value.as_deref()).collect();
    assert_eq!(values, [expected]);
    assert_eq!(delivery.value.as_deref(), expected);
    assert_eq!(job.value.as_deref(), expected);
    delivery.ack().await?;
    job.ack().await?;
    Ok(())
}

#[tokio::test]
async fn lost_answers_and_a_restart_of_one_shards_leader_repeat_nothing_on_either_shard() -> Outcome
{
    let mut cluster = start("stream create s --shards 2").await?;
    let leader = cluster.in_sync("s").await?;
    let observer = cluster.client(leader).await?;
    let owners = observer.shard_owners("s").await?;
    assert_ne!(owners[0].node_id, owners[1].node_id);
    let path = LossyPath::open(cluster.brokers[leader].address.parse()?, 0, 0).await?;
    let client = cluster.client_at(&path.address().to_string()).await?;
    let producer = client.idempotent_producer("s").await?;
    let mut receipts = [Vec::new(), Vec::new()];
    let mut send = async |numbers: std::ops::Range<u32>| {
        for number in numbers {
            for (shard, receipts) in (0..).zip(&mut receipts) {
                let producer = producer.clone().shard(shard);
                receipts.push(producer.send(number.to_string()).await?);
            }
        }
        Outcome::Ok(())
    };
    for shard in 0..2 {
        producer.clone().shard(shard).publish("0").await?;
    }
    let committed = async || Outcome::Ok(observer.inspect_shard("s", 0).await?.committed);
    let before = committed().await?;

    path.lose_answers();
    send(1..10).await?;
    until(async || {
        let is_stored = committed().await? > before;
        Ok(is_stored.then_some(()).ok_or("nothing is stored yet")?)
    })
    .await?;
    cluster.brokers[leader].kill().await?;
    cluster.brokers[leader].restart()?;
    timeout(PATIENCE, send(10..20)).await??;

    for (shard, receipts) in (0..).zip(receipts) {
        let mut stored = client.subscribe("s").shard(shard).from_earliest().await?;
        let first = timeout(PATIENCE, stored.next()).await??.ok_or("ended")?;
        assert_eq!(first.payload, "0");
        for (number, receipt) in (1..).zip(receipts) {
            let published = timeout(PATIENCE, receipt).await??;
            let event = timeout(PATIENCE, stored.next()).await??.ok_or("ended")?;
            assert_eq!(event.payload, format!("{number}"), "shard {shard}");
            assert_eq!(event.offset, published.offset, "shard {shard}");
        }
    }
    assert_eq!(cluster.home.payloads("s").await?.len(), 40);
    Ok(())
}

async fn start(create: &str) -> Outcome<Cluster> {
    let cluster = Cluster::start(Home::new(env!("CARGO_BIN_EXE_felix-e2e"))?).await?;
    cluster.run(create).await?;
    Ok(cluster)
}
