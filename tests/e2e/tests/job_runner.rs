//! Tests what only Rust's handlers can do. The Python and Node.js tests cover the rest of the worker.

use std::future::pending;
use std::sync::Arc;
use std::sync::mpsc::channel;
use std::time::Duration;

use felix_client::{ActiveJob, JobFailed};
use felix_e2e::Home;
use felix_e2e::cluster::{Outcome, PATIENCE};
use tokio::sync::Notify;
use tokio::time::timeout;

async fn handle(job: ActiveJob) -> Result<(), JobFailed> {
    match str::from_utf8(job.value.as_deref().unwrap_or_default())? {
        "hang" => pending().await,
        "panic" => panic!("out of cheese"),
        "reject" => Err(JobFailed::reject("no such address")),
        "set aside" => Ok(job.set_aside("unreadable").await?),
        _ => Ok(()),
    }
}

#[tokio::test]
async fn each_way_to_fail_leaves_its_reason_and_frees_the_slot() -> Outcome {
    let home = Home::new(env!("CARGO_BIN_EXE_felix-e2e"))?;
    let node = home.start().await?;
    let client = node.client().await?;
    for job in ["hang", "panic", "reject", "set aside", "succeed"] {
        client.publish("orders", job).await?;
    }
    let group = client.group("orders", "g")?;
    let (report, reported) = channel();
    let worker = client
        .worker("w")
        .serve(&group, handle)
        .timeout(Duration::from_millis(500))
        .on_failure(move |failure| report.send(failure.job.is_overdue()).unwrap_or_default())
        .until_empty()
        .skip_delays();
    timeout(PATIENCE, Box::pin(worker.run_until(pending()))).await??;

    let letters = group.dead_letters(0, None, 10).await?;
    let attempts: Vec<u32> = letters.iter().map(|letter| letter.attempts).collect();
    assert_eq!(attempts, [5, 5, 1, 1]);
    let reasons = [
        "time limit",
        "out of cheese",
        "no such address",
        "unreadable",
    ];
    for (letter, reason) in letters.iter().zip(reasons) {
        assert!(letter.reason.contains(reason), "{letter:?}");
    }
    assert!(reported.try_iter().filter(|is_overdue| *is_overdue).count() >= 5);
    Ok(())
}

#[tokio::test]
async fn a_handler_hears_of_the_stop_and_hooks_that_panic_change_nothing() -> Outcome {
    let home = Home::new(env!("CARGO_BIN_EXE_felix-e2e"))?;
    let node = home.start().await?;
    let client = node.client().await?;
    client.publish("orders", "long").await?;
    let group = client.group("orders", "g")?;
    let started = Arc::new(Notify::new());
    let (note, notes) = channel();
    let hook = |name: &'static str| {
        let (note, started) = (note.clone(), Arc::clone(&started));
        move |_: &ActiveJob| {
            note.send(name).unwrap_or_default();
            started.notify_one();
            panic!("a broken hook");
        }
    };
    let worker = client
        .worker("w")
        .serve(&group, async |job: ActiveJob| {
            job.stopping().await;
            Err(JobFailed::retry_in(Duration::ZERO, "stopping"))
        })
        .before_attempt(hook("before"))
        .after_attempt(hook("after"))
        .grace(PATIENCE * 2);
    timeout(PATIENCE, Box::pin(worker.run_until(started.notified()))).await??;

    assert_eq!(notes.try_iter().collect::<Vec<_>>(), ["before", "after"]);
    let mut next = group.worker("next").await?;
    assert_eq!(timeout(PATIENCE, next.next()).await??.attempts, 1);
    Ok(())
}
