//! Tests caches and counters in transactions, with raw calls.

use felix_client::raw::transactions::{
    CacheWrite, TransactionAdd, TransactionEnd, TransactionError, TransactionInit,
};
use felix_client::raw::{List, Raw};
use felix_client::{CallFailed, Client, WatchFrom};
use felix_e2e::Home;
use felix_e2e::cluster::{Cluster, Outcome, PATIENCE, until};
use serde_json::json;
use tokio::time::timeout;

/// The coordinator's decision: `None` for a commit.
pub(crate) type Decision = Option<TransactionError>;

fn home() -> Outcome<Home> {
    Ok(Home::new(env!("CARGO_BIN_EXE_felix-e2e"))?)
}

fn write(kind: u16, cache: &str, key: &str) -> CacheWrite {
    CacheWrite {
        namespace: "default".into(),
        cache: cache.into(),
        key: key.into(),
        kind,
        value: Default::default(),
        ttl_ms: None,
        delta: 0,
        condition: CacheWrite::ALWAYS,
        version: 0,
        incarnation: None,
    }
}

pub(crate) fn put(cache: &str, key: &str, value: &str) -> CacheWrite {
    CacheWrite {
        value: value.to_owned().into(),
        ..write(CacheWrite::PUT, cache, key)
    }
}

fn add(cache: &str, key: &str, delta: i64) -> CacheWrite {
    CacheWrite {
        delta,
        ..write(CacheWrite::ADD, cache, key)
    }
}

pub(crate) fn at_version(write: CacheWrite, version: u64) -> CacheWrite {
    CacheWrite {
        condition: CacheWrite::IF_VERSION,
        version,
        ..write
    }
}

/// Opens a transaction, and returns the call that commits it with these writes.
pub(crate) async fn open(raw: &Raw, id: &str, writes: &[CacheWrite]) -> Outcome<TransactionEnd> {
    open_for(raw, id, 3_600_000, writes).await
}

/// Like [`open`], with a timeout.
pub(crate) async fn open_for(
    raw: &Raw,
    id: &str,
    timeout_ms: u32,
    writes: &[CacheWrite],
) -> Outcome<TransactionEnd> {
    let opened = until(async || {
        let init = TransactionInit {
            id: id.into(),
            timeout_ms,
            producer: None,
            epoch: 0,
        };
        let owner = raw.transaction(init).await?;
        let add = TransactionAdd {
            id: id.into(),
            producer: owner.producer,
            epoch: owner.epoch,
            checks_stamp: false,
            stamp: None,
            streams: List::default(),
            group: None,
        };
        let opened = raw.transaction(add).await?;
        match opened.error {
            0 => Ok(opened),
            _ => Err(format!("{owner:?}, then {opened:?}").into()),
        }
    });
    let opened = opened.await?;
    Ok(TransactionEnd {
        id: id.into(),
        producer: opened.producer,
        epoch: opened.epoch,
        commit: true,
        stamp: opened.stamp,
        caches: List::build(writes.iter().cloned())?,
        claims: List::default(),
    })
}

pub(crate) async fn end(raw: Raw, end: TransactionEnd) -> Result<Decision, CallFailed> {
    let answer = raw.transaction(end).await?;
    Ok(TransactionError::from_number(answer.error))
}

pub(crate) async fn commit(client: &Client, id: &str, writes: &[CacheWrite]) -> Outcome<Decision> {
    Ok(end(client.raw(), open(&client.raw(), id, writes).await?).await?)
}

