//! Backs up a running cluster or single node, and restores it. The backup and restore commands of `felixctl` start it.

mod create;
mod restore_one;

use std::path::PathBuf;
use std::process::ExitCode;

use clap::{Parser, Subcommand};
use felix_backup::{
    Backup, Encryption, Events, Expiry, Failure, HistoryTarget, Kind, Layout, Options,
    ProgressDrawTarget, Schedules, ShareOf, Summary,
};
use felix_model::Remedy;

const SOUND: &str = "The backup is sound";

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
        #[command(flatten)]
        connection: create::Connection,
        #[command(flatten)]
        options: Options,
        /// Leave the history that is no longer on the brokers' disks in its store
        #[arg(long)]
        without_history: bool,
    },
    /// Read a whole backup and check it
    Verify {
        /// The backup
        from: String,
        #[command(flatten)]
        encryption: Encryption,
    },
    /// Check a backup and unpack it for `felixctl cluster init` or `join`
    Restore {
        /// The backup
        from: String,
        /// The directory of a new host
        #[arg(long)]
        dir: PathBuf,
        /// Only check the backup, and the history store if one is named
        #[arg(long)]
        dry_run: bool,
        /// Unpack it for `felix-broker` and `felix-controlplane` instead
        #[arg(long)]
        separate_programs: bool,
        /// This machine's share of the shards
        #[arg(long, default_value = "1/1", value_name = "N/COUNT")]
        share: ShareOf,
        #[command(flatten)]
        encryption: Encryption,
        #[command(flatten)]
        history: HistoryTarget,
        /// Append no scheduled record until an operator resumes the schedules
        #[arg(long)]
        pause_schedules: bool,
    },
    /// Restore one stream or cache into a running cluster, with tokens from `felixctl token show`
    RestoreOne(restore_one::Arguments),
}

/// The result of a command.
struct Report {
    /// The opening words of the report's sentence.
    outcome: &'static str,
    location: String,
    shards: usize,
    summary: Summary,
    /// The bytes that a new backup uploaded.
    uploaded_bytes: Option<u64>,
    restored_in: Option<PathBuf>,
    /// A dry run's prediction for each stream with a retention age.
    expiries: Vec<Expiry>,
    /// The warnings that have been printed.
    warnings: Vec<String>,
}

#[tokio::main]
async fn main() -> ExitCode {
    // This fails only if a provider is installed already.
    let _ = rustls::crypto::ring::default_provider().install_default();
    match Box::pin(execute(Cli::parse())).await {
        Ok(()) => ExitCode::SUCCESS,
        Err(failure) => {
            eprintln!("error: {failure} ({})", failure.code());
            ExitCode::from(failure.status())
        }
    }
}

/// What a restore of streams says, because groups and schedules go back to the time of the backup.
const REPEATS_JOBS: &str = "Jobs that were finished after the backup will run again. To check them first, keep the workers stopped.";

/// Shows the progress and the notices of one operation on standard error.
fn events() -> Events {
    Events::with_progress(ProgressDrawTarget::stderr, |notice| eprintln!("{notice}"))
}

async fn execute(cli: Cli) -> Result<(), Failure> {
    let report = match cli.command {
        Command::Create {
            to,
            connection,
            options,
            without_history,
        } => {
            if matches!(to.as_str(), "ls" | "list" | "verify") {
                return Err(Failure::Invalid(
                    Remedy::NameDirectory { name: &to }.to_string(),
                ));
            }
            let creating = create::run(&connection, &to, &options, without_history);
            let created = Box::pin(creating).await?;
            Report {
                outcome: "The backup is complete",
                location: created.location,
                shards: created.shards,
                summary: created.summary,
                uploaded_bytes: Some(created.uploaded_bytes),
                restored_in: None,
                expiries: Vec::new(),
                warnings: Vec::new(),
            }
        }
        Command::RestoreOne(arguments) => {
            let report = Box::pin(restore_one::run(&arguments)).await?;
            match cli.json {
                true => report.print_json(),
                false => report.print(),
            }
            return Ok(());
        }
        Command::Verify { from, encryption } => {
            let backup = Backup::open(&from, &encryption, events()).await?;
            backup.verify().await?;
            Report::of(&backup, from, SOUND)
        }
        Command::Restore {
            from,
            dir,
            dry_run: true,
            share,
            encryption,
            history,
            ..
        } => {
            let mut backup = Backup::open(&from, &encryption, events()).await?;
            let expiries = backup.expiries().await?;
            let obstacles = backup.dry_run(Kind::Cluster, &dir, share, &history).await?;
            Report {
                expiries,
                warnings: obstacles.iter().map(Failure::to_string).collect(),
                ..Report::of(&backup, from, SOUND)
            }
        }
        Command::Restore {
            from,
            dir,
            dry_run: false,
            separate_programs,
            share,
            encryption,
            history,
            pause_schedules,
        } => {
            let schedules = match pause_schedules {
                true => Schedules::Paused,
                false => Schedules::Running,
            };
            let layout = if separate_programs {
                Layout::Programs
            } else {
                Layout::Host
            };
            let outcome = match layout {
                Layout::Programs => "The backup is restored",
                Layout::Host if share.number == 1 => {
                    "The backup is ready for `felixctl cluster init`"
                }
                Layout::Host => "The backup is ready for `felixctl cluster join`",
            };
            let backup = Backup::open(&from, &encryption, events()).await?;
            backup
                .restore_cluster(&dir, layout, share, &history, schedules)
                .await?;
            eprintln!("{REPEATS_JOBS}");
            if share.count > 1 {
                let ShareOf { number, count } = share;
                eprintln!(
                    "This is share {number} of {count}. The cluster serves its shards once every share has joined. The totals below are those of all shares."
                );
            }
            let mut report = Report::of(&backup, from, outcome);
            report.restored_in = Some(dir);
            // The restore has copied the pieces that the backup left out, so they need no warning.
            report.summary.pieces_left_out = 0;
            report
        }
    };
    report.print(cli.json);
    Ok(())
}

impl Report {
    fn of(backup: &Backup, location: String, outcome: &'static str) -> Self {
        Self {
            outcome,
            location,
            shards: backup.shards(),
            summary: backup.summary(),
            uploaded_bytes: None,
            restored_in: None,
            expiries: Vec::new(),
            warnings: Vec::new(),
        }
    }

    fn print(self, as_json: bool) {
        let Self {
            outcome,
            location,
            shards,
            summary,
            uploaded_bytes,
            restored_in,
            expiries,
            mut warnings,
        } = self;
        if let Some(warning) = summary.warning() {
            eprintln!("warning: {warning}");
            warnings.push(warning);
        }
        if as_json {
            let report = serde_json::json!({
                "schema": "felixctl.cluster.backup/1", "location": location, "shards": shards, "bytes": summary.bytes,
                "began_at_ms": summary.began_at_ms, "key": summary.key, "pieces_left_out": summary.pieces_left_out,
                "uploaded_bytes": uploaded_bytes, "retention": expiries, "warnings": warnings,
            });
            println!("{report}");
        } else {
            let megabytes = summary.bytes as f64 / 1e6;
            let place = restored_in.map_or(location, |directory| directory.display().to_string());
            let new = uploaded_bytes.filter(|_| summary.chunk_list.is_some());
            let new = new.map(|bytes| format!(" ({:.1} MB new)", bytes as f64 / 1e6));
            let new = new.unwrap_or_default();
            println!(
                "{outcome}: {shards} shards and the catalogue, {megabytes:.1} MB{new} in {place}"
            );
            expiries.iter().for_each(|expiry| println!("{expiry}"));
        }
    }
}
