//! Admits a native or Kafka publish, and appends it to its shard or forwards it.

mod joined;
pub(crate) mod records;

use std::sync::Arc;
use std::time::Instant;

use felix_engine::{AppendRefused, Appended, CloseReason, Draft, Produced};
use felix_model::{Offset, Routing, ShardIndex, TenantId};
use felix_wire::ack::Owner;
use felix_wire::error::{Code, Failure};
use felix_wire::extension::raw::RawError;
use felix_wire::message::PublishWidth;

pub(crate) use self::joined::{GatheredPublishes, Respond};
use self::records::{Publish, Size, draft, draft_joined, measure, produced};
use super::client::{Client, StreamName};
use super::fair_queue::Grant;
use super::forward::{self, Leader};
use super::shared::BrokerContext;
use super::submit::{Request, Target, submit};
use crate::errors::{NotPublished, check_generation, closed};
use crate::logs::cluster::leadership::Leadership;
use crate::logs::stream::shard::{Reply, StreamActor};
use crate::logs::stream::{Kind, StreamHandle, StreamSpec};
use crate::metrics::Metrics;

/// How a publish ended.
#[derive(Clone)]
pub(crate) enum Outcome {
    Appended {
        appended: Appended,
        /// The start offset of the shard's log.
        start: Offset,
        is_durable: bool,
    },
    /// The shard refused the publish, or does not know whether it was stored.
    Refused(AppendRefused, Leadership),
    /// The publish was forwarded, and the shard's leader answered.
    Forwarded(Result<Option<Offset>, NotPublished>, Owner),
    /// The publish failed before it reached a shard.
    Failed(Failure),
}

/// The publish options that the client's protocol selects.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Options {
    pub(crate) ack: Ack,
    pub(crate) may_forward: bool,
}

/// When the client is answered.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Ack {
    Never,
    /// Once the batch is queued. For a native publish, this applies only to a durable, unreplicated shard.
    Queued,
    Committed,
}

/// A batch of the Kafka protocol that passed its checks.
pub(crate) struct KafkaBatch {
    pub(crate) draft: Draft,
    pub(crate) size: Size,
    /// The generation that the producer believes the shard is in.
    pub(crate) generation: Option<u64>,
}

enum Body {
    Native(Publish, Size),
    Joined(Vec<Publish>, Size),
    Kafka(KafkaBatch),
}

struct Append<R> {
    body: Body,
    options: Options,
    /// When the request was read.
    started: Instant,
    reply: R,
}

/// Carries out a Kafka produce, which is never forwarded.
pub(crate) async fn append(
    to: Target<'_, StreamSpec>,
    batch: KafkaBatch,
    ack: Ack,
    started: Instant,
    reply: impl FnOnce(Outcome) + Send + 'static,
) {
    let may_forward = false;
    let request = Append {
        body: Body::Kafka(batch),
        options: Options { ack, may_forward },
        started,
        reply,
    };
    submit(to, request).await;
}

/// Looks up the stream that a publish names, and checks that the client may publish to it now.
pub(crate) async fn stream(
    client: &Client,
    name: StreamName<'_>,
) -> Result<Arc<StreamHandle>, Failure> {
    if client.shared.draining() {
        return Err(closed(CloseReason::Stopping));
    }
    client.stream_to_publish(name).await
}

/// Counts a publish that failed before it reached a shard, and returns its outcome.
pub(crate) fn failed(client: &Client, failure: Failure) -> Outcome {
    client.shared.metrics.publish_refused.increment(1);
    Outcome::Failed(failure)
}

fn admit(
    client: &Client,
    handle: &StreamHandle,
    spec: &StreamSpec,
    publish: &mut Publish,
    width: Option<&PublishWidth>,
) -> Result<(ShardIndex, Size), Failure> {
    let key = publish.key.as_deref();
    if let Some(width) = width.filter(|_| key.is_some()) {
        check_width(
            spec,
            width,
            publish.producer.is_some() && publish.shard.is_none(),
        )?;
    }
    let shard = match publish.shard {
        Some(shard) => handle.index(shard)?,
        // A sequence number or an expected offset belongs to one shard, so such a publish is not spread.
        None if spec.spread_keyless
            && key.is_none()
            && publish.producer.is_none()
            && publish.expected.is_none() =>
        {
            let shard = handle.next_shard(spec.shards);
            // Name the shard, or the leader would choose again if the publish is forwarded.
            publish.shard = Some(shard.0);
            shard
        }
        None => spec.routing.shard(key, spec.shards),
    };
    let size = measure(&publish.content, spec)?;
    let batch = match &publish.content {
        records::Content::Records(batch) => Some(batch),
        records::Content::Payloads(_) => None,
    };
    client.charge(spec, size.payload_bytes, size.records.into(), batch)?;
    Ok((shard, size))
}

