//! Runs the background tasks that write the audit log, delete expired sessions and enable pre-vote.

use std::sync::{Arc, Weak};

use felix_meta::{Catalogue, Command, HOST_KEYS};
use felix_model::TenantId;
use tokio::time::{Instant, sleep, sleep_until};

use crate::app::App;
use crate::clock::now;
use crate::limits::{AUDIT_NEW_PAUSE, EXPIRY_PAUSE};

/// Writes buffered audit events: new ones almost at once, repeats after each flush interval, and the rest at shutdown.
pub(crate) async fn write_audit(app: App) {
    let mut round_ends = Instant::now() + app.audit_buffer.pause();
    loop {
        tokio::select! {
            () = app.stopping.cancelled() => break,
            () = sleep_until(round_ends) => {
                app.audit_buffer.write(&app.authority).await;
                round_ends = Instant::now() + app.audit_buffer.pause();
            }
            () = app.audit_buffer.news() => {
                // Wait briefly, so that a burst of audit events goes into one write.
                tokio::select! {
                    () = app.stopping.cancelled() => break,
                    () = sleep(AUDIT_NEW_PAUSE) => app.audit_buffer.write_new(&app.authority).await,
                }
            }
        }
    }
    app.audit_buffer.write(&app.authority).await;
}

/// Enables Raft's pre-vote once the cluster is finalized.
pub(crate) async fn enable_pre_vote(app: App) {
    let is_finalized = |it: &Arc<Catalogue>| it.cluster().enabled_features().contains(HOST_KEYS);
    let enable = async {
        if app.authority.watch().wait_for(is_finalized).await.is_ok()
            && let Some(member) = app.member.as_ref().and_then(Weak::upgrade)
        {
            member.enable_pre_vote();
        }
    };
    app.stopping.run_until_cancelled(enable).await;
}

/// Periodically deletes expired sessions.
pub(crate) async fn expire_sessions(app: App) {
    loop {
        tokio::select! {
            () = sleep(EXPIRY_PAUSE) => {}
            () = app.stopping.cancelled() => return,
        }
        expire_once(&app).await;
    }
}

async fn expire_once(app: &App) {
    let now_ms = now();
    let catalogue = app.authority.catalogue();
    let expired = |entry: &felix_meta::TenantEntry| {
        let mut sessions = entry.sessions.iter();
        sessions.any(|session| session.expires_at_ms <= now_ms)
    };
    let tenants: Vec<TenantId> = catalogue
        .tenants()
        .filter(|(_, entry)| expired(entry))
        .map(|(tenant, _)| tenant.clone())
        .collect();
    drop(catalogue);
    for tenant_id in tenants {
        let command = Command::ExpireSessions { tenant_id, now_ms };
        if let Err(error) = app.authority.submit(command).await {
            // The next sweep finds these sessions again and retries.
            tracing::debug!(%error, "cannot delete expired sessions");
        }
    }
}

#[cfg(test)]
mod tests {
    use felix_meta::{SessionAsk, SessionRecord, TenantRecord};
    use felix_model::TimeMs;

    use super::*;
    use crate::audit::Note;
    use crate::authority::Authority;
    use crate::config::Config;
    use crate::ledger::MemoryLedger;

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
        let authority = Authority::start(Box::new(MemoryLedger::new())).unwrap();
        let app = App::new(authority, Config::default());
        let tenant: TenantId = "t".parse().unwrap();
        let record = TenantRecord {
            tenant_id: tenant.clone(),
            display_name: String::new(),
        };
        let make = Command::CreateTenant(record);
        app.authority.submit(make).await.unwrap();
        for (id, expires_at_ms) in [("old", TimeMs(2)), ("new", TimeMs(u64::MAX))] {
            let command = Command::OpenSession {
                tenant_id: tenant.clone(),
                session: session(id, expires_at_ms),
                principal: None,
            };
            app.authority.submit(command).await.unwrap();
        }
        expire_once(&app).await;
        let catalogue = app.authority.catalogue();
        let left = catalogue.tenant("t").unwrap().sessions.iter();
        let left: Vec<_> = left.map(|session| session.session_id.clone()).collect();
        assert_eq!(left, ["new"]);
    }

    fn session(id: &str, expires_at_ms: TimeMs) -> SessionRecord {
        SessionRecord {
            session_id: id.into(),
            principal_id: "p".into(),
            issuer: None,
            service_account: None,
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
