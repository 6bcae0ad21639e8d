//! `backup`: copies a running node, and lists and checks backups.
//!
//! The node copies itself into a directory. That copy is the backup, unless it needs a key, a store or history. Then it
//! is packed into the one archive of a backup that `felix_backup` writes.

use std::fs;
use std::path::{Path, PathBuf};
use std::time::{Duration, Instant};

use felix_backup::{
    BACKUP_PATIENCE, Events, Kind, Part, ProgressDrawTarget, Scratch, Source, Summary, Undescribed,
    Writer,
};
use felix_controlplane_client::Addresses;
use felix_controlplane_client::routes::{self, Route};
use felix_journal::backup::tree::Contents;
use felix_meta::backup::RENEW_MS;
use felix_meta::http::ShardCopied;
use serde::de::DeserializeOwned;
use serde::{Deserialize, Serialize};
use serde_json::{Value, json};

use super::{App, history, restore};
use crate::api::{Api, UNREACHABLE_HINT};
use crate::cli::{Backup, BackupCommand};
use crate::contexts::write_private;
use crate::exit::{Exit, Failure};
use crate::output::{Field, Report};
use crate::parse::{show_size, show_time};
use crate::progress;
use crate::trust::Tls;

/// The newest version of the layout. Version 1 is the same, but has no transactions and no history.
pub(super) const FORMAT: u32 = 2;
/// The manifest's file name. It is written last, so it marks the backup as complete.
pub(super) const MANIFEST: &str = felix_backup::TREE_MANIFEST;
/// The size limit of a manifest.
pub(super) const MANIFEST_BYTES_MAX: u64 = 64 << 20;
/// The broker's subdirectory, in a backup and in a data directory.
pub(super) const BROKER: &str = "broker";
/// The control plane's subdirectory, in a backup and in a data directory.
pub(super) const CONTROLPLANE: &str = "controlplane";
/// How long the control plane may take to name the history store.
const LOOKUP_TIME: Duration = Duration::from_secs(5);
/// The timeout for a backup request. It is long, because the time depends on the size of the data.
const LONGEST: Duration = Duration::from_secs(24 * 3600);

/// The manifest of a complete backup.
#[derive(Clone, Debug, Deserialize, Serialize)]
pub(super) struct Manifest {
    /// Version of the layout.
    pub format: u32,
    /// When the backup was completed, in Unix milliseconds.
    pub taken_at_ms: i64,
    /// The broker's description of its copy.
    pub broker: Shards,
    /// The control plane's description of its copy.
    pub controlplane: Catalogue,
    /// The logs and files that were found when the backup was verified. Older backups lack this list.
    #[serde(default)]
    pub contents: Contents,
}

/// The broker's part of a manifest.
#[derive(Clone, Debug, Deserialize, Serialize)]
pub(super) struct Shards {
    /// The node that was copied.
    pub node_id: String,
    /// Every log in the copy.
    pub shards: Vec<ShardCopied>,
    /// The store that has the objects that the logs list.
    #[serde(skip)]
    history: Option<Source>,
}

impl Shards {
    /// The total number of records in streams and caches.
    pub(super) fn records(&self) -> u64 {
        let lengths = self.shards.iter().map(|it| it.end.saturating_sub(it.start));
        lengths.fold(0, u64::saturating_add)
    }

    /// The total size of the logs.
    pub(super) fn bytes(&self) -> u64 {
        let sizes = self.shards.iter().map(|it| it.bytes);
        sizes.fold(0, u64::saturating_add)
    }
}

/// The control plane's part of a manifest.
#[derive(Clone, Debug, Deserialize, Serialize)]
pub(super) struct Catalogue {
    /// The revision of the newest catalogue change in the backup.
    pub revision: u64,
}

pub(super) async fn run(app: &App, backup: &Backup) -> Result<(), Failure> {
    match &backup.command {
        Some(BackupCommand::Ls { location }) => list(app, location).await,
        Some(BackupCommand::Verify { from, encryption }) => {
            let summary = restore::verify(from, encryption).await?;
            if let Some(warning) = summary.warning() {
                app.output.warn(&warning);
            }
            let row = row(from, &Ok(summary));
            Ok(app
                .output
                .report(&Report::one("felixctl.backup.verify/1", LISTED, &row))?)
        }
        None => create(app, backup, backup.to.as_deref().unwrap_or_default()).await,
    }
}

/// Shows the progress and the notices of one operation on standard error.
pub(super) fn events() -> Events {
    Events::with_progress(ProgressDrawTarget::stderr, |notice| eprintln!("{notice}"))
}

/// The two servers of a node.
struct Node {
    broker: Api,
    controlplane: Api,
}

