//! Translates the `requests` extension's calls for groups and schedules into shard requests, and answers them.

mod jobs;
pub(crate) mod members;
mod replies;

use std::sync::Arc;

use bytes::{Buf as _, Bytes};
use felix_engine::groups::{
    Cron, DeadLetterSelection, GroupName, GroupRefused, GroupReply, GroupRequest, Holder, Item,
    Poll, SeekTo, Settle, ShardSettings, Verb,
};
use felix_model::{Offset, ShardIndex, TimeMs};
use felix_wire::error::{Code, Failure, Retry};
use felix_wire::extension::requests::{
    Claim, List, RecurringAdd, Reply, ScheduleAdd, ScheduleCancelled, ScheduleList, ScheduleListed,
    ScheduleOwnerList, ScheduleOwnersListed, Text,
};
use felix_wire::extension::{Extension, Refused};
use felix_wire::limits::PAYLOAD_BYTES_MAX;
use felix_wire::message::Start;
use tokio::sync::oneshot;

use self::replies::{Form, Moves, Settles, all_stale, reply};
use super::calls::Caller;
use super::families::{ClaimCall, GroupCall, ManageCall, ScheduleCall, SettleCall, Turn};
use crate::clock::now;
use crate::logs::cluster::leadership::Leadership;
use crate::logs::stream::{StreamHandle, StreamSpec};
use crate::operations::client::Client;
use crate::operations::groups::schedule::{schedule_id, scheduled_batch};
use crate::operations::groups::{self, holder, name};
use crate::operations::permissions::check_group;
use crate::operations::schedule_owners::ScheduleOwners;
use crate::protocol::group_errors::refused;
use crate::protocol::stream::StreamState;

/// The largest record that fits in a frame together with the reply's other fields.
const RECORD_BYTES_MAX: usize = PAYLOAD_BYTES_MAX - 64 * 1024;

/// The number of random bytes in a schedule id that the broker generates.
const ID_BYTES: usize = 16;

/// A decoded call: its shard, its request and the form of its reply.
struct Question {
    shard: u32,
    request: GroupRequest,
    form: Form,
}

/// Carries out calls on the groups and schedules of one stream.
pub(crate) async fn calls(state: &StreamState, turn: Turn<GroupCall>) {
    let Turn { names, requests } = turn;
    let handle = match state
        .client
        .stream_id(names.tenant(), names.namespace(), names.stream())
    {
        Ok(id) => {
            state
                .connection
                .shared
                .stream(&id, &state.client.principal)
                .await
        }
        Err(failure) => Err(failure),
    };
    let handle = match handle {
        Ok(handle) => handle,
        Err(failure) => {
            for (_, caller) in requests {
                caller.fail(failure.clone());
            }
            return;
        }
    };
    for (request, caller) in requests {
        one(state, &handle, request, caller).await;
    }
}

async fn one(state: &StreamState, handle: &Arc<StreamHandle>, request: GroupCall, caller: Caller) {
    if let GroupCall::Schedule(ScheduleCall::ScheduleCancel(cancel)) = &request
        && cancel.shard.is_none()
    {
        return match cancel_anywhere(&state.client, handle, &cancel.id).await {
            Ok(answers) => drop(tokio::spawn(answer_cancel(answers, caller))),
            Err(failure) => caller.fail(failure),
        };
    }
    let is_forced = matches!(&request, GroupCall::Manage(ManageCall::GroupDelete(it)) if it.force);
    let (admitted, is_stale) = {
        let spec = handle.spec();
        let mut claimed_from = None;
        let question = match request {
            GroupCall::Claim(request) => read_claim(state, &spec, request),
            GroupCall::Settle(request) => {
                claimed_from = incarnation(&request);
                read_settlement(state, request)
            }
            GroupCall::Manage(request) => read_management(&spec, request),
            GroupCall::Schedule(request) => read_schedule(&state.client, &spec, request),
            GroupCall::Job(request) => {
                claimed_from = jobs::incarnation(&request);
                jobs::read(state, &spec, request)
            }
        };
        let admitted = question.and_then(
            |Question {
                 shard,
                 request,
                 form,
             }| { Ok((groups::admit(&state.client, handle, shard, request)?, form)) },
        );
        (
            admitted,
            claimed_from.is_some_and(|it| it != spec.incarnation.0),
        )
    };
    match admitted {
        Ok((_, form)) if is_stale => caller.answer(all_stale(form).map_err(Refused::from)),
        Ok((mut admitted, form)) => {
            admitted.is_forced = is_forced;
            let done = move |outcome| caller.answer(encode(outcome, form).map_err(Refused::from));
            admitted.submit(&state.client, handle, done).await;
        }
        Err(failure) => caller.fail(failure),
    }
}

