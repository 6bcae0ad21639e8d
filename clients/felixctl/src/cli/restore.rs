//! The arguments that `stream restore` and `cache restore` share.

use clap::Args;

/// The backup to restore from, and the name to restore under.
#[derive(Clone, Debug, Args)]
pub struct RestoreSource {
    /// The backup: a directory, or s3://BUCKET/PREFIX
    #[arg(long, value_name = "BACKUP")]
    pub from: String,
    /// Restore it under this name, in the same namespace
    #[arg(long = "as", value_name = "NAME")]
    pub rename: Option<String>,
    /// Change nothing; check the backup and the name, and show what retention would remove
    #[arg(long)]
    pub dry_run: bool,
    /// Its key.
    #[command(flatten)]
    pub encryption: felix_backup::Encryption,
}
