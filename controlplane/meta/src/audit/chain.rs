//! The hash chain.
//!
//! ```text
//!   hash(n) = lower-case hex of SHA-256( hash(n-1) as text, then the item without `prev` and `hash`, as JSON with
//!             sorted keys and without white space )
//!   hash(0) = 64 zeros
//! ```

use felix_model::{TenantId, TimeMs};
use serde::{Deserialize, Serialize};
use serde_json::Value;
use sha2::{Digest, Sha256};
use utoipa::ToSchema;

use super::{AuditRow, By};
use crate::catalogue::Revision;
use crate::event::Entry;

/// The hash that precedes the first link.
const GENESIS: &str = "0000000000000000000000000000000000000000000000000000000000000000";

/// The name of the cluster-wide chain.
const CLUSTER: &str = "cluster";

/// One link of an audit chain.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Link {
    /// The sequence number, starting at 1.
    pub seq: u64,
    /// The hash of the previous link.
    pub prev: String,
    /// The hash of this item.
    pub hash: String,
}

impl Link {
    /// The head of a chain that ends with this link.
    #[must_use]
    pub fn head(&self) -> ChainHead {
        ChainHead {
            seq: self.seq,
            hash: self.hash.clone(),
        }
    }
}

/// The end of a chain.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
pub struct ChainHead {
    /// The number of links.
    pub seq: u64,
    /// The hash of the last link.
    pub hash: String,
}

impl Default for ChainHead {
    fn default() -> Self {
        Self {
            seq: 0,
            hash: GENESIS.to_owned(),
        }
    }
}

impl ChainHead {
    /// Whether the chain has no link yet.
    #[must_use]
    pub const fn is_empty(&self) -> bool {
        self.seq == 0
    }

    /// The link that appends an entry to this chain. `tenant` is `None` for the cluster's chain.
    pub(super) fn next(&self, entry: &Entry, row: &AuditRow, tenant: Option<&TenantId>) -> Link {
        let link = Link {
            seq: self.seq.saturating_add(1),
            prev: self.hash.clone(),
            hash: String::new(),
        };
        let hash = AuditItem::new(entry, row, &link, tenant).expected_hash();
        Link { hash, ..link }
    }
}

/// One item of an audit log, as the API returns it.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
pub struct AuditItem {
    /// The chain that the item belongs to: `cluster` or `tenant:{name}`.
    pub chain: String,
    /// The sequence number in that chain, starting at 1.
    pub seq: u64,
    /// The catalogue revision that the event created.
    #[schema(value_type = u64)]
    pub revision: Revision,
    /// The time of the event, by the control plane's clock.
    #[schema(value_type = u64)]
    pub at_ms: TimeMs,
    /// The affected tenant, or null for a cluster-wide event.
    #[serde(default)]
    #[schema(value_type = Option<String>)]
    pub tenant_id: Option<TenantId>,
    /// The caller, or null if the control plane acted on its own.
    #[serde(default)]
    pub by: Option<By>,
    /// The type of the event.
    pub what: String,
    /// The name of the affected object.
    pub target: String,
    /// The target before the change, or null if it did not exist.
    #[serde(default)]
    #[schema(value_type = Object)]
    pub before: Value,
    /// The target after the change, or null if it was deleted.
    #[serde(default)]
    #[schema(value_type = Object)]
    pub after: Value,
    /// The hash of the previous item in this chain.
    pub prev: String,
    /// The hash of this item.
    pub hash: String,
}

impl AuditItem {
    fn new(entry: &Entry, row: &AuditRow, link: &Link, tenant: Option<&TenantId>) -> Self {
        Self {
            chain: tenant.map_or_else(|| CLUSTER.to_owned(), |tenant| format!("tenant:{tenant}")),
            seq: link.seq,
            revision: entry.revision,
            at_ms: entry.at_ms,
            tenant_id: entry.event.tenant_id().cloned(),
            by: entry.by.clone(),
            what: row.what.clone(),
            target: row.target.clone(),
            before: row.before.clone(),
            after: row.after.clone(),
            prev: link.prev.clone(),
            hash: link.hash.clone(),
        }
    }

