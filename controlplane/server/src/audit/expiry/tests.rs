//! Tests which audit rows expire, and what remains of them.

use bytes::Bytes;
use felix_meta::audit::{ChainHead, verify};
use felix_meta::http::AuditPage;
use felix_meta::limits::{AUDIT_RETENTION_SECONDS_DEFAULT, SESSIONS_PER_PRINCIPAL_MAX};
use felix_meta::{Revision, SessionRecord, TenantRecord};
use serde_json::{Value, json};

use super::*;
use crate::audit::{AuditQuery, Index};
use crate::ledger::{Ledger, MemoryLedger};

const DAY_MS: u64 = 24 * 3600 * 1000;

#[tokio::test]
async fn a_new_installation_expires_rows_by_default_and_its_chain_goes_on() {
    let authority = start(&MemoryLedger::new());
    create_tenant(&authority, "t").await;
    open(&authority, "first", "p", "").await;
    let index = Index::default();
    expire_once(&authority, in_days(399)).await.unwrap();
    let before = page(&index, &authority).await;
    assert_eq!((before.items.len(), before.expired), (2, None));

    expire_once(&authority, in_days(402)).await.unwrap();
    open(&authority, "second", "p", "").await;
    for index in [index, Index::default()] {
        let after = page(&index, &authority).await;
        assert_eq!((after.items.len(), after.expired), (1, Some(2)));
        assert_eq!(verify(&before.head, &after.items), Ok(after.head));
    }
}

#[tokio::test]
async fn an_upgraded_installation_expires_nothing_until_a_retention_is_set() {
    let new = MemoryLedger::new();
    create_tenant(&start(&new), "t").await;
    let mut first: Value = serde_json::from_slice(&records(&new)[0]).unwrap();
    let fields = first["entry"].as_object_mut().unwrap();
    let retention = fields.remove("audit_retention_seconds");
    assert_eq!(retention, Some(json!(AUDIT_RETENTION_SECONDS_DEFAULT)));
    let authority = start(&ledger_of(&[first.to_string().into()]));

    expire_once(&authority, in_days(10_000)).await.unwrap();
    let kept = page(&Index::default(), &authority).await;
    assert_eq!(kept.expired, None);
    assert_eq!(verify(&ChainHead::default(), &kept.items), Ok(kept.head));

    let set = Command::RetainAudit(RetentionCommand::Set(Some(60)));
    authority.submit(set).await.unwrap();
    expire_once(&authority, in_days(1)).await.unwrap();
    assert_eq!(page(&Index::default(), &authority).await.expired, Some(1));
}

#[tokio::test]
async fn no_row_expires_while_retention_is_held() {
    let authority = start(&MemoryLedger::new());
    create_tenant(&authority, "t").await;
    let hold = Command::HoldRetention(Some(in_days(600)));
    authority.submit(hold).await.unwrap();
    for (days, expired) in [(500, None), (700, Some(1))] {
        expire_once(&authority, in_days(days)).await.unwrap();
        assert_eq!(page(&Index::default(), &authority).await.expired, expired);
    }
}

#[tokio::test]
async fn expired_rows_leave_the_ledger_and_a_replay_arrives_at_the_same_catalogue() {
    let ledger = MemoryLedger::new();
    let authority = start(&ledger);
    create_tenant(&authority, "idle").await;
    create_tenant(&authority, "t").await;
    open(&authority, "live", "other", "").await;
    for number in 0..SESSIONS_PER_PRINCIPAL_MAX + 2 {
        open(&authority, &format!("s{number}"), "p", "192.0.2.1").await;
    }
    let expire = Command::ExpireSessions {
        tenant_id: "t".parse().unwrap(),
        now_ms: TimeMs(u64::MAX - 1),
        only: Vec::new(),
    };
    authority.submit(expire).await.unwrap();
    expire_once(&authority, in_days(500)).await.unwrap();
    let catalogue = authority.catalogue();
    authority.ended().await;

    let records = records(&ledger);
    let text = String::from_utf8(records.concat()).unwrap();
    assert!(!text.contains("192.0.2.1"));
    assert_eq!(
        text.matches(r#""what":"""#).count(),
        2,
        "one for each chain"
    );
    let replayed = start(&ledger_of(&records)).catalogue();
    assert_eq!(replayed.tenant("t").unwrap().sessions.len(), 1);
    assert_eq!(json!(*replayed), json!(*catalogue));
}

fn start(ledger: &MemoryLedger) -> Authority {
    Authority::start(Box::new(ledger.clone())).unwrap()
}

fn records(ledger: &MemoryLedger) -> Vec<Bytes> {
    ledger.read_after(Revision(0), usize::MAX).unwrap()
}

fn ledger_of(records: &[Bytes]) -> MemoryLedger {
    let ledger = MemoryLedger::new();
    ledger.append(Revision(0), records).unwrap();
    ledger
}

fn in_days(days: u64) -> TimeMs {
    crate::clock::now().plus(days * DAY_MS)
}

async fn create_tenant(authority: &Authority, name: &str) {
    let tenant = TenantRecord {
        tenant_id: name.parse().unwrap(),
        display_name: String::new(),
    };
    authority
        .submit(Command::CreateTenant(tenant))
        .await
        .unwrap();
}

/// Opens a session of tenant `t`. Only the session `live` never expires.
async fn open(authority: &Authority, id: &str, principal: &str, from: &str) {
    let expires_at_ms = if id == "live" { u64::MAX } else { 2 };
    let session: SessionRecord = serde_json::from_value(json!({
        "session_id": id, "principal_id": principal, "audience": "felix-broker", "from": from,
        "created_at_ms": 1, "refreshed_at_ms": 1, "expires_at_ms": expires_at_ms,
        "generation": 0, "secret_sha256": "ab".repeat(32),
    }))
    .unwrap();
    let command = Command::OpenSession {
        tenant_id: "t".parse().unwrap(),
        session,
        principal: None,
    };
    authority.submit(command).await.unwrap();
}

async fn page(index: &Index, authority: &Authority) -> AuditPage {
    let asked = AuditQuery {
        limit: 1000,
        ..AuditQuery::default()
    };
    let tenant = "t".parse().unwrap();
    index.page(authority, Some(&tenant), &asked).await.unwrap()
}
