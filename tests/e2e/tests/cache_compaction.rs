//! Compaction of a cache's log while clients write to it.

use felix_e2e::cluster::Outcome;
use felix_e2e::{Home, eventually};

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_key_that_is_written_all_the_time_does_not_fill_the_disk() -> Outcome {
    let home = Home::new(env!("CARGO_BIN_EXE_felix-e2e"))?;
    let node = home.start().await?;
    home.ok(&["cache", "create", "c"]).await?;
    let cache = node.client().await?.cache("c")?;
    cache.put("cold", "kept").await?;

    // On its own thread, so that reading the metrics does not interrupt it.
    let writer =
        tokio::spawn(async move { while cache.put("hot", vec![b'x'; 2000]).await.is_ok() {} });
    let compacted = eventually(|| async {
        let compactions = node.metric("felix_cache_compactions_total").await;
        (compactions.ok()? >= 1.0).then_some(())
    });
    compacted.await.ok_or("the log was not compacted")?;
    writer.abort();
    node.kill().await?;

    // The first segment is the compacted one. It had over 1 MiB.
    let segments = home.segments("/c@")?;
    let first = segments.iter().min().ok_or("no segment")?;
    let bytes = std::fs::metadata(first)?.len();
    assert!(bytes < 10_000, "{bytes} bytes are left");

    let node = home.start().await?;
    let cache = node.client().await?.cache("c")?;
    assert_eq!(cache.get("cold").await?.ok_or("no entry")?.value, "kept");
    assert_eq!(cache.get("hot").await?.ok_or("no entry")?.value.len(), 2000);
    Ok(())
}
