//! Tests that the client leaves a broker that has gone silent or is about to exit.

use std::time::Duration;

use felix_client::{Client, Retry};
use felix_wire::Served;
use felix_wire::error::{Code, Failure};
use felix_wire::message::{BrokerAddress, Message, NotLeader, TopologyView};
use felix_wire::negotiate::Features;

use super::fake::{Authority, FakeBroker, FakeConn, FakeStream, served};

const PATIENCE: Duration = Duration::from_secs(60);

#[tokio::test]
async fn a_silent_broker_is_left_only_once_another_reports_it_down() {
    let authority = Authority::new();
    let (entry, other) = (authority.broker(), authority.broker());
    let both = [entry.address(), other.address()];
    let (client, _conn, _pipe) = connect(&entry, &both).await;

    entry.mute();
    let receipt = client.publisher("orders").unwrap().send("a").await.unwrap();
    let (witness, mut pipe) = other.welcome().await;
    tell_topology(&witness, &both).await;
    assert_eq!(client.broker().as_ref(), both.first());
    tell_topology(&witness, &both[1..]).await;
    assert_eq!(client.broker(), None);

    assert_eq!(receipt.await.unwrap_err().retry(), Retry::OutcomeUnknown);
    // The connection to the other broker is kept, with whatever is in flight on it.
    let (published, ()) = tokio::join!(client.publish("orders", "b"), async {
        let id = pipe.publish_id().await;
        pipe.ack(id, Some(0)).await;
    });
    assert_eq!(published.unwrap().offset, Some(0));
}

#[tokio::test]
async fn a_redirect_to_a_dead_broker_is_given_up_once_it_is_reported_down() {
    let authority = Authority::new();
    let (entry, dead) = (authority.broker(), authority.broker());
    let both = [entry.address(), dead.address()];
    let (client, conn, _pipe) = connect(&entry, &both).await;

    let subscribing = tokio::spawn(client.subscribe("orders").shard(0).into_future());
    let (_, mut stream) = conn.subscribe().await;
    let redirect = NotLeader {
        node_id: "dead".to_owned(),
        addr: Some(dead.address()),
        generation: 1,
    };
    stream.say(redirect).await;
    tell_topology(&conn, &both[..1]).await;

    conn.serve(1, Some(0)).await;
    subscribing.await.unwrap().unwrap();
}

#[tokio::test]
async fn a_broker_that_is_about_to_exit_is_left_with_no_publish_lost_or_overtaken() {
    let authority = Authority::new();
    let (entry, other) = (authority.broker(), authority.broker());
    let (client, conn, mut pipe) = connect(&entry, &[entry.address(), other.address()]).await;
    let publisher = client.publisher("orders").unwrap();
    let first = publisher.send("a").await.unwrap();
    let id = pipe.publish_id().await;

    let mut notice = conn.silent_events().await;
    let draining = Failure::new(Code::Draining, "the broker is shutting down");
    notice.say(Message::Error(draining)).await;
    notice.stopped().await;
    assert_eq!(client.broker(), Some(entry.address()));
    pipe.ack(id, Some(0)).await;
    assert_eq!(first.await.unwrap().offset, Some(0));

    let (second, _kept) = tokio::join!(publisher.publish("b"), async {
        assert!(pipe.frame().await.is_none(), "the client ends its stream");
        pipe.finish();
        let (conn, mut pipe) = other.welcome().await;
        let id = pipe.publish_id().await;
        pipe.ack(id, Some(1)).await;
        (conn, pipe)
    });
    assert_eq!(second.unwrap().offset, Some(1));
}

/// Connects a client that has learned these addresses.
async fn connect(entry: &FakeBroker, live: &[String]) -> (Client, FakeConn, FakeStream) {
    let accept = async {
        let conn = entry.accept().await;
        let with_topology = Served {
            features: Features::ALL,
            ..served()
        };
        let pipe = conn.welcome_with(&with_topology).await;
        tell_topology(&conn, live).await;
        (conn, pipe)
    };
    let (client, (conn, pipe)) = tokio::join!(entry.builder().connect(), accept);
    (client.unwrap(), conn, pipe)
}

async fn tell_topology(conn: &FakeConn, live: &[String]) {
    let asked = tokio::time::timeout(PATIENCE, conn.asked());
    let (request, mut stream) = asked.await.expect("the client asks for the topology");
    assert_eq!(request, Message::Topology);
    let listed = live.iter().map(|address| BrokerAddress {
        node_id: address.clone(),
        addr: address.clone(),
    });
    let brokers = listed.collect();
    stream.say(TopologyView { brokers }).await;
    // The client drops the stream once it has read the list of brokers.
    stream.stopped().await;
}
