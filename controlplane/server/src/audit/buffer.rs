//! Buffers audit records until they reach the ledger.

use std::collections::BTreeMap;
use std::time::Duration;

use felix_meta::limits::AUDITED_RECORDS_MAX;
use felix_meta::{AuditRecord, Command};
use felix_model::TenantId;
use parking_lot::{Mutex, MutexGuard};
use tokio::sync::Notify;

use crate::authority::{Authority, WriteFailed};
use crate::clock::now;
use crate::limits::{
    AUDIT_LOGINS_MAX, AUDIT_LOGINS_PAUSE, AUDIT_LOGINS_PER_TENANT_MAX, AUDIT_NOTES_MAX,
    AUDIT_NOTES_PER_TENANT_MAX, AUDIT_PAUSE, AUDIT_PAUSE_CROWDED,
};
use crate::request;

/// The placeholder for the client address when a full buffer merges audit events from different addresses.
const MANY: &str = "many";

/// An event to audit that does not change the catalogue.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Note<'a> {
    /// The affected tenant, or `None` for the cluster.
    pub(crate) tenant: Option<&'a TenantId>,
    /// The kind of event, such as `login` or `refused`.
    pub(crate) what: &'static str,
    /// The code of a refusal, or another detail from a fixed set.
    pub(crate) reason: &'static str,
}

/// Holds audit events that are not yet in the ledger.
///
/// Two events are the same if they have the same tenant, kind, reason, principal and address. The first occurrence of
/// an event is written at once. Repeats are counted, and the counts are written once per flush interval. So a client
/// that fails a thousand times a second adds two lines per interval, and a crash loses only counts.
#[derive(Debug, Default)]
pub(crate) struct AuditBuffer {
    notes: Mutex<Notes>,
    news: Notify,
    /// Serialises writes to the ledger, so that a write returns only after all earlier writes have finished.
    writing: tokio::sync::Mutex<()>,
}

#[derive(Debug, Default)]
struct Notes {
    /// Whether this buffer holds routine logins. It then has a longer flush interval and more room.
    is_routine: bool,
    /// The audit events of the current flush interval, by tenant.
    tenants: BTreeMap<Option<TenantId>, BTreeMap<Key, Tally>>,
    different: usize,
    /// Whether the buffer overflowed in this flush interval, so that events were merged.
    overflowed: bool,
    /// Whether the buffer overflowed in the previous flush interval.
    overflowed_before: bool,
}

/// Counts the repeats of one audit event during a flush interval.
#[derive(Debug, Default)]
struct Tally {
    /// The occurrences that are not yet written, if any.
    waiting: Option<AuditRecord>,
    /// Whether the first occurrence has been written.
    first_written: bool,
}

#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
struct Key {
    what: &'static str,
    reason: &'static str,
    principal: String,
    from: String,
}

/// A batch of audit records of one kind, for one tenant or for the cluster.
#[derive(Debug)]
struct Page {
    tenant: Option<TenantId>,
    records: Vec<(Key, AuditRecord)>,
}

impl AuditBuffer {
    /// A buffer for the logins that programs repeat for as long as they run.
    pub(crate) fn for_routine_logins() -> Self {
        let buffer = Self::default();
        buffer.guard().is_routine = true;
        buffer
    }

    /// Records an event for the current request.
    pub(crate) fn note(&self, note: Note<'_>) {
        let current = request::current();
        let principal = current
            .as_deref()
            .and_then(request::Current::principal)
            .unwrap_or_default();
        let from = current.as_deref().map(request::Current::from);
        let key = Key {
            what: note.what,
            reason: note.reason,
            principal,
            from: from.unwrap_or_default(),
        };
        let id = current.map(|current| current.id().to_owned());
        let record = key.record(id.unwrap_or_default());
        if self.guard().add(note.tenant, key, record) {
            self.news.notify_one();
        }
    }

    /// Waits for an audit event that is not a repeat of a buffered one.
    pub(crate) async fn news(&self) {
        self.news.notified().await;
    }

    /// Writes the first occurrence of each new audit event. Repeats stay buffered until the flush interval ends.
    pub(crate) async fn write_new(&self, authority: &Authority) {
        let _one = self.writing.lock().await;
        let pages = self.guard().take_new();
        self.write_pages(authority, pages).await;
    }

    /// Writes all buffered audit events and resets the repeat counts, so the next occurrence of each event is written
    /// at once.
    pub(crate) async fn write(&self, authority: &Authority) {
        let _one = self.writing.lock().await;
        let pages = self.guard().take_all();
        self.write_pages(authority, pages).await;
    }

