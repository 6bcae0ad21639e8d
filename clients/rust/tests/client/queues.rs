//! Tests which requests a job queue sends.

use std::pin::pin;
use std::task::Poll;

use felix_client::{Client, NewJob, Queue, QueueJobState, QueueOptions};
use felix_wire::error::{Code, Failure};
use felix_wire::extension::raw::CatalogueGot;
use felix_wire::extension::requests::{
    AddedJob, Ask, JobState, JobStatus, List, QueueAdd, QueueAdded, QueueGet, QueueGot, Reply,
};

use super::fake::{FakeBroker, FakeConn, FakeStream};

#[tokio::test]
async fn an_add_a_status_and_a_result_are_one_request_each() {
    let mut open = OpenQueue::new().await;
    let (queue, line) = (&open.queue, &mut open.line);
    let (job, add) = tokio::join!(queue.add(NewJob::new("x").id("a")), line.answer_add());
    let job = job.unwrap();
    assert_eq!((add.jobs.len(), job.is_new()), (1, Some(true)));

    let (status, get) = tokio::join!(job.status(), line.answer_get(JobState::Running));
    let status = status.unwrap();
    assert_eq!((get.id, get.wait_ms), (Some("a".into()), 0));
    assert_eq!(status.state, QueueJobState::Running);
    assert_eq!(status.progress.unwrap(), "stored");

    let (result, get) = tokio::join!(job.result(), line.answer_get(JobState::Done));
    assert_eq!((get.wants_result, get.wait_ms), (true, 30_000));
    assert_eq!(result.unwrap().unwrap(), "stored");
}

#[tokio::test]
async fn jobs_that_gather_during_a_request_share_the_next_in_their_order() {
    let mut open = OpenQueue::new().await;
    let (queue, line) = (&open.queue, &mut open.line);
    let mut first = pin!(queue.add("1"));
    start(&mut first).await;
    let (id, add) = line.add().await;
    let mut second = pin!(queue.add(NewJob::new("2").id("b")));
    let mut third = pin!(queue.add("3"));
    start(&mut second).await;
    start(&mut third).await;
    line.reply_added(id, &add).await;

    let next = line.answer_add().await;
    let values: Vec<_> = next.jobs.iter().map(|job| job.value).collect();
    assert_eq!(values, ["2", "3"]);
    assert_eq!((next.sender, next.request), (add.sender, add.request + 1));
    assert_eq!(third.await.unwrap().id(), "0/1");
}

#[tokio::test]
async fn an_add_with_an_unknown_outcome_is_repeated_under_its_number() {
    let mut open = OpenQueue::new().await;
    let (queue, line) = (&open.queue, &mut open.line);
    let serve = async {
        let (id, first) = line.add().await;
        let lost = Failure::new(Code::LeadershipLost, "");
        line.refuse(id, lost).await;
        assert_eq!(line.answer_add().await, first);
    };
    let (job, ()) = tokio::join!(queue.add("x"), serve);
    assert_eq!(job.unwrap().id(), "0/0");
}

#[tokio::test]
async fn a_job_that_is_too_large_fails_only_its_own_call() {
    let mut open = OpenQueue::new().await;
    let (queue, line) = (&open.queue, &mut open.line);
    let jobs = vec![NewJob::new("fits"), NewJob::new(vec![0; 101])];
    let (many, one, add) = tokio::join!(queue.add_many(jobs), queue.add("x"), line.answer_add());
    let failed = many.unwrap_err();
    assert_eq!(failed.code(), "limit_exceeded");
    assert!(failed.to_string().contains("jobs[1]"), "{failed}");
    assert_eq!((one.unwrap().id(), add.jobs.len()), ("0/0", 1));
}

/// A queue of one shard that has read its description.
struct OpenQueue {
    queue: Queue,
    line: FakeStream,
    _kept: (FakeBroker, Client, FakeConn, FakeStream),
}

impl OpenQueue {
    async fn new() -> Self {
        let record = r#"{"stream": "emails", "shards": 1, "replication_factor": 1, "durable": true,
            "sync": "on_commit", "max_record_bytes": 100, "cleanup": "delete", "incarnation": 1,
            "queue": {"group": "workers", "keep_ms": 1000, "removes_finished": true}}"#;
        let broker = FakeBroker::start();
        let (client, conn, pipe) = broker.calling(broker.builder()).await;
        let queue = client.queue("emails", QueueOptions::default()).unwrap();
        let serve = async {
            let mut line = conn.line().await;
            let (id, _) = line.call().await;
            let record = Some(record.into());
            line.reply(id, Reply::CatalogueGet(CatalogueGot { record }))
                .await;
            line
        };
        let (opened, line) = tokio::join!(queue.open(), serve);
        opened.unwrap();
        let _kept = (broker, client, conn, pipe);
        Self { queue, line, _kept }
    }
}

impl FakeStream {
    async fn add(&mut self) -> (u64, QueueAdd) {
        let (id, Ask::QueueAdd(add)) = self.call().await else {
            panic!("not an add");
        };
        (id, add)
    }

    async fn reply_added(&mut self, id: u64, add: &QueueAdd) {
        let jobs = (0..).take(add.jobs.len()).map(|offset| AddedJob {
            outcome: AddedJob::ADDED,
            offset: Some(offset),
        });
        let jobs = List::build(jobs).unwrap();
        self.reply(id, Reply::QueueAdd(QueueAdded { jobs })).await;
    }

    async fn answer_add(&mut self) -> QueueAdd {
        let (id, add) = self.add().await;
        self.reply_added(id, &add).await;
        add
    }

    async fn answer_get(&mut self, state: JobState) -> QueueGet {
        let (id, Ask::QueueGet(get)) = self.call().await else {
            panic!("not a get");
        };
        let got = QueueGot {
            job: JobStatus {
                offset: 0,
                state,
                attempts: 1,
                at_ms: None,
                worker: None,
                error: None,
                receipt: None,
            },
            elsewhere: None,
            has_result: state == JobState::Done,
            value: Some("stored".into()),
        };
        self.reply(id, Reply::QueueGet(got)).await;
        get
    }
}

/// Polls a call once.
async fn start(call: &mut (impl Future + Unpin)) {
    let polled = std::future::poll_fn(|cx| Poll::Ready(pin!(&mut *call).poll(cx).is_pending()));
    assert!(polled.await);
}