fn encode(
    outcome: Result<(GroupReply, Leadership), Failure>,
    form: Form,
) -> Result<Reply, Failure> {
    let (answer, leadership) = outcome?;
    reply(answer, form).map_err(|failure| leadership.explain(failure))
}

/// Cancels a scheduled record in every shard that may have it. Returns the answers of the shards.
async fn cancel_anywhere(
    client: &Arc<Client>,
    handle: &Arc<StreamHandle>,
    id: &Text,
) -> Result<Vec<oneshot::Receiver<Result<Reply, Failure>>>, Failure> {
    let id = schedule_id(id)?;
    let cancel = || GroupRequest::Cancel { id: id.clone() };
    check_group(&client.principal, &handle.spec().id, &cancel())?;
    // Wait for earlier requests first, because one of them may be about to create a group log. The cancellation itself
    // never creates a group log.
    client.router.settle().await;
    let streams = Arc::clone(&client.shared.shards);
    let task_handle = Arc::clone(handle);
    let shards = tokio::task::spawn_blocking(move || streams.with_group_log(&task_handle)).await;
    let message = "looking for the schedules was interrupted";
    let shards =
        shards.map_err(|_| Failure::new(Code::Internal, message).with_retry(Retry::Retry))?;
    let mut answers = Vec::new();
    for shard in shards {
        let (sender, answer) = oneshot::channel();
        let mut admitted = groups::admit(client, handle, shard, cancel())?;
        admitted.may_forward = true;
        let done = |outcome| drop(sender.send(encode(outcome, Form::Cancelled)));
        admitted.submit(client, handle, done).await;
        answers.push(answer);
    }
    Ok(answers)
}

/// Answers a cancellation once all its shards have answered.
async fn answer_cancel(answers: Vec<oneshot::Receiver<Result<Reply, Failure>>>, caller: Caller) {
    let mut existed = false;
    for answer in answers {
        match answer.await {
            Ok(Ok(reply)) => existed |= matches!(reply, Reply::ScheduleCancel(it) if it.existed),
            Ok(Err(failure)) => return caller.fail(failure),
            // Returning drops `caller`, which tells the client that the outcome is unknown.
            Err(_) => return,
        }
    }
    caller.answer(Ok(Reply::ScheduleCancel(ScheduleCancelled { existed })));
}

