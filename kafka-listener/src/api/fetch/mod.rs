//! Fetch: sends record batches as the log stores them, straight from the buffer of the broker's reply.

mod internal;
mod leaders;
mod request;
mod sessions;

use std::borrow::Cow;
use std::collections::HashMap;
use std::sync::Arc;
use std::time::Duration;

use self::sessions::Owner;
use bytes::Bytes;
use felix_client::raw::Pieces;

use self::request::{PartitionFetch, Request, TopicKey, TopicPartition};
pub(crate) use self::sessions::FetchSessions;
use super::{
    Call, EncodedResponse, Head, RequestContext, Unreadable, answer_head, metadata, set_length,
    utf8,
};
use crate::connection::Work;
use crate::limits::FETCH_WAIT_MAX;
use crate::topics::{Topic, Topics};
use crate::wire::api::{Api, flexible_request};
use crate::wire::codes::{
    CORRUPT_MESSAGE, FENCED_LEADER_EPOCH, INVALID_TOPIC_EXCEPTION, KAFKA_STORAGE_ERROR,
    MESSAGE_TOO_LARGE, NONE, NOT_LEADER_OR_FOLLOWER, OFFSET_OUT_OF_RANGE,
    TOPIC_AUTHORIZATION_FAILED, UNKNOWN_LEADER_EPOCH, UNKNOWN_TOPIC_ID, UNKNOWN_TOPIC_OR_PARTITION,
};
use crate::wire::write::Writer;

/// Batches below this size are copied into the response buffer. Larger ones are sent without copying.
const SMALL_BYTES: usize = 2 * 1024;

/// The tag of the `diverging_epoch` field.
const DIVERGING_TAG: u32 = 0;

/// The version of Fetch that the reader of segmentio/kafka-go uses.
const KAFKA_GO_VERSION: i16 = 10;

/// The newest version of Fetch that kafkajs knows.
const KAFKAJS_VERSION: i16 = 11;

/// The epoch in which a consumer's log diverges from the leader's.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
struct DivergingEpoch {
    generation: i32,
    /// The epoch's end offset on the leader.
    end: i64,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
struct AbortedTransaction {
    producer: i64,
    first_offset: i64,
}

/// The result of fetching one partition.
#[derive(Clone, Debug, PartialEq, Eq)]
struct Fetched {
    place: TopicPartition,
    error: i16,
    high_watermark: i64,
    stable: i64,
    log_start: i64,
    diverging: Option<DivergingEpoch>,
    /// The aborted transactions in `records`, by offset.
    aborted: Vec<AbortedTransaction>,
    records: Pieces,
}

impl Fetched {
    fn empty(place: TopicPartition, error: i16, high_watermark: i64) -> Self {
        Self {
            place,
            error,
            high_watermark,
            stable: high_watermark,
            log_start: if error == NONE { 0 } else { -1 },
            diverging: None,
            aborted: Vec::new(),
            records: Pieces::default(),
        }
    }

    /// Whether the result has records, an error or a divergence, rather than offsets alone.
    fn has_news(&self) -> bool {
        self.error != NONE || self.diverging.is_some() || !self.records.is_empty()
    }
}

/// Decodes a fetch request and returns the future that answers it.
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
    Ok(Box::pin(
        async move { serve(&context, &head, request).await },
    ))
}

/// Checks that the bytes are a fetch request.
///
/// # Errors
/// [`Unreadable`] if the request is malformed.
pub(super) fn readable(call: Call) -> Result<(), Unreadable> {
    Ok(Request::read(call.head.version, call.body).map(drop)?)
}

