//! Tests coordinators, streams and Kafka offsets in transactions, with raw calls on three brokers.

use std::time::Duration;

use bytes::Bytes;
use felix_client::Client;
use felix_client::raw::transactions::{
    CacheWrite, ClaimsOf, KafkaFetch, KafkaListOffsets, ShardAbort, ShardProducers, Stamp,
    TransactionAdd, TransactionAnswer, TransactionAppend, TransactionCommit, TransactionEnd,
    TransactionError, TransactionInit, TransactionOffsets,
};
use felix_client::raw::{
    FetchShard, FetchStream, KafkaOffsets, List, OffsetAsk, OffsetOf, OffsetsOf, Raw,
    RawDeleteRecords, RawError, RawFetch, ShardsOf,
};
use felix_e2e::Home;
use felix_e2e::cluster::{Cluster, Outcome, PATIENCE, until};
use felix_model::batch::{BatchBuilder, BatchOptions, ProducerStamp};
use felix_model::transaction::set_transactional;
use felix_model::{BatchHeader, ProducerId, Records};
use serde_json::json;
use tokio::time::timeout;

/// Longer than any test, so that only the tests that ask for a timeout get one.
const HOUR_MS: u32 = 3_600_000;

/// A producer that makes each call of the protocol by hand. It writes to shard 0 of `s`.
#[derive(Clone)]
pub(crate) struct Producer {
    raw: Raw,
    id: &'static str,
    producer: u64,
    epoch: i16,
    stamp: Option<Stamp>,
    sequence: i32,
}

impl Producer {
    pub(crate) async fn init(client: &Client, id: &'static str, timeout_ms: u32) -> Outcome<Self> {
        let raw = client.raw();
        let init = TransactionInit {
            id: id.into(),
            timeout_ms,
            producer: None,
            epoch: 0,
        };
        let answer = until(async || {
            let answer = raw.transaction(init.clone()).await?;
            (answer.error == 0)
                .then_some(answer)
                .ok_or_else(|| "the id is busy".into())
        });
        let TransactionAnswer {
            producer,
            epoch,
            stamp,
            ..
        } = answer.await?;
        Ok(Self {
            raw,
            id,
            producer,
            epoch,
            stamp,
            sequence: 0,
        })
    }

    /// Makes the producer's further calls through another client.
    pub(crate) fn reconnect(&mut self, client: &Client) {
        self.raw = client.raw();
    }

    fn note(&mut self, answer: &TransactionAnswer) -> Option<TransactionError> {
        assert!(answer.errors.is_empty(), "{answer:?}");
        self.stamp.clone_from(&answer.stamp);
        TransactionError::from_number(answer.error)
    }

    pub(crate) async fn add(
        &mut self,
        streams: &[&str],
        group: Option<&str>,
    ) -> Outcome<Option<TransactionError>> {
        let streams = streams.iter().map(|stream| shard_0(stream));
        let add = TransactionAdd {
            id: self.id.into(),
            producer: self.producer,
            epoch: self.epoch,
            checks_stamp: false,
            stamp: None,
            streams: List::build(streams)?,
            group: group.map(Into::into),
        };
        Ok(self.note(&self.raw.transaction(add).await?))
    }

    async fn append(&mut self, stream: &str, value: &str) -> Outcome<Result<u64, RawError>> {
        let mut batch = BatchBuilder::new(BatchOptions {
            producer: Some(ProducerStamp {
                id: ProducerId(self.producer),
                epoch: self.epoch,
                base_sequence: self.sequence,
            }),
            ..BatchOptions::default()
        });
        batch.push(1_760_000_000_000, None, Some(value.as_bytes()), &[])?;
        let mut batch = batch.finish()?;
        set_transactional(&mut batch, true);
        let append = TransactionAppend {
            id: self.id.into(),
            number: None,
            shard: 0,
            generation: None,
            batch: batch.freeze(),
        };
        Ok(
            match self
                .raw
                .stream("default", stream)?
                .transaction_append(append)
                .await
            {
                Ok(appended) => Ok(appended.base_offset.ok_or("no offset")?),
                Err(failed) => Err(failed.raw_error()),
            },
        )
    }

    async fn write(&mut self, value: &str) -> Outcome<u64> {
        self.write_to("s", value).await
    }

