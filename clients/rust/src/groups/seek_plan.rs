//! Asks the broker what a seek would do.

use std::ops::Range;

use felix_wire::extension::requests::GroupSeekPlan;

use super::Group;
use crate::error::CallFailed;
use crate::subscribe::Start;

/// What a seek would do on one shard. A transaction's marker, an aborted record or a record that compaction removed
/// may count as a job.
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub struct SeekPlan {
    /// The new position.
    pub offset: u64,
    /// The finished jobs that would run again.
    pub repeated: u64,
    /// The running and retrying jobs that would start again from their first attempt.
    pub restarted: u64,
    /// The unfinished jobs that would never run.
    pub dropped: u64,
    /// The offsets of the dropped jobs, ascending. Only the first 100 ranges are listed.
    pub dropped_offsets: Vec<Range<u64>>,
}

impl Group {
    /// Returns what [`seek`](Self::seek) would do now, and changes nothing.
    ///
    /// # Errors
    /// [`CallFailed`]; [`Unsupported`](CallFailed::Unsupported) on an older broker.
    pub async fn plan_seek(&self, shard: u32, to: Start) -> Result<SeekPlan, CallFailed> {
        let request = GroupSeekPlan {
            shard,
            group: self.name.clone(),
            start: self.start(shard, to).await?,
        };
        let plan = match self.ask(request).await {
            Err(CallFailed::Refused(refused))
                if refused.reason.as_deref() == Some("unknown_kind") =>
            {
                let feature = "plans of seeks";
                return Err(CallFailed::Unsupported { feature });
            }
            plan => plan?,
        };
        let ranges = plan.dropped_offsets.iter();
        Ok(SeekPlan {
            offset: plan.offset,
            repeated: plan.repeated,
            restarted: plan.restarted,
            dropped: plan.dropped,
            dropped_offsets: ranges.map(|it| it.start..it.end).collect(),
        })
    }
}