/// Decodes a call that asks for records.
fn read_claim(
    state: &StreamState,
    spec: &StreamSpec,
    request: ClaimCall,
) -> Result<Question, Failure> {
    let is_granted = state.peer.extensions.contains(Extension::Incarnations);
    let incarnation = is_granted.then_some(spec.incarnation.0);
    match request {
        ClaimCall::GroupPoll(poll) => {
            let request = GroupRequest::Poll(Poll {
                group: name(&poll.group)?,
                holder: holder_of(state, poll.consumer.as_ref())?,
                max_records: poll.max_records,
                wait_ms: poll.wait_ms.into(),
                visibility_ms: poll.visibility_ms.into(),
                reclaim: poll.reclaim,
                worker_age_ms: poll.worker_age_ms.unwrap_or(0),
                bytes_max: poll.max_bytes as usize,
                record_bytes_max: RECORD_BYTES_MAX,
            });
            Ok(question(
                poll.shard,
                request,
                Form::Polled(incarnation, Reply::GroupPoll),
            ))
        }
        ClaimCall::GroupClaim(claim) => {
            let poll = Poll {
                group: name(&claim.group)?,
                holder: holder_of(state, Some(&claim.consumer))?,
                max_records: claim.max_records,
                wait_ms: 0,
                visibility_ms: claim.visibility_ms.into(),
                reclaim: claim.reclaim,
                worker_age_ms: claim.worker_age_ms.unwrap_or(0),
                bytes_max: 0,
                record_bytes_max: RECORD_BYTES_MAX,
            };
            let sequential = claim.sequential;
            Ok(question(
                claim.shard,
                GroupRequest::Claim { poll, sequential },
                Form::Polled(incarnation, Reply::GroupClaim),
            ))
        }
        ClaimCall::ShareAcquire(acquire) => {
            let poll = Poll {
                group: name(&acquire.group)?,
                holder: holder_of(state, Some(&acquire.consumer))?,
                max_records: acquire.max_records,
                wait_ms: 0,
                visibility_ms: acquire.visibility_ms.into(),
                reclaim: false,
                worker_age_ms: 0,
                bytes_max: acquire.max_bytes as usize,
                record_bytes_max: RECORD_BYTES_MAX,
            };
            let request = GroupRequest::Acquire {
                poll,
                start: seek_to(acquire.start),
                policy: acquire.policy,
            };
            Ok(question(
                acquire.shard,
                request,
                Form::Polled(incarnation, Reply::ShareAcquire),
            ))
        }
        ClaimCall::GroupWait(wait) => {
            let request = GroupRequest::Wait(Poll {
                group: name(&wait.group)?,
                holder: holder_of(state, None)?,
                max_records: 1,
                wait_ms: wait.wait_ms.into(),
                visibility_ms: 0,
                reclaim: false,
                worker_age_ms: 0,
                bytes_max: 0,
                record_bytes_max: RECORD_BYTES_MAX,
            });
            Ok(question(wait.shard, request, Form::Waited))
        }
    }
}

/// The incarnation of the stream from which the claims came, if the call names it.
fn incarnation(request: &SettleCall) -> Option<u64> {
    match request {
        SettleCall::GroupAck(request) => request.incarnation,
        SettleCall::GroupNack(request) => request.incarnation,
        SettleCall::GroupExtend(request) => request.incarnation,
        SettleCall::GroupSetAside(request) => request.incarnation,
        SettleCall::GroupRelease(request) => request.incarnation,
        SettleCall::GroupFail(request) => request.incarnation,
    }
}

/// Decodes a call that settles claims.
fn read_settlement(state: &StreamState, request: SettleCall) -> Result<Question, Failure> {
    match request {
        SettleCall::GroupRelease(release) => {
            let consumer = release.consumer.as_ref();
            let settled = Settling::new(state, &release.group, &release.claims, consumer)?;
            let (request, items) = settled.ask(Verb::Release);
            Ok(question(
                release.shard,
                request,
                Form::Settled(Settles::Release, items),
            ))
        }
        SettleCall::GroupFail(fail) => {
            let reason = fail.reason.as_str();
            let delay_ms = fail.delay_ms;
            let reason = (!reason.is_empty()).then(|| reason.into());
            let offset = Offset(fail.claim.offset);
            let attempts = fail.claim.attempts;
            let request = GroupRequest::Settle(Settle {
                group: name(&fail.group)?,
                verb: Verb::Fail { delay_ms, reason },
                items: vec![Item { offset, attempts }],
                holder: Some(holder_of(state, fail.consumer.as_ref())?),
            });
            Ok(question(fail.shard, request, Form::Failed))
        }
        SettleCall::GroupAck(ack) => {
            let settled = Settling::new(state, &ack.group, &ack.claims, ack.consumer.as_ref())?;
            let (request, items) = settled.ask(Verb::Ack);
            Ok(question(
                ack.shard,
                request,
                Form::Settled(Settles::Ack, items),
            ))
        }
        SettleCall::GroupNack(nack) => {
            let settled = Settling::new(state, &nack.group, &nack.claims, nack.consumer.as_ref())?;
            let delay_ms = nack.delay_ms;
            let (request, items) = settled.ask(Verb::Nack { delay_ms });
            Ok(question(
                nack.shard,
                request,
                Form::Settled(Settles::Nack, items),
            ))
        }
        SettleCall::GroupExtend(extend) => {
            let consumer = extend.consumer.as_ref();
            let settled = Settling::new(state, &extend.group, &extend.claims, consumer)?;
            let ms = extend.extend_ms;
            let (request, items) = settled.ask(Verb::Extend { ms });
            Ok(question(
                extend.shard,
                request,
                Form::Settled(Settles::Extend, items),
            ))
        }
        SettleCall::GroupSetAside(aside) => {
            let consumer = aside.consumer.as_ref();
            let settled = Settling::new(state, &aside.group, &aside.claims, consumer)?;
            let reason = aside.reason.as_str();
            let reason = (!reason.is_empty()).then(|| reason.into());
            let (request, items) = settled.ask(Verb::Bury { reason });
            Ok(question(
                aside.shard,
                request,
                Form::Settled(Settles::SetAside, items),
            ))
        }
    }
}