    /// Adds a stream and appends one record. Returns its offset.
    pub(crate) async fn write_to(&mut self, stream: &str, value: &str) -> Outcome<u64> {
        if let Some(error) = self.add(&[stream], None).await? {
            return Err(error.word().into());
        }
        let offset = self.append(stream, value).await?.map_err(RawError::word)?;
        self.sequence += 1;
        Ok(offset)
    }

    pub(crate) async fn end(&mut self, commit: bool) -> Outcome<Option<TransactionError>> {
        self.end_with(commit, List::default()).await
    }

    pub(crate) async fn end_with(
        &mut self,
        commit: bool,
        claims: List<ClaimsOf>,
    ) -> Outcome<Option<TransactionError>> {
        let end = TransactionEnd {
            id: self.id.into(),
            producer: self.producer,
            epoch: self.epoch,
            commit,
            stamp: self.stamp.clone(),
            caches: List::default(),
            claims,
        };
        Ok(self.note(&self.raw.transaction(end).await?))
    }

    /// Puts a key into the cache `c`, with the stamp that the id will have after `records` more of its coordinator's
    /// records. The call is a whole transaction, or else the commit of the open one.
    pub(crate) async fn put_with_guess(
        &self,
        key: &str,
        bytes: usize,
        records: u64,
        is_whole: bool,
    ) -> Outcome<Option<TransactionError>> {
        let put = CacheWrite {
            namespace: "default".into(),
            cache: "c".into(),
            key: key.into(),
            kind: CacheWrite::PUT,
            value: vec![0; bytes].into(),
            ttl_ms: None,
            delta: 0,
            condition: CacheWrite::ALWAYS,
            version: 0,
            incarnation: None,
        };
        let mut stamp = self.stamp.clone().ok_or("no stamp")?;
        stamp.end += records;
        let commit = TransactionCommit {
            id: self.id.into(),
            producer: self.producer,
            epoch: self.epoch,
            stamp: Some(stamp),
            caches: List::build([put])?,
            claims: List::default(),
            schedules: List::default(),
            jobs: None,
            streams: is_whole.then(List::default),
        };
        let answer = self.raw.transaction(commit).await?;
        Ok(TransactionError::from_number(answer.error))
    }

    async fn commit_offset(&self, tag: u64, offset: u64) -> Outcome<Option<RawError>> {
        let position = OffsetOf {
            shard: 0,
            offset,
            generation: -1,
            metadata: None,
        };
        let of = OffsetsOf {
            namespace: "default".into(),
            stream: "s".into(),
            shards: List::build([position])?,
        };
        let commit = TransactionOffsets {
            id: self.id.into(),
            producer: self.producer,
            epoch: self.epoch,
            number: None,
            tag,
            group: "g".into(),
            generation: -1,
            member: "".into(),
            instance: None,
            streams: List::build([of])?,
        };
        let answer = self.raw.group(commit, Duration::ZERO).await?;
        Ok(answer.errors.iter().find_map(RawError::from_number))
    }
}

fn shard_0(stream: &str) -> ShardsOf {
    ShardsOf {
        namespace: "default".into(),
        stream: stream.into(),
        shards: List::build([0]).unwrap_or_default(),
    }
}

pub(crate) fn fetch_from(offset: u64) -> Outcome<List<FetchStream>> {
    let shard = FetchShard {
        shard: 0,
        offset,
        max_bytes: 1 << 20,
        generation: None,
        last_generation: None,
    };
    Ok(List::build([FetchStream {
        namespace: "default".into(),
        stream: "s".into(),
        incarnation: 0,
        shards: List::build([shard])?,
    }])?)
}

/// The values in the data batches of a fetch.
pub(crate) fn values(mut batches: Bytes) -> Outcome<Vec<String>> {
    let mut values = Vec::new();
    while !batches.is_empty() {
        let header = BatchHeader::parse(&batches)?;
        for record in Records::new(&batches.split_to(header.total_bytes()))? {
            let value = record?.value.filter(|_| !header.is_control());
            values.extend(value.map(|it| String::from_utf8_lossy(&it).into_owned()));
        }
    }
    Ok(values)
}

/// The error code and the offset of group `g` in `s`, for a reader that requires stable offsets.
async fn position(client: &Client) -> Outcome<(i16, i64)> {
    let ask = KafkaOffsets {
        group: "g".into(),
        streams: Some(List::build([shard_0("s")])?),
        member: None,
        epoch: -1,
        stable: true,
    };
    let answer = client.raw().group(ask, Duration::ZERO).await?;
    let mut shards = answer
        .streams
        .iter()
        .flat_map(|stream| stream.shards.iter());
    Ok(shards
        .next()
        .map(|it| (it.error, it.offset))
        .ok_or("no position")?)
}