    /// Returns the audit item that `entry` adds to the cluster's chain, or `None` if the entry is not audited.
    #[must_use]
    pub fn of_cluster(entry: &Entry) -> Option<Self> {
        let audit = entry.audit.as_ref().filter(|_| entry.has_row())?;
        Some(Self::new(entry, &audit.row, &audit.cluster, None))
    }

    /// Returns the audit item that `entry` adds to its tenant's chain, or `None` if the entry has no tenant or is not
    /// audited.
    #[must_use]
    pub fn of_tenant(entry: &Entry) -> Option<Self> {
        let audit = entry.audit.as_ref().filter(|_| entry.has_row())?;
        let link = audit.tenant.as_ref()?;
        let tenant = entry.event.tenant_id()?;
        Some(Self::new(entry, &audit.row, link, Some(tenant)))
    }

    /// Computes the hash that this item should have.
    #[must_use]
    pub fn expected_hash(&self) -> String {
        // An item holds only strings, numbers and JSON values, so serialising it cannot fail.
        let mut line = serde_json::to_value(self).unwrap_or_default();
        if let Some(fields) = line.as_object_mut() {
            fields.remove("prev");
            fields.remove("hash");
        }
        let mut hasher = Sha256::new();
        hasher.update(self.prev.as_bytes());
        hasher.update(canonical(&line).as_bytes());
        hex(&hasher.finalize())
    }
}

/// Why an audit chain failed verification.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum ChainBroken {
    /// An item's content does not match its hash.
    #[error("line {seq} of {chain} was changed: its hash is {found}, it should be {expected}")]
    Changed {
        chain: String,
        /// The item's sequence number.
        seq: u64,
        /// The hash stored in the item.
        found: String,
        /// The hash computed from its content.
        expected: String,
    },
    /// An item does not follow the previous one.
    #[error("line {seq} of {chain} does not follow line {before}")]
    Gap {
        chain: String,
        /// The item's sequence number.
        seq: u64,
        /// The previous item's sequence number.
        before: u64,
    },
}

/// Checks that `items` continue the chain from `after` and that each matches its hash. Returns the new head.
///
/// # Errors
/// [`ChainBroken`] for the first item that fails.
pub fn verify<'a>(
    after: &ChainHead,
    items: impl IntoIterator<Item = &'a AuditItem>,
) -> Result<ChainHead, ChainBroken> {
    let mut head = after.clone();
    for item in items {
        if item.seq != head.seq.saturating_add(1) || item.prev != head.hash {
            return Err(ChainBroken::Gap {
                chain: item.chain.clone(),
                seq: item.seq,
                before: head.seq,
            });
        }
        let expected = item.expected_hash();
        if expected != item.hash {
            return Err(ChainBroken::Changed {
                chain: item.chain.clone(),
                seq: item.seq,
                found: item.hash.clone(),
                expected,
            });
        }
        head = ChainHead {
            seq: item.seq,
            hash: expected,
        };
    }
    Ok(head)
}

/// JSON with sorted keys and no white space. The keys are sorted here, because another crate can turn on `serde_json`'s
/// `preserve_order` feature.
fn canonical(value: &Value) -> String {
    let mut out = String::new();
    write(&mut out, value);
    out
}

#[expect(
    clippy::wildcard_enum_match_arm,
    reason = "everything else is written as it is"
)]
fn write(out: &mut String, value: &Value) {
    match value {
        Value::Array(items) => {
            out.push('[');
            for (index, item) in items.iter().enumerate() {
                if index > 0 {
                    out.push(',');
                }
                write(out, item);
            }
            out.push(']');
        }
        Value::Object(fields) => {
            let mut sorted: Vec<_> = fields.iter().collect();
            sorted.sort_unstable_by_key(|(name, _)| *name);
            out.push('{');
            for (index, (name, field)) in sorted.into_iter().enumerate() {
                if index > 0 {
                    out.push(',');
                }
                write(out, &Value::String(name.clone()));
                out.push(':');
                write(out, field);
            }
            out.push('}');
        }
        plain => out.push_str(&plain.to_string()),
    }
}

fn hex(bytes: &[u8]) -> String {
    use std::fmt::Write as _;
    bytes.iter().fold(String::new(), |mut text, byte| {
        // Writing to a `String` cannot fail.
        let _ = write!(text, "{byte:02x}");
        text
    })
}
