//! Small publishes that arrive together are stored as one batch, and each keeps its own outcome.

use std::collections::BTreeMap;

use bytes::BytesMut;
use felix_client::Record;
use felix_e2e::Home;
use felix_e2e::cluster::{Cluster, Outcome, until};
use felix_e2e::raw::Wire;
use felix_model::Payloads;
use felix_wire::message::{Start, Subscribe};
use felix_wire::publish::{BinaryAck, Outgoing, Request};

fn home() -> std::io::Result<Home> {
    Home::new(env!("CARGO_BIN_EXE_felix-e2e"))
}

#[tokio::test]
async fn publishes_in_one_packet_become_one_batch_without_the_refused_one() -> Outcome {
    let home = home()?;
    let node = home.start().await?;
    let create = ["stream", "create", "small", "--max-record-size", "100"];
    home.ok(&create).await?;
    let client = node.client().await?;
    until(async || Ok(client.publish("small", "first").await?)).await?;

    let publishes: [&[&[u8]]; 4] = [&[b"a"], &[b"b", b"c"], &[&[0; 101]], &[b"d"]];
    let mut frames = BytesMut::new();
    for (id, payloads) in (0..).zip(publishes) {
        let ack = BinaryAck::PerBatch;
        let outgoing = Outgoing {
            request: Some(Request { id, ack }),
            producer: None,
            key: None,
            tenant: "dev",
            namespace: "default",
            stream: "small",
        };
        frames.extend(outgoing.encode(&Payloads::build(payloads.iter().copied())?)?);
    }
    let wire = Wire::connect(node.ready()).await?;
    let mut stream = wire.authenticated().await?;
    stream.write(&frames).await?;
    let mut offsets = BTreeMap::new();
    for _ in publishes {
        let ack = stream.incoming.ack().await?;
        offsets.insert(ack.request_id, ack.outcome.ok().flatten());
    }
    assert!(offsets.into_values().eq([Some(1), Some(2), None, Some(4)]));
    assert_eq!(
        node.metric("felix_broker_publish_refused_total").await?,
        1.0
    );

    let subscribe = Subscribe {
        tenant_id: "dev".to_owned(),
        namespace: "default".to_owned(),
        stream: "small".to_owned(),
        subscription_id: None,
        start: Some(Start::Offset(1)),
        shard: None,
        queue_capacity: None,
        records: false,
        log: None,
    };
    let mut events = wire.subscribe(subscribe).await?.1.ok_or("no events")?;
    let batch = events.events().await?;
    assert!(batch.events().map(|it| it.payload).eq(["a", "b", "c", "d"]));
    Ok(())
}

#[tokio::test]
async fn joined_records_keep_their_keys_offsets_and_order_through_every_broker_and_a_kill()
-> Outcome {
    let mut cluster = Cluster::start(home()?).await?;
    cluster
        .run("stream create keyed --shards 3 --replication 3")
        .await?;
    let leader = cluster.in_sync("keyed").await?;
    let mut acknowledged = BTreeMap::new();
    for entry in 0..3 {
        let client = cluster.client(entry).await?;
        let (publisher, mut receipts) = (client.publisher("keyed")?, Vec::new());
        for number in entry * 1000..(entry + 1) * 1000 {
            let record = Record::new(number.to_string()).key(format!("key{}", number % 7));
            receipts.push((number, publisher.send(record).await?));
        }
        for (number, receipt) in receipts {
            acknowledged.insert(number, receipt.await?.offset);
        }
    }
    cluster.brokers[leader].kill().await?;

    let client = cluster.client((leader + 1) % 3).await?;
    let subscribe = async || {
        Ok(client
            .subscribe_all("keyed")
            .from_earliest()
            .records()
            .await?)
    };
    let (mut events, mut last_of_key) = (until(subscribe).await?, BTreeMap::new());
    while !acknowledged.is_empty() {
        let event = events.next().await?.ok_or("the subscription ended")?;
        let number: usize = std::str::from_utf8(&event.payload)?.parse()?;
        assert_eq!(acknowledged.remove(&number), Some(event.offset));
        assert_eq!(event.key, Some(format!("key{}", number % 7).into()));
        assert!(last_of_key.insert(number % 7, number) < Some(number));
    }
    Ok(())
}
