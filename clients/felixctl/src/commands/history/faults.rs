//! Asks brokers for the faults of history.

use felix_client::raw::{
    HistoryChecked, HistoryDiagnosed, HistoryFaults, ObjectFault, RawStream, ShardHistory,
};
use felix_client::{CallFailed, Client};

use super::unreachable_broker;
use crate::exit::Failure;

/// Returns the faults of the objects that `status` lists as damaged.
pub(super) async fn known(
    raw: &RawStream,
    status: &ShardHistory,
) -> Result<Vec<ObjectFault>, CallFailed> {
    if status.damaged.is_empty() {
        return Ok(Vec::new());
    }
    let request = HistoryFaults {
        shard: status.shard,
        verify_from: None,
    };
    Ok(raw.history_faults(request).await?.faults.iter().collect())
}

/// Returns the diagnosis of each broker in `checked`, in the same order.
pub(in crate::commands) async fn diagnose(
    client: &Client,
    checked: &[HistoryChecked],
) -> Result<Vec<HistoryDiagnosed>, Failure> {
    let mut answers = Vec::new();
    for broker in client.raw().at_each_broker().await? {
        answers.push(broker.diagnose_history().await?);
    }
    let diagnosis = |checked: &HistoryChecked| {
        let answer = answers.iter().find(|it| it.broker == checked.broker);
        answer.cloned().ok_or_else(unreachable_broker)
    };
    checked.iter().map(diagnosis).collect()
}

/// Whether a fault may affect records from `offset` on.
pub(super) fn may_reach(fault: &ObjectFault, offset: u64) -> bool {
    fault.end > offset
}
