//! Finds audit lines in the ledger.

use std::collections::{BTreeMap, VecDeque};

use felix_meta::audit::{AuditItem, ChainHead};
use felix_meta::http::AuditPage;
use felix_meta::{Entry, Revision};
use felix_model::TenantId;
use tokio::sync::Mutex;

use crate::authority::Authority;
use crate::ledger::ReadFailed;
use crate::limits::{
    AUDIT_ENTRIES_READ, AUDIT_GAP_READ, AUDIT_INDEX_STEP, AUDIT_LINES_LOOKED_AT, AUDIT_READ_BYTES,
};

/// Selects lines from an audit log.
#[derive(Clone, Debug, Default)]
pub(crate) struct AuditQuery {
    /// Return only lines whose sequence number is higher than this.
    pub(crate) after: u64,
    /// The maximum number of lines.
    pub(crate) limit: usize,
    /// Return only lines about this principal.
    pub(crate) principal: Option<String>,
    /// Return only lines of this kind.
    pub(crate) what: Option<String>,
}

impl AuditQuery {
    fn wants(&self, item: &AuditItem) -> bool {
        let principal = self.principal.as_deref().is_none_or(|principal| {
            let by = item.by.as_ref();
            by.is_some_and(|by| by.principal == principal)
                || item.target == principal
                || is_among_records(item, principal)
        });
        principal && self.what.as_deref().is_none_or(|what| item.what == what)
    }
}

fn is_among_records(item: &AuditItem, principal: &str) -> bool {
    let records = item.after.get("records").and_then(|all| all.as_array());
    records.is_some_and(|records| records.iter().any(|one| one["principal"] == principal))
}

/// Maps the newest lines of each audit log to their ledger revisions. It reads the ledger only as far back as callers
/// ask.
#[derive(Debug, Default)]
pub(crate) struct Index {
    known: Mutex<IndexedRange>,
}

#[derive(Debug, Default)]
struct IndexedRange {
    /// The index covers the revisions after `read_from`, up to and including `read_to`.
    read_from: Revision,
    read_to: Revision,
    /// The revision of each audit line, by tenant, with `None` for the cluster. A list may start with the lines of a
    /// deleted tenant of the same name. Queries never reach those, because they count back from the newest line.
    chains: BTreeMap<Option<TenantId>, VecDeque<Revision>>,
}

impl Index {
    /// Returns a page of a tenant's audit log, or of the cluster's audit log.
    ///
    /// One call examines at most [`AUDIT_LINES_LOOKED_AT`] lines and reads about [`AUDIT_ENTRIES_READ`] entries. So a
    /// page may be short or empty and still not be the last. `head` identifies the newest line of the whole audit log,
    /// which is also the last line of the last page.
    ///
    /// # Errors
    /// [`ReadFailed`] when the ledger cannot be read.
    pub(crate) async fn page(
        &self,
        authority: &Authority,
        tenant: Option<&TenantId>,
        asked: &AuditQuery,
    ) -> Result<AuditPage, ReadFailed> {
        let Lines {
            at,
            more,
            head,
            expired,
        } = self.lines(authority, tenant, asked.after).await?;
        let after = expired.unwrap_or(asked.after);
        let mut page = AuditPage {
            items: Vec::new(),
            next_after: None,
            head,
            expired,
        };
        let mut done = 0;
        let mut read = 0;
        while let Some(next) = at.get(done).copied() {
            let looked_at = after + done as u64;
            if page.items.len() == asked.limit || read >= AUDIT_ENTRIES_READ {
                page.next_after = Some(looked_at);
                return Ok(page);
            }
            let from = Revision(next.0.saturating_sub(1));
            let entries = authority.entries_after(from, bytes_for(&at, done)).await?;
            if entries.is_empty() {
                return Err(ReadFailed(format!("ledger record {next} is missing")));
            }
            read += entries.len();
            for entry in entries {
                if page.items.len() == asked.limit {
                    break;
                }
                if at.get(done) == Some(&entry.revision) {
                    done += 1;
                    let item = line(&entry, tenant).filter(|item| asked.wants(item));
                    page.items.extend(item);
                }
            }
        }
        page.next_after = more.then_some(after + done as u64);
        Ok(page)
    }

