//! Reports jumps in the read position: the source removed unread records, was truncated, or was recreated.

use metrics::counter;
use serde::{Deserialize, Serialize};

use super::Engine;
use super::status::{Alarm, SOURCE};
use crate::config::file::OnDataLoss;
use crate::failure::Failure;
use crate::now_ms;
use crate::record::Partition;
use crate::source::{Cause, Jump};

/// How many warnings the status keeps.
const WARNINGS_MAX: usize = 100;

/// A warning in the status that the read position jumped, because the source lost records or was reset.
#[derive(Clone, Serialize, Deserialize)]
pub(crate) struct Warning {
    pub(crate) topic: String,
    pub(crate) partition: u32,
    pub(crate) code: String,
    pub(crate) reason: String,
    pub(crate) from: u64,
    pub(crate) to: u64,
    pub(crate) at_ms: i64,
}

impl Engine {
    /// With `on_data_loss: halt`, waits until an operator skips the removed records.
    pub(super) async fn halt_at_loss(&self, partition: &Partition, jump: Jump) {
        if self.plan.on_data_loss != OnDataLoss::Halt {
            return;
        }
        let id = partition.record_id(jump.from);
        let mut skipped = self.skipped.subscribe();
        let message = format!(
            "{}; to go on without them, run `pipeline skip` with {id}",
            removed(jump.from, jump.to)
        );
        let alarm = Alarm::new(self, partition, SOURCE);
        alarm.raise(
            Some(jump.from),
            &Failure::unavailable("records_removed", message),
        );
        while skipped.changed().await.is_ok() && *skipped.borrow() != id {}
    }

    /// Logs and counts a jump in the read position, and shows it in the status.
    pub(super) fn report(&self, partition: &Partition, Jump { cause, from, to }: Jump) {
        let (code, reason) = match cause {
            Cause::NoRecords => return,
            Cause::Removed => ("records_removed", removed(from, to)),
            Cause::Truncated => (
                "source_truncated",
                format!(
                    "the source was truncated, so reading goes back from offset {from} to {to}"
                ),
            ),
            Cause::Recreated => (
                "source_recreated",
                format!("the source was recreated, so reading starts again at offset {to}"),
            ),
        };
        if cause == Cause::Removed {
            counter!("felix_pipeline_records_lost_total").increment(to.saturating_sub(from));
        } else {
            counter!("felix_pipeline_source_resets_total").increment(1);
        }
        tracing::warn!(%partition, code, "{reason}");
        let warnings = &mut self.board.lock().warnings;
        if warnings.len() == WARNINGS_MAX {
            warnings.pop_front();
        }
        warnings.push_back(Warning {
            topic: partition.topic.to_string(),
            partition: partition.index,
            code: code.to_owned(),
            reason,
            from,
            to,
            at_ms: now_ms(),
        });
    }
}

/// Describes the loss of the offsets `from..to`.
pub(crate) fn removed(from: u64, to: u64) -> String {
    format!(
        "{} records were removed from the source before they were read (offsets {from} to {})",
        to.saturating_sub(from),
        to.saturating_sub(1)
    )
}
