//! Tests job queues through the Rust client, against a real node.

#![expect(clippy::unwrap_used, reason = "a test may panic")]

use std::sync::{Arc, Mutex};
use std::time::Duration;

use bytes::Bytes;
use felix_client::{
    ActiveJob, CacheSettings, Client, NewJob, Queue, QueueJobState, QueueOptions, Record,
    StreamSettings, TransactionFailed,
};
use felix_e2e::{Home, Node};
use futures_util::future::join_all;
use tokio::sync::mpsc;

const DAY: Duration = Duration::from_secs(24 * 3_600);

#[tokio::test]
async fn unawaited_jobs_with_and_without_ids_keep_the_order_of_their_key() {
    let site = Site::with_shards(3).await;
    let job = |number: u32| {
        let job = NewJob::new(Record::new(number.to_string()).key("ann"));
        match number % 3 {
            0 => job,
            _ => job.id(format!("job-{number}")),
        }
    };
    let added = join_all((0..60).map(|number| site.queue.add(job(number)))).await;

    let ran = site.run_all().await;
    assert_eq!(ran, (0..60).map(|it| it.to_string()).collect::<Vec<_>>());
    for (job, value) in added.into_iter().zip(ran) {
        let found = site.queue.job(job.unwrap().id());
        assert_eq!(found.result().await.unwrap().unwrap(), value);
    }
}

#[tokio::test]
async fn an_id_is_one_job_whatever_its_key_until_that_job_is_cancelled() {
    let site = Site::with_shards(3).await;
    let add = async |key: Option<&'static str>| {
        let record = key.map_or_else(|| Record::new("none"), |key| Record::new(key).key(key));
        site.queue.add(NewJob::new(record).id("one")).await.unwrap()
    };
    for key in ["a", "b", "c", "d", "e", "f"] {
        assert_eq!(add(Some(key)).await.is_new(), Some(true), "{key}");
        for other in [None, Some("a"), Some("b"), Some("c")] {
            assert_eq!(add(other).await.is_new(), Some(false), "{key}, {other:?}");
        }
        assert!(site.queue.job("one").cancel().await.unwrap());
    }
    assert_eq!(add(None).await.is_new(), Some(true));
    assert_eq!(site.run_all().await, ["none"]);
}

#[tokio::test]
async fn a_transactional_handler_stores_its_result_and_cancels_its_timeout_job() {
    let site = Site::with_shards(2).await;
    let late = NewJob::new("late").id("timeout").delay(DAY);
    let timeout = site.queue.add(late).await.unwrap();
    let step = site.queue.add("step").await.unwrap();
    let cancelled = timeout.clone();
    let handler = move |transaction: felix_client::Transaction, _| {
        let cancelled = cancelled.clone();
        async move {
            transaction.cancel_job(&cancelled).await?;
            Ok(Some("paid".into()))
        }
    };
    let (worker, transactions) = (site.client.worker("w"), site.client.transactions());
    let worker = worker.serve_queue_in_transactions(&site.queue, None, &transactions, handler);
    let stop = async { assert_eq!(step.result().await.unwrap().unwrap(), "paid") };
    worker.run_until(stop).await.unwrap();
    assert_eq!(timeout.result().await.unwrap_err().code(), "job_cancelled");
}

#[tokio::test]
async fn cancelling_a_running_job_drops_its_handler_without_a_failure() {
    let site = Site::with_shards(1).await;
    let job = site.queue.add("slow").await.unwrap();
    let (events, mut seen) = mpsc::unbounded_channel();
    let (started, failed) = (events.clone(), events.clone());
    let worker = site.client.worker("w");
    let worker = worker.serve_queue(&site.queue, None, |_| std::future::pending());
    let worker = worker
        .before_attempt(move |_| started.send("started").unwrap())
        .on_failure(move |_| failed.send("failed").unwrap())
        .after_attempt(move |job| {
            assert!(job.is_cancelled() && !job.is_overdue());
            events.send("cancelled").unwrap();
        });
    let stop = async {
        assert_eq!(seen.recv().await, Some("started"));
        assert!(job.cancel().await.unwrap());
        assert_eq!(seen.recv().await, Some("cancelled"));
    };
    worker.run_until(stop).await.unwrap();
    assert!(seen.try_recv().is_err());
}

