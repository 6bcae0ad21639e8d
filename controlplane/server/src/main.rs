//! `felix-controlplane`: serves the catalogue, or backs it up, restores it or migrates it.

use std::error::Error;
use std::path::{Path, PathBuf};
use std::process::ExitCode;

use clap::{Parser, Subcommand};
use felix_backup::{Backup, Encryption, Events, Kind, Options, ProgressDrawTarget, Writer};
use felix_controlplane::transfer::Transferred;
use felix_controlplane::{Config, ControlPlane, StorageBackend, transfer};
use felix_model::Remedy;
use felix_process::{log_to_stderr_as, stop_signal};
use serde::Serialize;

/// The name of the ledger's file inside a backup.
const LEDGER_FILE: &str = "ledger";

/// Keeps the catalogue of a Felix cluster: tenants, namespaces, streams, caches, keys and rules.
#[derive(Debug, Parser, Serialize)]
#[command(version)]
struct Flags {
    /// Configuration file (TOML).
    #[arg(long, env = "FELIX_CONTROLPLANE_CONFIG", global = true)]
    #[serde(skip)]
    config: Option<PathBuf>,
    /// Print the effective configuration, without secrets, and exit.
    #[arg(long)]
    #[serde(skip)]
    print_config: bool,
    /// Directory for the ledger and the private keys.
    #[arg(long, global = true)]
    #[serde(skip_serializing_if = "Option::is_none")]
    data_dir: Option<PathBuf>,
    /// Address of the API.
    #[arg(long)]
    #[serde(skip_serializing_if = "Option::is_none")]
    bind: Option<String>,
    /// Address that serves /ready, /live and /metrics.
    #[arg(long)]
    #[serde(skip_serializing_if = "Option::is_none")]
    metrics_bind: Option<String>,
    #[command(subcommand)]
    #[serde(skip)]
    task: Option<Task>,
}

/// A task to run instead of serving.
#[derive(Debug, Subcommand)]
enum Task {
    /// Write all metadata, private keys included, into a new file that only this user can read.
    #[command(after_help = format!("A ledger on disk must not be in use; {}. A database may be in use.", Remedy::BackUpRunningLedger))]
    Backup {
        /// The new file; with --key-file or --keep, a directory; or s3://BUCKET/PREFIX.
        file: PathBuf,
        #[command(flatten)]
        options: Options,
    },
    /// Restore a backup file into the configured ledger, which must be empty.
    Restore {
        /// The backup.
        file: PathBuf,
        #[command(flatten)]
        encryption: Encryption,
    },
    /// Copy all metadata from one storage backend to another, which must be empty. Stop all control planes first.
    Migrate {
        /// The backend to copy from.
        #[arg(long)]
        from: StorageBackend,
        /// The backend to copy to.
        #[arg(long)]
        to: StorageBackend,
    },
}

fn main() -> ExitCode {
    let flags = Flags::parse();
    let config = match Config::load(flags.config.as_deref(), &flags) {
        Ok(config) => config,
        Err(error) => return refuse(&error),
    };
    if flags.print_config {
        println!("{}", config.to_toml());
        return ExitCode::SUCCESS;
    }
    log_to_stderr_as(config.log_format);
    felix_process::variables::warn_of_unknown(&Config::variables());
    if let Some(task) = &flags.task {
        return carry_out(task, &config);
    }
    let runtime = match tokio::runtime::Runtime::new() {
        Ok(runtime) => runtime,
        Err(error) => return refuse(&error),
    };
    match runtime.block_on(run(config)) {
        Ok(()) => ExitCode::SUCCESS,
        Err(error) => refuse(&*error),
    }
}

async fn run(config: Config) -> Result<(), Box<dyn Error>> {
    let mut first = Some(stop_signal());
    let mut control_plane = ControlPlane::start(config).await?;
    control_plane.follow_brokers_time();
    let signal = || first.take().unwrap_or_else(stop_signal);
    control_plane.run_until(signal).await;
    Ok(())
}

fn carry_out(task: &Task, config: &Config) -> ExitCode {
    let kind = config.backend();
    let (done, what) = match task {
        Task::Backup { file, options } => (
            backup(config, file, options),
            format!("written from {kind} to {}", file.display()),
        ),
        Task::Restore { file, encryption } => (
            restore(config, file, encryption),
            format!("restored from {} to {kind}", file.display()),
        ),
        Task::Migrate { from, to } => (
            transfer::migrate(config, *from, *to).map_err(Into::into),
            format!("copied from {from} to {to}; now set storage_backend = \"{to}\""),
        ),
    };
    match done {
        Ok(done) => {
            println!("{} records ({} bytes) {what}", done.revision, done.bytes);
            ExitCode::SUCCESS
        }
        Err(error) => refuse(&*error),
    }
}

/// Writes the ledger's file. Unless that is all that was asked for, the file becomes the one part of a backup.
fn backup(config: &Config, to: &Path, options: &Options) -> Result<Transferred, Box<dyn Error>> {
    let location = to.to_string_lossy();
    if options.is_plain(&location) {
        return Ok(transfer::backup(config, to)?);
    }
    if matches!(&*location, "ls" | "list" | "verify") {
        return Err(Remedy::NameDirectory { name: &location }.to_string().into());
    }
    let runtime = tokio::runtime::Runtime::new()?;
    let writer = runtime.block_on(Writer::begin(&location, Kind::Ledger, options, events()))?;
    let scratch = writer.scratch()?;
    let done = transfer::backup(config, &scratch.path().join(LEDGER_FILE))?;
    let part = runtime.block_on(writer.add_directory(scratch.path()))?;
    drop(scratch);
    runtime.block_on(writer.finish(vec![part]))?;
    Ok(done)
}

fn restore(
    config: &Config,
    from: &Path,
    encryption: &Encryption,
) -> Result<Transferred, Box<dyn Error>> {
    let location = from.to_string_lossy();
    let is_local = felix_model::Location::parse(&location).is_ok_and(|it| it.directory().is_some());
    if !from.is_dir() && is_local && encryption.key_file.is_none() {
        return Ok(transfer::restore(config, from)?);
    }
    let runtime = tokio::runtime::Runtime::new()?;
    let backup = runtime.block_on(Backup::open(&location, encryption, events()))?;
    let files = runtime.block_on(backup.unpack(Kind::Ledger, &std::env::temp_dir()))?;
    Ok(transfer::restore(config, &files.path().join(LEDGER_FILE))?)
}

/// Shows the progress and the notices of one operation on standard error.
fn events() -> Events {
    Events::with_progress(ProgressDrawTarget::stderr, |notice| eprintln!("{notice}"))
}

fn refuse(error: &dyn Error) -> ExitCode {
    eprintln!("felix-controlplane: {error}");
    ExitCode::FAILURE
}