pub(crate) async fn value(client: &Client, cache: &str, key: &str) -> Outcome<Option<String>> {
    let entry = client.cache(cache)?.get(key).await?;
    Ok(entry.map(|it| String::from_utf8_lossy(&it.value).into()))
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn writes_to_several_shards_apply_together_or_not_at_all() -> Outcome {
    let cluster = Cluster::start(home()?).await?;
    cluster.run("cache create c --shards 6").await?;
    let client = cluster.client(0).await?;
    let (cache, counter) = (client.cache("c")?, client.counter("c")?);
    let version = cache.put("a", "old").await?.ok_or("no version")?;
    cache.put("gone", "old").await?;
    counter.add("n", 1).await?;
    let mut watch = cache.watch("a").await?;

    let check = |version| at_version(write(CacheWrite::CHECK, "c", "gone"), version);
    for (fault, error) in [
        (check(u64::MAX), TransactionError::ConditionFailed),
        (add("c", "n", i64::MAX), TransactionError::WriteRefused),
    ] {
        let writes = [put("c", "a", "aborted"), add("c", "m", 1), fault];
        assert_eq!(commit(&client, "t", &writes).await?, Some(error));
    }
    assert_eq!(value(&client, "c", "a").await?.as_deref(), Some("old"));
    assert_eq!(counter.get("m").await?, None);

    let expiring = CacheWrite {
        ttl_ms: Some(3_600_000),
        ..put("c", "b", "new")
    };
    let writes = [
        at_version(put("c", "a", "first"), version),
        put("c", "a", "second"),
        expiring,
        write(CacheWrite::DELETE, "c", "gone"),
        add("c", "n", 2),
        add("c", "n", 4),
    ];
    assert_eq!(commit(&client, "t", &writes).await?, None);
    let a = cache.get("a").await?.ok_or("no entry")?;
    assert_eq!(a.value, "second");
    let b = cache.get("b").await?.ok_or("no entry")?;
    assert!(b.value == "new" && b.expires_at_ms.is_some());
    assert_eq!(value(&client, "c", "gone").await?, None);
    assert_eq!(counter.get("n").await?, Some(7));

    // A live watch and one that reads the log show the committed values only.
    let mut replay = cache
        .watch("a")
        .from(WatchFrom::Offset(version + 1))
        .await?;
    for watch in [&mut watch, &mut replay] {
        let mut next =
            async || Outcome::Ok(timeout(PATIENCE, watch.next()).await??.ok_or("ended")?);
        assert_eq!(next().await?.value, Some("first".into()));
        assert_eq!(Some(next().await?.offset), a.version);
    }
    Ok(())
}

#[tokio::test]
async fn a_commit_with_a_bad_or_forbidden_write_is_refused_and_changes_nothing() -> Outcome {
    let home = home()?;
    let node = home.start().await?;
    for line in ["c --max-record-size 1KiB", "m --durable no", "r", "hidden"] {
        let line = format!("cache create {line}");
        home.ok(&line.split(' ').collect::<Vec<_>>()).await?;
    }
    let permissions = [
        "transaction.use:transaction:dev/*",
        "cache.write:cache:dev/default/c",
        "cache.write:cache:dev/default/m",
        "cache.read:cache:dev/default/r",
    ];
    let spec = json!({ "permissions": permissions });
    let client = node.client_with(&node.token(&home, spec).await?).await?;
    for (bad, code) in [
        (put("c", "", "v"), "invalid_request"),
        (put("c", "k", &"v".repeat(1024)), "limit_exceeded"),
        (write(9, "c", "k"), "invalid_request"),
        (at_version(add("c", "k", 1), 0), "invalid_request"),
        (put("m", "k", "v"), "invalid_request"),
        (put("r", "k", "v"), "forbidden"),
        (add("r", "k", 1), "forbidden"),
        (write(CacheWrite::CHECK, "hidden", "k"), "forbidden"),
        (put("missing", "k", "v"), "forbidden"),
    ] {
        let call = open(&client.raw(), "t", &[put("c", "a", "v"), bad.clone()]).await?;
        let refused = end(client.raw(), call).await.err().ok_or("accepted")?;
        assert_eq!(refused.code(), code, "{bad:?}: {refused}");
    }
    assert_eq!(value(&node.client().await?, "c", "a").await?, None);
    let checks = ["c", "r"].map(|cache| write(CacheWrite::CHECK, cache, "k"));
    assert_eq!(commit(&client, "t", &checks).await?, None);
    Ok(())
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn compaction_drops_intents_and_a_restart_keeps_their_writes() -> Outcome {
    let home = home()?;
    let node = home.start().await?;
    home.ok(&["cache", "create", "c"]).await?;
    let (client, large) = (node.client().await?, "x".repeat(100_000));
    for _ in 0..20 {
        let writes = [put("c", "k", &large), add("c", "n", 1)];
        assert_eq!(commit(&client, "t", &writes).await?, None);
    }
    until(async || {
        let mut bytes = 0;
        for segment in home.segments("/c@")? {
            bytes += std::fs::read(segment)?
                .iter()
                .filter(|it| **it == b'x')
                .count();
        }
        // Up to 1 MiB of obsolete records is not worth a compaction.
        match bytes < 1_400_000 {
            true => Ok(()),
            false => Err(format!("{bytes} of 4,000,000 bytes of values are left").into()),
        }
    })
    .await?;
    node.kill().await?;

    let node = home.start().await?;
    let client = node.client().await?;
    assert_eq!(commit(&client, "t", &[add("c", "n", 1)]).await?, None);
    assert_eq!(value(&client, "c", "k").await?, Some(large));
    assert_eq!(client.counter("c")?.get("n").await?, Some(21));
    Ok(())
}
