//! `backup`: copies a running node into a directory.

use std::fs;
use std::path::{Path, PathBuf};
use std::time::Duration;

use felix_controlplane_client::routes::{self, Route};
use felix_journal::backup::tree::Contents;
use serde::de::DeserializeOwned;
use serde::{Deserialize, Serialize};
use serde_json::{Value, json};

use super::{App, restore};
use crate::api::Api;
use crate::cli::Backup;
use crate::contexts::write_private;
use crate::exit::{Exit, Failure};
use crate::output::{Field, Report};
use crate::progress;
use crate::trust::Tls;

/// Version of the layout of a backup.
pub(super) const FORMAT: u32 = 1;
/// The manifest's file name. It is written last, so it marks the backup as complete.
pub(super) const MANIFEST: &str = "backup.json";
/// The broker's subdirectory, in a backup and in a data directory.
pub(super) const BROKER: &str = "broker";
/// The control plane's subdirectory, in a backup and in a data directory.
pub(super) const CONTROLPLANE: &str = "controlplane";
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

/// The broker's part of a backup. Fields that this program does not need are dropped.
#[derive(Clone, Debug, Deserialize, Serialize)]
pub(super) struct Shards {
    /// The node that was copied.
    pub node_id: String,
    /// Every log in the copy.
    pub shards: Vec<Shard>,
}

impl Shards {
    /// The total number of records in streams and caches.
    pub(super) fn records(&self) -> u64 {
        let lengths = self.shards.iter().map(|it| it.end.saturating_sub(it.start));
        lengths.sum()
    }
}

/// One shard's log in a backup.
#[derive(Clone, Debug, Deserialize, Serialize)]
pub(super) struct Shard {
    /// `tenant/namespace/stream`, or `cache tenant/namespace/cache`.
    pub stream: String,
    /// Distinguishes this stream from earlier ones of the same name.
    pub incarnation: u64,
    /// The shard.
    pub shard: u32,
    /// Oldest offset in the copy.
    pub start: u64,
    /// The offset after the newest record.
    pub end: u64,
    /// The log's size in bytes.
    pub bytes: u64,
}

/// The control plane's part of a backup.
#[derive(Clone, Debug, Deserialize, Serialize)]
pub(super) struct Catalogue {
    /// The revision of the newest catalogue change in the backup.
    pub revision: u64,
}

pub(super) async fn run(app: &App, backup: &Backup) -> Result<(), Failure> {
    let settings = app.settings()?;
    let to = std::path::absolute(&backup.to)
        .map_err(|error| Failure::usage(format!("{}: {error}", backup.to.display())))?;
    must_be_empty(&to)?;
    let admin_url = settings.broker_admin_url().map_err(|_| {
        Failure::usage("`felixctl backup` copies a single node, and no such node is configured").with_hint(format!(
            "for a host or a cluster, run `felixctl cluster backup {}`; for a standalone broker, give --broker-admin-url",
            backup.to.display()
        ))
    })?;
    let broker = Api::new(admin_url, None, &Tls::default(), LONGEST, "the broker")?;
    let controlplane = app.controlplane_within(&settings, LONGEST).await?;
    fs::create_dir_all(&to)
        .map_err(|error| Failure::failed(format!("{}: {error}", to.display())))?;
    let bar = progress::bar("copying the shards", None, progress::Unit::Bytes);
    bar.enable_steady_tick(Duration::from_millis(120));
    // Copy the shards before the catalogue. A stream that is created in between is then restored empty, which is valid.
    // In the other order, the backup could hold records of a stream that its catalogue lacks.
    let shards = copy(&broker, routes::broker_backup(&to.join(BROKER).display())).await?;
    bar.set_message("copying the catalogue");
    let route = routes::backup(&to.join(CONTROLPLANE).display());
    let catalogue = copy(&controlplane, route).await?;
    bar.finish_and_clear();
    let mut manifest = Manifest {
        format: FORMAT,
        taken_at_ms: now_ms(),
        broker: shards,
        controlplane: catalogue,
        contents: Contents::default(),
    };
    manifest.contents = restore::read(&to, &manifest, None).map_err(|failure| {
        failure.with_hint(
            "the backup failed its check; remove it, and try again with a directory that both \
             the node and this user can access",
        )
    })?;
    let text =
        serde_json::to_vec_pretty(&manifest).map_err(|error| Failure::failed(error.to_string()))?;
    write_private(&to.join(MANIFEST), &text)
        .map_err(|error| Failure::failed(format!("{}: {error}", to.display())))?;
    show(app, &to, &manifest)
}

async fn copy<T: DeserializeOwned>(api: &Api, route: Route<Value>) -> Result<T, Failure> {
    let unusable = |failure: Failure| {
        failure.with_hint("the backup is incomplete; remove the directory and try again")
    };
    let answer = api.call(route).await.map_err(|failure| {
        if failure.exit == Exit::OutcomeUnknown {
            // Report `Unavailable` instead of an unknown outcome: an unconfirmed backup is useless, and a retry is
            // safe.
            unusable(Failure {
                exit: Exit::Unavailable,
                ..failure
            })
        } else if failure.hint.is_none() {
            unusable(failure)
        } else {
            failure
        }
    })?;
    serde_json::from_value(answer)
        .map_err(|error| unusable(Failure::failed(format!("the answer is invalid: {error}"))))
}

fn must_be_empty(to: &Path) -> Result<(), Failure> {
    match is_empty(to) {
        Ok(true) => Ok(()),
        Ok(false) => Err(
            Failure::new(Exit::Conflict, format!("{} is not empty", to.display()))
                .with_hint("give a new or empty directory"),
        ),
        Err(error) => Err(Failure::failed(format!("{}: {error}", to.display()))),
    }
}

/// Whether a directory is missing or empty, ignoring `lost+found`.
pub(super) fn is_empty(directory: &Path) -> std::io::Result<bool> {
    match fs::read_dir(directory) {
        Ok(mut entries) => Ok(entries.all(|it| it.is_ok_and(|it| it.file_name() == "lost+found"))),
        Err(error) if error.kind() == std::io::ErrorKind::NotFound => Ok(true),
        Err(error) => Err(error),
    }
}

fn show(app: &App, to: &Path, manifest: &Manifest) -> Result<(), Failure> {
    const FIELDS: &[Field] = &[
        Field::plain("directory"),
        Field::plain("shards"),
        Field::plain("records"),
        Field::shown("bytes", |value| {
            value
                .as_u64()
                .map_or_else(|| "-".into(), crate::parse::show_size)
        }),
        Field::plain("catalogue_revision"),
    ];
    let shards = &manifest.broker.shards;
    let report = json!({
        "directory": to,
        "shards": shards.len(),
        "records": manifest.broker.records(),
        "bytes": shards.iter().map(|it| it.bytes).sum::<u64>(),
        "catalogue_revision": manifest.controlplane.revision,
    });
    app.output
        .report(&Report::one("felixctl.backup/1", FIELDS, &report))?;
    let back: PathBuf = to.to_owned();
    Ok(app.output.say(&format!(
        "`felixctl restore {} --data-dir DIR` restores it",
        back.display()
    ))?)
}

/// Unix milliseconds by this machine's clock.
pub(super) fn now_ms() -> i64 {
    i64::try_from(felix_process::unix_ms()).unwrap_or(i64::MAX)
}