/// Refuses a keyed publish that the client routed with an outdated shard count or routing. `is_numbered` says that its
/// sequence number belongs to the shard that the client computed.
fn check_width(spec: &StreamSpec, width: &PublishWidth, is_numbered: bool) -> Result<(), Failure> {
    let routing = width.routing.as_deref();
    let routing = routing.map_or(Some(Routing::Modulo), |name| name.parse().ok());
    if width.namespace != spec.id.namespace.as_str()
        || width.stream != spec.id.stream.as_str()
        || (width.shards, routing) == (spec.shards, Some(spec.routing))
    {
        return Ok(());
    }
    // The upstream client is not told of murmur2. On another shard, its sequence number could pass for a repeat.
    if (width.shards, routing, spec.routing)
        == (spec.shards, Some(Routing::Modulo), Routing::Murmur2)
    {
        if is_numbered && spec.shards > 1 {
            let message = "this client cannot number keyed batches for a stream that routes by murmur2; \
                           name the shard, or create the stream with the routing `modulo`";
            return Err(Failure::new(Code::InvalidRequest, message));
        }
        return Ok(());
    }
    let message = format!(
        "the client's routing is out of date: it assumed {} shards, but the stream has {} ({})",
        width.shards, spec.shards, spec.routing
    );
    Err(Failure::new(Code::StaleWidth, message))
}

/// A batch that is ready to append.
struct Prepared {
    draft: Draft,
    expected: Option<Offset>,
    /// The idempotent producer of a native publish. A Kafka batch names its producer itself.
    producer: Option<Produced>,
    /// The batch's share of the in-flight budget. Only durable streams need one.
    grant: Option<Grant>,
}

impl Body {
    fn size(&self) -> Size {
        match self {
            Self::Native(_, size)
            | Self::Joined(_, size)
            | Self::Kafka(KafkaBatch { size, .. }) => *size,
        }
    }

    /// The number of client requests that this batch combines.
    fn requests(&self) -> usize {
        match self {
            Self::Joined(publishes, _) => publishes.len(),
            Self::Native(..) | Self::Kafka(_) => 1,
        }
    }

    /// Builds the batch, and waits for room in the tenant's queue.
    async fn prepare(
        self,
        to: Target<'_, StreamSpec>,
        actor: &StreamActor,
        ack: Ack,
    ) -> Result<Prepared, Failure> {
        let shared = &to.client.shared;
        let spec = to.handle.spec();
        actor.check_queue_size(&spec).map_err(|full| match self {
            // Otherwise the producer would be told that its batch is too large, and would split it.
            Self::Kafka(_) => full.with_reason(RawError::PolicyViolation.word()),
            Self::Native(..) | Self::Joined(..) => full,
        })?;
        let bytes = self.size().bytes;
        let requests = self.requests();
        let mut expected = None;
        let mut producer = None;
        let draft = match self {
            Self::Joined(publishes, _) => draft_joined(&publishes)?,
            Self::Native(publish, _) => {
                let key = publish.key.as_deref();
                let content = &publish.content;
                expected = publish.expected.map(Offset);
                producer = publish
                    .producer
                    .map(|it| produced(it, key, content))
                    .transpose()?;
                draft(content, key, &spec, publish.producer)?
            }
            Self::Kafka(batch) => {
                if batch.generation.is_some() {
                    let current = actor.generation();
                    check_generation(batch.generation, current).map_err(|error| {
                        let message = format!("the batch was sent for a different leader generation; the shard is now at generation {}", current.0);
                        Failure::new(Code::NotLeader, message).with_reason(error.word())
                    })?;
                }
                batch.draft
            }
        };
        let mut grant = None;
        if matches!(spec.kind, Kind::Durable { .. }) {
            grant = Some(reserve(shared, &spec.id.tenant, bytes, requests, ack).await?);
        }
        Ok(Prepared {
            draft,
            expected,
            producer,
            grant,
        })
    }
}