async fn create(app: &App, backup: &Backup, to: &str) -> Result<(), Failure> {
    let settings = app.settings()?;
    let admin_url = settings.broker_admin_url().map_err(|_| {
        Failure::usage("`felixctl backup` copies a single node, and no such node is configured").with_hint(format!(
            "for a host or a cluster, run `felixctl cluster backup {to}`; for a standalone broker, give --broker-admin-url"
        ))
    })?;
    let broker = Api::new(admin_url, None, &Tls::default(), LONGEST, "the broker")?;
    // The broker would refuse too, but only after the token had crossed the network in plain HTTP.
    if !Addresses::split(admin_url).all(Addresses::is_loopback) {
        let failure = Failure::usage(format!("{admin_url} is not a loopback address"));
        return Err(failure.with_hint(
            "run the backup on the broker's machine, with --broker-admin-url http://127.0.0.1:PORT",
        ));
    }
    let controlplane = app.controlplane_within(&settings, LONGEST).await?;
    let node = Node {
        broker: broker.with_credential_of(&controlplane),
        controlplane,
    };
    Box::pin(node.check_outside_history(to)).await?;
    if matches!(to, "ls" | "list" | "verify") {
        let advice = felix_model::Remedy::NameDirectory { name: to }.to_string();
        return Err(felix_backup::Failure::Invalid(advice).into());
    }
    let mut writer = Writer::begin(to, Kind::Node, &backup.options, events()).await?;
    let location = writer.location().to_owned();
    let copied = Box::pin(node.write(app, &mut writer, backup)).await;
    if copied.as_ref().is_err_and(is_refusal)
        && let Err(failure) = Box::pin(writer.discard()).await
    {
        app.output
            .warn(&format!("cannot remove {location}: {failure}"));
    }
    let (manifest, parts) = copied?;
    let mut bytes_with_history = None;
    if let Some(parts) = parts {
        let summary = Box::pin(writer.finish(parts)).await?;
        if let Some(warning) = summary.warning() {
            app.output.warn(&warning);
        }
        let has_history = manifest.broker.history.is_some() && !backup.without_history;
        bytes_with_history = has_history.then_some(summary.bytes);
    } else {
        writer.check_claim().await?;
        write_manifest(Path::new(&location), &manifest)?;
        writer.release().await?;
    }
    if let Some(data_dir) = data_dir_around(&location) {
        app.output.warn(&format!(
            "{location} is inside the data directory {}, and would be lost with it; move the backup to another disk",
            data_dir.display()
        ));
    }
    show(app, &location, &manifest, bytes_with_history)?;
    let mut command = format!("felixctl restore {location} --data-dir DIR");
    if let Some(file) = &backup.options.encryption.key_file {
        command += &format!(" --key-file {}", file.display());
    }
    if manifest.broker.history.is_some() {
        command += " --history-store NEW";
    }
    Ok(app.output.say(&format!("`{command}` restores it"))?)
}

/// The data directory of a node, a broker or a control plane that contains this location.
fn data_dir_around(location: &str) -> Option<PathBuf> {
    let is_server = |directory: &Path| directory.join("identity.json").exists();
    let is_node = |it: &Path| is_server(&it.join(BROKER)) && it.join(CONTROLPLANE).is_dir();
    let path = fs::canonicalize(location).ok()?;
    // A plain backup looks like a node's data directory, except for its manifest.
    let mut around = path.ancestors().filter(|it| !it.join(MANIFEST).exists());
    around
        .find(|it| is_server(it) || is_node(it))
        .map(Path::to_path_buf)
}

/// Whether the request was refused or reached no server. The node then writes nothing more, so its files can be removed.
fn is_refusal(failure: &Failure) -> bool {
    matches!(failure.exit, Exit::Usage | Exit::NotFound | Exit::Refused)
        || matches!(
            failure.code.as_deref(),
            Some("clustered" | "no_storage" | "bad_directory")
        )
        || failure.hint.as_deref() == Some(UNREACHABLE_HINT)
}

impl Node {
    /// Refuses a location inside the history store before anything is written. A token for backups may lack the
    /// permission to see the store, so the copy of the history checks again.
    async fn check_outside_history(&self, to: &str) -> Result<(), Failure> {
        let asking = tokio::time::timeout(LOOKUP_TIME, history::overview(&self.controlplane));
        if let Ok(Ok(overview)) = Box::pin(asking).await
            && let Some(store) = overview.store
        {
            let url = store.url;
            let owner = store.owner;
            let source = Source { url, owner };
            source.check_outside(to)?;
        }
        Ok(())
    }

