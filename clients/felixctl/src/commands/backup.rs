//! `backup`: starts `felix-backup` to take a backup, and lists and checks backups.

use std::path::{Path, PathBuf};
use std::process::Command;

use felix_auth::Audience;
use felix_backup::{Events, Kind, Options, ProgressDrawTarget, Summary, Undescribed};
use felix_controlplane_client::Addresses;
use felix_model::Location;

use super::cluster::BACKUP_KEY;
use super::{App, launch, restore};
use crate::cli::{Backup, BackupCommand};
use crate::exit::{Exit, Failure};
use crate::output::{row, show_bytes};
use crate::parse::show_time;

pub(super) async fn run(app: &App, backup: &Backup) -> Result<(), Failure> {
    match &backup.command {
        Some(BackupCommand::Ls { location }) => list(app, location).await,
        Some(BackupCommand::Verify { from, encryption }) => {
            let summary = restore::verify(from, encryption).await?;
            if let Some(warning) = summary.warning() {
                app.output.warn(&warning);
            }
            let row = backup_row(from, Ok(summary));
            Ok(app.output.one("felixctl.backup.verify/1", &row)?)
        }
        None => create(app, backup, backup.to.as_deref().unwrap_or_default()),
    }
}

/// Shows the progress and the notices of one operation on standard error.
pub(super) fn events() -> Events {
    Events::with_progress(ProgressDrawTarget::stderr, |notice| eprintln!("{notice}"))
}

/// Prepares `felix-backup` to take a backup. The caller adds the location.
pub(super) fn program(app: &App, options: &Options) -> Result<Command, Failure> {
    let mut program = launch::connected(app, "felix-backup", Audience::ControlPlane)?;
    let key_file = options.encryption.key_file.as_ref();
    program
        .args(app.output.is_json().then_some("--json"))
        .arg("create")
        .args(options.keep.map(|keep| format!("--keep={keep}")))
        .args(options.incremental.then_some("--incremental"))
        .args(options.unencrypted.then_some("--unencrypted"))
        .envs(key_file.map(|file| (BACKUP_KEY, file)));
    Ok(program)
}

/// Does the same as `cluster backup`, but reaches a single broker through its admin listener if one is configured.
fn create(app: &App, backup: &Backup, to: &str) -> Result<(), Failure> {
    let mut program = program(app, &backup.options)?;
    if let Ok(admin_url) = app.settings()?.broker_admin_url() {
        // The broker would refuse too, but only after the token had crossed the network in plain HTTP.
        if !Addresses::split(admin_url).all(Addresses::is_loopback) {
            let failure = Failure::usage(format!("{admin_url} is not a loopback address"));
            return Err(failure.with_hint(
                "run the backup on the broker's machine, with --broker-admin-url http://127.0.0.1:PORT",
            ));
        }
        program.arg(format!("--broker-admin-url={admin_url}"));
    }
    if let Some(data_dir) = data_dir_around(to) {
        app.output.warn(&format!(
            "{to} is inside the data directory {}, and would be lost with it; move the backup to another disk",
            data_dir.display()
        ));
    }
    program.args(backup.without_history.then_some("--without-history"));
    Err(launch::replace_process(program.args(["--", to])))
}

/// The data directory of a node, a broker or a control plane that contains this location.
fn data_dir_around(location: &str) -> Option<PathBuf> {
    let is_server = |directory: &Path| directory.join("identity.json").exists();
    let path = std::path::absolute(Location::parse(location).ok()?.directory()?).ok()?;
    let existing = path.ancestors().find_map(|it| it.canonicalize().ok())?;
    let mut around = existing.ancestors();
    let found = around.find(|it| is_server(it) || is_server(&it.join("broker")));
    found.map(Path::to_path_buf)
}

impl From<felix_backup::Failure> for Failure {
    fn from(failure: felix_backup::Failure) -> Self {
        let exits = [
            Exit::Usage,
            Exit::Refused,
            Exit::Unavailable,
            Exit::Conflict,
        ];
        let exit = exits.into_iter().find(|it| it.number() == failure.status());
        Self::new(exit.unwrap_or(Exit::Failed), failure.to_string()).with_code(failure.code())
    }
}

row! {
    #[derive(Default)]
    struct BackupRow {
        location: String,
        kind: Option<Kind>,
        began_at: Option<String>,
        bytes: Option<u64> => format(show_bytes),
        key: Option<String>,
        pieces_left_out: Option<u64> => wide(),
        state: String,
    }
}

async fn list(app: &App, location: &str) -> Result<(), Failure> {
    let found = felix_backup::list(location, &events()).await?;
    if found.is_empty() {
        app.output
            .note(&format!("there are no backups in {location}"));
    }
    let rows = found
        .into_iter()
        .map(|it| backup_row(&it.location, it.summary));
    Ok(app.output.list("felixctl.backup.ls/1", rows)?)
}

fn backup_row(location: &str, summary: Result<Summary, Undescribed>) -> BackupRow {
    let location = location.to_owned();
    match summary {
        Ok(it) => BackupRow {
            location,
            kind: Some(it.kind),
            began_at: Some(show_time(it.began_at_ms.cast_signed())),
            bytes: Some(it.bytes),
            key: it.key,
            pieces_left_out: Some(it.pieces_left_out),
            state: "complete".into(),
        },
        Err(why) => BackupRow {
            location,
            state: why.to_string(),
            ..BackupRow::default()
        },
    }
}

/// Unix milliseconds by this machine's clock.
pub(super) fn now_ms() -> i64 {
    i64::try_from(felix_process::unix_ms()).unwrap_or(i64::MAX)
}