/// Decodes a call that inspects or changes a group.
fn read_management(spec: &StreamSpec, request: ManageCall) -> Result<Question, Failure> {
    match request {
        ManageCall::GroupSettingsGet(get) => {
            let group = name(&get.group)?;
            let shards = spec.shards;
            let reply = Reply::GroupSettingsGet;
            Ok(question(
                get.shard,
                GroupRequest::Settings { group },
                Form::Settings { shards, reply },
            ))
        }
        ManageCall::GroupSettingsSet(set) => {
            let group = name(&set.group)?;
            let shards = spec.shards;
            let reply = Reply::GroupSettingsSet;
            let settings = ShardSettings {
                group: set.settings,
                shard: set.shard,
                shards,
            };
            Ok(question(
                set.shard,
                GroupRequest::SetSettings { group, settings },
                Form::Settings { shards, reply },
            ))
        }
        ManageCall::GroupPolicyGet(get) => {
            let group = name(&get.group)?;
            Ok(question(
                get.shard,
                GroupRequest::Policy { group },
                Form::Policy,
            ))
        }
        ManageCall::GroupPolicySet(set) => {
            let group = name(&set.group)?;
            let policy = set.policy;
            Ok(question(
                set.shard,
                GroupRequest::SetPolicy { group, policy },
                Form::PolicySet,
            ))
        }
        ManageCall::GroupDeadLetters(list) => {
            let request = GroupRequest::Letters {
                group: name(&list.group)?,
                after: list.after.map(Offset),
                limit: page(list.limit),
                payloads: list.want_values,
            };
            Ok(question(list.shard, request, Form::Letters))
        }
        ManageCall::GroupRedrive(redrive) => {
            let group = name(&redrive.group)?;
            let which = which(redrive.offsets.as_ref());
            Ok(question(
                redrive.shard,
                GroupRequest::Redrive { group, which },
                Form::Moved(Moves::Redrive),
            ))
        }
        ManageCall::GroupDiscard(discard) => {
            let group = name(&discard.group)?;
            let which = which(discard.offsets.as_ref());
            Ok(question(
                discard.shard,
                GroupRequest::Discard { group, which },
                Form::Moved(Moves::Discard),
            ))
        }
        ManageCall::GroupSeek(seek) => {
            let group = name(&seek.group)?;
            let if_new = seek.if_new;
            let to = seek_to(seek.start);
            Ok(question(
                seek.shard,
                GroupRequest::Seek {
                    group,
                    to,
                    if_new,
                    shares: true,
                },
                Form::Sought,
            ))
        }
        ManageCall::GroupDescribe(describe) => {
            let group = name(&describe.group)?;
            Ok(question(
                describe.shard,
                GroupRequest::Describe { group },
                Form::Described,
            ))
        }
        ManageCall::GroupDelete(delete) => {
            let group = name(&delete.group)?;
            Ok(question(
                delete.shard,
                GroupRequest::Delete { group },
                Form::Deleted,
            ))
        }
        ManageCall::GroupList(list) => {
            let after = list.after.as_ref().map(name).transpose()?;
            let limit = page(list.limit);
            Ok(question(
                list.shard,
                GroupRequest::List { after, limit },
                Form::Listed,
            ))
        }
    }
}

