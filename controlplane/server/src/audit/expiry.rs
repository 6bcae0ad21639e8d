//! Expires the audit rows that have passed their retention.

use std::error::Error;

use felix_meta::Command;
use felix_meta::audit::RetentionCommand;
use felix_model::TimeMs;
use tokio::time::timeout;

use crate::app::App;
use crate::authority::Authority;
use crate::housekeeping::earliest_now;
use crate::limits::{AUDIT_OVERDUE_MS_MAX, AUDIT_READ_BYTES, EXPIRY_PAUSE};

/// Expires rows periodically, and whenever the retention changes.
pub(crate) async fn expire_rows(app: App) {
    let mut catalogue = app.authority.watch();
    let retention = || app.authority.catalogue().audit_retention().seconds;
    let sweeps = async {
        let mut seconds = retention();
        loop {
            let changed = catalogue.wait_for(|it| it.audit_retention().seconds != seconds);
            if matches!(timeout(EXPIRY_PAUSE, changed).await, Ok(Err(_))) {
                return;
            }
            seconds = retention();
            if let Err(error) = expire_once(&app.authority, earliest_now()).await {
                tracing::warn!(%error, "cannot expire audit rows; the next sweep tries again");
            }
        }
    };
    app.stopping.run_until_cancelled(sweeps).await;
}

async fn expire_once(
    authority: &Authority,
    now_ms: TimeMs,
) -> Result<(), Box<dyn Error + Send + Sync>> {
    let retention = authority.catalogue().audit_retention();
    let Some(seconds) = retention.seconds else {
        return Ok(());
    };
    let kept_ms = u64::from(seconds) * 1000;
    // Expiring writes a row itself, so wait until the oldest row is well overdue.
    let mut age_min = kept_ms + (kept_ms / 10).min(AUDIT_OVERDUE_MS_MAX);
    let mut through = retention.expired_through;
    let mut read = through;
    'pages: loop {
        let entries = authority.entries_after(read, AUDIT_READ_BYTES).await?;
        let Some(last) = entries.last() else { break };
        read = last.revision;
        // A row that a wrong clock dated in the future does not hold up the later ones.
        for entry in entries.iter().filter(|entry| entry.at_ms <= now_ms) {
            if now_ms.since(entry.at_ms) < age_min {
                break 'pages;
            }
            through = entry.revision;
            age_min = kept_ms;
        }
    }
    if through > retention.expired_through {
        let expire = RetentionCommand::Expire {
            through,
            seconds,
            now_ms,
        };
        authority.submit(Command::RetainAudit(expire)).await?;
    }
    Ok(())
}

#[cfg(test)]
mod tests;