/// Waits until no transaction is open on `s`.
async fn settled(client: &Client) -> Outcome {
    until(async || {
        let stream = client.raw().stream("default", "s")?;
        let shard = stream.producers(ShardProducers { shard: 0 }).await?;
        (shard.stable == shard.committed)
            .then_some(())
            .ok_or_else(|| "a transaction is open".into())
    })
    .await
}

/// Starts a cluster with the stream `s`. Returns its leader, and a client of another broker.
async fn start() -> Outcome<(Cluster, usize, Client)> {
    let home = Home::new(env!("CARGO_BIN_EXE_felix-e2e"))?;
    let cluster = Cluster::start(home.on_empty_disk()).await?;
    cluster.run("stream create s").await?;
    let leader = cluster.in_sync("s").await?;
    let client = cluster.client((leader + 1) % 3).await?;
    Ok((cluster, leader, client))
}

#[tokio::test]
async fn no_reader_sees_an_undecided_or_aborted_record() -> Outcome {
    let (cluster, leader, client) = start().await?;
    let mut subscriber = client.subscribe("s").from_earliest().await?;
    let mut kept = Producer::init(&client, "kept", HOUR_MS).await?;
    let mut dropped = Producer::init(&client, "dropped", HOUR_MS).await?;
    client.publish("s", "before").await?;
    dropped.write("aborted").await?;
    kept.write("committed").await?;
    let after = client.publish("s", "after").await?;
    let after = after.offset.ok_or("no offset")?;
    assert_eq!(kept.end(true).await?, None);
    assert_eq!(cluster.home.payloads("s").await?, ["before"]);

    dropped.write("aborted last").await?;
    assert_eq!(dropped.end(false).await?, None);
    settled(&client).await?;
    let expected = ["before", "committed", "after"];
    assert_eq!(cluster.home.payloads("s").await?, expected);
    for expected in expected {
        let event = timeout(PATIENCE, subscriber.next())
            .await??
            .ok_or("ended")?;
        assert_eq!(event.payload, expected);
    }
    let fetch = RawFetch {
        max_bytes: 1 << 20,
        min_bytes: 0,
        max_wait_ms: 0,
        committed: false,
        streams: fetch_from(0)?,
    };
    let fetched = cluster.client(leader).await?.raw().fetch(fetch).await?;
    assert_eq!(values(fetched.batches.joined())?, expected);
    // A conditional write expects the offset after the last record that it could read.
    client.publish_if("s", after + 1, ["conditional"]).await?;
    Ok(())
}

#[tokio::test]
async fn a_kafka_fetch_from_inside_two_aborted_transactions_lists_both() -> Outcome {
    let (cluster, leader, client) = start().await?;
    let mut one = Producer::init(&client, "one", HOUR_MS).await?;
    let mut two = Producer::init(&client, "two", HOUR_MS).await?;
    one.write("a").await?;
    two.write("b").await?;
    let (second, first) = (two.write("c").await?, one.write("d").await?);
    assert_eq!((one.end(false).await?, two.end(false).await?), (None, None));
    let last = one.write("e").await?;
    assert_eq!(one.end(true).await?, None);
    settled(&client).await?;
    // This `Begin` trails, so no end counts it.
    assert_eq!(two.add(&["s"], None).await?, None);

    let raw = cluster.client(leader).await?.raw();
    let fetch = KafkaFetch {
        max_bytes: 1 << 20,
        min_bytes: 0,
        max_wait_ms: 0,
        committed: true,
        streams: fetch_from(second)?,
    };
    let fetched = raw.kafka_fetch(fetch).await?;
    let aborted: Vec<_> = fetched
        .aborted
        .iter()
        .map(|it| (it.producer, it.first))
        .collect();
    assert_eq!(aborted, [(two.producer, second), (one.producer, first)]);
    assert_eq!(values(fetched.batches.joined())?, ["c", "d", "e"]);
    let shard = fetched.shards.iter().next().ok_or("no shard")?;
    assert_eq!(shard.stable, shard.high_watermark);
    assert!(shard.stable >= last + 2, "the commit marker counts");
    let asks = List::build([OffsetAsk {
        shard: 0,
        at: -1,
        generation: None,
    }])?;
    let ends = raw
        .stream("default", "s")?
        .kafka_offsets(KafkaListOffsets {
            asks,
            committed: false,
        })
        .await?;
    let ends: Vec<_> = ends
        .found
        .iter()
        .map(|it| it.offset.cast_unsigned())
        .collect();
    assert_eq!(ends, [shard.high_watermark]);
    Ok(())
}

