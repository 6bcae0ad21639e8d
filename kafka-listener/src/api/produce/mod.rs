//! Produce: passes record batches to the log unchanged.
//!
//! A request has two stages. It first sends its batches, in request order, and then waits for the brokers' replies. The
//! next request can send while this one waits, so a client keeps several requests in flight.

mod gaps;
mod record_limits;
mod request;

use std::pin::pin;
use std::sync::Arc;
use std::time::Duration;

use felix_client::CallFailed;
use felix_client::raw::transactions::TransactionAppend;
use felix_client::raw::{Appending, RawAppend, RawAppended, RawError, Text};
use felix_meta::Cleanup;
use felix_model::{BatchHeader, Records};
use tokio::time::{Instant, timeout_at};

pub(super) use self::gaps::Gaps;
use self::gaps::PartitionId;
pub(super) use self::record_limits::RECORD_LIMITS;
use self::request::{Partition, Request, RequestTopic, TopicKey};
use super::{
    Call, EncodedResponse, Head, RequestContext, Unreadable, answer_head, metadata, set_length,
    transactions,
};
use crate::api::settings::batch_bytes_max;
use crate::connection::Work;
use crate::limits::{RECORD_ERRORS_MAX, THROTTLE_MAX};
use crate::listener::now;
use crate::routes::{Routes, Target};
use crate::topics::{Topic, Topics};
use crate::wire::api::{Api, flexible_request};
use crate::wire::codes::{
    CORRUPT_MESSAGE, INVALID_PRODUCER_EPOCH, INVALID_RECORD, INVALID_REQUIRED_ACKS,
    INVALID_TIMESTAMP, KAFKA_STORAGE_ERROR, MESSAGE_TOO_LARGE, NONE, NOT_LEADER_OR_FOLLOWER,
    POLICY_VIOLATION, REQUEST_TIMED_OUT, THROTTLING_QUOTA_EXCEEDED,
    TRANSACTIONAL_ID_AUTHORIZATION_FAILED, UNKNOWN_TOPIC_ID, UNKNOWN_TOPIC_OR_PARTITION,
    UNSUPPORTED_COMPRESSION_TYPE, UNSUPPORTED_VERSION, name,
};
use crate::wire::write::Writer;

/// The oldest version that is accepted. Older versions are refused. They are announced only because librdkafka would
/// otherwise stop compressing.
const SERVED_FROM: i16 = 3;

/// The first version in which batches may be compressed with zstd.
const ZSTD_FROM: i16 = 7;

/// The lower bound of a request's timeout.
const TIMEOUT_MIN: Duration = Duration::from_millis(100);
/// Its upper bound.
const TIMEOUT_MAX: Duration = Duration::from_secs(120);

const IN_MEMORY: &str = "the topic is in memory; a transaction needs a durable topic";
const OVER_QUOTA: &str =
    "the storage or publish quota is used up; free space, slow down, or raise the quota";
const NO_KEY: &str = "every record of a compacted topic needs a key";

/// The outcome of one partition's batch.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
struct PartitionOutcome {
    error: i16,
    base_offset: i64,
    append_time_ms: i64,
    log_start: i64,
    /// How long the broker asks the client to wait.
    throttle_ms: u64,
    /// Whether the topic refuses records without a key. Set only for a refused batch.
    needs_keys: bool,
}

impl PartitionOutcome {
    const fn refused(error: i16) -> Self {
        Self {
            error,
            base_offset: -1,
            append_time_ms: -1,
            log_start: -1,
            throttle_ms: 0,
            needs_keys: false,
        }
    }
}

/// A batch that was sent, and whose outcome is not known yet.
struct BatchInFlight {
    leader: Target,
    topic: Arc<Topic>,
    shard: u32,
    appending: Appending,
}

/// How to append a batch.
enum Mode {
    /// Append outside a transaction. With `early`, the broker answers before it has committed the batch.
    Plain { early: bool },
    /// Append in the open transaction of this transactional id.
    Transactional(Text),
}