    /// Writes everything but the manifest. Also returns the parts, unless the backup is a plain copy.
    async fn write(
        &self,
        app: &App,
        writer: &mut Writer,
        backup: &Backup,
    ) -> Result<(Manifest, Option<Vec<Part>>), Failure> {
        if backup.options.is_plain(writer.location()) {
            match self.copy_into(Path::new(writer.location()), false).await {
                Err(failure) if failure.code.as_deref() == Some("history_in_use") => {}
                copied => return Ok((copied?, None)),
            }
        }
        let (manifest, parts) = Box::pin(self.pack(app, writer, backup.without_history)).await?;
        Ok((manifest, Some(parts)))
    }

    /// Has the node copy itself into a directory, and checks the copy.
    async fn copy_into(&self, to: &Path, copies_history: bool) -> Result<Manifest, Failure> {
        let bar = progress::bar("copying the shards", None, progress::Unit::Bytes);
        bar.enable_steady_tick(Duration::from_millis(120));
        let bar = bar.with_finish(indicatif::ProgressFinish::AndClear);
        // Copy the shards before the catalogue. A stream that is created in between is then restored empty, which is
        // valid. In the other order, the backup could hold records of a stream that its catalogue lacks.
        let route = match copies_history {
            true => routes::cluster::broker_backup_with_history(&to.join(BROKER).display()),
            false => routes::cluster::broker_backup(&to.join(BROKER).display()),
        };
        let copied = copy(&self.broker, route).await?;
        bar.set_message("copying the catalogue");
        let route = routes::cluster::backup(&to.join(CONTROLPLANE).display());
        let ledger = copy(&self.controlplane, route).await?;
        drop(bar);
        // Otherwise the restored node would share the store with this one.
        if ledger.history_owner.as_ref() != copied.history.as_ref().map(|it| &it.owner) {
            let failure = Failure::failed("the history store changed during the backup");
            return Err(failure.with_hint("the backup is incomplete; try again"));
        }
        let mut manifest = Manifest {
            format: if copied.needs_new_format { FORMAT } else { 1 },
            taken_at_ms: now_ms(),
            broker: Shards {
                node_id: copied.node_id,
                shards: copied.shards,
                history: copied.history.map(|store| Source {
                    url: store.url,
                    owner: store.owner,
                }),
            },
            controlplane: Catalogue {
                revision: ledger.revision,
            },
            contents: Contents::default(),
        };
        // Check on another thread, so that the broker's hold keeps being renewed.
        let to = to.to_owned();
        let checking = tokio::task::spawn_blocking(move || {
            manifest.contents = restore::read(&to, &manifest, None)?;
            Ok::<_, Failure>(manifest)
        });
        let checked = checking.await.map_err(std::io::Error::from)?;
        checked.map_err(|failure| {
            failure.with_hint(
                "the backup failed its check; try again with a directory that both the node and this user can access",
            )
        })
    }

    /// Copies the node into a new scratch directory. The broker may need a manifest from the history store, so this is
    /// repeated while that store is unavailable.
    async fn copy_into_scratch(
        &self,
        app: &App,
        writer: &Writer,
    ) -> Result<(Scratch, Manifest), Failure> {
        let mut first_failure: Option<Instant> = None;
        loop {
            let scratch = writer.scratch()?;
            let failure = match self.copy_into(scratch.path(), true).await {
                Err(failure) if failure.code.as_deref() == Some("store_unavailable") => failure,
                copied => return Ok((scratch, copied?)),
            };
            if first_failure.get_or_insert_with(Instant::now).elapsed() > BACKUP_PATIENCE {
                return Err(Failure {
                    exit: Exit::Unavailable,
                    ..failure
                });
            }
            app.output
                .warn(&format!("{}; still trying", failure.message));
            tokio::time::sleep(Duration::from_secs(1)).await;
        }
    }

    /// Packs a copy into a backup, with its history. Meanwhile the broker deletes nothing.
    async fn pack(
        &self,
        app: &App,
        writer: &mut Writer,
        without_history: bool,
    ) -> Result<(Manifest, Vec<Part>), Failure> {
        let hold = getrandom::u64().map_err(|error| Failure::failed(error.to_string()))?;
        let step = |step: &'static str| self.broker.call(routes::broker_backup_step(&hold, step));
        step("hold").await?;
        let packing = async {
            let (scratch, manifest) = Box::pin(self.copy_into_scratch(app, writer)).await?;
            write_manifest(scratch.path(), &manifest)?;
            let mut parts = vec![writer.add_directory(scratch.path()).await?];
            drop(scratch);
            if let Some(source) = manifest.broker.history.clone() {
                writer
                    .add_history(&mut parts, source, without_history)
                    .await?;
            }
            Ok::<_, Failure>((manifest, parts))
        };
        let mut packing = Box::pin(packing);
        // A failure to renew or release the hold is ignored. It expires, and a missing object fails the backup.
        let packed = loop {
            match tokio::time::timeout(Duration::from_millis(RENEW_MS), &mut packing).await {
                Ok(packed) => break packed,
                Err(_) => drop(step("renew").await),
            }
        };
        drop(packing);
        drop(step("release").await);
        packed
    }
}

