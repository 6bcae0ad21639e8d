//! Runs the background tasks that write the audit log and delete expired sessions.

use std::collections::BTreeMap;
use std::error::Error;

use felix_meta::Command;
use felix_meta::limits::SCRAM_NONCE_SLACK_MS;
use felix_model::TimeMs;
use tokio::time::{Instant, sleep, sleep_until};

use crate::app::App;
use crate::audit::AuditBuffer;
use crate::clock::now;
use crate::ledger::{NONCE_PREFIX, RefreshChange};
use crate::limits::{AUDIT_NEW_PAUSE, EXPIRY_PAUSE, REFRESHES_PER_CHANGE};

/// Writes buffered audit events: new ones almost at once, repeats after each flush interval, and the rest at shutdown.
pub(crate) async fn write_audit(app: App) {
    tokio::join!(
        write_buffer(&app, &app.audit_buffer),
        write_buffer(&app, &app.login_buffer)
    );
}

async fn write_buffer(app: &App, buffer: &AuditBuffer) {
    let mut round_ends = Instant::now() + buffer.pause();
    loop {
        tokio::select! {
            () = app.stopping.cancelled() => break,
            () = sleep_until(round_ends) => {
                buffer.write(&app.authority).await;
                round_ends = Instant::now() + buffer.pause();
            }
            () = buffer.news() => {
                // Wait briefly, so that a burst of audit events goes into one write.
                tokio::select! {
                    () = app.stopping.cancelled() => break,
                    () = sleep(AUDIT_NEW_PAUSE) => buffer.write_new(&app.authority).await,
                }
            }
        }
    }
    buffer.write(&app.authority).await;
}

/// Periodically deletes expired sessions.
pub(crate) async fn expire_sessions(app: App) {
    loop {
        tokio::select! {
            () = sleep(EXPIRY_PAUSE) => {}
            () = app.stopping.cancelled() => return,
        }
        if let Err(error) = expire_once(&app).await {
            tracing::warn!(%error, "cannot delete expired sessions; the next sweep tries again");
        }
    }
}

/// The earlier of the brokers' time and this machine's, so that nothing is deleted until it has expired by both.
pub(crate) fn earliest_now() -> TimeMs {
    let own = TimeMs(felix_process::clock::system_time().as_millis() as u64);
    now().min(own)
}

