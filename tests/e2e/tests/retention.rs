//! Retention frees the disk of a running node.

use felix_client::Record;
use felix_e2e::{Home, eventually};

#[tokio::test]
async fn lowered_bounds_free_the_disk_whatever_the_timestamps_and_commits() {
    let home = Home::new(env!("CARGO_BIN_EXE_felix-e2e")).unwrap();
    let node = home.start().await.unwrap();
    let client = node.client().await.unwrap();
    let streams = [
        ("commits", "--retention-age=1s"),
        ("aged", "--retention-age=1s"),
        ("sized", "--retention-size=1MiB"),
    ];
    for (stream, bound) in streams {
        home.ok(&["stream", "create", stream]).await.unwrap();
        for _ in 0..40 {
            let record = Record::new(vec![b'x'; 100_000]).timestamp_ms(1 << 50);
            client.publish(stream, record).await.unwrap();
        }
        if stream == "commits" {
            home.ok(&["commit", stream, "order-7", "paid", "--put", "status=paid"])
                .await
                .unwrap();
        }
        home.ok(&["stream", "set", stream, bound, "--yes"])
            .await
            .unwrap();
    }
    // Sizes are in units of 100 kB, which is one record.
    let on_disk = |stream: &str| {
        let segments = home.segments(stream).ok()?.into_iter();
        let bytes = segments.map(|path| Some(path.metadata().ok()?.len()));
        Some(bytes.sum::<Option<u64>>()? / 100_000)
    };
    let sizes = || ["aged@", "sized@", "commits@"].map(on_disk);
    let freed = eventually(|| async { (sizes() == [0, 11, 0].map(Some)).then_some(()) }).await;
    assert!(freed.is_some(), "{:?}", sizes());
    node.kill().await.unwrap();
    let node = home.start().await.unwrap();
    assert_eq!(home.payloads("sized").await.unwrap().len(), 11);
    let state = home.ok(&["state", "get", "commits", "order-7", "status"]);
    assert_eq!(state.await.unwrap().trim(), "paid");
    for (stream, bytes) in [("commits", 0), ("sized", 1_000_000)] {
        let info = home
            .ok(&["stream", "info", stream, "--json"])
            .await
            .unwrap();
        let info: serde_json::Value = serde_json::from_str(&info).unwrap();
        assert_eq!(info["retention_exempt"], false, "{info}");
        assert!(info["size_bytes"].as_u64().unwrap() > bytes, "{info}");
    }
    let client = node.client().await.unwrap();
    for stream in ["aged", "sized"] {
        assert_eq!(client.subscribe(stream).await.unwrap().position(), Some(40));
    }
}