async fn serve(context: &RequestContext, head: &Head, mut request: Request) -> EncodedResponse {
    let sessions = &context.shared.fetch_sessions;
    let owner = Owner {
        tenant: Arc::from(context.login.tenant().as_str()),
        subject: Arc::clone(&context.login.principal.subject),
    };
    let topics = known(context, &request.wanted).await;
    let is_there = |wanted: &PartitionFetch| find(context, &topics, &wanted.place).is_ok();
    let plan = match sessions.plan(&owner, &mut request, &is_there) {
        Ok(plan) => plan,
        Err(error) => return write(head, error, 0, &[]),
    };
    let mut got = fetch(context, &request, &plan.wanted).await;
    if head.version <= KAFKAJS_VERSION {
        let past = past_empty_batches(context, head, &request, &plan.wanted, got);
        got = Box::pin(past).await;
    }
    if plan.session_id != 0 {
        sessions.record_response(&plan, &mut got);
    }
    // The response groups partitions by topic.
    got.sort_by(|a, b| a.place.topic.cmp(&b.place.topic));
    let bytes: usize = got.iter().map(|got| got.records.len()).sum();
    context.shared.metrics.fetched_bytes.increment(bytes as u64);
    write(head, NONE, plan.session_id, &got)
}

/// Replaces each answer that is only an empty batch by what follows it, and waits for that as for any record.
///
/// After such an answer, kafkajs asks for the same offset again at once, and kafka-go goes back to offset 1. If nothing
/// follows, all but kafka-go get the empty batch after all, because other clients need it to reach the end.
async fn past_empty_batches(
    context: &RequestContext,
    head: &Head,
    request: &Request,
    wanted: &[PartitionFetch],
    mut got: Vec<Fetched>,
) -> Vec<Fetched> {
    let mut wanted = Cow::Borrowed(wanted);
    let mut skipped = HashMap::new();
    loop {
        let mut has_moved = false;
        for (index, got) in got.iter().enumerate() {
            if let Some(end) = internal::end_of_empty(&got.records)
                && let Some(wanted) = wanted.to_mut().get_mut(index).filter(|it| it.offset < end)
            {
                wanted.offset = end;
                skipped.insert(index, got.records.clone());
                has_moved = true;
            }
        }
        if !has_moved {
            break;
        }
        got = fetch(context, request, &wanted).await;
    }
    for (index, empty) in skipped {
        let is_at_end = |got: &&mut Fetched| got.error == NONE && got.records.is_empty();
        if head.version != KAFKA_GO_VERSION
            && let Some(got) = got.get_mut(index).filter(is_at_end)
        {
            got.records = empty;
        }
    }
    got
}

/// Returns the tenant's topics, and refreshes the catalogue first if a requested name is unknown.
async fn known(context: &RequestContext, wanted: &[PartitionFetch]) -> Arc<Topics> {
    let names = wanted
        .iter()
        .filter_map(|partition| match &partition.place.topic {
            TopicKey::Name(name) => Some(utf8(name)),
            TopicKey::Id(_) => None,
        });
    context.topics_with(names).await
}

/// Fetches every partition and returns the results in the same order.
async fn fetch(
    context: &RequestContext,
    request: &Request,
    wanted: &[PartitionFetch],
) -> Vec<Fetched> {
    let topics = known(context, wanted).await;
    let mut all: Vec<Result<Arc<Topic>, i16>> = Vec::with_capacity(wanted.len());
    all.extend(wanted.iter().map(|one| look_up(context, &topics, one)));
    let found = wanted.iter().zip(&all);
    let found: Vec<(&PartitionFetch, &Topic)> = found
        .filter_map(|(wanted, topic)| Some((wanted, topic.as_deref().ok()?)))
        .collect();
    // If a partition already has an error, answer without waiting.
    let wait = if found.len() < wanted.len() {
        Duration::ZERO
    } else {
        wait(request)
    };
    let fetched = leaders::fetch(context, request, &found, wait).await;
    let mut fetched = fetched.into_iter();
    wanted
        .iter()
        .zip(&all)
        .map(|(wanted, topic)| match topic {
            Err(error) => Fetched::empty(wanted.place.clone(), *error, -1),
            Ok(_) => fetched.next().unwrap_or_else(|| {
                Fetched::empty(wanted.place.clone(), UNKNOWN_TOPIC_OR_PARTITION, -1)
            }),
        })
        .collect()
}