async fn expire_once(app: &App) -> Result<(), Box<dyn Error + Send + Sync>> {
    let now_ms = earliest_now();
    let authority = &app.authority;
    authority.confirmed().await?;
    let refreshes = authority.refreshes(None).await?;
    let mut expiries = BTreeMap::from_iter(
        refreshes
            .into_iter()
            .map(|it| (it.session_id, it.expires_at_ms)),
    );
    // This catalogue is newer than the refreshes, so a session that it lacks has ended.
    let catalogue = authority.confirmed().await?;
    let mut commands = Vec::new();
    for (tenant, entry) in catalogue.tenants() {
        let mut expired = Vec::new();
        let mut is_any_prolonged = false;
        for session in entry.sessions.iter() {
            let is_prolonged = expiries.remove(&session.session_id) > Some(now_ms);
            if session.expires_at_ms <= now_ms {
                is_any_prolonged |= is_prolonged;
                expired.extend((!is_prolonged).then(|| session.session_id.clone()));
            }
        }
        let expire = |only: &[String]| Command::ExpireSessions {
            only: only.to_vec(),
            tenant_id: tenant.clone(),
            now_ms,
        };
        if is_any_prolonged {
            commands.extend(expired.chunks(REFRESHES_PER_CHANGE).map(expire));
        } else if !expired.is_empty() {
            commands.push(expire(&[]));
        }
    }
    for command in commands {
        authority.submit(command).await?;
    }
    // A nonce has no session, and stays for as long as any instance could accept it.
    expiries.retain(|id, expires| {
        !id.starts_with(NONCE_PREFIX) || expires.plus(SCRAM_NONCE_SLACK_MS) < now_ms
    });
    for ended in Vec::from_iter(expiries.into_keys()).chunks(REFRESHES_PER_CHANGE) {
        authority
            .change_refreshes(RefreshChange::Forget(ended.to_vec()))
            .await?;
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use felix_meta::{SessionAsk, SessionRecord, TenantRecord};
    use felix_model::TenantId;

    use super::*;
    use crate::audit::Note;
    use crate::authority::Authority;
    use crate::config::Config;
    use crate::ledger::MemoryLedger;
    use crate::ledger::contract::refresh;

    #[tokio::test(start_paused = true)]
    async fn a_new_refusal_reaches_the_ledger_promptly() {
        let authority = Authority::start(Box::new(MemoryLedger::new())).unwrap();
        let app = App::new(authority, Config::default());
        let writing = tokio::spawn(write_audit(app.clone()));
        for refusals in 1..=2 {
            let reason = ["unauthorized", "forbidden"][refusals - 1];
            app.audit_buffer.note(Note {
                tenant: None,
                what: "refused",
                reason,
            });
            // Tokio advances a paused clock whenever the runtime is idle. Busy-waiting prevents that, so the clock
            // advances by `AUDIT_NEW_PAUSE` and no more.
            tokio::task::yield_now().await;
            tokio::time::advance(AUDIT_NEW_PAUSE).await;
            let deadline = std::time::Instant::now() + std::time::Duration::from_secs(60);
            while app.authority.catalogue().cluster_chain().seq < refusals as u64 {
                assert!(
                    std::time::Instant::now() < deadline,
                    "the refusal was not written"
                );
                tokio::task::yield_now().await;
            }
        }
        app.stopping.cancel();
        writing.await.unwrap();
    }

    #[tokio::test]
    async fn only_expired_sessions_are_deleted() {
        let app = with_refreshes(&[]).await;
        open(&app, "old", 2).await;
        open(&app, "new", u64::MAX).await;
        expire_once(&app).await.unwrap();
        assert_eq!(sessions(&app), ["new"]);
    }

    #[tokio::test]
    async fn a_refreshed_session_outlives_its_record_and_an_ended_one_leaves_no_refresh() {
        let app = with_refreshes(&["ended", "refreshed"]).await;
        open(&app, "old", 2).await;
        open(&app, "refreshed", 2).await;
        for _ in 0..2 {
            expire_once(&app).await.unwrap();
            assert_eq!(sessions(&app), ["refreshed"]);
        }
        let kept = app.authority.refreshes(None).await;
        assert_eq!(kept, Ok(vec![refresh("refreshed", 1)]));
    }

    #[tokio::test]
    async fn a_nonce_is_forgotten_only_once_it_has_expired() {
        let app = with_refreshes(&["nonce:new"]).await;
        let old = crate::ledger::Refresh {
            expires_at_ms: TimeMs(2),
            ..refresh("nonce:old", 1)
        };
        let change = RefreshChange::Store(vec![old]);
        app.authority.change_refreshes(change).await.unwrap();
        expire_once(&app).await.unwrap();
        let kept = app.authority.refreshes(None).await;
        assert_eq!(kept, Ok(vec![refresh("nonce:new", 1)]));
    }

    #[tokio::test]
    async fn a_principal_with_too_many_sessions_keeps_the_refreshed_one() {
        let app = with_refreshes(&["000"]).await;
        for number in 0..=felix_meta::limits::SESSIONS_PER_PRINCIPAL_MAX {
            open(&app, &format!("{number:03}"), u64::MAX).await;
        }
        assert_eq!(sessions(&app)[..2], ["000", "002"]);
    }

    async fn with_refreshes(sessions: &[&str]) -> App {
        let authority = Authority::start(Box::new(MemoryLedger::new())).unwrap();
        let record = TenantRecord {
            tenant_id: tenant(),
            display_name: String::new(),
        };
        authority
            .submit(Command::CreateTenant(record))
            .await
            .unwrap();
        let change = RefreshChange::Store(sessions.iter().map(|id| refresh(id, 1)).collect());
        authority.change_refreshes(change).await.unwrap();
        App::new(authority, Config::default())
    }

    async fn open(app: &App, id: &str, expires_at_ms: u64) {
        let command = Command::OpenSession {
            tenant_id: tenant(),
            session: session(id, TimeMs(expires_at_ms)),
            principal: None,
        };
        app.authority.submit(command).await.unwrap();
    }

    fn sessions(app: &App) -> Vec<String> {
        let catalogue = app.authority.catalogue();
        let all = catalogue.tenant("t").unwrap().sessions.iter();
        all.map(|session| session.session_id.clone()).collect()
    }

    fn tenant() -> TenantId {
        "t".parse().unwrap()
    }

    fn session(id: &str, expires_at_ms: TimeMs) -> SessionRecord {
        SessionRecord {
            session_id: id.into(),
            principal_id: "p".into(),
            issuer: None,
            service_account: None,
            client: None,
            groups: vec![],
            audience: "felix-broker".into(),
            ask: SessionAsk::default(),
            may_act: None,
            created_at_ms: TimeMs(1),
            refreshed_at_ms: TimeMs(1),
            expires_at_ms,
            generation: 0,
            secret_sha256: "ab".repeat(32),
            from: String::new(),
        }
    }
}
