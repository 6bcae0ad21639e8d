//! Admits what a commit does to the jobs of queues, and checks it again on their shards.

use std::collections::BTreeMap;
use std::sync::Arc;

use felix_auth::Action;
use felix_engine::CloseReason;
use felix_engine::groups::{
    self as engine, GroupRefused, GroupReply, GroupRequest, JobPart, JobWriteAction, QueueCall,
    QueueRequest,
};
use felix_engine::transactions::{Participant, ParticipantKind, Rejection, RejectionKind};
use felix_model::{Offset, ShardIndex, StreamId};
use felix_wire::error::Failure;
use felix_wire::extension::requests::{JobWrite, List};
use tokio::sync::oneshot;

use super::meant_incarnation;
use super::participant::NotDone;
use crate::clock::now;
use crate::errors::closed;
use crate::logs::stream::{StreamHandle, StreamSpec};
use crate::logs::transactions::Writes;
use crate::operations::client::Client;
use crate::operations::groups::queues::{self, Needs, bad_job};
use crate::operations::groups::{self, check_durable, errors};
use crate::operations::permissions::{JobAccess, check_native, check_on_group, only_for};
use crate::operations::quotas::Cost;
use crate::operations::shared::BrokerContext;

/// Checks the client's permissions and the jobs, and sorts the writes by participant.
pub(super) async fn admit(
    client: &Client,
    jobs: &List<JobWrite>,
    into: &mut BTreeMap<Participant, Writes>,
) -> Result<(), Failure> {
    let principal = &client.principal;
    for mut sent in jobs.iter() {
        let namespace = sent.namespace.as_str();
        let name = sent.stream.as_str();
        let id = client.stream_id(principal.tenant.as_str(), namespace, name)?;
        sent.kind = allowed_kind(client, &id, &sent)?;
        let handle = client.shared.stream(&id, principal).await?;
        let needs = match sent.kind {
            JobWrite::FINISH | JobWrite::FINISH_EMPTY => Needs::Finalize,
            _ => Needs::Adoption,
        };
        queues::check_upgraded(&client.shared, &handle, needs).await?;
        let spec = handle.spec();
        let incarnation = meant_incarnation(sent.incarnation, spec.incarnation);
        // If the stream was recreated, the transaction aborts in any case.
        if incarnation == spec.incarnation {
            handle.index(sent.shard)?;
            check_durable(&spec)?;
            decode(&spec, &principal.subject, sent.clone())?;
        }
        if sent.kind == JobWrite::POINT && incarnation == spec.incarnation {
            handle.index(sent.target)?;
        }
        let kind = ParticipantKind::Groups;
        let shard = ShardIndex(sent.shard);
        let participant = Participant::new(kind, namespace, name, incarnation, shard);
        let writes = into.entry(participant).or_default();
        writes.owner = Some(Arc::clone(&principal.subject));
        writes.jobs.push(sent);
    }
    Ok(())
}

/// Checks the permission for a write. Returns its kind, which limits a publisher's cancellation to its own jobs.
fn allowed_kind(client: &Client, id: &StreamId, sent: &JobWrite) -> Result<u16, Failure> {
    let principal = &client.principal;
    let group = groups::name(sent.group.as_str())?;
    match sent.kind {
        JobWrite::ADD | JobWrite::POINT | JobWrite::FREE => {
            check_native(principal, Action::StreamPublish, id)?;
        }
        JobWrite::CANCEL if only_for(principal, id, &group, JobAccess::Cancel).is_some() => {
            return Ok(JobWrite::CANCEL_OWN);
        }
        JobWrite::CANCEL => check_on_group(principal, Action::GroupManage, id, &group)?,
        JobWrite::FINISH | JobWrite::FINISH_EMPTY => {
            check_on_group(principal, Action::GroupConsume, id, &group)?;
        }
        _ => return Err(unknown_kind()),
    }
    Ok(sent.kind)
}

pub(super) fn is_new_work(sent: &JobWrite) -> bool {
    matches!(sent.kind, JobWrite::ADD | JobWrite::POINT)
}

/// The cost of a job, a pointer or a result. The other writes store none of the client's data.
pub(super) fn cost(sent: &JobWrite) -> Option<Cost> {
    let job = &sent.job;
    let key_bytes = job.key.as_ref().map_or(0, |key| key.len());
    (is_new_work(sent) || sent.kind == JobWrite::FINISH).then(|| Cost {
        bytes: (key_bytes + job.headers.bytes_len() + job.value.len()) as u64,
        records: u64::from(sent.kind != JobWrite::POINT),
        cache_bytes: 0,
    })
}

