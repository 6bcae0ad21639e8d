//! `trim_before` of the published protocol.

#![expect(clippy::unwrap_used, reason = "a test may panic")]

use felix_e2e::raw::Wire;
use felix_e2e::{Home, Node};
use serde_json::{Value, json};

const KEPT: &str = r#""available":2,"trim_headers":"aGVsbG8=""#;

#[tokio::test]
async fn a_trim_is_conditional_survives_a_restart_and_gives_late_readers_its_headers() {
    let home = Home::new(env!("CARGO_BIN_EXE_felix-e2e")).unwrap();
    let node = home.start().await.unwrap();
    let client = node.client().await.unwrap();
    for payload in ["a", "b", "c"] {
        client.publish("orders", payload).await.unwrap();
    }
    for (before, expected, headers, answer) in [
        (4, 3, "", "trim_past_tail"),
        (2, 2, "", "offset_mismatch"),
        (2, 3, &"AAAA".repeat(30_000), "limit_exceeded"),
        (2, 3, "aGVsbG8=", r#""offset":3,"oldest":2"#),
        (1, 3, "", "offset_mismatch"),
        (1, 4, "", r#""request_id":1,"oldest":2"#),
    ] {
        let trim = json!({"type": "trim_before", "before": before, "expected_offset": expected, "headers": headers});
        check(&node, trim, answer).await;
    }
    assert_eq!(client.publish("orders", "d").await.unwrap().offset, Some(4));
    node.stop().await.unwrap();
    let node = home.start().await.unwrap();
    assert_eq!(home.payloads("orders").await.unwrap(), ["c", "d"]);
    for late in [
        json!({"type": "stream_read", "from": 1, "max_records": 0, "max_bytes": 0}),
        json!({"type": "subscribe", "start": {"offset": 1}}),
    ] {
        check(&node, late, KEPT).await;
    }
    node.stop().await.unwrap();

    // A flipped bit in the file's offset, its headers or its checksum.
    let segment = home.segments("orders@").unwrap().remove(0);
    let file = segment.parent().unwrap().with_file_name("trim-headers");
    for byte in [7, 8, 13] {
        let mut content = std::fs::read(&file).unwrap();
        content[byte] ^= 1;
        std::fs::write(&file, content).unwrap();
        let node = home.start().await.unwrap();
        let late = json!({"type": "subscribe", "start": {"offset": 1}});
        check(&node, late, KEPT).await;
        node.stop().await.unwrap();
    }
}

/// Sends a request about `orders` and looks for `part` in the answer's JSON.
async fn check(node: &Node, mut request: Value, part: &str) {
    let names = json!({"tenant_id": "dev", "namespace": "default", "stream": "orders", "shard": 0, "request_id": 1});
    request
        .as_object_mut()
        .unwrap()
        .extend(names.as_object().unwrap().clone());
    let wire = Wire::connect(node.ready()).await.unwrap();
    let mut stream = wire.authenticated().await.unwrap();
    let answer = stream.ask_json(&request).await.unwrap().encode();
    let answer = String::from_utf8_lossy(&answer);
    assert!(answer.contains(part), "{answer} lacks {part}");
}
