//! `restore`: starts `felix-backup` to restore a backup into a data directory, unless an earlier release's node wrote it.

mod node;

use std::path::Path;
use std::process::Command;

use felix_backup::{Backup, Encryption, HistoryTarget, Kind, Summary, TREE_MANIFEST};

use super::backup::events;
use super::cluster::BACKUP_KEY;
use super::{App, launch};
use crate::cli::Restore;
use crate::exit::Failure;

pub(super) async fn run(app: &App, restore: &Restore) -> Result<(), Failure> {
    if Path::new(&restore.from).is_file() {
        let failure = Failure::usage(format!("{} is a file", restore.from));
        return Err(failure.with_hint(
            "name the backup's directory; `felix-controlplane restore` restores a ledger's file",
        ));
    }
    let packed = open_packed(&restore.from, &restore.encryption).await?;
    if packed
        .as_ref()
        .is_none_or(|it| it.summary().kind != Kind::Cluster)
    {
        return Box::pin(node::restore(app, restore, packed)).await;
    }
    // This clears its progress bar.
    drop(packed);
    let mut program = program(app, &restore.encryption, &restore.history)?;
    program
        .args(restore.dry_run.then_some("--dry-run"))
        .args(["--separate-programs", "--dir"])
        .arg(&restore.data_dir);
    Err(launch::replace_process(program.args(["--", &restore.from])))
}

/// Prepares `felix-backup` to restore a whole backup. The caller adds the directory and the backup's location.
pub(super) fn program(
    app: &App,
    encryption: &Encryption,
    history: &HistoryTarget,
) -> Result<Command, Failure> {
    let mut program = launch::find("felix-backup")?;
    let store = history.history_store.as_ref();
    program
        .args(app.output.is_json().then_some("--json"))
        .arg("restore")
        .args(store.map(|url| format!("--history-store={url}")))
        .args(history.accept_loss.then_some("--accept-loss"))
        .envs(encryption.key_file.as_ref().map(|file| (BACKUP_KEY, file)));
    Ok(program)
}

/// Reads a whole backup of any kind, and checks it.
pub(super) async fn verify(from: &str, encryption: &Encryption) -> Result<Summary, Failure> {
    if let Some(backup) = open_packed(from, encryption).await? {
        backup.verify().await?;
        return Ok(backup.summary());
    }
    if Path::new(from).is_file() {
        return Ok(felix_backup::verify_ledger_file(Path::new(from))?);
    }
    node::verify(Path::new(from))
}

/// Opens a backup, unless it is the plain copy of a data directory or a ledger's file.
async fn open_packed(from: &str, encryption: &Encryption) -> Result<Option<Backup>, Failure> {
    felix_backup::refuse_part(from)?;
    let location = felix_model::Location::parse(from).map_err(felix_backup::Failure::from)?;
    let directory = location.directory();
    if directory.is_none_or(|it| it.join(felix_backup::MANIFEST).exists()) {
        return Ok(Some(Backup::open(from, encryption, events()).await?));
    }
    let is_plain = Path::new(from).is_file() || Path::new(from).join(TREE_MANIFEST).exists();
    if encryption.key_file.is_some() && is_plain {
        let why = "this backup is not encrypted; if it is yours, leave out the key file";
        return Err(Failure::usage(why));
    }
    if !is_plain {
        felix_backup::refuse_parent(from, &events()).await?;
    }
    Ok(None)
}
