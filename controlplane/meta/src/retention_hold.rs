//! Holds retention by age for all streams. A restore starts a hold, because a backup's records may be older than their
//! streams keep them.

use felix_model::TimeMs;

use crate::catalogue::Catalogue;
use crate::command::Command;
use crate::decide::{Decision, Refused};
use crate::event::Event;

/// How long a restore holds retention by age, in milliseconds.
pub const HOLD_AFTER_RESTORE_MS: u64 = 7 * 24 * 3600 * 1000;

impl Command {
    /// The hold that a restored catalogue needs before any broker follows it.
    #[must_use]
    pub fn hold_after_restore(now: TimeMs) -> Self {
        Self::HoldRetention(Some(now.plus(HOLD_AFTER_RESTORE_MS)))
    }
}

impl Catalogue {
    /// The time until which no record is removed for its age. It may have passed.
    #[must_use]
    pub const fn retention_held_until(&self) -> Option<TimeMs> {
        self.retention_held_until
    }

    pub(crate) fn hold_retention(&self, until_ms: Option<TimeMs>) -> Result<Decision, Refused> {
        if until_ms == self.retention_held_until {
            return Ok(Decision::Unchanged);
        }
        Ok(Decision::Change(Event::RetentionHeld { until_ms }))
    }
}
