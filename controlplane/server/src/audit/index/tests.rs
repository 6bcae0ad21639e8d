//! Tests the results and the cost of audit queries.

use felix_meta::audit::verify;
use felix_meta::{AuditRecord, Command, TenantRecord};
use felix_model::TimeMs;

use super::*;
use crate::ledger::MemoryLedger;

/// Builds a ledger with two tenants, `few` and `many`. It has `gap` audit lines for `many` before each line for `few`.
async fn apart(lines: usize, gap: usize) -> Authority {
    let authority = Authority::start(Box::new(MemoryLedger::new())).unwrap();
    for name in ["few", "many"] {
        let tenant = TenantRecord {
            tenant_id: name.parse().unwrap(),
            display_name: String::new(),
        };
        let made = authority.submit(Command::CreateTenant(tenant)).await;
        made.unwrap();
    }
    for _ in 0..lines {
        for name in std::iter::repeat_n("many", gap).chain(["few"]) {
            let command = Command::Audited {
                tenant_id: Some(name.parse().unwrap()),
                records: vec![record()],
            };
            authority.submit(command).await.unwrap();
        }
    }
    authority
}

fn record() -> AuditRecord {
    AuditRecord {
        what: "refused".into(),
        principal: "p:x".into(),
        from: "192.0.2.1".into(),
        reason: "forbidden".into(),
        request: "r".into(),
        count: 1,
        first_ms: TimeMs(1),
        last_ms: TimeMs(1),
    }
}

/// Reads all pages of a query. Returns their lines and the last page's head.
async fn all(
    authority: &Authority,
    tenant: &str,
    asked: AuditQuery,
) -> (Vec<AuditItem>, ChainHead) {
    let (index, tenant) = (Index::default(), tenant.parse().unwrap());
    let (mut asked, mut items) = (asked, Vec::new());
    loop {
        let page = index.page(authority, Some(&tenant), &asked).await.unwrap();
        assert!(page.items.len() <= asked.limit);
        items.extend(page.items);
        match page.next_after {
            Some(after) => {
                assert!(after > asked.after, "paging makes no progress");
                asked.after = after;
            }
            None => return (items, page.head),
        }
    }
}

#[tokio::test]
async fn pages_of_any_size_hold_every_line_once_and_end_at_the_head() {
    let authority = apart(7, 3).await;
    for limit in 1..10 {
        let asked = AuditQuery {
            limit,
            ..AuditQuery::default()
        };
        let (items, head) = all(&authority, "few", asked).await;
        // The first line records the tenant's creation.
        assert_eq!(items.len(), 8, "limit {limit}");
        assert_eq!(verify(&ChainHead::default(), &items), Ok(head));
    }
}

#[tokio::test]
async fn reading_distant_lines_skips_the_entries_between_them() {
    let gap = AUDIT_GAP_READ as usize + 1;
    let authority = apart(20, gap).await;
    let (index, tenant) = (Index::default(), "few".parse().unwrap());
    let asked = AuditQuery {
        limit: 1000,
        what: Some("nothing of this kind".into()),
        ..AuditQuery::default()
    };
    let lines = index.lines(&authority, Some(&tenant), 0).await.unwrap();
    let mut read = 0;
    for (n, at) in lines.at.iter().enumerate() {
        let bytes = bytes_for(&lines.at, n);
        let from = Revision(at.0 - 1);
        read += authority.entries_after(from, bytes).await.unwrap().len();
    }
    assert_eq!(read, lines.at.len(), "one entry for each line");
    let page = index.page(&authority, Some(&tenant), &asked).await.unwrap();
    assert!(page.items.is_empty() && page.next_after.is_none());
}

#[tokio::test]
async fn the_head_matches_the_page_during_concurrent_writes() {
    let authority = apart(3, 0).await;
    let writing = tokio::spawn({
        let authority = authority.clone();
        async move {
            loop {
                let command = Command::Audited {
                    tenant_id: Some("few".parse().unwrap()),
                    records: vec![record()],
                };
                authority.submit(command).await.unwrap();
            }
        }
    });
    let (index, tenant) = (Index::default(), "few".parse().unwrap());
    for _ in 0..200 {
        let asked = AuditQuery {
            limit: usize::MAX,
            ..AuditQuery::default()
        };
        let page = index.page(&authority, Some(&tenant), &asked).await.unwrap();
        if page.next_after.is_none() {
            assert_eq!(verify(&ChainHead::default(), &page.items), Ok(page.head));
        }
    }
    writing.abort();
}

#[tokio::test]
async fn the_newest_lines_are_found_without_reading_the_whole_ledger() {
    let authority = apart(10, 100).await;
    let (index, end) = (Index::default(), authority.catalogue().cluster_chain().seq);
    let asked = AuditQuery {
        after: end - 100,
        limit: 100,
        ..AuditQuery::default()
    };
    let page = index.page(&authority, None, &asked).await.unwrap();
    assert!(page.items.iter().map(|item| item.seq).eq(end - 99..=end));
    assert_eq!(
        index.known.lock().await.chains[&None].len() as u64,
        AUDIT_INDEX_STEP
    );
}