/// A batch that was sent, or the reason why it was not.
type SendResult = Result<BatchInFlight, PartitionOutcome>;

/// Decodes a produce request and returns the future that answers it.
///
/// # Errors
/// [`Unreadable`] if the request is malformed.
pub(super) fn begin(
    context: &Arc<RequestContext>,
    call: Call,
) -> Result<Work<EncodedResponse>, Unreadable> {
    let request = Request::read(call.head.version, call.body)?;
    let context = Arc::clone(context);
    let head = call.head;
    Ok(Box::pin(async move {
        let longest = Duration::from_millis(u64::try_from(request.timeout_ms).unwrap_or(0));
        let deadline = Instant::now() + longest.clamp(TIMEOUT_MIN, TIMEOUT_MAX);
        let turn = context.turn.lock().await;
        let topics = topics(&context, &request).await;
        let routes = context.routes();
        let in_flight = context.gaps.begin(routes.catalogue.revision().0).await;
        let (partitions, sent) = send(&context, &head, &request, &topics, routes, deadline).await;
        drop(turn);
        let mut done = Vec::with_capacity(sent.len());
        for sent in sent {
            done.push(match sent {
                Ok(underway) => finish(&context, underway, deadline).await,
                Err(refused) => refused,
            });
        }
        let errors = partitions
            .into_iter()
            .zip(&mut done)
            .filter_map(|(partition, done)| refused(partition, done));
        let errors = errors.collect();
        context.gaps.end(in_flight, errors).await;
        if let Some(id) = &request.transactional_id
            && done.iter().any(|done| done.error == INVALID_PRODUCER_EPOCH)
        {
            let holder = transactions::Holder::of(&context, super::utf8(id)).await;
            explain_refusals(&holder, &request, &mut done);
        }
        count(&context, &request, &done);
        answer(&head, &request, &done)
    }))
}

/// Returns a refused batch's partition and error code. Returns `None` if the batch was accepted or its partition does
/// not exist.
fn refused(
    partition: Option<PartitionId>,
    done: &mut PartitionOutcome,
) -> Option<(PartitionId, &mut i16)> {
    (done.error != NONE).then_some((partition?, &mut done.error))
}

/// Checks that the bytes are a produce request.
///
/// # Errors
/// [`Unreadable`] if the request is malformed.
pub(super) fn readable(call: Call) -> Result<(), Unreadable> {
    let request = Request::read(call.head.version, call.body)?;
    let partitions = request.topics.iter().flat_map(|topic| &topic.partitions);
    for records in partitions.filter_map(|partition| partition.records.as_ref()) {
        // An invalid batch fails only its partition, not the request.
        let _ = BatchHead::read(records);
    }
    Ok(())
}

/// Sends every batch to its leader, in order. Only one request of a connection runs this at a time.
async fn send(
    context: &RequestContext,
    head: &Head,
    request: &Request,
    topics: &Topics,
    routes: Routes<'_>,
    deadline: Instant,
) -> (Vec<Option<PartitionId>>, Vec<SendResult>) {
    let mut all = Vec::new();
    for asked in &request.topics {
        let topic = look_up(context, topics, asked);
        for partition in &asked.partitions {
            let sent = match topic
                .clone()
                .and_then(|topic| Ok((check(head, request, &topic, partition)?, topic)))
            {
                Ok((mode, topic)) => {
                    put_underway(context, &routes, topic, partition, mode, deadline).await
                }
                Err(error) => Err(PartitionOutcome::refused(error)),
            };
            let topic = topic.as_ref().ok();
            all.push((topic.map(|topic| (topic.number, partition.index)), sent));
        }
    }
    all.into_iter().unzip()
}

async fn topics(context: &RequestContext, request: &Request) -> Arc<Topics> {
    let names = request.topics.iter().filter_map(|topic| match &topic.key {
        TopicKey::Name(name) => Some(super::utf8(name)),
        TopicKey::Id(_) => None,
    });
    context.topics_with(names).await
}

