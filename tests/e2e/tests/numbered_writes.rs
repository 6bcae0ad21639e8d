//! Tests the repeats of numbered writes, and their order.

use std::time::{SystemTime, UNIX_EPOCH};

use felix_e2e::cluster::Outcome;
use felix_e2e::raw::Wire;
use felix_e2e::{Home, eventually};
use felix_wire::error::Retry;
use felix_wire::extension::ExtensionReply;
use felix_wire::extension::requests::{
    Ask, CacheDelete, CachePut, Condition, CounterAdd, CounterDelete, SERIES_UNKNOWN, WriteNumber,
};
use serde_json::json;

fn number(slot: u16) -> Outcome<Option<WriteNumber>> {
    let now = SystemTime::now().duration_since(UNIX_EPOCH)?;
    Ok(Some(WriteNumber {
        series: 77,
        slot,
        sequence: now.as_micros().try_into()?,
        repeats: 1,
    }))
}

fn put(key: &str, condition: Option<Condition>, number: Option<WriteNumber>) -> Ask {
    let put = CachePut {
        key: key.into(),
        value: "first".into(),
        ttl_ms: None,
        condition,
        number,
        follows: None,
    };
    put.into()
}

/// A write of each kind. The second put's condition holds, and the third's does not.
fn writes() -> Outcome<Vec<Ask>> {
    let delete = CacheDelete {
        key: "deleted".into(),
        version: None,
        want_value: true,
        number: number(3)?,
        follows: None,
    };
    let add = CounterAdd {
        key: "sum".into(),
        delta: 5,
        once: None,
        ttl_ms: None,
        number: number(4)?,
        follows: None,
    };
    let delete_counter = CounterDelete {
        key: "sum".into(),
        number: number(5)?,
        follows: None,
    };
    Ok(vec![
        put("plain", None, number(0)?),
        put("deleted", Some(Condition::Absent), number(1)?),
        put("deleted", Some(Condition::Absent), number(2)?),
        delete.into(),
        add.into(),
        delete_counter.into(),
    ])
}

async fn answers(wire: Wire, writes: &[Ask]) -> Outcome<Vec<ExtensionReply>> {
    let mut stream = wire.authenticated().await?;
    let mut answers = Vec::new();
    for write in writes {
        answers.push(stream.call("c", write.clone()).await?);
    }
    Ok(answers)
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_repeat_gets_its_first_answer_after_compaction_and_restarts_and_changes_nothing()
-> Outcome {
    let home = Home::new(env!("CARGO_BIN_EXE_felix-e2e"))?;
    let node = home.start().await?;
    home.ok(&["cache", "create", "c"]).await?;
    let writes = writes()?;
    let first = answers(Wire::connect(node.ready()).await?, &writes).await?;
    let is_refused = |answer: &ExtensionReply| matches!(answer, ExtensionReply::Refused(_));
    let refused: Vec<_> = first.iter().map(is_refused).collect();
    assert_eq!(refused, [false, false, true, false, false, false]);

    let client = node.client().await?;
    let cache = client.cache("c")?;
    cache.put("plain", "newer").await?;
    client.counter("c")?.add("sum", 100).await?;
    for _ in 0..4 {
        cache.put("large", vec![b'x'; 900_000]).await?;
    }
    let compacted = eventually(|| async {
        let compactions = node.metric("felix_cache_compactions_total").await;
        (compactions.ok()? >= 1.0).then_some(())
    });
    compacted.await.ok_or("the log was not compacted")?;
    node.kill().await?;

    // The first start has the index that compaction saved, and the second has only the log.
    for has_index in [true, false] {
        if !has_index {
            let segment = home.segments("/c@")?.pop().ok_or("no segment")?;
            std::fs::remove_file(segment.parent().ok_or("no log")?.with_file_name("index"))?;
        }
        let node = home.start().await?;
        assert_eq!(
            answers(Wire::connect(node.ready()).await?, &writes).await?,
            first
        );
        let client = node.client().await?;
        let cache = client.cache("c")?;
        assert_eq!(cache.get("plain").await?.ok_or("no entry")?.value, "newer");
        assert_eq!(cache.get("deleted").await?, None);
        assert_eq!(client.counter("c")?.get("sum").await?, Some(100));
        node.kill().await?;
    }
    Ok(())
}

#[tokio::test]
async fn another_principal_that_knows_a_writes_number_does_not_get_its_answer() -> Outcome {
    let home = Home::new(env!("CARGO_BIN_EXE_felix-e2e"))?;
    let node = home.start().await?;
    home.ok(&["cache", "create", "c"]).await?;
    let admin = &node.ready().controlplane_token;
    let given = json!({"user": "p:other", "role": "role:tenant-admin"});
    let path = "/v1/tenants/dev/rbac/groupings";
    node.controlplane(admin, reqwest::Method::POST, path, Some(&given))
        .await?;
    let token = node.token(&home, json!({"principal": "p:other"})).await?;

    let writes = writes()?;
    answers(Wire::connect(node.ready()).await?, &writes).await?;
    let other = Wire::connect(node.ready())
        .await?
        .with_token(token.as_str());
    for answer in answers(other, &writes).await? {
        let ExtensionReply::Refused(refused) = answer else {
            return Err(format!("the other principal got {answer:?}").into());
        };
        assert_eq!(refused.failure.reason(), Some(SERIES_UNKNOWN));
        assert_eq!(refused.failure.retry(), Retry::OutcomeUnknown);
        assert!(refused.number.is_some());
    }
    Ok(())
}

#[tokio::test]
async fn the_publishers_of_one_client_keep_their_order_on_several_connections() -> Outcome {
    let home = Home::new(env!("CARGO_BIN_EXE_felix-e2e"))?;
    let node = home.start().await?;
    home.ok(&["stream", "create", "s"]).await?;
    let client = node.builder().connections(4).connect().await?;
    let mut receipts = Vec::new();
    for _ in 0..200 {
        receipts.push(client.publisher("s")?.send("record").await?);
    }
    let mut offsets = Vec::new();
    for receipt in receipts {
        offsets.push(receipt.await?.offset.ok_or("no offset")?);
    }
    assert!(offsets.is_sorted(), "{offsets:?}");
    Ok(())
}
