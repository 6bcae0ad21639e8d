//! Passes the calls of share groups to their coordinator.

use felix_engine::coordinator::{ShareGroup, ShareRefused, ShareRequest};
use felix_engine::membership::MembershipRefused;
use felix_model::TimeMs;
use felix_wire::error::{Code, Failure};
use felix_wire::extension::raw::{
    ConsumerHeartbeat, RawError, ShareAttach, ShareConfigure, ShareDetach, ShareHeartbeat,
    ShareSetting, ShareState, ShareStream,
};
use felix_wire::extension::requests::Reply;

use super::access::{Group, NAME_BYTES_MAX, PositionUse, may_in};
use super::answers::{held, list, not_held, refused, text};
use super::calls::{over_limit, to_beat, topic_name};
use super::offsets::foreign;
use super::topics::Topics;
use crate::logs::coordinator::OPTIONS;
use crate::operations::caller::Caller;
use crate::operations::client::Client;

pub(super) fn heartbeat(
    client: &Client,
    group: Group,
    request: ShareHeartbeat,
    caller: impl Caller,
) {
    let request = ConsumerHeartbeat {
        group: request.group,
        member: request.member,
        epoch: request.epoch,
        instance: None,
        rack: request.rack,
        rebalance_ms: None,
        streams: request.streams,
        assignor: None,
        held: None,
        client: request.client,
        host: request.host,
    };
    if let Some(why) = over_limit(&request) {
        let refused = not_held(RawError::InvalidRequest, &why);
        return caller.answer(Ok(Reply::ShareHeartbeat(refused)));
    }
    let topics = Topics::of(client);
    let Group { id, coordinator } = group;
    coordinator.decide(
        |now, core, effects| {
            let find = |name: &_| topics.readable(name);
            let answer = core.share_beat(now, &id, to_beat(&request), &find, effects);
            let interval = core.share(&id).and_then(ShareGroup::heartbeat_ms);
            held(answer, interval.unwrap_or(OPTIONS.consumer.heartbeat_ms))
        },
        move |answer, is_committed| {
            caller.answer(Ok(Reply::ShareHeartbeat(match is_committed {
                true => answer,
                false => held(Err(MembershipRefused::NotCoordinator.into()), 0),
            })));
        },
    );
}

pub(super) fn get(group: Group, caller: impl Caller) {
    submit(group, ShareRequest::Get, caller, Reply::ShareGet);
}

pub(super) fn configure(group: Group, request: &ShareConfigure, caller: impl Caller) {
    let changes: Vec<(String, Option<String>)> = request
        .settings
        .iter()
        .map(|it| (it.name.to_string(), it.value.map(|value| value.to_string())))
        .collect();
    let is_long = |text: &String| text.len() > NAME_BYTES_MAX;
    if changes
        .iter()
        .any(|(name, value)| is_long(name) || value.as_ref().is_some_and(is_long))
    {
        let message = format!("a setting's name and value may have at most {NAME_BYTES_MAX} bytes");
        return caller.fail(Failure::new(Code::InvalidRequest, message));
    }
    submit(
        group,
        ShareRequest::Configure(changes),
        caller,
        Reply::ShareConfigure,
    );
}

pub(super) fn attach(client: &Client, group: Group, request: &ShareAttach, caller: impl Caller) {
    let name = topic_name(&request.stream);
    if !may_in(
        client,
        &group.id,
        &name.namespace,
        &name.stream,
        PositionUse::Commit,
    ) {
        let why = "the token does not allow this group to read the stream";
        let refused = failed(RawError::TopicAuthorizationFailed, why);
        return caller.answer(Ok(Reply::ShareAttach(refused)));
    }
    let Some(topic) = Topics::of(client).stream(&name.namespace, &name.stream) else {
        let refused = failed(RawError::UnknownTopicOrPartition, "there is no such stream");
        return caller.answer(Ok(Reply::ShareAttach(refused)));
    };
    let attach = ShareRequest::Attach {
        number: topic.number,
        new_shards: if request.is_new { topic.width } else { 0 },
    };
    submit(group, attach, caller, Reply::ShareAttach);
}

pub(super) fn detach(client: &Client, group: Group, request: &ShareDetach, caller: impl Caller) {
    let named: Option<Vec<u64>> = request.streams.as_ref().map(|it| it.iter().collect());
    let removed = named.clone().unwrap_or_else(|| {
        group.coordinator.with_state(|core| {
            let known = core.share(&group.id).into_iter();
            known
                .flat_map(|it| it.record().streams.keys().copied())
                .collect()
        })
    });
    let foreign = foreign(client, &group.id);
    if removed.iter().any(|number| foreign.contains(number)) {
        let why = "the token does not allow managing the group on all its streams";
        let refused = failed(RawError::GroupAuthorizationFailed, why);
        return caller.answer(Ok(Reply::ShareDetach(refused)));
    }
    let request = named.map_or(ShareRequest::Delete, ShareRequest::Detach);
    submit(group, request, caller, Reply::ShareDetach);
}

/// Answers with the group's state after the request, once that state is in the log.
fn submit(
    group: Group,
    request: ShareRequest,
    caller: impl Caller,
    reply: fn(ShareState) -> Reply,
) {
    let Group { id, coordinator } = group;
    coordinator.decide(
        |now, core, effects| match core.change_share(now, &id, request, effects) {
            Ok(()) => core
                .share(&id)
                .map_or_else(blank, |group| state(now, group)),
            Err(why) => not_changed(&why),
        },
        move |state, is_committed| {
            caller.answer(Ok(reply(match is_committed {
                true => state,
                false => not_changed(&MembershipRefused::NotCoordinator.into()),
            })));
        },
    );
}

fn state(now: TimeMs, group: &ShareGroup) -> ShareState {
    let record = group.record();
    ShareState {
        error: 0,
        message: None,
        exists: record.exists,
        members: u32::try_from(group.members(now).count()).unwrap_or(u32::MAX),
        settings: list(record.settings.iter().map(|(name, value)| ShareSetting {
            name: text(name),
            value: Some(text(value)),
        })),
        streams: list(
            record
                .streams
                .iter()
                .map(|(&number, &new_shards)| ShareStream { number, new_shards }),
        ),
    }
}

fn blank() -> ShareState {
    state(TimeMs::ZERO, &ShareGroup::default())
}

fn not_changed(why: &ShareRefused) -> ShareState {
    let error = match why {
        ShareRefused::Membership(why) => refused(why),
        ShareRefused::OtherKind | ShareRefused::NoGroup => RawError::GroupIdNotFound,
        ShareRefused::NotEmpty => RawError::NonEmptyGroup,
    };
    failed(error, &why.to_string())
}

fn failed(error: RawError, why: &str) -> ShareState {
    ShareState {
        error: error.number(),
        message: Some(text(why)),
        ..blank()
    }
}