    /// Returns the revisions of the lines after number `after`, up to [`AUDIT_LINES_LOOKED_AT`] of them.
    async fn lines(
        &self,
        authority: &Authority,
        tenant: Option<&TenantId>,
        after: u64,
    ) -> Result<Lines, ReadFailed> {
        let mut known = self.known.lock().await;
        // Get the catalogue while holding the lock. Otherwise another query could extend the index to a newer revision
        // than this catalogue has.
        let catalogue = authority.catalogue();
        known.catch_up(authority, catalogue.revision()).await?;
        let floor = catalogue.audit_retention().expired_through;
        known.forget_through(floor);
        let head = tenant.map_or_else(
            || catalogue.cluster_chain().clone(),
            |tenant| catalogue.chain_of(tenant.as_ref()),
        );
        let wanted = usize::try_from(head.seq.saturating_sub(after)).unwrap_or(usize::MAX);
        let key = tenant.cloned();
        while known.chains.get(&key).map_or(0, VecDeque::len) < wanted && known.read_from > floor {
            known.read_back(authority, floor).await?;
        }
        let chain = known.chains.entry(key).or_default();
        let rest = chain.range(chain.len().saturating_sub(wanted)..);
        let has_expired = floor > Revision(0) && chain.len() < wanted;
        Ok(Lines {
            expired: has_expired.then(|| head.seq - chain.len() as u64),
            at: rest.take(AUDIT_LINES_LOOKED_AT).copied().collect(),
            more: wanted.min(chain.len()) > AUDIT_LINES_LOOKED_AT,
            head,
        })
    }
}

/// Consecutive lines of one audit log.
struct Lines {
    /// The revision of each line.
    at: Vec<Revision>,
    /// Whether more lines follow.
    more: bool,
    /// The end of the audit log's hash chain.
    head: ChainHead,
    /// The number of the last expired line, if any of the wanted lines have expired.
    expired: Option<u64>,
}

impl IndexedRange {
    /// Extends the index up to revision `upto`.
    async fn catch_up(&mut self, authority: &Authority, upto: Revision) -> Result<(), ReadFailed> {
        // If more revisions are missing than the index covers, rebuilding it is cheaper than catching up.
        if upto.0 - self.read_to.0 > self.read_to.0 - self.read_from.0 {
            self.chains.clear();
            self.read_from = upto;
            self.read_to = upto;
        }
        for (chain, at) in lines_between(authority, self.read_to, upto).await? {
            self.chains.entry(chain).or_default().push_back(at);
        }
        self.read_to = upto;
        Ok(())
    }

    fn forget_through(&mut self, floor: Revision) {
        if self.read_from < floor {
            self.read_from = floor;
            for lines in self.chains.values_mut() {
                lines.retain(|at| *at > floor);
            }
        }
    }

    async fn read_back(
        &mut self,
        authority: &Authority,
        floor: Revision,
    ) -> Result<(), ReadFailed> {
        let from = Revision(self.read_from.0.saturating_sub(AUDIT_INDEX_STEP)).max(floor);
        let lines = lines_between(authority, from, self.read_from).await?;
        for (chain, at) in lines.into_iter().rev() {
            self.chains.entry(chain).or_default().push_front(at);
        }
        self.read_from = from;
        Ok(())
    }
}

/// Finds the audit lines in a range of revisions, excluding its start. Returns each line's tenant and revision.
async fn lines_between(
    authority: &Authority,
    mut after: Revision,
    upto: Revision,
) -> Result<Vec<(Option<TenantId>, Revision)>, ReadFailed> {
    let mut lines = Vec::new();
    while after < upto {
        let entries = authority.entries_after(after, AUDIT_READ_BYTES).await?;
        if entries.is_empty() {
            return Err(ReadFailed(format!(
                "ledger record {} is missing",
                after.next()
            )));
        }
        for entry in entries.iter().take_while(|entry| entry.revision <= upto) {
            after = entry.revision;
            let Some(audit) = entry.audit.as_ref().filter(|_| entry.has_row()) else {
                continue;
            };
            lines.push((None, after));
            if let (Some(_), Some(tenant)) = (&audit.tenant, entry.event.tenant_id()) {
                lines.push((Some(tenant.clone()), after));
            }
        }
    }
    Ok(lines)
}

/// Returns how many bytes of the ledger to read for line `n`. If the next line is many revisions later, it returns 1,
/// which reads a single entry and so skips the other tenants' entries in between.
fn bytes_for(lines: &[Revision], count: usize) -> usize {
    let is_dense = match (lines.get(count), lines.get(count + 1)) {
        (Some(line), Some(after)) => after.0.saturating_sub(line.0) <= AUDIT_GAP_READ,
        _ => false,
    };
    if is_dense { AUDIT_READ_BYTES } else { 1 }
}

fn line(entry: &Entry, tenant: Option<&TenantId>) -> Option<AuditItem> {
    match tenant {
        Some(_) => AuditItem::of_tenant(entry),
        None => AuditItem::of_cluster(entry),
    }
}

#[cfg(test)]
mod tests;