#[tokio::test]
async fn a_transaction_stays_open_while_every_broker_is_killed_in_turn() -> Outcome {
    let (mut cluster, _, client) = start().await?;
    let mut producer = Producer::init(&client, "p", HOUR_MS).await?;
    producer.write("aborted").await?;
    assert_eq!(producer.end(false).await?, None);
    producer.write("committed").await?;
    assert_eq!(producer.add(&[], Some("g")).await?, None);
    assert_eq!(producer.commit_offset(1, 7).await?, None);
    for broker in 0..3 {
        let broker = cluster.brokers.get_mut(broker).ok_or("no such broker")?;
        broker.kill().await?;
        broker.restart()?;
        cluster.in_sync("s").await?;
    }
    assert_eq!(cluster.home.payloads("s").await?, [""; 0]);
    let unstable = TransactionError::UnstableOffset.number();
    assert_eq!(
        until(async || position(&client).await).await?,
        (unstable, -1)
    );

    until(async || {
        producer
            .end(true)
            .await?
            .map_or(Ok(()), |it| Err(it.word().into()))
    })
    .await?;
    settled(&client).await?;
    assert_eq!(cluster.home.payloads("s").await?, ["committed"]);
    until(async || {
        (position(&client).await? == (0, 7))
            .then_some(())
            .ok_or_else(|| "unstable".into())
    })
    .await
}

#[tokio::test]
async fn a_timeout_a_new_producer_and_an_operator_each_abort_and_fence() -> Outcome {
    let (cluster, _, client) = start().await?;
    let mut stalled = Producer::init(&client, "stalled", 3_000).await?;
    stalled.write("stalled").await?;
    let mut zombie = Producer::init(&client, "zombie", HOUR_MS).await?;
    zombie.write("zombie").await?;
    let mut stopped = Producer::init(&client, "stopped", HOUR_MS).await?;
    stopped.write("stopped").await?;
    client.publish("s", "plain").await?;

    let successor = Producer::init(&client, "zombie", HOUR_MS).await?;
    assert_eq!(successor.epoch, zombie.epoch + 1);
    for list in ["transaction ls --json", "transaction ls --stream s --json"] {
        let listed = cluster.run(list).await?;
        assert!(
            listed.contains("stopped") && !listed.contains("zombie"),
            "{listed}"
        );
    }
    assert!(
        cluster
            .run("transaction abort --hanging s --yes")
            .await
            .is_err()
    );
    cluster.run("transaction abort stopped --yes").await?;
    settled(&client).await?;
    for mut fenced in [stalled, zombie, stopped] {
        assert_eq!(
            fenced.append("s", "late").await?,
            Err(RawError::InvalidProducerEpoch)
        );
        assert_eq!(fenced.end(true).await?, Some(TransactionError::Fenced));
    }
    assert_eq!(cluster.home.payloads("s").await?, ["plain"]);
    Ok(())
}

#[tokio::test]
async fn an_open_transaction_outlives_the_token_that_opened_it() -> Outcome {
    let (cluster, _, client) = start().await?;
    let mut producer = until(async || {
        let token = cluster.node.token(&cluster.home, json!({"ttl_seconds": 3}));
        let expiring = cluster.node.client_with(&token.await?).await?;
        let mut producer = Producer::init(&expiring, "resumed", HOUR_MS).await?;
        producer.write("before").await?;
        let mut abandoned = Producer::init(&expiring, "abandoned", 4_000).await?;
        abandoned.write("abandoned").await?;
        Ok(producer)
    })
    .await?;
    until(async || match producer.add(&[], None).await {
        Ok(_) => Err("the token is still valid".into()),
        Err(_) => Ok(()),
    })
    .await?;
    assert!(producer.end(true).await.is_err());
    assert_eq!(cluster.home.payloads("s").await?, [""; 0]);

    producer.reconnect(&client);
    producer.write("after").await?;
    assert_eq!(producer.end(true).await?, None);
    settled(&client).await?;
    assert_eq!(cluster.home.payloads("s").await?, ["before", "after"]);
    Ok(())
}