fn look_up(
    context: &RequestContext,
    topics: &Topics,
    wanted: &PartitionFetch,
) -> Result<Arc<Topic>, i16> {
    let topic = find(context, topics, &wanted.place)?;
    if wanted.offset < 0 {
        return Err(OFFSET_OUT_OF_RANGE);
    }
    Ok(topic)
}

/// Returns the partition's topic, or an error code if the partition does not exist or the client may not see it.
fn find(
    context: &RequestContext,
    topics: &Topics,
    place: &TopicPartition,
) -> Result<Arc<Topic>, i16> {
    let topic = match &place.topic {
        TopicKey::Name(name) => metadata::named(context, topics, utf8(name))?,
        TopicKey::Id(id) => topics
            .with_id(id)
            .filter(|topic| context.login.may_see(&topic.stream))
            .cloned()
            .ok_or(UNKNOWN_TOPIC_ID)?,
    };
    let shards = i64::from(topic.stream.shards);
    if !(0..shards).contains(&i64::from(place.partition)) {
        return Err(UNKNOWN_TOPIC_OR_PARTITION);
    }
    Ok(topic)
}

/// Maps an error to one that consumers expect in a fetch response. Any other code is fatal to a Java consumer.
fn expected_code(error: i16, version: i16) -> i16 {
    match error {
        NONE
        | OFFSET_OUT_OF_RANGE
        | CORRUPT_MESSAGE
        | UNKNOWN_TOPIC_OR_PARTITION
        | TOPIC_AUTHORIZATION_FAILED
        | FENCED_LEADER_EPOCH
        | UNKNOWN_LEADER_EPOCH => error,
        UNKNOWN_TOPIC_ID if version >= 13 => error,
        UNKNOWN_TOPIC_ID | INVALID_TOPIC_EXCEPTION => UNKNOWN_TOPIC_OR_PARTITION,
        KAFKA_STORAGE_ERROR | MESSAGE_TOO_LARGE if version >= 6 => KAFKA_STORAGE_ERROR,
        _ => NOT_LEADER_OR_FOLLOWER,
    }
}

fn wait(request: &Request) -> Duration {
    let wait = u64::try_from(request.max_wait_ms).unwrap_or(0);
    Duration::from_millis(wait).min(FETCH_WAIT_MAX)
}

fn write(head: &Head, error: i16, session_id: i32, got: &[Fetched]) -> EncodedResponse {
    let version = head.version;
    let flexible = flexible_request(Api::Fetch, version);
    let room = 64 + 80 * got.len();
    let mut writer = Writer::new(flexible, 0);
    writer.out = answer_head(head, room);
    writer.i32(0);
    if version >= 7 {
        writer.i16(error);
        writer.i32(session_id);
    }
    let topics: Vec<&[Fetched]> = got
        .chunk_by(|a, b| a.place.topic == b.place.topic)
        .collect();
    writer.count(topics.len());
    let mut parts = Vec::new();
    for topic in topics {
        match topic.first().map(|got| &got.place.topic) {
            Some(TopicKey::Name(name)) => writer.text(name),
            Some(TopicKey::Id(id)) => writer.uuid(id),
            None => {}
        }
        writer.count(topic.len());
        for got in topic {
            put_partition(&mut writer, version, flexible, got, &mut parts);
        }
        writer.no_tags();
    }
    writer.no_tags();
    parts.push(writer.out.freeze());
    finish(parts)
}

