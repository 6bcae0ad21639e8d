//! Tests that a Kafka listener without brokers answers with codes that clients retry.

#![expect(clippy::unwrap_used, reason = "a test may panic")]

use felix_e2e::Home;
use kafka_protocol::messages::fetch_request::{FetchPartition, FetchTopic};
use kafka_protocol::messages::{
    ApiKey, FetchRequest, FetchResponse, InitProducerIdRequest, InitProducerIdResponse,
    MetadataRequest, MetadataResponse, TopicName,
};
use kafka_protocol::protocol::{Decodable, Encodable};

use crate::certificates::listener;
use crate::kafka_wire::Wire;

#[tokio::test]
async fn without_brokers_clients_are_told_to_retry_and_partitions_have_no_leader() {
    let home = Home::new(env!("CARGO_BIN_EXE_felix-e2e")).unwrap();
    let node = home.start().await.unwrap();
    let listener = listener(&node, None).await;
    node.stop().await.unwrap();
    let init = InitProducerIdRequest::default().with_transactional_id(None);
    let topic = FetchTopic::default()
        .with_topic(TopicName("orders".into()))
        .with_partitions(vec![FetchPartition::default()]);
    let fetch = FetchRequest::default().with_topics(vec![topic]);
    let metadata = MetadataRequest::default().with_topics(None);
    let (init, fetch, metadata): (InitProducerIdResponse, FetchResponse, MetadataResponse) = tokio::join!(
        ask(&listener, ApiKey::InitProducerId, 4, &init),
        ask(&listener, ApiKey::Fetch, 11, &fetch),
        ask(&listener, ApiKey::Metadata, 9, &metadata),
    );
    assert_eq!(init.error_code, 14);
    assert_eq!(fetch.responses[0].partitions[0].error_code, 6);
    let partition = &metadata.topics[0].partitions[0];
    assert_eq!((partition.error_code, partition.leader_id.0), (5, -1));
    listener.shutdown().await;
}

async fn ask<A: Decodable>(
    listener: &felix_kafka::Running,
    api: ApiKey,
    version: i16,
    request: &impl Encodable,
) -> A {
    let mut wire = Wire::connect(listener.address()).await;
    wire.ask(api, version, request).await.unwrap()
}
