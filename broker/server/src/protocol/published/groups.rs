//! Translates the published protocol's JSON messages for consumer groups into shard requests, and encodes the answers.

use felix_auth::Principal;
use felix_engine::groups::{
    DeadLetterSelection, Delivery, GroupName, GroupReply, GroupRequest, Item, Outcome, Poll,
    Settle, Verb,
};
use felix_model::Offset;
use felix_wire::error::{Code, Failure};
use felix_wire::limits::PAYLOAD_BYTES_MAX;
use felix_wire::message::{
    CacheOk, GroupDeadLetterList, GroupDeleted, GroupDescription, GroupExtended, GroupPosition,
    GroupRecord, GroupRecords, Message,
};
use felix_wire::negotiate::{Features, Peer};

use crate::operations::batches::micros;
use crate::operations::groups::calls::{default_poll, seek_to};
use crate::operations::groups::errors::{mismatch, unsettled};
use crate::operations::groups::{self, holder, name};
use crate::protocol::stream::StreamState;

/// The largest record that fits in a JSON answer. Base64 encodes every three bytes as four.
const JSON_RECORD_BYTES_MAX: usize = (PAYLOAD_BYTES_MAX - 64 * 1024) / 4 * 3;

/// Answers with more payload than this are encoded on a blocking thread, so that they do not hold up the thread that
/// runs the shard.
const LARGE_ANSWER_BYTES: usize = 64 * 1024;

/// The shard that a request addresses, and the request's id.
struct Target {
    tenant_id: String,
    namespace: String,
    stream: String,
    shard: u32,
    request_id: u64,
}

/// Takes the fields that all group messages share.
macro_rules! target {
    ($message:ident) => {
        (
            Target {
                tenant_id: $message.tenant_id,
                namespace: $message.namespace,
                stream: $message.stream,
                shard: $message.shard,
                request_id: $message.request_id,
            },
            name(&$message.group)?,
        )
    };
}

/// Submits a group request. Its answer is queued on the stream when it is ready.
pub(crate) async fn answer(state: &StreamState, message: Message) -> Result<(), Failure> {
    let (target, request) = read(message, state.connection.id, &state.client.principal)?;
    let id = state
        .client
        .stream_id(&target.tenant_id, &target.namespace, &target.stream)?;
    let peer = state.peer;
    let runtime = state.connection.shared.shards.runtime.clone();
    let request_id = target.request_id;
    let client = &state.client;
    let handle = client.shared.stream(&id, &client.principal).await?;
    let admitted = groups::admit(client, &handle, target.shard, request)?;
    let slot = state.answers.reserve();
    let done = move |outcome: Result<GroupReply, Failure>| {
        let is_large = outcome.as_ref().is_ok_and(is_large);
        let fill = move || slot.fill(encode(outcome, request_id, &peer));
        match is_large {
            true => drop(runtime.spawn_blocking(fill)),
            false => fill(),
        }
    };
    admitted.submit(client, &handle, done).await;
    Ok(())
}

#[expect(
    clippy::wildcard_enum_match_arm,
    reason = "the caller passes only group messages"
)]
fn read(
    message: Message,
    connection: u64,
    principal: &Principal,
) -> Result<(Target, GroupRequest), Failure> {
    Ok(match message {
        Message::GroupPoll(poll) => {
            let holder = holder(poll.consumer.as_deref(), connection, principal)?;
            let max_records = poll.max_records;
            let wait_ms = poll.wait_ms;
            let visibility_ms = poll.visibility_ms;
            let reclaim = poll.reclaim;
            let (target, group) = target!(poll);
            let request = GroupRequest::Poll(Poll {
                max_records,
                wait_ms,
                visibility_ms,
                reclaim,
                record_bytes_max: JSON_RECORD_BYTES_MAX,
                ..default_poll(group, holder)
            });
            (target, request)
        }
        Message::GroupAck(ack) => {
            let item = Item {
                offset: Offset(ack.offset),
                attempts: 0,
            };
            let (target, group) = target!(ack);
            (target, settle(group, Verb::Ack, item))
        }
        Message::GroupNack(nack) => {
            let item = Item {
                offset: Offset(nack.offset),
                attempts: nack.attempts,
            };
            let delay_ms = nack.delay_ms.unwrap_or(0);
            let (target, group) = target!(nack);
            (target, settle(group, Verb::Nack { delay_ms }, item))
        }
        Message::GroupExtend(extend) => {
            let item = Item {
                offset: Offset(extend.offset),
                attempts: extend.attempts,
            };
            let ms = extend.extend_ms;
            let (target, group) = target!(extend);
            (target, settle(group, Verb::Extend { ms }, item))
        }
        Message::GroupDeadLetter(letter) => {
            let item = Item {
                offset: Offset(letter.offset),
                attempts: 0,
            };
            let (target, group) = target!(letter);
            (target, settle(group, Verb::Bury { reason: None }, item))
        }
        Message::GroupDeadLetters(list) => {
            let (target, group) = target!(list);
            let request = GroupRequest::Letters {
                group,
                after: None,
                limit: u32::MAX,
                payloads: false,
            };
            (target, request)
        }
        Message::GroupDiscard(discard) => {
            let which = DeadLetterSelection::These(vec![Offset(discard.offset)]);
            let (target, group) = target!(discard);
            (target, GroupRequest::Discard { group, which })
        }
        Message::GroupRedrive(redrive) => {
            let which = DeadLetterSelection::These(vec![Offset(redrive.offset)]);
            let (target, group) = target!(redrive);
            (target, GroupRequest::Redrive { group, which })
        }
        Message::GroupSeek(seek) => {
            let if_new = seek.if_new;
            let to = seek_to(seek.start);
            let (target, group) = target!(seek);
            (
                target,
                GroupRequest::Seek {
                    group,
                    to,
                    if_new,
                    shares: false,
                },
            )
        }
        Message::GroupDescribe(describe) => {
            let (target, group) = target!(describe);
            (target, GroupRequest::Describe { group })
        }
        Message::GroupDelete(delete) => {
            let (target, group) = target!(delete);
            (target, GroupRequest::Delete { group })
        }
        other => {
            let message = format!("{} is not a group message", other.type_name());
            return Err(Failure::new(Code::InvalidRequest, message));
        }
    })
}