fn look_up(
    context: &RequestContext,
    topics: &Topics,
    asked: &RequestTopic,
) -> Result<Arc<Topic>, i16> {
    match &asked.key {
        TopicKey::Name(name) => metadata::named(context, topics, super::utf8(name)),
        TopicKey::Id(id) => topics
            .with_id(id)
            .filter(|topic| context.login.may_see(&topic.stream))
            .cloned()
            .ok_or(UNKNOWN_TOPIC_ID),
    }
}

/// Checks the request, the batch header and the topic's limits. The broker checks the rest.
fn check(head: &Head, request: &Request, topic: &Topic, asked: &Partition) -> Result<Mode, i16> {
    if head.version < SERVED_FROM {
        return Err(UNSUPPORTED_VERSION);
    }
    if !(-1..=1).contains(&request.acks) {
        return Err(INVALID_REQUIRED_ACKS);
    }
    let shards = i64::from(topic.stream.shards);
    if !(0..shards).contains(&i64::from(asked.index)) {
        return Err(UNKNOWN_TOPIC_OR_PARTITION);
    }
    let records = asked.records.as_ref().ok_or(INVALID_RECORD)?;
    let batch = BatchHead::read(records)?;
    if batch.bytes > batch_bytes_max(&topic.stream) {
        return Err(MESSAGE_TOO_LARGE);
    }
    if batch.attributes & BatchHead::CODEC == BatchHead::ZSTD && head.version < ZSTD_FROM {
        return Err(UNSUPPORTED_COMPRESSION_TYPE);
    }
    let is_compressed = batch.attributes & BatchHead::CODEC != 0;
    record_limits::check(&topic.stream, records, is_compressed, now())?;
    if batch.attributes & BatchHead::TRANSACTIONAL == 0 {
        let early = request.acks == 0;
        return Ok(Mode::Plain { early });
    }
    let id = request.transactional_id.as_ref();
    let id = id.ok_or(TRANSACTIONAL_ID_AUTHORIZATION_FAILED)?;
    let id = transactions::check_id(super::utf8(id))?;
    if !topic.stream.durable {
        tracing::warn!(topic = topic.name, "{IN_MEMORY}");
        return Err(POLICY_VIOLATION);
    }
    Ok(Mode::Transactional(id))
}

/// The fields of a batch header that the listener checks.
struct BatchHead {
    bytes: usize,
    attributes: u16,
}

impl BatchHead {
    const CODEC: u16 = 7;
    const ZSTD: u16 = 4;
    const TRANSACTIONAL: u16 = 1 << 4;
    /// Length of a header without records.
    const BYTES: usize = 61;

    /// Reads the header of `records`, which must hold exactly one batch.
    fn read(records: &[u8]) -> Result<Self, i16> {
        let field = |at: usize| records.get(at..);
        let length = field(8)
            .and_then(|at| at.first_chunk())
            .ok_or(INVALID_RECORD)?;
        let magic = *records.get(16).ok_or(INVALID_RECORD)?;
        if magic != 2 {
            return Err(INVALID_RECORD);
        }
        let attributes = field(21)
            .and_then(|at| at.first_chunk())
            .ok_or(CORRUPT_MESSAGE)?;
        let length = i64::from(i32::from_be_bytes(*length)) + 12;
        let there = records.len() as i64;
        if records.len() < Self::BYTES || length > there {
            return Err(CORRUPT_MESSAGE);
        }
        if length < there {
            // There is a second batch, or there are trailing bytes.
            return Err(INVALID_RECORD);
        }
        Ok(Self {
            bytes: records.len(),
            attributes: u16::from_be_bytes(*attributes),
        })
    }
}