#[tokio::test]
async fn late_calls_and_other_ids_cannot_touch_a_transaction() -> Outcome {
    let (cluster, _, client) = start().await?;
    let mut producer = Producer::init(&client, "p", HOUR_MS).await?;
    producer.write("first").await?;
    let mut stranded = producer.clone();
    assert_eq!(producer.end(true).await?, None);
    assert_eq!(producer.end(true).await?, None);
    assert_eq!(
        producer.end(false).await?,
        Some(TransactionError::InvalidState)
    );
    producer.write("second").await?;
    assert_eq!(
        stranded.end(true).await?,
        Some(TransactionError::StaleStamp)
    );

    let mut stranger = Producer {
        id: "other",
        ..producer.clone()
    };
    assert_eq!(
        stranger.append("s", "forged").await?,
        Err(RawError::InvalidProducerEpoch)
    );
    let abort = ShardAbort {
        shard: 0,
        producer: producer.producer,
    };
    let torn = client
        .raw()
        .stream("default", "s")?
        .abort_hanging(abort)
        .await;
    assert!(torn.is_err_and(|it| it.to_string().contains("does not hang")));

    assert_eq!(
        producer.commit_offset(1, 5).await?,
        Some(RawError::InvalidProducerEpoch)
    );
    assert_eq!(producer.add(&[], Some("g")).await?, None);
    assert_eq!(producer.commit_offset(1, 5).await?, None);
    assert_eq!(producer.commit_offset(2, 5).await?, None);
    assert_eq!(
        producer.commit_offset(2, 4).await?,
        Some(RawError::IllegalGeneration)
    );
    assert_eq!(producer.end(false).await?, None);
    settled(&client).await?;
    assert_eq!(cluster.home.payloads("s").await?, ["first"]);
    until(async || {
        (position(&client).await? == (0, -1))
            .then_some(())
            .ok_or_else(|| "unstable".into())
    })
    .await
}

#[tokio::test]
async fn a_commit_survives_a_trim_past_its_begin_a_move_and_a_deleted_participant() -> Outcome {
    let (cluster, leader, client) = start().await?;
    cluster.run("stream create doomed").await?;
    let mut producer = Producer::init(&client, "p", HOUR_MS).await?;
    assert_eq!(producer.add(&["doomed"], None).await?, None);
    producer.write("trimmed").await?;
    let before = Some(producer.write("kept").await?);
    let stream = cluster.client(leader).await?.raw().stream("default", "s")?;
    stream
        .delete_records(RawDeleteRecords { shard: 0, before })
        .await?;
    cluster.run("stream rm doomed --yes").await?;
    let to = &cluster
        .brokers
        .get((leader + 2) % 3)
        .ok_or("no such broker")?
        .name;
    cluster
        .run(&format!("shard move s --shard 0 --to {to} --wait"))
        .await?;
    assert_eq!(cluster.home.payloads("s").await?, [""; 0]);

    assert_eq!(producer.end(true).await?, None);
    // The next transaction opens only once every participant has its marker, or is gone.
    producer.write("next").await?;
    assert_eq!(producer.end(true).await?, None);
    settled(&client).await?;
    assert_eq!(cluster.home.payloads("s").await?, ["kept", "next"]);
    Ok(())
}

#[tokio::test]
async fn a_transaction_whose_coordinator_lost_its_data_is_reported_and_can_be_aborted() -> Outcome {
    let home = Home::new(env!("CARGO_BIN_EXE_felix-e2e"))?;
    let node = home.start().await?;
    home.ok(&["stream", "create", "s"]).await?;
    let client = node.client().await?;
    let mut producer = Producer::init(&client, "p", 8_000).await?;
    producer.write("lost").await?;
    assert_eq!(producer.add(&[], Some("g")).await?, None);
    assert_eq!(producer.commit_offset(1, 7).await?, None);
    client.publish("s", "held").await?;
    node.kill().await?;
    for segment in home.segments("_transactions")? {
        std::fs::remove_dir_all(segment.parent().ok_or("no log")?)?;
    }

    let node = home.start().await?;
    until(async || {
        let hanging = node.metric("felix_transactions_hanging").await?;
        (hanging == 1.0)
            .then_some(())
            .ok_or_else(|| "nothing hangs yet".into())
    })
    .await?;
    assert_eq!(home.payloads("s").await?, [""; 0]);
    home.ok(&["transaction", "abort", "--hanging", "s", "--yes"])
        .await?;
    assert_eq!(home.payloads("s").await?, ["held"]);
    assert_eq!(position(&node.client().await?).await?, (0, -1));
    Ok(())
}