/// Decodes a `Begin`'s writes on their shard. The inner error aborts the transaction.
pub(super) async fn prepare(
    shared: &BrokerContext,
    handle: &Arc<StreamHandle>,
    shard: ShardIndex,
    owner: &Arc<str>,
    jobs: &[JobWrite],
) -> Result<Result<Vec<engine::JobWrite>, Rejection>, NotDone> {
    let rejection = |message| Rejection {
        kind: RejectionKind::WriteRefused,
        message,
    };
    let spec = handle.spec();
    let actor = shared.shards.open(handle, shard).await?;
    let mut writes = Vec::with_capacity(jobs.len());
    for sent in jobs.iter().cloned() {
        let kind = sent.kind;
        if kind == JobWrite::ADD
            && let Err(Failure { message, .. }) = actor.check_queue_size(&spec)
        {
            let kind = RejectionKind::QueueFull;
            return Ok(Err(Rejection { kind, message }));
        }
        let write = match decode(&spec, owner, sent) {
            Ok(write) => write,
            Err(failure) => return Ok(Err(rejection(failure.message))),
        };
        if kind == JobWrite::CANCEL_OWN && !is_own(shared, handle, shard, owner, &write).await? {
            return Ok(Err(rejection(GroupRefused::NotJobOwner.to_string())));
        }
        writes.push(write);
    }
    Ok(Ok(writes))
}

/// Whether `owner` added the job that a write cancels, if there is such a job.
async fn is_own(
    shared: &BrokerContext,
    handle: &Arc<StreamHandle>,
    shard: ShardIndex,
    owner: &Arc<str>,
    write: &engine::JobWrite,
) -> Result<bool, NotDone> {
    let JobWriteAction::Cancel(job) = &write.action else {
        return Ok(true);
    };
    let request = GroupRequest::Queue(Box::new(QueueRequest {
        group: write.group.clone(),
        keep_ms: None,
        call: QueueCall::Get {
            job: job.clone(),
            only_for: Some(Arc::clone(owner)),
            wait_ms: 0,
            part: JobPart::Nothing,
        },
    }));
    let (sender, answer) = oneshot::channel();
    let groups = shared.shards.open_groups(handle, shard).await?;
    groups.ask(request, Box::new(|it| drop(sender.send(it))));
    match answer.await {
        Ok(GroupReply::Refused(GroupRefused::NotJobOwner)) => Ok(false),
        Ok(GroupReply::Refused(why)) => Err(errors::refused(why).into()),
        Ok(_) => Ok(true),
        Err(_) => Err(closed(CloseReason::Reopening).into()),
    }
}

fn decode(
    spec: &StreamSpec,
    owner: &Arc<str>,
    sent: JobWrite,
) -> Result<engine::JobWrite, Failure> {
    let id = sent.job.id.clone();
    let id = || {
        id.as_ref()
            .ok_or_else(|| bad_job("a transaction's job needs an id"))
    };
    let pointed_to = sent.pointed_to.map(u32::try_from).transpose();
    let pointed_to = pointed_to.map_err(|_| bad_job("`pointed_to` is not a shard"))?;
    let action = match sent.kind {
        JobWrite::ADD => {
            id()?;
            JobWriteAction::Add {
                job: queues::new_job(spec, sent.job, now())?,
                owner: Arc::clone(owner),
                pointed_to,
                request: sent.sender.map(|sender| engine::RequestId {
                    sender,
                    number: sent.request,
                }),
            }
        }
        JobWrite::POINT | JobWrite::FREE => {
            let id = queues::new_id(id()?)?;
            let target = (sent.kind == JobWrite::POINT).then_some(sent.target);
            if target.is_some() {
                queues::check_home(spec, &id, sent.shard)?;
            }
            JobWriteAction::Take {
                id,
                target,
                pointed_to,
            }
        }
        JobWrite::CANCEL | JobWrite::CANCEL_OWN => {
            let offset = sent.offset.filter(|_| sent.job.id.is_none());
            JobWriteAction::Cancel(queues::job_name(sent.job.id.as_ref(), offset)?)
        }
        JobWrite::FINISH | JobWrite::FINISH_EMPTY => {
            queues::check_size(spec, "a result", sent.job.value.len())?;
            let offset = sent.offset.map(Offset);
            JobWriteAction::Finish {
                offset: offset.ok_or_else(|| bad_job("a result needs its job's offset"))?,
                result: (sent.kind == JobWrite::FINISH).then_some(sent.job.value),
            }
        }
        _ => return Err(unknown_kind()),
    };
    Ok(engine::JobWrite {
        group: groups::name(sent.group.as_str())?,
        keep_ms: sent.keep_ms,
        action,
    })
}

fn unknown_kind() -> Failure {
    bad_job("a client cannot send this kind of job write")
}