async fn put_underway(
    context: &RequestContext,
    routes: &Routes<'_>,
    topic: Arc<Topic>,
    partition: &Partition,
    mode: Mode,
    deadline: Instant,
) -> SendResult {
    let shard = partition.index.unsigned_abs();
    let leader = context
        .route(routes, &topic, shard)
        .map_err(PartitionOutcome::refused)?;
    let batch = partition.records.clone().unwrap_or_default();
    let generation = None;
    let sending = async {
        let stream = context.stream(&topic, leader).await?;
        match mode {
            Mode::Plain { early } => {
                let append = RawAppend {
                    shard,
                    generation,
                    early,
                    batch,
                };
                stream.send_append(append).await
            }
            Mode::Transactional(id) => {
                let append = TransactionAppend {
                    id,
                    number: None,
                    shard,
                    generation,
                    batch,
                };
                stream.send_transaction_append(append).await
            }
        }
    };
    let sent = timeout_at(deadline, context.while_live(leader, pin!(sending))).await;
    match sent {
        Ok(Ok(appending)) => Ok(BatchInFlight {
            leader,
            topic,
            shard,
            appending,
        }),
        Ok(Err(failed)) => Err(refusal(&failed)),
        Err(_) => Err(PartitionOutcome::refused(REQUEST_TIMED_OUT)),
    }
}

async fn finish(
    context: &RequestContext,
    sent: BatchInFlight,
    deadline: Instant,
) -> PartitionOutcome {
    let answer = pin!(sent.appending.answer());
    let answer = context.while_served(sent.leader, &sent.topic, sent.shard, answer);
    match timeout_at(deadline, answer).await {
        Ok(Ok(appended)) => appended_at(&appended),
        Ok(Err(failed)) => PartitionOutcome {
            needs_keys: sent.topic.stream.cleanup != Cleanup::Delete,
            ..refusal(&failed)
        },
        Err(_) => PartitionOutcome::refused(REQUEST_TIMED_OUT),
    }
}

fn appended_at(appended: &RawAppended) -> PartitionOutcome {
    let offset = |offset| i64::try_from(offset).unwrap_or(-1);
    PartitionOutcome {
        error: NONE,
        base_offset: appended.base_offset.map_or(-1, offset),
        append_time_ms: appended.append_time_ms,
        log_start: offset(appended.start),
        throttle_ms: appended.throttle_ms,
        needs_keys: false,
    }
}

fn refusal(failed: &CallFailed) -> PartitionOutcome {
    if matches!(failed, CallFailed::Refused(refused) if refused.reason.as_deref() == Some("storage_full"))
    {
        return PartitionOutcome::refused(KAFKA_STORAGE_ERROR);
    }
    if transactions::is_forbidden(failed) {
        return PartitionOutcome::refused(TRANSACTIONAL_ID_AUTHORIZATION_FAILED);
    }
    let error = failed.raw_error();
    // The broker names this error itself only if waiting will not help soon. Then the producer must be told.
    let is_named = matches!(failed, CallFailed::Refused(refused) if refused.reason.as_deref() == Some(error.word()));
    let error = if error == RawError::ThrottlingQuotaExceeded && !is_named {
        // Nothing was appended, so use a retriable code. The client waits for the throttle time and resends the batch.
        NOT_LEADER_OR_FOLLOWER
    } else {
        error.number()
    };
    tracing::debug!(code = name(error), %failed, "a batch was refused");
    PartitionOutcome {
        throttle_ms: failed.throttled_ms().unwrap_or(0),
        // Replace `UNKNOWN_SERVER_ERROR` (-1) with a retriable error. The batch may already be in the log, and after -1
        // a producer could send it again as a new batch.
        ..PartitionOutcome::refused(if error < 0 {
            KAFKA_STORAGE_ERROR
        } else {
            error
        })
    }
}

/// For each batch that was refused because it had no open transaction, sets the error code that Kafka would return.
fn explain_refusals(
    holder: &transactions::Holder,
    request: &Request,
    done: &mut [PartitionOutcome],
) {
    let partitions = request.topics.iter().flat_map(|topic| &topic.partitions);
    for (partition, done) in partitions.zip(done) {
        if done.error == INVALID_PRODUCER_EPOCH
            && let Some(Ok(batch)) = partition.records.as_deref().map(BatchHeader::parse)
            && batch.is_transactional()
        {
            done.error = holder.refusal(batch.producer_id, batch.producer_epoch);
        }
    }
}

