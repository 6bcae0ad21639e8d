//! `stream restore` and `cache restore`, which start `felix-backup`, and `schedule resume`, which ends a rehearsal.

use std::process::Command;

use felix_auth::Audience;
use felix_controlplane_client::routes;
use felix_meta::ResourceId;
use felix_meta::http::RestorePatch;

use super::cluster::BACKUP_KEY;
use super::{App, launch};
use crate::cli::RestoreSource;
use crate::exit::Failure;
use crate::output::{Field, Report};

/// Prepares `felix-backup` to restore the `stream` or `cache` of this name.
pub(super) fn program(
    app: &App,
    kind: &str,
    name: &str,
    source: RestoreSource,
) -> Result<Command, Failure> {
    let resource = resource(app, kind, name)?;
    let mut program = launch::connected(app, "felix-backup", Audience::ControlPlane)?;
    program
        .args(app.output.is_json().then_some("--json"))
        .args(["restore-one", &resource.to_string()])
        .arg(format!("--from={}", source.from))
        .args(source.rename.map(|name| format!("--as={name}")))
        .args(source.dry_run.then_some("--dry-run"))
        .envs(source.encryption.key_file.map(|file| (BACKUP_KEY, file)));
    Ok(program)
}

/// The full name of a `stream` or `cache` in the selected namespace.
pub(super) fn resource(app: &App, kind: &str, name: &str) -> Result<ResourceId, Failure> {
    let settings = app.settings()?;
    let full = format!(
        "{kind}:{}/{}/{name}",
        settings.tenant()?,
        settings.namespace()
    );
    ResourceId::try_from(full).map_err(Failure::usage)
}

/// Resumes the schedules of one stream, or of all that are paused.
pub(super) async fn resume_schedules(app: &App, stream: Option<&str>) -> Result<(), Failure> {
    const FIELDS: &[Field] = &[Field::plain("resource"), Field::plain("schedules_paused")];
    let api = app.controlplane(&app.settings()?).await?;
    let streams = if let Some(name) = stream {
        vec![resource(app, "stream", name)?]
    } else {
        let items = api.fetch(routes::restores()).await?.items.into_iter();
        let paused = items.filter(|item| item.schedules_paused);
        paused.map(|item| item.resource).collect()
    };
    let mut resumed = Vec::new();
    for resource in streams {
        let patch = RestorePatch {
            resource,
            hold_seconds: None,
            resume_schedules: true,
        };
        resumed.push(api.fetch(routes::update_restore(&patch)).await?);
    }
    let report = Report::list("felixctl.schedule.resume/1", FIELDS, resumed);
    Ok(app.output.report(&report)?)
}
