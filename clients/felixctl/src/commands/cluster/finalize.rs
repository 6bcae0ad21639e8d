//! `cluster finalize`: turns on the features that every broker must support. If the hosts' accounts are not yet in the
//! tenant `felix-system`, it then waits for them to move there.

use std::time::{Duration, Instant};

use felix_controlplane_client::routes::cluster;
use felix_meta::SAFE_DEFAULTS;

use super::member_api;
use crate::commands::App;
use crate::exit::{Exit, Failure};
use crate::output::{Field, Report};

const CHECK_AGAIN: Duration = Duration::from_millis(500);
const MIGRATION_TIME: Duration = Duration::from_secs(120);

pub(super) async fn run(app: &App, dry_run: bool) -> Result<(), Failure> {
    const FIELDS: &[Field] = &[
        Field::plain("dry_run"),
        Field::plain("enabled"),
        Field::plain("newly_enabled"),
        Field::plain("lacking"),
    ];
    // Brokers that are deployed without `felix-host` have nothing to migrate.
    let migrates = is_separate(app)
        .await
        .is_ok_and(|found| found == Some(false));
    let api = app.controlplane(&app.settings()?).await?;
    let answer = api.fetch(cluster::finalize(&dry_run)).await?;
    let report = Report::one("felixctl.cluster.finalize/1", FIELDS, &answer);
    app.output.report(&report)?;
    if migrates && answer.enabled.contains(SAFE_DEFAULTS) {
        await_migration(app).await?;
    }
    Ok(())
}

async fn await_migration(app: &App) -> Result<(), Failure> {
    let began = Instant::now();
    // The migration revokes this command's token, so some calls are expected to fail.
    while !matches!(is_separate(app).await, Ok(Some(true))) {
        if began.elapsed() > MIGRATION_TIME {
            let message = "the hosts have not moved to the tenant felix-system yet";
            let hint = "they keep trying; see a member's log (`journalctl -u felix`, or `kubectl logs` on Kubernetes)";
            return Err(Failure::new(Exit::Unavailable, message).with_hint(hint));
        }
        tokio::time::sleep(CHECK_AGAIN).await;
    }
    app.output.note(
        "The hosts have moved to the tenant felix-system, and every host key that no host holds \
         is revoked. Until now, any administrator of their old tenant could take the \
         certificate authority's key. Replace it with `felixctl cluster rotate-ca`.",
    );
    Ok(())
}

async fn is_separate(app: &App) -> Result<Option<bool>, Failure> {
    let api = member_api(app, &app.settings()?).await?;
    let status = api.fetch(cluster::host_status()).await?;
    Ok(status.installation_is_separate)
}
