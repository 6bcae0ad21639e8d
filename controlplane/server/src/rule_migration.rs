//! Stores `group.consume` beside the `stream.subscribe` rules of older releases, which implied it.

use std::error::Error;
use std::sync::Arc;

use felix_meta::{Catalogue, Command, RuleMigration, SAFE_DEFAULTS};
use felix_model::TenantId;
use tokio::time::sleep;

use crate::app::App;
use crate::authority::{Authority, WriteFailed};
use crate::clock::now;
use crate::limits::FOLLOW_RETRY;

/// Migrates every tenant at the start, or once the cluster is finalized.
pub(crate) async fn run(app: App) {
    let mut catalogue = app.authority.watch();
    let migrate = async {
        while catalogue.wait_for(|it| !awaits_finalize(it)).await.is_ok() {
            while let Err(error) = migrate_all(&app.authority).await {
                tracing::debug!(%error, "cannot migrate the rules yet; trying again");
                sleep(FOLLOW_RETRY).await;
            }
            // A broker of an older release may still found the cluster.
            if catalogue.wait_for(awaits_finalize).await.is_err() {
                break;
            }
        }
    };
    app.stopping.run_until_cancelled(migrate).await;
}

fn awaits_finalize(catalogue: &Arc<Catalogue>) -> bool {
    catalogue.cluster().awaits_finalize(SAFE_DEFAULTS)
}

async fn migrate_all(authority: &Authority) -> Result<(), Box<dyn Error + Send + Sync>> {
    let catalogue = authority.confirmed().await?;
    let pending = catalogue
        .tenants()
        .filter(|(_, it)| it.needs_rule_migration());
    let pending: Vec<TenantId> = pending.map(|(tenant, _)| tenant.clone()).collect();
    for tenant in pending {
        migrate(authority, &tenant).await?;
    }
    Ok(())
}

/// Migrates one tenant, unless that is done or has to wait. Call it before adding a `stream.subscribe` rule, which would
/// otherwise be taken for an older release's.
pub(crate) async fn migrate(authority: &Authority, tenant: &TenantId) -> Result<(), WriteFailed> {
    let catalogue = authority.catalogue();
    if awaits_finalize(&catalogue) {
        return Ok(());
    }
    let implied = catalogue
        .tenant(tenant.as_str())
        .map(|it| it.implied_rules());
    for rule in implied.unwrap_or_default() {
        let command = Command::MigrateRules(tenant.clone(), RuleMigration::Add(rule));
        authority.submit(command).await?;
    }
    end(authority, tenant).await
}

/// Records that a tenant's rules allow only what they say.
pub(crate) async fn end(authority: &Authority, tenant: &TenantId) -> Result<(), WriteFailed> {
    let command = Command::MigrateRules(tenant.clone(), RuleMigration::End(now()));
    authority.submit(command).await.map(drop)
}
