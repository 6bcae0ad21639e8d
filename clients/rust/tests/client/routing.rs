//! Tests sending directly to shard leaders, and changing route without reordering writes.

use std::pin::pin;
use std::task::{Context, Waker};
use std::time::Duration;

use felix_client::{Builder, Client, PublishFailed, Published};
use felix_wire::Served;
use felix_wire::ack::Ack;
use felix_wire::error::{Code, Failure};
use felix_wire::extension::requests::{CounterValue, Reply};
use felix_wire::message::{BrokerAddress, Message, ShardOwner, ShardOwnersView, TopologyView};
use felix_wire::negotiate::Features;

use super::fake::{Authority, FakeBroker, FakeConn, FakeStream, serving_calls};

/// A cluster of two brokers, with a client that is connected to `entry`.
struct Cluster {
    client: Client,
    entry: FakeBroker,
    other: FakeBroker,
    conn: FakeConn,
    pipe: FakeStream,
}

impl Cluster {
    async fn start(configure: impl FnOnce(Builder) -> Builder) -> Self {
        let authority = Authority::new();
        let (entry, other) = (authority.broker(), authority.broker());
        let accept = async {
            let conn = entry.accept().await;
            let served = Served {
                features: Features::ALL,
                ..serving_calls()
            };
            let pipe = conn.welcome_with(&served).await;
            let (_, mut stream) = conn.asked().await;
            let brokers = [&entry, &other].map(|broker| BrokerAddress {
                node_id: broker.address(),
                addr: broker.address(),
            });
            let brokers = brokers.into();
            stream.say(TopologyView { brokers }).await;
            (conn, pipe)
        };
        let (client, (conn, pipe)) = tokio::join!(configure(entry.builder()).connect(), accept);
        Self {
            client: client.unwrap(),
            entry,
            other,
            conn,
            pipe,
        }
    }

    /// Answers the client's leader lookup. The client may also ask meanwhile whether a broker is down.
    async fn name_leader(&self, address: String) {
        loop {
            let asked = tokio::time::timeout(Duration::from_secs(60), self.conn.asked());
            let asked = asked.await.expect("the client looks up the leader");
            let (Message::ShardOwners(ask), mut stream) = asked else {
                continue;
            };
            let owners = vec![ShardOwner {
                shard: 0,
                node_id: Some(address.clone()),
                addr: Some(address),
                generation: 1,
                unavailable: None,
            }];
            let request_id = ask.request_id;
            stream.say(ShardOwnersView { owners, request_id }).await;
            return stream.stopped().await;
        }
    }

    async fn welcome_at_other(&self) -> (FakeConn, FakeStream) {
        let conn = self.other.accept().await;
        let pipe = conn.line().await;
        (conn, pipe)
    }
}

/// Publishes without a sequence number, so that only the route keeps the order.
async fn publish(
    client: &Client,
    stream: &str,
    payload: &'static str,
) -> Result<Published, PublishFailed> {
    client
        .publisher(stream)?
        .without_resending()
        .publish(payload)
        .await
}

async fn ack_next(pipe: &mut FakeStream, offset: u64) {
    let id = pipe.publish_id().await;
    pipe.ack(id, Some(offset)).await;
}

#[tokio::test]
async fn a_publish_and_an_add_go_to_the_leader() {
    let cluster = Cluster::start(|builder| builder).await;
    let (published, (conn, _pipe)) = tokio::join!(publish(&cluster.client, "orders", "a"), async {
        cluster.name_leader(cluster.other.address()).await;
        let (conn, mut pipe) = cluster.welcome_at_other().await;
        ack_next(&mut pipe, 7).await;
        (conn, pipe)
    });
    assert_eq!(published.unwrap().offset, Some(7));

    let counter = cluster.client.counter("hits").unwrap();
    let (sum, _line) = tokio::join!(counter.add("k", 1), async {
        cluster.name_leader(cluster.other.address()).await;
        let mut line = conn.line().await;
        let (id, _) = line.call().await;
        let (value, repeated) = (Some(3), false);
        line.reply(
            id,
            Reply::CounterAdd(CounterValue {
                value,
                repeated,
                expires_in_ms: None,
            }),
        )
        .await;
        line
    });
    assert_eq!(sum.unwrap(), 3);
}

#[tokio::test]
async fn a_publish_is_forwarded_when_its_leader_cannot_be_reached() {
    let mut cluster = Cluster::start(|builder| builder).await;
    let client = cluster.client.clone();
    let (published, ()) = tokio::join!(publish(&client, "orders", "a"), async {
        let untrusted = FakeBroker::start();
        cluster.name_leader(untrusted.address()).await;
        untrusted.turned_down().await;
        ack_next(&mut cluster.pipe, 7).await;
    });
    assert_eq!(published.unwrap().offset, Some(7));
}

#[tokio::test]
async fn a_client_that_is_told_to_forward_publishes_at_its_entry_broker() {
    let mut cluster = Cluster::start(|builder| builder.forward(true)).await;
    let published = publish(&cluster.client, "orders", "a");
    let (published, ()) = tokio::join!(published, ack_next(&mut cluster.pipe, 7));
    assert_eq!(published.unwrap().offset, Some(7));
}

#[tokio::test]
async fn a_publish_to_a_new_leader_waits_for_the_answers_of_the_old_one() {
    let mut cluster = Cluster::start(|builder| builder).await;
    let publisher = cluster
        .client
        .publisher("orders")
        .unwrap()
        .without_resending();
    // Connect to both brokers first, so that only ordering can delay a publish.
    let (_, (_conn, mut new)) = tokio::join!(publish(&cluster.client, "another", "x"), async {
        cluster.name_leader(cluster.other.address()).await;
        let (conn, mut pipe) = cluster.welcome_at_other().await;
        ack_next(&mut pipe, 0).await;
        (conn, pipe)
    });
    let (refused, ()) = tokio::join!(
        publisher.send("a"),
        cluster.name_leader(cluster.entry.address())
    );
    drop(publisher.send("b").await.unwrap());
    let (first, second) = (
        cluster.pipe.publish_id().await,
        cluster.pipe.publish_id().await,
    );
    let moving = Ack {
        request_id: first,
        outcome: Err(Failure::new(Code::ShardUnavailable, "moving")),
        owner: None,
    };
    cluster.pipe.answer(moving).await;
    refused.unwrap().await.unwrap_err();

    let mut third = pin!(publisher.send("c"));
    let mut context = Context::from_waker(Waker::noop());
    assert!(third.as_mut().poll(&mut context).is_pending());
    cluster.name_leader(cluster.other.address()).await;
    // Make a round trip on another stream, to give the leader lookup time to finish.
    let (_, ()) = tokio::join!(
        publish(&cluster.client, "another", "y"),
        ack_next(&mut new, 1)
    );
    assert!(
        third.as_mut().poll(&mut context).is_pending(),
        "b is unanswered"
    );

    cluster.pipe.ack(second, Some(0)).await;
    let receipt = third.await.unwrap();
    ack_next(&mut new, 1).await;
    assert_eq!(receipt.await.unwrap().offset, Some(1));
}
