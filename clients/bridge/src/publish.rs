//! Sends the publishes of one client in the order of the calls, without waiting for their answers.

use std::time::Duration;

use bytes::Bytes;
use felix_client::{
    Ack, CallFailed, Client, IdempotentProducer, PublishFailed, Published, Publisher, Receipt,
    Record, Retry,
};
use tokio::sync::mpsc;
use tokio::time::{Instant, sleep, timeout};
use tokio_util::task::TaskTracker;

use crate::args::{Args, FromValue};
use crate::failure::{Failure, Outcome};
use crate::results::Reply;
use crate::starter::{Request, begin};
use crate::value::Value;

/// How long a flush waits for answers, and how long an at-least-once publish keeps retrying.
const TIMEOUT: Duration = Duration::from_secs(30);

const RESEND_PAUSE: Duration = Duration::from_millis(200);

/// The destination of a publish.
#[derive(Debug)]
pub(crate) enum Target {
    Stream(Publisher),
    /// A stream publisher that resends whenever the outcome is unknown.
    AtLeastOnce(Publisher),
    Producer(IdempotentProducer),
}

impl Target {
    pub(crate) fn stream(client: &Client, args: &mut Args) -> Outcome<Self> {
        let publisher = client.publisher(&args.text("stream")?)?;
        let mut publisher = args.apply(publisher, "shard", Publisher::shard)?;
        if args.optional("ack")? == Some(false) {
            publisher = publisher.ack(Ack::None);
        }
        Ok(if args.or_default("at_least_once")? {
            Self::AtLeastOnce(publisher)
        } else {
            Self::Stream(publisher)
        })
    }

    async fn send(&self, mut records: Vec<Record>) -> Result<Receipt, PublishFailed> {
        match self {
            Self::Producer(producer) => producer.send_batch(records).await,
            Self::Stream(publisher) | Self::AtLeastOnce(publisher) => {
                if records.len() == 1
                    && let Some(record) = records.pop()
                {
                    return publisher.send(record).await;
                }
                publisher.send_batch(records).await
            }
        }
    }
}

/// Builds a call's records from `payloads`, or else from `payload`. If `tombstone` is set, it builds one tombstone.
/// An item's own key replaces the call's, and its own headers follow the call's.
pub(crate) fn records(args: &mut Args) -> Outcome<Vec<Record>> {
    let envelope = args.envelope()?;
    if args.or_default("tombstone")? {
        return Ok(vec![envelope(Record::tombstone())]);
    }
    let Some(items) = args.optional::<Vec<Item>>("payloads")? else {
        return Ok(vec![envelope(Record::new(args.bytes("payload")?))]);
    };
    let record = |item| match item {
        Item::Payload(payload) => Ok(envelope(Record::new(payload))),
        Item::Fields(mut own) => {
            let record = envelope(Record::new(own.bytes("payload")?));
            Ok(own.envelope()?(record))
        }
    };
    items.into_iter().map(record).collect()
}

/// An item of `payloads`: a payload, or the fields `payload`, `key` and `headers`.
enum Item {
    Payload(Bytes),
    Fields(Args),
}

impl FromValue for Item {
    fn from_value(value: Value, name: &str) -> Outcome<Self> {
        if matches!(value, Value::Map(_)) {
            return Args::from_value(value, name).map(Self::Fields);
        }
        Bytes::from_value(value, name).map(Self::Payload)
    }
}

pub(crate) enum Command {
    Publish(Target, Vec<Record>),
    /// A conditional publish, which answers its own call.
    PublishIf(Request),
    /// Completes once all earlier publishes are answered.
    Flush,
    /// A flush that then closes the client.
    Close(Client),
}

/// One client's publish queue. It is unbounded, so callers limit it by waiting for their answers.
#[derive(Clone, Debug)]
pub(crate) struct Outbox(mpsc::UnboundedSender<(Command, Reply)>);

impl Outbox {
    pub(crate) fn start() -> Self {
        let (sender, queue) = mpsc::unbounded_channel();
        tokio::spawn(run(queue));
        Self(sender)
    }

    pub(crate) fn push(&self, command: Command, reply: Reply) {
        let _ = self.0.send((command, reply));
    }
}

async fn run(mut queue: mpsc::UnboundedReceiver<(Command, Reply)>) {
    let answers = TaskTracker::new();
    answers.close();
    // When no broker can be reached, this holds one failure for each command already queued. Those publishes then fail
    // at once, instead of each waiting for its own connection attempt.
    let mut unreachable = Vec::<Failure>::new();
    while let Some((command, mut reply)) = queue.recv().await {
        let failure = unreachable.pop();
        if let Command::PublishIf(request) = command {
            begin(request);
            continue;
        }
        let Command::Publish(target, records) = command else {
            let _ = timeout(TIMEOUT, answers.wait()).await;
            if let Command::Close(client) = command {
                client.close().await;
            }
            reply.send(Ok(Value::Null));
            continue;
        };
        if let Some(failure) = failure {
            reply.send(Err(failure));
            continue;
        }
        if reply.has_timed_out() {
            continue;
        }
        let copy = matches!(target, Target::AtLeastOnce(_)).then(|| records.clone());
        match target.send(records).await {
            Ok(receipt) => drop(answers.spawn(async move {
                let mut outcome = receipt.await;
                if let Some(records) = copy {
                    outcome = Box::pin(resend(&target, records, outcome)).await;
                }
                reply.send(outcome.map(|it| it.offset.into()).map_err(Failure::from));
            })),
            Err(failed) => {
                if matches!(
                    failed,
                    PublishFailed::Call(CallFailed::Connect(_) | CallFailed::NotSent { .. })
                ) {
                    unreachable = vec![failed.clone().into(); queue.len()];
                }
                reply.send(Err(failed.into()));
            }
        }
    }
}

async fn resend(
    target: &Target,
    records: Vec<Record>,
    mut outcome: Result<Published, PublishFailed>,
) -> Result<Published, PublishFailed> {
    let deadline = Instant::now() + TIMEOUT;
    while let Err(failed) = &outcome
        && matches!(failed.retry(), Retry::Retry | Retry::OutcomeUnknown)
        && Instant::now() < deadline
    {
        sleep(RESEND_PAUSE).await;
        outcome = async { target.send(records.clone()).await?.await }.await;
    }
    outcome
}
