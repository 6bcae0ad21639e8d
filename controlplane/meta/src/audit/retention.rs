//! Decides how long audit rows are kept, and what remains of an entry whose row has expired.

use felix_model::TimeMs;
use serde::{Deserialize, Serialize};

use crate::catalogue::{Catalogue, Revision};
use crate::cluster::{ClusterConflict, SAFE_DEFAULTS};
use crate::decide::{Decision, Refused};
use crate::event::Event;
use crate::rule_migration::RULES_MIGRATED;

/// How long audit rows are kept, and which have expired.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Retention {
    /// The age at which a row expires, or `None` if rows are kept for ever.
    pub seconds: Option<u32>,
    /// The rows of this revision and of all earlier ones have expired. It never decreases.
    pub expired_through: Revision,
}

/// A change to the audit log's retention.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum RetentionCommand {
    /// Keep rows for this many seconds, or for ever.
    Set(Option<u32>),
    /// Expire rows, unless retention by age is held.
    Expire {
        /// The last revision that is too old.
        through: Revision,
        /// The retention that it was measured against. Nothing expires if that has changed since.
        seconds: u32,
        /// The current time.
        now_ms: TimeMs,
    },
}

impl Catalogue {
    /// The audit log's retention.
    #[must_use]
    pub const fn audit_retention(&self) -> Retention {
        self.audit_retention
    }

    pub(crate) fn retain_audit(&self, command: &RetentionCommand) -> Result<Decision, Refused> {
        let held = self.audit_retention;
        let event = match *command {
            RetentionCommand::Set(seconds) if seconds != held.seconds => {
                Event::AuditRetentionSet { seconds }
            }
            RetentionCommand::Expire {
                through,
                seconds,
                now_ms,
            } if held.seconds == Some(seconds)
                && (held.expired_through.next()..=self.revision).contains(&through)
                && self.retention_held_until <= Some(now_ms) =>
            {
                Event::AuditExpired { through }
            }
            RetentionCommand::Set(_) | RetentionCommand::Expire { .. } => {
                return Ok(Decision::Unchanged);
            }
        };
        if self.cluster.awaits_finalize(SAFE_DEFAULTS) {
            return Err(ClusterConflict::NotFinalized(SAFE_DEFAULTS).into());
        }
        Ok(Decision::Change(event))
    }

    /// Returns a smaller event that can replace a past one, without changing the catalogue that a replay arrives at.
    /// Returns `None` if the event must stay.
    #[must_use]
    #[expect(
        clippy::wildcard_enum_match_arm,
        reason = "all other events stay as they are"
    )]
    pub fn reduce(&self, event: &Event) -> Option<Event> {
        let tenant_id = event.tenant_id();
        let tenant = tenant_id.and_then(|id| self.tenant(id.as_str()));
        let has_ended = |id: &str| tenant.is_none_or(|it| it.sessions.get(id).is_none());
        let revocations = match event {
            Event::Audited { records, .. }
                if records.iter().all(|it| it.what != RULES_MIGRATED) =>
            {
                Vec::new()
            }
            Event::ScramLoggedIn { .. } => Vec::new(),
            Event::SessionRefreshed { session_id, .. } if has_ended(session_id) => Vec::new(),
            Event::SessionOpened {
                tenant_id,
                session,
                principal: None,
                ended,
                revocations,
            } if has_ended(&session.session_id) => match ended.as_slice() {
                [] => revocations.clone(),
                [session_id] => {
                    return Some(Event::SessionEnded {
                        tenant_id: tenant_id.clone(),
                        session_id: session_id.clone(),
                        reason: String::new(),
                        revocations: revocations.clone(),
                    });
                }
                _ => return None,
            },
            _ => return None,
        };
        Some(Event::Withheld {
            tenant_id: tenant_id.cloned(),
            revocations,
        })
    }
}
