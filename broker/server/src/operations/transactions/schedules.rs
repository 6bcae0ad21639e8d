//! Admits the records that a commit schedules, and decodes them for their shards.

use std::collections::BTreeMap;
use std::sync::Arc;

use felix_engine::groups::{GroupRequest, NewSchedule};
use felix_engine::transactions::{Participant, ParticipantKind};
use felix_meta::SAFE_DEFAULTS;
use felix_model::TimeMs;
use felix_wire::error::Failure;
use felix_wire::extension::requests::List;
use felix_wire::extension::transactions::ScheduleWrite;

use crate::logs::stream::StreamSpec;
use crate::logs::transactions::Writes;
use crate::operations::client::Client;
use crate::operations::groups::check_durable;
use crate::operations::groups::queues::check_not_old_job;
use crate::operations::groups::schedule::{schedule_id, scheduled_batch};
use crate::operations::permissions::check_group;
use crate::operations::quotas::Cost;

/// Checks the client's permissions and the sizes, and sorts the records by participant.
pub(crate) async fn admit(
    client: &Client,
    schedules: &List<ScheduleWrite>,
    into: &mut BTreeMap<Participant, Writes>,
) -> Result<(), Failure> {
    for sent in schedules.iter() {
        let namespace = sent.namespace.as_str();
        let name = sent.stream.as_str();
        let id = client.stream_id(client.principal.tenant.as_str(), namespace, name)?;
        let plain = GroupRequest::FindSchedule {
            id: schedule_id(&sent.id)?,
        };
        check_group(&client.principal, &id, &plain)?;
        let handle = client.shared.stream(&id, &client.principal).await?;
        let spec = handle.spec();
        check_durable(&spec)?;
        check_not_old_job(&spec, &sent.headers)?;
        decode(&spec, None, &sent)?;
        let kind = ParticipantKind::Groups;
        let shard = handle.index(sent.shard)?;
        let participant = Participant::new(kind, namespace, name, spec.incarnation, shard);
        let writes = into.entry(participant).or_default();
        writes.schedules.push(sent);
        let catalogue = client.shared.names.catalogue();
        if !catalogue.cluster().awaits_finalize(SAFE_DEFAULTS) {
            writes.owner = Some(Arc::clone(&client.principal.subject));
        }
    }
    Ok(())
}

pub(super) fn cost(sent: &ScheduleWrite) -> Cost {
    Cost {
        bytes: sent.value.len() as u64,
        records: 1,
        cache_bytes: 0,
    }
}

pub(super) fn decode(
    spec: &StreamSpec,
    owner: Option<&str>,
    sent: &ScheduleWrite,
) -> Result<NewSchedule, Failure> {
    Ok(NewSchedule {
        id: schedule_id(&sent.id)?,
        due: TimeMs(sent.due_ms),
        batch: scheduled_batch(spec, owner, sent.key.as_deref(), &sent.headers, &sent.value)?,
    })
}
