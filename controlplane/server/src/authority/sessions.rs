//! Combines the catalogue's sessions with their latest refreshes, which the ledger keeps outside its records.

use std::collections::BTreeMap;

use felix_meta::limits::SESSIONS_PER_PRINCIPAL_MAX;
use felix_meta::{Catalogue, Event, SessionRecord};
use felix_model::TenantId;

use super::{Authority, WriteFailed};
use crate::ledger::{Ledger, ReadFailed, Refresh, RefreshChange};

impl Authority {
    /// Brings sessions from the catalogue up to date. Without this, their refresh token and times may be old.
    ///
    /// # Errors
    /// [`ReadFailed`] when the ledger cannot be read.
    pub async fn apply_refreshes(&self, sessions: &mut [SessionRecord]) -> Result<(), ReadFailed> {
        let by_id = sessions.iter_mut().map(|it| (it.session_id.clone(), it));
        let mut by_id: BTreeMap<_, _> = by_id.collect();
        let ids = by_id.keys().cloned().collect();
        for refresh in self.refreshes(Some(ids)).await? {
            if let Some(session) = by_id.remove(&refresh.session_id) {
                refresh.apply_to(session);
            }
        }
        Ok(())
    }

    /// See [`Ledger::refreshes`].
    pub(crate) async fn refreshes(
        &self,
        sessions: Option<Vec<String>>,
    ) -> Result<Vec<Refresh>, ReadFailed> {
        let read = self.on_thread(move |ledger| ledger.refreshes(sessions.as_deref()));
        read.await
            .ok_or_else(|| ReadFailed(WriteFailed::Stopping.to_string()))?
    }

    /// See [`Ledger::change_refreshes`].
    pub(crate) async fn change_refreshes(&self, change: RefreshChange) -> Result<(), WriteFailed> {
        let write = self.on_thread(move |ledger| ledger.change_refreshes(&change));
        write
            .await
            .ok_or(WriteFailed::Unconfirmed)?
            .map_err(|error| {
                tracing::error!(%error, "cannot store the refreshes of sessions");
                error.into()
            })
    }

    /// The reader's thread is not used, because heartbeats would wait there.
    async fn on_thread<T: Send + 'static>(
        &self,
        call: impl FnOnce(&dyn Ledger) -> T + Send + 'static,
    ) -> Option<T> {
        let permit = std::sync::Arc::clone(&self.threads)
            .acquire_owned()
            .await
            .ok()?;
        let this = self.clone();
        let running = tokio::task::spawn_blocking(move || {
            let outcome = this.ledger.upgrade().map(|ledger| call(&**ledger));
            drop((this, permit));
            outcome
        });
        running.await.ok()?
    }
}

/// A copy of the catalogue with the latest refreshes of the sessions that a principal's new one competes with. Use it
/// only to choose which of them end.
pub(super) fn with_competitors(
    ledger: &dyn Ledger,
    catalogue: &Catalogue,
    tenant: &TenantId,
    principal: &str,
) -> Result<Catalogue, ReadFailed> {
    let mut copy = catalogue.clone();
    let Some(sessions) = catalogue.tenant(tenant.as_ref()).map(|it| &it.sessions) else {
        return Ok(copy);
    };
    let mut ids = Vec::from_iter(sessions.of(principal).map(|it| it.session_id.clone()));
    if ids.len() < SESSIONS_PER_PRINCIPAL_MAX {
        ids = sessions.iter().map(|it| it.session_id.clone()).collect();
    }
    for refresh in ledger.refreshes(Some(&ids))? {
        copy.apply(&Event::SessionRefreshed {
            tenant_id: tenant.clone(),
            session_id: refresh.session_id,
            generation: refresh.generation,
            secret_sha256: refresh.secret_sha256,
            refreshed_at_ms: refresh.refreshed_at_ms,
            expires_at_ms: refresh.expires_at_ms,
        });
    }
    Ok(copy)
}