    /// Writes the pages to the ledger. If a write certainly failed, its page goes back into the buffer. If the outcome
    /// is unknown, the page is dropped, because writing it twice would inflate its counts.
    async fn write_pages(&self, authority: &Authority, pages: Vec<Page>) {
        for Page { tenant, records } in pages {
            let command = Command::Audited {
                tenant_id: tenant.clone(),
                records: records.iter().map(|(_, record)| record.clone()).collect(),
            };
            let Err(error) = authority.submit(command).await else {
                continue;
            };
            let count: u64 = records.iter().map(|(_, record)| record.count).sum();
            let waits = matches!(
                error,
                WriteFailed::Busy | WriteFailed::Full | WriteFailed::Unreachable
            );
            tracing::warn!(%error, count, waits, "cannot write audit records");
            if waits {
                let mut notes = self.guard();
                for (key, record) in records {
                    notes.add(tenant.as_ref(), key, record);
                }
            }
        }
    }

    /// Returns the length of the next flush interval, which is longer after an overflow.
    pub(crate) fn pause(&self) -> Duration {
        let notes = self.guard();
        if notes.is_routine {
            return AUDIT_LOGINS_PAUSE;
        }
        match notes.overflowed || notes.overflowed_before {
            true => AUDIT_PAUSE_CROWDED,
            false => AUDIT_PAUSE,
        }
    }

    fn guard(&self) -> MutexGuard<'_, Notes> {
        self.notes.lock()
    }
}

impl Notes {
    /// Adds a record. Returns `true` if its key is new in this flush interval, so the record should be written soon.
    fn add(&mut self, tenant: Option<&TenantId>, key: Key, record: AuditRecord) -> bool {
        let held = self.tenants.get(&tenant.cloned());
        let known = held.is_some_and(|notes| notes.contains_key(&key));
        let (per_tenant_max, max) = match self.is_routine {
            true => (AUDIT_LOGINS_PER_TENANT_MAX, AUDIT_LOGINS_MAX),
            false => (AUDIT_NOTES_PER_TENANT_MAX, AUDIT_NOTES_MAX),
        };
        let room = held.map_or(0, BTreeMap::len) < per_tenant_max && self.different < max;
        let (tenant, key) = match known || room {
            true => (tenant.cloned(), key),
            false => {
                self.overflowed = true;
                // If the tenant already has buffered events, keep the merged record in that tenant's audit log, so that
                // the overflow shows there. Otherwise the record appears only in the cluster's audit log.
                let tenant = tenant.filter(|_| held.is_some()).cloned();
                (tenant, key.with_many())
            }
        };
        let notes = self.tenants.entry(tenant).or_default();
        if !notes.contains_key(&key) {
            self.different += 1;
        }
        let from = key.from.clone();
        let principal = key.principal.clone();
        let kept = notes.entry(key).or_default();
        match &mut kept.waiting {
            Some(waiting) => {
                waiting.count += record.count;
                waiting.first_ms = waiting.first_ms.min(record.first_ms);
                waiting.last_ms = waiting.last_ms.max(record.last_ms);
            }
            None => {
                kept.waiting = Some(AuditRecord {
                    principal,
                    from,
                    ..record
                });
            }
        }
        !kept.first_written
    }

    /// Takes the records whose key has not been written in this flush interval.
    fn take_new(&mut self) -> Vec<Page> {
        self.pages(|kept| match kept.first_written {
            true => None,
            false => {
                let taken = kept.waiting.take();
                kept.first_written = taken.is_some();
                taken
            }
        })
    }

    /// Takes all pending records and starts a new flush interval.
    fn take_all(&mut self) -> Vec<Page> {
        let pages = self.pages(|kept| kept.waiting.take());
        *self = Self {
            is_routine: self.is_routine,
            overflowed_before: self.overflowed,
            ..Self::default()
        };
        pages
    }

    /// Groups the records into pages by tenant and kind, so that the audit log can be filtered by kind.
    fn pages(&mut self, mut take: impl FnMut(&mut Tally) -> Option<AuditRecord>) -> Vec<Page> {
        let mut pages = Vec::new();
        for (tenant, notes) in &mut self.tenants {
            let mut kinds: BTreeMap<&str, Vec<(Key, AuditRecord)>> = BTreeMap::new();
            for (key, kept) in notes {
                if let Some(record) = take(kept) {
                    let page = kinds.entry(key.what).or_default();
                    page.push((key.clone(), record));
                }
            }
            let chunks = kinds.values().flat_map(|it| it.chunks(AUDITED_RECORDS_MAX));
            pages.extend(chunks.map(|records| Page {
                tenant: tenant.clone(),
                records: records.to_vec(),
            }));
        }
        pages
    }
}

