//! Audit rows for ledger entries, and the hash chains that reveal changed or missing rows.
//!
//! Each entry's row is built once, when the entry is decided. It is linked into the cluster's chain and into its
//! tenant's chain. Each link hashes the row and the previous link, so an auditor who keeps one link can verify all
//! earlier ones.

mod chain;
mod retention;
mod row;

pub use chain::{AuditItem, ChainBroken, ChainHead, Link, verify};
pub use retention::{Retention, RetentionCommand};

use felix_model::TimeMs;
use serde::{Deserialize, Serialize};
use serde_json::Value;
use utoipa::ToSchema;

use crate::catalogue::{Catalogue, Revision};
use crate::event::{Entry, Event};
use crate::limits::AUDIT_RETENTION_SECONDS_DEFAULT;

/// The caller that made a change.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
pub struct By {
    /// The principal.
    pub principal: String,
    /// The principal's tenant.
    pub tenant: String,
    /// The caller's address, without a port.
    pub from: String,
    /// The session of the caller's token.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub session: Option<String>,
    /// The principal that acted on behalf of `principal`, if the token was delegated.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub actor: Option<String>,
    /// The request id, as it appears in the response and the log.
    pub request: String,
}

/// An audited action that did not change the catalogue. Identical actions that happen close together are merged into
/// one record with a count.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
pub struct AuditRecord {
    /// The action, such as `login` or `refused`.
    pub what: String,
    /// The authenticated principal, or empty if there is none.
    #[serde(default, skip_serializing_if = "String::is_empty")]
    pub principal: String,
    /// The caller's address, without a port.
    pub from: String,
    /// The code of the refusal, or other details.
    #[serde(default, skip_serializing_if = "String::is_empty")]
    pub reason: String,
    /// The id of the first of the merged requests.
    #[serde(default, skip_serializing_if = "String::is_empty")]
    pub request: String,
    /// How many times the action happened.
    pub count: u64,
    /// The time of the first occurrence.
    #[schema(value_type = u64)]
    pub first_ms: TimeMs,
    /// The time of the last occurrence.
    #[schema(value_type = u64)]
    pub last_ms: TimeMs,
}

/// Describes an entry's change for the audit log. The caller and the time are in the entry itself.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct AuditRow {
    /// The type of the event.
    pub what: String,
    /// The name of the affected object.
    pub target: String,
    /// The target before the change, or null if it did not exist.
    #[serde(default)]
    pub before: Value,
    /// The target after the change, or null if it was deleted.
    #[serde(default)]
    pub after: Value,
}

/// An entry's audit row and its links in the chains.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Audit {
    /// The description of the change.
    pub row: AuditRow,
    /// The link in the cluster's chain.
    pub cluster: Link,
    /// The link in the affected tenant's chain.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub tenant: Option<Link>,
}

impl Entry {
    /// Whether the entry has an audit row. If the row has expired, the entry may still have its links.
    #[must_use]
    pub fn has_row(&self) -> bool {
        self.audit
            .as_ref()
            .is_some_and(|audit| !audit.row.what.is_empty())
    }
}

impl Catalogue {
    /// Builds the next ledger entry for an event, with its audit row and links. The entry is valid only for this state.
    #[must_use]
    pub fn entry(&self, at_ms: TimeMs, event: Event, by: Option<By>) -> Entry {
        let mut entry = Entry::new(self.revision().next(), at_ms, event);
        entry.by = by;
        if entry.revision == Revision(1) {
            entry.audit_retention_seconds = Some(AUDIT_RETENTION_SECONDS_DEFAULT);
        }
        let row = row::of(self, &entry.event);
        let in_tenant = entry
            .event
            .tenant_id()
            .map(|tenant| self.chain_of(tenant.as_ref()));
        entry.audit = Some(Audit {
            cluster: self.chain.next(&entry, &row, None),
            tenant: in_tenant.map(|head| head.next(&entry, &row, entry.event.tenant_id())),
            row,
        });
        entry
    }

    /// The head of a tenant's audit chain. An unknown tenant has an empty chain.
    #[must_use]
    pub fn chain_of(&self, tenant: &str) -> ChainHead {
        self.tenant(tenant)
            .map_or_else(ChainHead::default, |entry| entry.chain.clone())
    }

    /// The head of the cluster's audit chain.
    #[must_use]
    pub const fn cluster_chain(&self) -> &ChainHead {
        &self.chain
    }
}