#[tokio::test]
async fn a_result_that_is_too_large_leaves_the_job_done() {
    let site = Site::with_shards(1).await;
    let job = site.queue.add("x").await.unwrap();
    let handler = async |_| Ok(Some(vec![0; 2 << 20].into()));
    let worker = site.client.worker("w");
    let worker = worker.serve_queue(&site.queue, None, handler);
    worker.until_empty().run().await.unwrap();
    assert_eq!(job.result().await.unwrap_err().code(), "result_unusable");
    let done = site.queue.jobs(QueueJobState::Done, None, 9).await.unwrap();
    assert_eq!(done.jobs.len(), 1);
}

#[tokio::test]
async fn a_transaction_runs_once_for_its_key() {
    let site = Site::with_shards(1).await;
    let (transactions, queue) = (site.client.transactions(), &site.queue);
    let run = |name: &'static str| {
        transactions.run_once("request-1", move |transaction| async move {
            transaction.add_job(queue, name).await?;
            Ok::<_, TransactionFailed>(Bytes::from(name))
        })
    };
    let results = join_all(["a", "b", "c"].map(run)).await;
    let [ran] = &site.run_all().await[..] else {
        panic!("not exactly one job");
    };
    for result in results {
        assert_eq!(result.unwrap(), ran);
    }
}

#[tokio::test]
async fn two_programs_adopt_an_older_queue_at_once() {
    let site = Site::with_shards(1).await;
    let client = &site.client;
    let settings = StreamSettings::default().shards(3);
    client.create_stream("old", &settings).await.unwrap();
    let settings = CacheSettings::default();
    client.create_cache("old.jobs", &settings).await.unwrap();
    let ids = ["a", "b", "c", "d"];
    for id in ids {
        let record = Record::new(id).header("felix-job-id", id);
        client.publish("old", record).await.unwrap();
    }
    let group = client.group("old", "workers").unwrap();
    let mut worker = group.worker("w").await.unwrap();
    let first = worker.next().await.unwrap();
    let (incarnation, offset) = (first.origin.incarnation, first.offset);
    first.ack().await.unwrap();
    let cache = client.cache("old.jobs").unwrap();
    let key = format!("result/{incarnation}/0/{offset}/0/workers");
    cache.put_with_ttl(&key, "1 sent", DAY).await.unwrap();
    for id in ids {
        let key = format!("id/{incarnation}/{id}");
        let scheduled = "scheduled 0 1000 1000";
        cache.put_with_ttl(&key, scheduled, DAY).await.unwrap();
    }

    let [one, other] = [(); 2].map(|()| client.queue("old", QueueOptions::default()).unwrap());
    let (done, waiting) = (one.job("a"), other.job("b"));
    let (result, status) = tokio::join!(done.result(), waiting.status());
    assert_eq!(result.unwrap().unwrap(), "sent");
    assert_eq!(status.unwrap().state, QueueJobState::Waiting);
    for id in ids {
        let again = one.add(NewJob::new("again").id(id)).await.unwrap();
        assert_eq!(again.is_new(), Some(false), "{id}");
    }
    assert!(!one.open().await.unwrap().queue.unwrap().removes_finished);
    assert!(!client.delete_cache("old.jobs").await.unwrap());
}

/// A node with the queue `emails`.
struct Site {
    client: Client,
    queue: Queue,
    _running: (Node, Home),
}

impl Site {
    async fn with_shards(shards: u32) -> Self {
        let home = Home::new(env!("CARGO_BIN_EXE_felix-e2e")).unwrap();
        let node = home.start().await.unwrap();
        let client = node.client().await.unwrap();
        let settings = StreamSettings::default().shards(shards);
        let settings = settings.queue("workers", DAY);
        client.create_stream("emails", &settings).await.unwrap();
        Self {
            queue: client.queue("emails", QueueOptions::default()).unwrap(),
            client,
            _running: (node, home),
        }
    }

    /// Runs every job, with its data as its result, and returns the data in that order.
    async fn run_all(&self) -> Vec<String> {
        let ran = Arc::new(Mutex::new(Vec::new()));
        let noted = Arc::clone(&ran);
        let handler = move |job: ActiveJob| {
            let data = String::from_utf8(job.value.clone().unwrap().into()).unwrap();
            noted.lock().unwrap().push(data);
            async move { Ok(job.value.clone()) }
        };
        let worker = self.client.worker("w").concurrency(4).until_empty();
        let worker = worker.serve_queue(&self.queue, None, handler);
        worker.run().await.unwrap();
        ran.lock().unwrap().clone()
    }
}