impl<R: FnOnce(Outcome) + Send + 'static> Request for Append<R> {
    type Spec = StreamSpec;

    fn bytes(&self) -> usize {
        let key = match &self.body {
            Body::Native(publish, _) => publish.key.as_deref().unwrap_or_default(),
            Body::Joined(..) | Body::Kafka(_) => &[],
        };
        self.body.size().bytes as usize + key.len()
    }

    fn may_forward(&self) -> bool {
        self.options.may_forward
    }

    async fn serve(self, to: Target<'_, StreamSpec>, actor: &Arc<StreamActor>) {
        let ack = self.options.ack;
        let started = self.started;
        let reply = self.reply;
        let size = self.body.size();
        let requests = self.body.requests();
        let leadership = actor.leadership();
        let is_early = ack == Ack::Queued
            && (matches!(self.body, Body::Kafka(_))
                || actor.log().is_some_and(|log| !log.is_replicated()));
        let mut batch = match self.body.prepare(to, actor, ack).await {
            Ok(batch) => batch,
            Err(failure) => {
                let refused = &to.client.shared.metrics.publish_refused;
                refused.increment(requests as u64);
                return reply(Outcome::Failed(failure));
            }
        };
        let metrics = Arc::clone(&to.client.shared.metrics);
        let is_durable = batch.grant.is_some();
        let written = is_early.then(|| {
            let metrics = Arc::clone(&metrics);
            let grant = batch.grant.take();
            move |outcome: Result<Appended, AppendRefused>, _| {
                count(&metrics, size, requests, outcome.is_ok(), None);
                drop(grant);
            }
        });
        let grant = batch.grant;
        let done = Box::new(move |outcome: Result<Appended, AppendRefused>, start| {
            if !matches!(outcome, Ok(Appended::Accepted)) {
                count(
                    &metrics,
                    size,
                    requests,
                    outcome.is_ok(),
                    (ack != Ack::Never).then_some(started),
                );
            }
            reply(match outcome {
                Ok(appended) => Outcome::Appended {
                    appended,
                    start,
                    is_durable,
                },
                Err(refused) => Outcome::Refused(refused, leadership),
            });
            drop(grant);
        });
        let reply = match written {
            Some(written) => Reply::Early {
                queued: done,
                written: Box::new(written),
            },
            None => Reply::Committed(done),
        };
        actor.append(batch.draft, batch.expected, batch.producer, reply);
    }

    async fn forward(self, to: Target<'_, StreamSpec>, leader: Leader) {
        match self.body {
            Body::Native(publish, _) => send_to(&leader, to, publish, self.reply).await,
            Body::Joined(..) | Body::Kafka(_) => self.refuse(to, Failure::not_leader(leader.owner)),
        }
    }

    fn refuse(self, to: Target<'_, StreamSpec>, failure: Failure) {
        (self.reply)(failed(to.client, failure));
    }
}

/// Forwards a publish to the leader of its shard.
async fn send_to(
    leader: &Leader,
    to: Target<'_, StreamSpec>,
    publish: Publish,
    reply: impl FnOnce(Outcome) + Send + 'static,
) {
    let owner = leader.owner.clone();
    let spec = to.handle.spec();
    let encode = move |id, into: &mut _| forward::publish::encode(publish, &spec.id, id, into);
    let on_answer = move |frame| reply(Outcome::Forwarded(forward::publish::decode(frame), owner));
    leader.send(Box::new(encode), on_answer).await;
}

/// Counts the outcome of an append in the metrics. `waiting_since` is set if the client waits for the outcome.
fn count(
    metrics: &Metrics,
    size: Size,
    requests: usize,
    is_stored: bool,
    waiting_since: Option<Instant>,
) {
    if is_stored {
        metrics.published_messages.increment(size.records.into());
        metrics.published_bytes.increment(size.payload_bytes);
    } else {
        metrics.publish_refused.increment(requests as u64);
    }
    if let Some(started) = waiting_since {
        metrics
            .publish_seconds
            .record_many(started.elapsed(), requests);
    } else if !is_stored {
        metrics.acked_dropped.increment(size.records.into());
    }
}

/// Takes a share of the bytes that may be in flight, or refuses with `overloaded`.
pub(super) async fn reserve(
    shared: &BrokerContext,
    tenant: &TenantId,
    bytes: u64,
    requests: usize,
    ack: Ack,
) -> Result<Grant, Failure> {
    shared.queue.acquire(tenant, bytes).await.map_err(|full| {
        let action = if ack == Ack::Never {
            "dropped"
        } else {
            "refused"
        };
        for _ in 0..requests {
            shared.metrics.queue_full(tenant.as_str(), action);
        }
        Failure::new(Code::Overloaded, full.to_string())
            .with_reason("publish_queue_full")
            .with_retry_after_ms(full.retry_after_ms)
    })
}