fn settle(group: GroupName, verb: Verb, item: Item) -> GroupRequest {
    GroupRequest::Settle(Settle {
        group,
        verb,
        items: vec![item],
        holder: None,
    })
}

fn is_large(answer: &GroupReply) -> bool {
    let GroupReply::Records(deliveries) = answer else {
        return false;
    };
    let bytes = |delivery: &Delivery| delivery.record.value.as_ref().map_or(0, bytes::Bytes::len);
    deliveries.iter().map(bytes).sum::<usize>() > LARGE_ANSWER_BYTES
}

fn encode(outcome: Result<GroupReply, Failure>, request_id: u64, peer: &Peer) -> bytes::Bytes {
    match outcome.and_then(|answer| message(answer, request_id, peer)) {
        Ok(message) => message.encode(),
        Err(failure) => peer.error(failure).encode(),
    }
}

fn message(answer: GroupReply, request_id: u64, peer: &Peer) -> Result<Message, Failure> {
    Ok(match answer {
        GroupReply::Records(deliveries) => {
            let skipped = peer.has(Features::GROUP_SKIPPED);
            let times = peer.has(Features::RECORD_TIMESTAMPS);
            let records = deliveries
                .into_iter()
                .map(|delivery| record(delivery, skipped, times))
                .collect();
            GroupRecords {
                records,
                request_id,
            }
            .into()
        }
        GroupReply::Settled(results) => match results.first() {
            Some(Ok(Outcome::Extended(visible_ms))) => GroupExtended {
                visible_ms: *visible_ms,
                request_id,
            }
            .into(),
            Some(Err(why)) => return Err(unsettled(*why)),
            Some(Ok(_)) | None => CacheOk { request_id }.into(),
        },
        GroupReply::Letters { letters, .. } => GroupDeadLetterList {
            offsets: letters.iter().map(|letter| letter.offset.0).collect(),
            request_id,
        }
        .into(),
        GroupReply::Moved { missing, .. } => match missing.first() {
            None => CacheOk { request_id }.into(),
            Some(offset) => {
                let message = format!("offset {offset} is not among the dead letters");
                return Err(
                    Failure::new(Code::InvalidRequest, message).with_reason("no_dead_letter")
                );
            }
        },
        GroupReply::Position { offset, moved } => GroupPosition {
            offset: offset.0,
            moved,
            request_id,
        }
        .into(),
        GroupReply::Description(group) => GroupDescription {
            committed: group.committed.map(|offset| offset.0),
            tail: group.tail.0,
            in_flight: group.in_flight,
            owed: group.owed,
            dead_letters: group.dead_letters,
            request_id,
        }
        .into(),
        GroupReply::Deleted { existed } => GroupDeleted {
            existed,
            request_id,
        }
        .into(),
        // A refusal arrives as a failure, and no request of the published protocol produces the other answers.
        GroupReply::Refused(_)
        | GroupReply::Listed { .. }
        | GroupReply::Policy(_)
        | GroupReply::Settings(_)
        | GroupReply::Recurrences(_)
        | GroupReply::Jobs { .. }
        | GroupReply::Counts(_)
        | GroupReply::Job(_)
        | GroupReply::Queue(_)
        | GroupReply::Drain
        | GroupReply::Due(_)
        | GroupReply::SeekPlan(_)
        | GroupReply::Scheduled { .. }
        | GroupReply::Cancelled { .. }
        | GroupReply::Control(_)
        | GroupReply::Schedules { .. } => return Err(mismatch()),
    })
}

fn record(delivery: Delivery, skipped: bool, times: bool) -> GroupRecord {
    let Delivery {
        record,
        attempts,
        skipped_before,
        ..
    } = delivery;
    GroupRecord {
        offset: record.offset.0,
        payload: record.value.unwrap_or_default(),
        attempts,
        skipped_before: (skipped && skipped_before > 0).then_some(skipped_before),
        publisher: None,
        timestamp_micros: times.then(|| micros(record.timestamp_ms)),
    }
}