impl Key {
    fn with_many(self) -> Self {
        Self {
            principal: String::new(),
            from: MANY.into(),
            ..self
        }
    }

    /// Builds a record of one occurrence at the current time.
    fn record(&self, request: String) -> AuditRecord {
        let now = now();
        AuditRecord {
            what: self.what.into(),
            principal: self.principal.clone(),
            from: self.from.clone(),
            reason: self.reason.into(),
            request,
            count: 1,
            first_ms: now,
            last_ms: now,
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn new_notes_are_written_at_once_and_repeats_at_the_end_of_the_round() {
        let mut notes = Notes::default();
        let tenant: TenantId = "t".parse().unwrap();
        assert!(add(&mut notes, Some(&tenant), key("192.0.2.1"), "r0"));
        assert!(add(&mut notes, Some(&tenant), key("192.0.2.1"), "r1"));
        let new = notes.take_new();
        let (_, record) = &new[0].records[0];
        assert_eq!((record.count, record.request.as_str()), (2, "r0"));
        for n in 0..1000 {
            let request = format!("again{n}");
            let soon = add(&mut notes, Some(&tenant), key("192.0.2.1"), &request);
            assert!(!soon);
        }
        assert!(add(&mut notes, Some(&tenant), key("192.0.2.2"), "other"));
        let new = notes.take_new();
        assert_eq!((new.len(), new[0].records.len()), (1, 1));
        assert_eq!(new[0].records[0].1.from, "192.0.2.2");
        let rest = notes.take_all();
        let (_, record) = &rest[0].records[0];
        assert_eq!((rest.len(), rest[0].records.len()), (1, 1));
        assert_eq!((record.count, record.request.as_str()), (1000, "again0"));
        assert!(notes.take_all().is_empty());
        assert!(add(
            &mut notes,
            Some(&tenant),
            key("192.0.2.1"),
            "next round"
        ));
    }

    #[test]
    fn a_flood_from_many_addresses_uses_bounded_memory_and_loses_no_count() {
        let mut notes = Notes::default();
        let (mut lines, mut count) = (0, 0);
        let mut written = |pages: Vec<Page>| {
            for (_, record) in pages.into_iter().flat_map(|page| page.records) {
                lines += 1;
                count += record.count;
            }
        };
        for tenant in 0..100 {
            let tenant = format!("t{tenant}").parse().unwrap();
            for n in 0..500 {
                add(&mut notes, Some(&tenant), key(&format!("host{n}")), "");
                // The buffer's size limit holds even with frequent writes in between.
                if n % 50 == 0 {
                    written(notes.take_new());
                }
            }
            let kept = notes.tenants.get(&Some(tenant)).map_or(0, BTreeMap::len);
            assert!(kept <= AUDIT_NOTES_PER_TENANT_MAX + 2);
        }
        assert!(notes.overflowed);
        written(notes.take_all());
        assert_eq!(count, 50_000);
        assert!(lines <= 2 * (AUDIT_NOTES_MAX + 101), "{lines}");
    }

    #[test]
    fn an_overflow_lengthens_only_the_next_round() {
        let book = AuditBuffer::default();
        assert_eq!(book.pause(), AUDIT_PAUSE);
        for n in 0..=AUDIT_NOTES_PER_TENANT_MAX {
            add(&mut book.guard(), None, key(&n.to_string()), "");
        }
        let all = book.guard().take_all();
        let written = all.iter().flat_map(|page| &page.records);
        let written: u64 = written.map(|(_, record)| record.count).sum();
        assert_eq!(written, AUDIT_NOTES_PER_TENANT_MAX as u64 + 1);
        assert_eq!(book.pause(), AUDIT_PAUSE_CROWDED);
        assert!(book.guard().take_all().is_empty());
        assert_eq!(book.pause(), AUDIT_PAUSE);
    }

    #[test]
    fn unwritten_notes_are_merged_with_newer_ones() {
        let mut notes = Notes::default();
        add(&mut notes, None, key("192.0.2.1"), "first");
        let failed = notes.take_all();
        add(&mut notes, None, key("192.0.2.1"), "second");
        for (key, record) in failed.into_iter().flat_map(|page| page.records) {
            notes.add(None, key, record);
        }
        let again = notes.take_all();
        assert_eq!(again[0].records[0].1.count, 2);
    }

    fn add(notes: &mut Notes, tenant: Option<&TenantId>, key: Key, request: &str) -> bool {
        let record = key.record(request.into());
        notes.add(tenant, key, record)
    }

    fn key(from: &str) -> Key {
        Key {
            what: "refused",
            reason: "unauthorized",
            principal: String::new(),
            from: from.into(),
        }
    }
}