fn write_manifest(to: &Path, manifest: &Manifest) -> Result<(), Failure> {
    let text = serde_json::to_vec_pretty(manifest).map_err(std::io::Error::from)?;
    if text.len() as u64 > MANIFEST_BYTES_MAX {
        let why = "the node has too many shards for a manifest of 64 MiB";
        return Err(Failure::failed(why));
    }
    write_private(&to.join(MANIFEST), &text)
        .map_err(|error| Failure::failed(format!("{}: {error}", to.display())))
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

const SIZE: fn(&Value) -> String = |value| value.as_u64().map_or_else(|| "-".into(), show_size);

const LISTED: &[Field] = &[
    Field::plain("location"),
    Field::plain("kind"),
    Field::plain("began_at"),
    Field::shown("bytes", SIZE),
    Field::plain("key"),
    Field::plain("pieces_left_out").wide(),
    Field::plain("state"),
];

async fn list(app: &App, location: &str) -> Result<(), Failure> {
    let found = felix_backup::list(location, &events()).await?;
    if found.is_empty() {
        app.output
            .note(&format!("there are no backups in {location}"));
    }
    let rows = found.iter().map(|it| row(&it.location, &it.summary));
    Ok(app
        .output
        .report(&Report::list("felixctl.backup.ls/1", LISTED, rows))?)
}

fn row(location: &str, summary: &Result<Summary, Undescribed>) -> Value {
    match summary {
        Ok(it) => json!({
            "location": location, "kind": it.kind, "began_at": show_time(it.began_at_ms.cast_signed()),
            "bytes": it.bytes, "key": it.key, "pieces_left_out": it.pieces_left_out, "state": "complete",
        }),
        Err(why) => json!({
            "location": location, "kind": null, "began_at": null,
            "bytes": null, "key": null, "pieces_left_out": null, "state": why.to_string(),
        }),
    }
}

async fn copy<T: DeserializeOwned>(api: &Api, route: Route<T>) -> Result<T, Failure> {
    let unusable = |failure: Failure| {
        failure.with_hint("the backup is incomplete; try again, or remove the directory")
    };
    let answer = api.call(route).await.map_err(|failure| {
        if failure.exit == Exit::OutcomeUnknown {
            // Report `Unavailable` instead of an unknown outcome: an unconfirmed backup is useless, and a retry is
            // safe.
            unusable(Failure {
                exit: Exit::Unavailable,
                ..failure
            })
        } else if failure.code.as_deref() == Some("history_missing") {
            Failure::from(felix_backup::Failure::HistoryMissing(failure.message))
        } else if failure.hint.is_none() && !is_refusal(&failure) {
            unusable(failure)
        } else {
            failure
        }
    })?;
    serde_json::from_value(answer)
        .map_err(|error| unusable(Failure::failed(format!("the answer is invalid: {error}"))))
}

/// Whether a directory is missing or empty, ignoring `lost+found`.
pub(super) fn is_empty(directory: &Path) -> std::io::Result<bool> {
    match fs::read_dir(directory) {
        Ok(mut entries) => Ok(entries.all(|it| it.is_ok_and(|it| it.file_name() == "lost+found"))),
        Err(error) if error.kind() == std::io::ErrorKind::NotFound => Ok(true),
        Err(error) => Err(error),
    }
}

fn show(
    app: &App,
    to: &str,
    manifest: &Manifest,
    bytes_with_history: Option<u64>,
) -> Result<(), Failure> {
    const FIELDS: &[Field] = &[
        Field::plain("directory"),
        Field::plain("shards"),
        Field::plain("records"),
        Field::shown("bytes", SIZE),
        Field::plain("catalogue_revision"),
    ];
    let shards = &manifest.broker.shards;
    let report = json!({
        "directory": to,
        "shards": shards.len(),
        "records": manifest.broker.records(),
        "bytes": manifest.broker.bytes(),
        "catalogue_revision": manifest.controlplane.revision,
    });
    app.output
        .report(&Report::one("felixctl.backup/1", FIELDS, &report))?;
    if let Some(size) = bytes_with_history.map(show_size) {
        app.output.say(&format!(
            "these figures count only the node's disk; with its history, the backup holds {size}"
        ))?;
    }
    Ok(())
}

/// Unix milliseconds by this machine's clock.
pub(super) fn now_ms() -> i64 {
    i64::try_from(felix_process::unix_ms()).unwrap_or(i64::MAX)
}