/// Decodes a call about schedules.
fn read_schedule(
    client: &Client,
    spec: &StreamSpec,
    request: ScheduleCall,
) -> Result<Question, Failure> {
    let owner = Some(client.principal.subject.as_ref());
    match request {
        ScheduleCall::RecurringAdd(add) => recurring(spec, owner, add),
        ScheduleCall::RecurringList(list) => Ok(question(
            list.shard,
            GroupRequest::Recurrences,
            Form::Recurrences,
        )),
        ScheduleCall::ScheduleAdd(add) => schedule(spec, owner, &add),
        ScheduleCall::ScheduleCancel(cancel) => {
            let id = schedule_id(&cancel.id)?;
            let shard = cancel.shard.unwrap_or(0);
            Ok(question(
                shard,
                GroupRequest::Cancel { id },
                Form::Cancelled,
            ))
        }
        ScheduleCall::ScheduleList(list) => list_schedules(client, spec, &list, |page| {
            Reply::ScheduleList(ScheduleListed {
                records: page.records,
                cursor: page.cursor,
            })
        }),
        ScheduleCall::ScheduleOwnerList(ScheduleOwnerList { limit, cursor }) => {
            let list = ScheduleList {
                limit,
                shard: None,
                cursor,
                want_values: true,
            };
            list_schedules(client, spec, &list, Reply::ScheduleOwnerList)
        }
    }
}

fn list_schedules(
    client: &Client,
    spec: &StreamSpec,
    list: &ScheduleList,
    reply: fn(ScheduleOwnersListed) -> Reply,
) -> Result<Question, Failure> {
    let (shard, after) = match &list.cursor {
        Some(cursor) => decode_cursor(cursor)?,
        None => (list.shard.unwrap_or(0), None),
    };
    let next = (list.shard.is_none() && shard + 1 < spec.shards).then_some(shard + 1);
    let request = GroupRequest::Schedules {
        after,
        limit: page(list.limit),
        records: list.want_values,
    };
    Ok(question(
        shard,
        request,
        Form::Schedules {
            shard,
            next,
            catalogue: client.shared.names.catalogue(),
            owners: Box::new(ScheduleOwners::of(spec.id.clone())),
            reply,
        },
    ))
}

fn question(shard: u32, request: GroupRequest, form: Form) -> Question {
    Question {
        shard,
        request,
        form,
    }
}

/// The fields shared by the calls that settle claims.
struct Settling {
    group: GroupName,
    items: Vec<Item>,
    holder: Holder,
}

impl Settling {
    fn new(
        state: &StreamState,
        group: &Text,
        claims: &List<Claim>,
        consumer: Option<&Text>,
    ) -> Result<Self, Failure> {
        let limit = felix_engine::groups::limits::MOVED_MAX;
        if claims.len() > limit {
            let message = format!(
                "{} claims at once are over the limit of {limit}",
                claims.len()
            );
            return Err(Failure::new(Code::InvalidRequest, message).with_reason("too_many"));
        }
        let items = claims
            .iter()
            .map(|claim| Item {
                offset: Offset(claim.offset),
                attempts: claim.attempts,
            })
            .collect();
        Ok(Self {
            group: name(group)?,
            items,
            holder: holder_of(state, consumer)?,
        })
    }

    fn ask(self, verb: Verb) -> (GroupRequest, Vec<Item>) {
        let items = self.items.clone();
        let request = GroupRequest::Settle(Settle {
            group: self.group,
            verb,
            items: self.items,
            holder: Some(self.holder),
        });
        (request, items)
    }
}

