//! Refuses an extra run of a suspended schedule, which its shard would skip.

use felix_engine::groups::{GroupReply, GroupRequest, ScheduleId, limits, owner_of};
use felix_model::TimeMs;
use felix_wire::error::{Code, Failure};
use tokio::sync::oneshot;

use super::{Admitted, Call};
use crate::logs::stream::StreamSpec;
use crate::operations::schedule_owners::ScheduleOwners;
use crate::operations::submit::{Target, interrupted, submit};

pub(super) async fn check(to: Target<'_, StreamSpec>, id: &ScheduleId) -> Result<(), Failure> {
    let Some(owner) = recurring_owner(to, id).await? else {
        return Ok(());
    };
    let catalogue = to.client.shared.names.catalogue();
    if ScheduleOwners::of(to.handle.spec().id.clone()).may_publish(&catalogue, &owner) {
        return Ok(());
    }
    let message = "the schedule is suspended, because its owner is disabled or may not publish to the stream; \
                   restore the owner's access, or add the schedule again as another principal";
    Err(Failure::new(Code::InvalidRequest, message).with_reason("schedule_suspended"))
}

/// The owner of a recurring schedule. It is stored with the record, so this lists the records from the schedule's due
/// time on.
async fn recurring_owner(
    to: Target<'_, StreamSpec>,
    id: &ScheduleId,
) -> Result<Option<String>, Failure> {
    let recurring = ask(to, GroupRequest::Recurrences).await?;
    if !matches!(recurring, GroupReply::Recurrences(all) if all.iter().any(|(it, _)| it == id)) {
        return Ok(None);
    }
    let find = GroupRequest::FindSchedule { id: id.clone() };
    let GroupReply::Due(Some(due)) = ask(to, find).await? else {
        return Ok(None);
    };
    let mut after = Some((TimeMs(due.0.saturating_sub(1)), u64::MAX));
    while after.is_some() {
        let page = GroupRequest::Schedules {
            after,
            limit: limits::PAGE_MAX,
            records: true,
        };
        let GroupReply::Schedules { schedules, more } = ask(to, page).await? else {
            break;
        };
        if let Some(found) = schedules.iter().find(|it| it.id == *id) {
            return Ok(found.record.as_ref().and_then(owner_of));
        }
        let last = schedules.last().filter(|_| more);
        after = last.map(|it| (it.due, it.order));
    }
    Ok(None)
}

async fn ask(to: Target<'_, StreamSpec>, request: GroupRequest) -> Result<GroupReply, Failure> {
    let (answer, answered) = oneshot::channel();
    let admitted = Admitted {
        shard: to.shard,
        request,
        stored: None,
        may_forward: false,
        is_forced: false,
    };
    let done = move |outcome| drop(answer.send(outcome));
    submit(to, Call { admitted, done }).await;
    answered.await.map_err(|_| interrupted())?
}