fn count(context: &RequestContext, request: &Request, done: &[PartitionOutcome]) {
    let partitions = request.topics.iter().flat_map(|topic| &topic.partitions);
    for (partition, done) in partitions.zip(done) {
        if done.error == NONE {
            let bytes = partition.records.as_ref().map_or(0, bytes::Bytes::len);
            context.shared.metrics.produced_batches.increment(1);
            context
                .shared
                .metrics
                .produced_bytes
                .increment(bytes as u64);
        } else {
            context.shared.metrics.produce_refused.increment(1);
        }
    }
}

fn answer(head: &Head, request: &Request, done: &[PartitionOutcome]) -> EncodedResponse {
    let refused = |done: &PartitionOutcome| done.error != NONE;
    if request.acks == 0 {
        // With `acks=0` there is no response, so closing the connection is the only way to report an error.
        return EncodedResponse {
            close: done.iter().any(refused),
            ..EncodedResponse::default()
        };
    }
    let throttle = done.iter().map(|done| done.throttle_ms).max().unwrap_or(0);
    let throttle = Duration::from_millis(throttle).min(THROTTLE_MAX);
    let version = head.version;
    let mut writer = Writer::new(
        flexible_request(Api::Produce, version),
        64 * done.len() + 64,
    );
    writer.out = answer_head(head, 64 * done.len() + 64);
    writer.count(request.topics.len());
    let mut done = done.iter();
    for topic in &request.topics {
        match &topic.key {
            TopicKey::Name(name) => writer.text(name),
            TopicKey::Id(id) => writer.uuid(id),
        }
        writer.count(topic.partitions.len());
        for (partition, done) in topic.partitions.iter().zip(&mut done) {
            put_partition(&mut writer, version, partition, done);
        }
        writer.no_tags();
    }
    if version >= 1 {
        writer.i32(throttle.as_millis().try_into().unwrap_or(i32::MAX));
    }
    writer.no_tags();
    let length = writer.out.len() - 4;
    set_length(&mut writer.out, length);
    EncodedResponse {
        throttle,
        ..EncodedResponse::of(writer.out.freeze())
    }
}

fn put_partition(
    writer: &mut Writer,
    version: i16,
    partition: &Partition,
    done: &PartitionOutcome,
) {
    writer.i32(partition.index);
    writer.i16(done.error);
    writer.i64(done.base_offset);
    if version >= 2 {
        writer.i64(done.append_time_ms);
    }
    if version >= 5 {
        writer.i64(done.log_start);
    }
    if version >= 8 {
        let lacks_keys = done.needs_keys && done.error == INVALID_RECORD;
        let keyless = partition
            .records
            .as_ref()
            .filter(|_| lacks_keys)
            .map(keyless)
            .unwrap_or_default();
        writer.count(keyless.len());
        for index in &keyless {
            writer.i32(*index);
            writer.text(NO_KEY.as_bytes());
            writer.no_tags();
        }
        let is_transactional = || {
            let header = partition.records.as_deref().map(BatchHeader::parse);
            header.is_some_and(|it| it.is_ok_and(|it| it.is_transactional()))
        };
        let why = match done.error {
            _ if !keyless.is_empty() => Some(NO_KEY),
            THROTTLING_QUOTA_EXCEEDED => Some(OVER_QUOTA),
            POLICY_VIOLATION if is_transactional() => Some(IN_MEMORY),
            error => why(error),
        };
        match why {
            Some(why) => writer.text(why.as_bytes()),
            None => writer.null_text(),
        }
    }
    writer.no_tags();
}

