//! Backs up a running cluster of `felix-host`s, and restores it. `felixctl cluster backup` and `restore` start it.
//!
//! A backup is one tar archive for each shard, one for the ledger, and a manifest that is written last.
//!
//! Start reading at `create.rs`, then `restore.rs`.

mod create;
mod manifest;
mod restore;
mod store;

use std::path::PathBuf;
use std::process::ExitCode;

use clap::{Parser, Subcommand};

use manifest::Manifest;
use store::Store;

/// Backs up a running Felix cluster, and restores it.
#[derive(Debug, Parser)]
#[command(version, about)]
struct Cli {
    /// Print the result as JSON
    #[arg(long, global = true)]
    json: bool,
    #[command(subcommand)]
    command: Command,
}

#[derive(Debug, Subcommand)]
enum Command {
    /// Copy a running cluster, with tokens from `felixctl token show`
    Create {
        /// An empty directory, or s3://BUCKET/PREFIX
        to: String,
        /// The control plane
        #[arg(long, env = "FELIX_CONTROLPLANE_URL", value_name = "URL")]
        controlplane_url: String,
        /// The cluster's certificate authority
        #[arg(long, env = "FELIX_CONTROLPLANE_CA", value_name = "FILE")]
        controlplane_ca_file: Option<PathBuf>,
    },
    /// Read a whole backup and check it
    Verify {
        /// The backup
        from: String,
    },
    /// Check a backup and unpack it for `felixctl cluster init`
    Restore {
        /// The backup
        from: String,
        /// The directory of a new host
        #[arg(long)]
        dir: PathBuf,
    },
}

#[derive(Debug, thiserror::Error)]
enum Failure {
    #[error("{0} (invalid_request)")]
    Invalid(String),
    #[error("{0} (refused)")]
    Refused(String),
    #[error("{0} (unavailable)")]
    Unavailable(String),
    /// The shards copied so far would be inconsistent with the remaining shards.
    #[error("the backup is incomplete, and starting over did not help: {0} (unavailable)")]
    StartOver(String),
    #[error("{0} (not_empty)")]
    NotEmpty(String),
    #[error("{0}; nothing was restored (damaged_backup)")]
    Damaged(String),
    #[error("the backup failed its check and is incomplete: {0}; take it again (check_failed)")]
    CheckFailed(String),
    #[error("{0} (store_failed)")]
    Store(#[from] object_store::Error),
    #[error("{0} (io_failed)")]
    Io(#[from] std::io::Error),
}

impl Failure {
    /// The exit statuses are those of `felixctl`.
    fn exit_code(&self) -> ExitCode {
        ExitCode::from(match self {
            Self::Damaged(_) | Self::CheckFailed(_) | Self::Store(_) | Self::Io(_) => 1,
            Self::Invalid(_) => 2,
            Self::Refused(_) => 4,
            Self::Unavailable(_) | Self::StartOver(_) => 5,
            Self::NotEmpty(_) => 7,
        })
    }
}

#[tokio::main]
async fn main() -> ExitCode {
    // This fails only if a provider is installed already.
    let _ = rustls::crypto::ring::default_provider().install_default();
    match Box::pin(execute(Cli::parse())).await {
        Ok(()) => ExitCode::SUCCESS,
        Err(failure) => {
            eprintln!("error: {failure}");
            failure.exit_code()
        }
    }
}

async fn execute(cli: Cli) -> Result<(), Failure> {
    let (manifest, done) = match &cli.command {
        Command::Create {
            to,
            controlplane_url,
            controlplane_ca_file,
        } => {
            let why = "give --controlplane-ca-file for a cluster made by `felixctl cluster init`; a `felixctl dev` cluster cannot be backed up, but `felixctl backup` can copy a single node";
            let ca_file = controlplane_ca_file.as_ref();
            let ca_file = ca_file.ok_or_else(|| Failure::Invalid(why.into()))?;
            let cluster = create::Cluster::new(controlplane_url, ca_file)?;
            (create::run(&cluster, to).await?, "The backup is complete")
        }
        Command::Verify { from } => {
            let store = Store::open(from)?;
            let manifest = Manifest::read(&store).await?;
            restore::verify(&store, &manifest, &std::env::temp_dir()).await?;
            (manifest, "The backup is sound")
        }
        Command::Restore { from, dir } => (
            restore::run(&Store::open(from)?, dir).await?,
            "The backup is ready for `felixctl cluster init`",
        ),
    };
    let shards = manifest.parts.len().saturating_sub(1);
    let bytes: u64 = manifest.parts.iter().map(|part| part.bytes).sum();
    if cli.json {
        let began_at_ms = manifest.began_at_ms;
        let schema = "felixctl.cluster.backup/1";
        println!(
            "{}",
            serde_json::json!({ "schema": schema, "shards": shards, "bytes": bytes, "began_at_ms": began_at_ms })
        );
    } else {
        println!(
            "{done}: {shards} shards and the catalogue, {:.1} MB.",
            bytes as f64 / 1e6
        );
    }
    Ok(())
}
