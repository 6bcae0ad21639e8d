//! Kills brokers while a commit has locked a key and reserved a job.

use std::time::Duration;

use felix_client::raw::List;
use felix_client::raw::transactions::{ClaimsOf, TransactionEnd, TransactionError};
use felix_client::{CallFailed, Client};
use felix_e2e::Home;
use felix_e2e::cluster::{Cluster, Outcome, until};
use felix_model::routing::transaction_shard;
use felix_wire::extension::requests::Claim;
use rustix::process::Signal;
use tokio::task::JoinHandle;

use crate::cache_transactions::{Decision, at_version, commit, end, open, open_for, put, value};
use crate::claim_transactions::{ack, assert_caught_up, claim};

const COORDINATOR: usize = 0;
const LEADER: usize = 1;
const STALLED: usize = 2;

const HOUR_MS: u32 = 3_600_000;

/// Claims expire at once, so only a reservation keeps the job from being delivered again.
const VISIBILITY: Duration = Duration::from_millis(1);

type Ending = JoinHandle<Result<Decision, CallFailed>>;

/// The shard that coordinates the id `t`, as `felixctl` names it.
fn coordinator() -> String {
    let shard = transaction_shard("dev", "t");
    format!("_felix/_system/_transactions --shard {shard}")
}

/// Starts a cluster with the caches `c` and `lone`, and with one delivered job. Only `STALLED` has a copy of `lone`.
async fn start() -> Outcome<(Cluster, Client)> {
    let cluster = Cluster::start(Home::new(env!("CARGO_BIN_EXE_felix-e2e"))?).await?;
    cluster.run("stream create jobs").await?;
    cluster.run("cache create c").await?;
    cluster.run("cache create lone --replication 1").await?;
    for (name, broker) in [
        (coordinator().as_str(), COORDINATOR),
        ("jobs", LEADER),
        ("c --cache", LEADER),
        ("lone --cache", STALLED),
    ] {
        let to = &cluster.brokers.get(broker).ok_or("no such broker")?.name;
        let line = format!("shard move {name} --to {to} --wait");
        until(async || match cluster.run(&line).await {
            Err(error) if !error.to_string().contains("leads the shard already") => Err(error),
            _ => Ok(()),
        })
        .await?;
    }
    let client = cluster.client(COORDINATOR).await?;
    let old = [put("c", "k", "old"), put("lone", "k", "old")];
    assert_eq!(commit(&client, "t", &old).await?, None);
    client.publish("jobs", "job").await?;
    Ok((cluster, client))
}

/// Starts a commit that locks key `k` of `c`, reserves the job, and then waits for `lone`. Stop `STALLED` first.
async fn stall(client: &Client, timeout_ms: u32) -> Outcome<Ending> {
    let job = claim(&client.group("jobs", "g")?, VISIBILITY).await?;
    let new = [put("c", "k", "new"), put("lone", "k", "new")];
    let call = TransactionEnd {
        claims: ack(job.offset, job.attempts)?,
        ..open_for(&client.raw(), "t", timeout_ms, &new).await?
    };
    // Each probe has a write that always fails, so it holds nothing itself.
    let claims = [job.offset, u64::MAX].map(|offset| Claim {
        offset,
        attempts: job.attempts,
    });
    let claims = ClaimsOf {
        claims: List::build(claims)?,
        ..call.claims.iter().next().ok_or("no claim")?
    };
    let probes = [
        (
            vec![at_version(put("c", "k", ""), u64::MAX)],
            List::default(),
        ),
        (Vec::new(), List::build([claims])?),
    ];
    let ending = tokio::spawn(end(client.raw(), call));
    let mut ids = (0..).map(|number| format!("probe-{number}"));
    let id = ids.find(|id| transaction_shard("dev", id) == transaction_shard("dev", "t"));
    let id = id.ok_or("no id")?;
    for (writes, claims) in probes {
        until(async || {
            let probe = TransactionEnd {
                claims: claims.clone(),
                ..open(&client.raw(), &id, &writes).await?
            };
            match end(client.raw(), probe).await? {
                Some(TransactionError::Conflict) => Ok(()),
                other => Err(format!("the commit holds nothing yet: {other:?}").into()),
            }
        })
        .await?;
    }
    Ok(ending)
}

/// Asserts that all of the commit's writes took effect or none, and that it holds nothing.
async fn assert_settled(client: &Client, is_committed: bool) -> Outcome {
    for cache in ["c", "lone"] {
        let found = until(async || value(client, cache, "k").await).await?;
        let expected = if is_committed { "new" } else { "old" };
        assert_eq!(found.as_deref(), Some(expected), "{cache}");
    }
    // The id's next transaction waits for all markers.
    assert_eq!(commit(client, "t", &[put("c", "k", "next")]).await?, None);
    let group = client.group("jobs", "g")?;
    if is_committed {
        return assert_caught_up(&group).await;
    }
    assert_eq!(claim(&group, VISIBILITY).await?.attempts, 2);
    Ok(())
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_locked_key_and_a_reserved_job_survive_the_kill_of_their_leader() -> Outcome {
    let (mut cluster, client) = start().await?;
    cluster.brokers[STALLED].pause().await?;
    let ending = stall(&client, HOUR_MS).await?;
    cluster.brokers[LEADER].kill().await?;
    cluster.brokers[STALLED].signal(Signal::CONT)?;
    // The coordinator aborts if a very busy machine makes it wait too long for the paused broker.
    let decision = ending.await??;
    println!("the decision is {decision:?}");
    assert!(matches!(decision, None | Some(TransactionError::Conflict)));
    assert_settled(&client, decision.is_none()).await
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_new_coordinator_frees_the_key_and_the_job_of_an_undecided_commit() -> Outcome {
    let (mut cluster, client) = start().await?;
    cluster.brokers[STALLED].pause().await?;
    stall(&client, HOUR_MS).await?.abort();
    cluster.brokers[COORDINATOR].kill().await?;
    cluster.brokers[STALLED].signal(Signal::CONT)?;
    assert_settled(&cluster.client(LEADER).await?, false).await
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_cache_and_a_group_abort_a_transaction_that_its_coordinator_has_lost() -> Outcome {
    let (mut cluster, client) = start().await?;
    cluster.brokers[STALLED].kill().await?;
    stall(&client, 5_000).await?.abort();
    cluster.brokers[COORDINATOR].kill().await?;
    cluster.brokers[LEADER].kill().await?;
    // This broker's copy of the coordinator's log ends before the transaction.
    cluster.brokers[STALLED].restart()?;
    // A dead broker that still counts as live would keep its copy through the promotion.
    until(async || {
        let listed = cluster.run("broker ls --json").await?;
        let brokers: serde_json::Value = serde_json::from_str(&listed)?;
        let states =
            [COORDINATOR, LEADER, STALLED].map(|it| brokers["items"][it]["state"].as_str());
        match states == [Some("down"), Some("down"), Some("live")] {
            true => Ok(()),
            false => Err(listed.into()),
        }
    })
    .await?;
    let promote = format!("shard promote {} --accept-loss", coordinator());
    until(async || cluster.run(&promote).await).await?;
    cluster.brokers[COORDINATOR].restart()?;
    cluster.brokers[LEADER].restart()?;
    let client = until(async || cluster.client(STALLED).await).await?;
    assert_settled(&client, false).await
}