/// The places in a batch of the first records without a key.
fn keyless(batch: &bytes::Bytes) -> Vec<i32> {
    let records = Records::new(batch)
        .into_iter()
        .flatten()
        .map_while(Result::ok);
    let keyless = records.zip(0..).filter(|(record, _)| record.key.is_none());
    keyless
        .map(|(_, index)| index)
        .take(RECORD_ERRORS_MAX)
        .collect()
}

/// The error message for codes that need an explanation.
fn why(error: i16) -> Option<&'static str> {
    match error {
        TRANSACTIONAL_ID_AUTHORIZATION_FAILED => {
            Some("a transactional batch needs a transactional id, and `transaction.use` on that id")
        }
        INVALID_RECORD => Some(
            "a request must have exactly one valid v2 record batch for each partition, and no record above the topic's max.decompressed.message.bytes",
        ),
        INVALID_TIMESTAMP => Some(
            "a record's timestamp is outside the topic's message.timestamp.before.max.ms or message.timestamp.after.max.ms",
        ),
        KAFKA_STORAGE_ERROR => Some("the broker's disk is full or failing; see the broker's log"),
        _ => None,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn batch(length: i32, magic: u8, bytes: usize) -> Vec<u8> {
        let mut batch = vec![0; bytes];
        batch[8..12].copy_from_slice(&length.to_be_bytes());
        batch[16] = magic;
        batch
    }

    #[test]
    fn records_must_be_exactly_one_v2_batch() {
        assert!(BatchHead::read(&batch(58, 2, 70)).is_ok());
        let refused = |records: &[u8]| BatchHead::read(records).err();
        assert_eq!(refused(&batch(58, 1, 70)), Some(INVALID_RECORD));
        assert_eq!(refused(&batch(57, 2, 70)), Some(INVALID_RECORD));
        assert_eq!(refused(&batch(59, 2, 70)), Some(CORRUPT_MESSAGE));
        assert_eq!(refused(&batch(-1, 2, 70)), Some(INVALID_RECORD));
        assert_eq!(refused(&batch(i32::MAX, 2, 70)), Some(CORRUPT_MESSAGE));
        assert_eq!(refused(&batch(20, 2, 32)), Some(CORRUPT_MESSAGE));
        assert_eq!(refused(b""), Some(INVALID_RECORD));
    }

    fn request(acks: i16) -> Request {
        Request {
            transactional_id: None,
            acks,
            timeout_ms: 1,
            topics: vec![RequestTopic {
                key: TopicKey::Name("t".into()),
                partitions: vec![Partition {
                    index: 3,
                    records: None,
                }],
            }],
        }
    }

    #[test]
    fn every_announced_version_is_answered_in_a_shape_that_clients_read() {
        let (min, max) = Api::Produce.versions();
        for version in min..=max {
            let head = Head {
                api: Api::Produce,
                version,
                correlation: 1,
                client_id: bytes::Bytes::new(),
            };
            let request = if version >= 13 {
                let mut request = request(-1);
                request.topics[0].key = TopicKey::Id([7; 16]);
                request
            } else {
                request(-1)
            };
            let answer = answer(
                &head,
                &request,
                &[PartitionOutcome::refused(INVALID_RECORD)],
            );
            let whole = &answer.parts[0];
            let length = u32::from_be_bytes(whole[..4].try_into().unwrap()) as usize;
            assert_eq!(length, whole.len() - 4, "version {version}");
        }
    }

    #[test]
    fn acks_0_gets_no_response_and_an_error_closes_the_connection() {
        let head = Head {
            api: Api::Produce,
            version: 9,
            correlation: 1,
            client_id: bytes::Bytes::new(),
        };
        let good = PartitionOutcome {
            error: NONE,
            ..PartitionOutcome::refused(NONE)
        };
        let quiet = answer(&head, &request(0), &[good]);
        assert!(quiet.parts.is_empty() && !quiet.close);
        let ended = answer(
            &head,
            &request(0),
            &[PartitionOutcome::refused(INVALID_RECORD)],
        );
        assert!(ended.parts.is_empty() && ended.close);
    }
}