fn put_partition(
    writer: &mut Writer,
    version: i16,
    flexible: bool,
    got: &Fetched,
    parts: &mut Vec<Bytes>,
) {
    writer.i32(got.place.partition);
    writer.i16(expected_code(got.error, version));
    writer.i64(got.high_watermark);
    writer.i64(got.stable);
    if version >= 5 {
        writer.i64(got.log_start);
    }
    match got.aborted.len() {
        0 => writer.null_count(),
        count => writer.count(count),
    }
    for aborted in &got.aborted {
        writer.i64(aborted.producer);
        writer.i64(aborted.first_offset);
        writer.no_tags();
    }
    if version >= 11 {
        // No preferred read replica.
        writer.i32(-1);
    }
    // Never send null for the records, because librdkafka treats that as corruption.
    writer.blob_length(got.records.len());
    for piece in got.records.clone() {
        if piece.len() < SMALL_BYTES {
            writer.out.extend_from_slice(&piece);
        } else {
            parts.push(writer.out.split().freeze());
            parts.push(piece);
        }
    }
    match got.diverging.filter(|_| version >= 12) {
        Some(DivergingEpoch { generation, end }) => {
            writer.varint(1);
            writer.varint(DIVERGING_TAG);
            writer.varint(13);
            writer.i32(generation);
            writer.i64(end);
            writer.no_tags();
        }
        None if flexible => writer.no_tags(),
        None => {}
    }
}

/// Writes the total length into the first part of the response.
fn finish(mut parts: Vec<Bytes>) -> EncodedResponse {
    let length = parts.iter().map(Bytes::len).sum::<usize>() - 4;
    if let Some(first) = parts.first_mut() {
        match std::mem::take(first).try_into_mut() {
            Ok(mut head) => {
                set_length(&mut head, length);
                *first = head.freeze();
            }
            // The first part shares its buffer with later parts, so it must be copied.
            Err(head) => {
                let mut copy = bytes::BytesMut::from(&head[..]);
                set_length(&mut copy, length);
                *first = copy.freeze();
            }
        }
    }
    EncodedResponse {
        parts,
        ..EncodedResponse::default()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn place(name: &'static str, partition: i32) -> TopicPartition {
        TopicPartition {
            topic: TopicKey::Name(Bytes::from_static(name.as_bytes())),
            partition,
        }
    }

    fn head(version: i16) -> Head {
        Head {
            api: Api::Fetch,
            version,
            correlation: 7,
            client_id: Bytes::new(),
        }
    }

    fn joined(answer: &EncodedResponse) -> Vec<u8> {
        answer.parts.concat()
    }

    #[test]
    fn the_length_covers_every_part_in_every_version() {
        let large = Pieces::from(Bytes::from(vec![9; SMALL_BYTES + 1]));
        let got = [
            Fetched {
                records: large.clone(),
                ..Fetched::empty(place("a", 0), NONE, 5)
            },
            Fetched::empty(place("a", 1), OFFSET_OUT_OF_RANGE, -1),
            Fetched {
                diverging: Some(DivergingEpoch {
                    generation: 3,
                    end: 4,
                }),
                ..Fetched::empty(place("b", 0), NONE, 5)
            },
            Fetched {
                records: large,
                ..Fetched::empty(place("b", 2), NONE, 5)
            },
        ];
        let (min, max) = Api::Fetch.versions();
        for version in min..=max.min(12) {
            let whole = joined(&write(&head(version), NONE, 3, &got));
            let length = u32::from_be_bytes(whole[..4].try_into().unwrap()) as usize;
            assert_eq!(length, whole.len() - 4, "version {version}");
            assert_eq!(&whole[4..8], &7_i32.to_be_bytes());
        }
    }

    #[test]
    fn errors_that_would_end_a_consumer_are_sent_as_ones_it_retries() {
        let sent = |error| {
            joined(&write(
                &head(11),
                NONE,
                0,
                &[Fetched::empty(place("t", 0), error, -1)],
            ))
        };
        for (error, retried) in [(5, 6), (7, 6), (10, 56), (31, 6), (42, 6), (89, 6)] {
            assert_eq!(sent(error), sent(retried), "{error}");
        }
        assert_ne!(sent(OFFSET_OUT_OF_RANGE), sent(6));
    }

    #[test]
    fn an_empty_record_set_is_never_sent_as_null() {
        let whole = joined(&write(
            &head(11),
            NONE,
            0,
            &[Fetched::empty(place("t", 0), NONE, 5)],
        ));
        // The response ends with a preferred replica of -1 and a records length of 0.
        assert!(whole.ends_with(&[0xff, 0xff, 0xff, 0xff, 0, 0, 0, 0]));
    }
}
