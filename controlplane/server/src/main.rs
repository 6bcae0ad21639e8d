//! `felix-controlplane`: serves the catalogue, or backs it up, restores it or migrates it.

use std::path::PathBuf;
use std::process::ExitCode;

use clap::{Parser, Subcommand};
use felix_controlplane::{Config, ControlPlane, StorageBackend, transfer};
use felix_process::{log_to_stderr_as, stop_signal};
use serde::Serialize;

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
    ///
    /// A ledger on disk must not be in use; copy a running one with `felixctl backup`. A database may be in use.
    Backup {
        /// The new file.
        file: PathBuf,
    },
    /// Restore a backup file into the configured ledger, which must be empty.
    Restore {
        /// The backup file.
        file: PathBuf,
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

async fn run(config: Config) -> Result<(), Box<dyn std::error::Error>> {
    let mut first = Some(stop_signal());
    let control_plane = ControlPlane::start(config).await?;
    let signal = || first.take().unwrap_or_else(stop_signal);
    control_plane.run_until(signal).await;
    Ok(())
}

fn carry_out(task: &Task, config: &Config) -> ExitCode {
    let kind = config.backend();
    let (done, what) = match task {
        Task::Backup { file } => (
            transfer::backup(config, file),
            format!("written from {kind} to {}", file.display()),
        ),
        Task::Restore { file } => (
            transfer::restore(config, file),
            format!("restored from {} to {kind}", file.display()),
        ),
        Task::Migrate { from, to } => (
            transfer::migrate(config, *from, *to),
            format!("copied from {from} to {to}; now set storage_backend = \"{to}\""),
        ),
    };
    match done {
        Ok(done) => {
            println!("{} records ({} bytes) {what}", done.revision, done.bytes);
            ExitCode::SUCCESS
        }
        Err(error) => refuse(&error),
    }
}

fn refuse(error: &dyn std::error::Error) -> ExitCode {
    eprintln!("felix-controlplane: {error}");
    ExitCode::FAILURE
}
