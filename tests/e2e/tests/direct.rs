//! Our client sends to the leaders directly.

use felix_client::Client;
use felix_e2e::Home;
use felix_e2e::cluster::{Cluster, Outcome};
use futures_util::future::try_join_all;

#[tokio::test]
async fn publishes_that_are_awaited_together_keep_the_order_of_their_calls() -> Outcome {
    let cluster = Cluster::start(Home::new(env!("CARGO_BIN_EXE_felix-e2e"))?).await?;
    cluster.run("stream create s").await?;
    let follower = (cluster.in_sync("s").await? + 1) % 3;
    let (ready, entry) = (cluster.node.ready(), cluster.brokers.get(follower));
    let client = Client::builder()
        .broker(&entry.ok_or("no such broker")?.address)
        .tenant(&ready.tenant)
        .token(ready.token.as_str())
        .ca_file(&ready.ca_file)
        .server_name(&ready.server_name);
    let publisher = client.connect().await?.publisher("s")?;
    publisher.publish("first").await?;
    let sent: Vec<_> = (0..1_000).map(|number| number.to_string()).collect();
    // More concurrent calls than the locks that tokio lets a task take before it must yield.
    for round in sent.chunks(200) {
        try_join_all(round.iter().map(|it| publisher.publish(it.clone()))).await?;
    }
    assert_eq!(cluster.home.payloads("s").await?.split_off(1), sent);
    Ok(())
}