fn holder_of(state: &StreamState, consumer: Option<&Text>) -> Result<Holder, Failure> {
    holder(
        consumer.map(Text::as_str),
        state.connection.id,
        &state.client.principal,
    )
}

fn seek_to(start: Start) -> SeekTo {
    match start {
        Start::Earliest => SeekTo::Earliest,
        Start::Latest => SeekTo::Latest,
        Start::Offset(offset) => SeekTo::Offset(Offset(offset)),
    }
}

fn which(offsets: Option<&List<u64>>) -> DeadLetterSelection {
    offsets.map_or(DeadLetterSelection::All, |offsets| {
        DeadLetterSelection::These(offsets.iter().map(Offset).collect())
    })
}

/// Converts the client's limit into a page size. A limit of 0 asks for a full page. The shard caps every limit at its
/// page size.
fn page(limit: u32) -> u32 {
    if limit == 0 { u32::MAX } else { limit }
}

fn schedule(
    spec: &StreamSpec,
    owner: Option<&str>,
    add: &ScheduleAdd,
) -> Result<Question, Failure> {
    let id = match &add.id {
        Some(id) => id.clone(),
        None => random_id()?,
    };
    let shard = add.shard.unwrap_or_else(|| {
        // Spread by id, so that a repeated request reaches the shard that knows the id.
        let by_id = spec.spread_keyless.then(|| id.as_str().as_bytes());
        let key = add.key.as_deref().or(by_id);
        let ShardIndex(shard) = spec.routing.shard(key, spec.shards);
        shard
    });
    let request = GroupRequest::Schedule {
        id: schedule_id(&id)?,
        due: TimeMs(add.due_ms),
        batch: scheduled_batch(spec, owner, add.key.as_deref(), &add.headers, &add.value)?,
    };
    let form = Form::Scheduled {
        id,
        shard,
        reply: Reply::ScheduleAdd,
    };
    Ok(Question {
        shard,
        request,
        form,
    })
}

fn recurring(
    spec: &StreamSpec,
    owner: Option<&str>,
    add: RecurringAdd,
) -> Result<Question, Failure> {
    let cron = Cron::new(add.recurrence).and_then(Cron::unless_misleading);
    let cron = cron.map_err(|bad| {
        Failure::new(Code::InvalidRequest, bad.to_string()).with_reason("bad_recurrence")
    })?;
    // Search for a run here, so that a search without result does not hold up the shard.
    if cron.after(now()).is_none() {
        return Err(refused(GroupRefused::NeverRuns));
    }
    let ShardIndex(shard) = spec.routing.shard(add.key.as_deref(), spec.shards);
    let request = GroupRequest::Recur {
        id: schedule_id(&add.id)?,
        cron: Arc::new(cron),
        batch: scheduled_batch(spec, owner, add.key.as_deref(), &add.headers, &add.value)?,
    };
    let form = Form::Scheduled {
        id: add.id,
        shard,
        reply: Reply::RecurringAdd,
    };
    Ok(Question {
        shard,
        request,
        form,
    })
}

fn random_id() -> Result<Text, Failure> {
    let mut bytes = [0; ID_BYTES];
    getrandom::fill(&mut bytes).map_err(|error| Failure::new(Code::Internal, error.to_string()))?;
    let hex: String = bytes.iter().map(|byte| format!("{byte:02x}")).collect();
    Ok(hex.into())
}

/// Decodes the cursor that a [`Form::Schedules`] reply returned.
fn decode_cursor(cursor: &Bytes) -> Result<(u32, Option<(TimeMs, u64)>), Failure> {
    let mut cursor = cursor.clone();
    match cursor.len() {
        4 => Ok((cursor.get_u32(), None)),
        20 => Ok((
            cursor.get_u32(),
            Some((TimeMs(cursor.get_u64()), cursor.get_u64())),
        )),
        _ => Err(Failure::new(
            Code::InvalidRequest,
            "invalid cursor; use the one returned with the previous page",
        )),
    }
}
