//! Admits a commit's acknowledgements, and passes them to their shards.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use felix_engine::CloseReason;
use felix_engine::groups::{ControlRefused, GroupReply, GroupRequest, Item, Settle, Verb};
use felix_engine::transactions::{Participant, ParticipantKind, Rejection};
use felix_model::transaction::Control;
use felix_model::{Offset, ShardIndex};
use felix_wire::error::{Code, Failure};
use felix_wire::extension::requests::List;
use felix_wire::extension::transactions::{
    ClaimsOf, ParticipantAnswer, ParticipantControl, ParticipantSchedule,
};
use felix_wire::publish::Names;
use tokio::sync::oneshot;
use tokio::time::timeout;

use super::participant::{self, NotDone, done, rejected};
use super::{jobs, meant_incarnation, schedules};
use crate::errors::{append_failure, closed};
use crate::logs::groups::shard::GroupWrites;
use crate::logs::stream::StreamHandle;
use crate::logs::transactions::Writes;
use crate::logs::transactions::one_flush::LocalParticipant;
use crate::operations::client::Client;
use crate::operations::groups::{self, check_durable};
use crate::operations::permissions::check_group;
use crate::operations::shared::BrokerContext;

/// Checks the client's permissions, and sorts the acknowledgements by participant.
pub(crate) async fn admit(
    client: &Client,
    claims: &List<ClaimsOf>,
    into: &mut BTreeMap<Participant, Writes>,
) -> Result<(), Failure> {
    for shard_claims in claims.iter() {
        let namespace = shard_claims.namespace.as_str();
        let name = shard_claims.stream.as_str();
        let id = client.stream_id(client.principal.tenant.as_str(), namespace, name)?;
        let plain_ack = GroupRequest::Settle(Settle {
            group: groups::name(shard_claims.group.as_str())?,
            verb: Verb::Ack,
            items: Vec::new(),
            holder: None,
        });
        check_group(&client.principal, &id, &plain_ack)?;
        let handle = client.shared.stream(&id, &client.principal).await?;
        let incarnation = meant_incarnation(shard_claims.incarnation, handle.spec().incarnation);
        // Validate the shard only if the stream was not recreated. A new incarnation may have fewer shards or be in
        // memory, and the claims are lost in any case.
        if incarnation == handle.spec().incarnation {
            handle.index(shard_claims.shard)?;
            check_durable(&handle.spec())?;
        }
        // Refuse attempt 0, which matches whichever delivery is current. It would let a stalled worker acknowledge a
        // record that was since redelivered.
        if shard_claims.claims.iter().any(|claim| claim.attempts == 0) {
            let message =
                "a transaction must give the attempt number of each record that it acknowledges";
            return Err(Failure::new(Code::InvalidRequest, message));
        }
        if shard_claims.claims.is_empty() {
            continue;
        }
        let kind = ParticipantKind::Groups;
        let shard = ShardIndex(shard_claims.shard);
        let participant = Participant::new(kind, namespace, name, incarnation, shard);
        into.entry(participant)
            .or_default()
            .claims
            .push(shard_claims);
    }
    Ok(())
}

/// Applies a `Begin` or a marker to a shard's groups. `None` if the catalogue lacks that incarnation of the stream.
pub(super) async fn control(
    shared: &Arc<BrokerContext>,
    names: &Names,
    request: &ParticipantControl,
    control: Control,
    additions: Option<&ParticipantSchedule>,
) -> Result<Option<ParticipantAnswer>, NotDone> {
    let Some(handle) = participant::stream(shared, names, request.incarnation).await else {
        return Ok(None);
    };
    let mut sent = Writes {
        claims: request.claims.iter().collect(),
        ..Writes::default()
    };
    if let Some(additions) = additions {
        sent.schedules = additions.schedules.iter().collect();
        sent.jobs = additions.jobs.iter().flat_map(List::iter).collect();
        sent.owner = additions.owner.as_ref().map(|it| it.as_str().into());
    }
    let shard = handle.index(request.shard)?;
    Ok(Some(match decode(shared, &handle, shard, &sent).await? {
        Ok(writes) => send(shared, &handle, shard, control, writes).await?,
        Err(why) => rejected(why),
    }))
}

/// The shard's groups as a participant of a commit in one flush, if they are open here and would take the writes.
pub(super) async fn local(
    shared: &BrokerContext,
    names: &Names,
    to: &Participant,
    writes: &Writes,
) -> Option<LocalParticipant> {
    let handle = participant::stream(shared, names, to.incarnation.0).await?;
    let admission = shared.shards.try_admit(&handle, to.shard)?;
    let groups = admission.actor.groups()?;
    // Give up if this has to wait, because it may wait for a shard that waits for an admission to end.
    let decoding = timeout(Duration::ZERO, decode(shared, &handle, to.shard, writes));
    let Ok(Ok(Ok(mut writes))) = decoding.await else {
        return None;
    };
    let log = groups.own_log();
    let submit = Box::new(move |control| {
        let _admitted = &admission;
        groups.control_now(control, std::mem::take(&mut writes))
    });
    Some(LocalParticipant { log, submit })
}

async fn decode(
    shared: &BrokerContext,
    handle: &Arc<StreamHandle>,
    shard: ShardIndex,
    sent: &Writes,
) -> Result<Result<GroupWrites, Rejection>, NotDone> {
    let mut writes = GroupWrites::default();
    for shard_claims in &sent.claims {
        let items = shard_claims.claims.iter().map(|claim| Item {
            offset: Offset(claim.offset),
            attempts: claim.attempts,
        });
        writes
            .acks
            .entry(groups::name(shard_claims.group.as_str())?)
            .or_default()
            .extend(items);
    }
    let (spec, owner) = (handle.spec(), sent.owner.as_deref());
    let scheduled = sent.schedules.iter();
    let scheduled = scheduled.map(|it| schedules::decode(&spec, owner, it));
    writes.schedules = scheduled.collect::<Result<_, _>>()?;
    if !sent.jobs.is_empty() {
        let owner = owner.unwrap_or_default().into();
        match Box::pin(jobs::prepare(shared, handle, shard, &owner, &sent.jobs)).await? {
            Ok(jobs) => writes.jobs = jobs,
            Err(why) => return Ok(Err(why)),
        }
    }
    Ok(Ok(writes))
}

/// Passes a `Begin` or a marker to a shard's groups.
pub(super) async fn send(
    shared: &BrokerContext,
    handle: &Arc<StreamHandle>,
    shard: ShardIndex,
    control: Control,
    writes: GroupWrites,
) -> Result<ParticipantAnswer, NotDone> {
    let groups = shared.shards.open_groups(handle, shard).await?;
    // Holding the admission makes a planned change of leader wait for this write. If the groups closed before the
    // admission was granted, they refuse the request.
    let admission = shared.shards.admit(handle, shard).await?;
    let (sender, answer) = oneshot::channel();
    groups.control(control, writes, Box::new(|it| drop(sender.send(it))));
    drop(admission);
    let failure = match answer.await {
        Ok(GroupReply::Control(Ok(()))) => return Ok(done()),
        Ok(GroupReply::Control(Err(ControlRefused::Rejected(why)))) => return Ok(rejected(why)),
        Ok(GroupReply::Control(Err(ControlRefused::OutOfTurn(why)))) => append_failure(why),
        Ok(GroupReply::Refused(why)) => Failure::new(Code::ShardUnavailable, why.to_string()),
        Ok(_) | Err(_) => closed(CloseReason::Reopening),
    };
    Err(failure.into())
}
