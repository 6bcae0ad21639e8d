//! Arguments of the commands that set up a cluster, back it up and start other programs.

use std::ffi::OsString;
use std::path::PathBuf;
use std::time::Duration;

use clap::{Args, Subcommand};

/// Commands on the cluster as a whole.
#[derive(Debug, Subcommand)]
pub enum ClusterCommand {
    /// Make this machine the first host of a cluster
    #[command(after_help = "\
Examples:
  felixctl cluster init --address 10.0.0.1

It creates a certificate authority, a tenant (--tenant, or `default`) and a context for its
administrator, and prints the commands for the next two hosts.")]
    Init {
        /// This machine.
        #[command(flatten)]
        host: NewHost,
        /// A DNS name or IP address that all hosts share, such as that of a load balancer; can be repeated
        #[arg(long, value_name = "NAME")]
        shared_name: Vec<String>,
    },
    /// Add this machine to a cluster
    #[command(after_help = "Examples:\n  felixctl cluster join 10.0.0.1 TOKEN --zone b")]
    Join {
        /// The address of a host that is a member of the control plane
        member: String,
        /// The one-time token from `cluster init` or `cluster invite`
        #[arg(value_name = "TOKEN", env = "FELIX_JOIN_TOKEN", hide_env_values = true)]
        join_token: String,
        /// Return as the host that this machine was, with its records; needs a token from `cluster invite --replace`
        #[arg(long, conflicts_with = "name")]
        keep_data: bool,
        /// This machine.
        #[command(flatten)]
        host: NewHost,
    },
    /// Print a command that adds one more machine to the cluster
    #[command(
        after_help = "Examples:\n  felixctl cluster invite\n  felixctl cluster invite --replace kestrel"
    )]
    Invite {
        /// Replace this lost host; the new machine takes its name and its role
        #[arg(long, value_name = "NAME")]
        replace: Option<String>,
        /// The new host's role; a member also runs the control plane and gets the certificate authority's key [default:
        /// member, until there are three]
        #[arg(long, value_parser = ["member", "broker"], conflicts_with = "replace")]
        role: Option<String>,
        /// How long the token is valid, at most 7 days
        #[arg(long, value_parser = crate::parse::duration, default_value = "24h", value_name = "TIME")]
        ttl: Duration,
    },
    /// Show or change the names that are in every host's certificate
    #[command(
        after_help = "Examples:\n  felixctl cluster names --add felix.example.com\n  felixctl cluster names --remove localhost"
    )]
    Names {
        /// A DNS name or IP address to add; can be repeated
        #[arg(long, value_name = "NAME")]
        add: Vec<String>,
        /// A name to remove; can be repeated
        #[arg(long, value_name = "NAME")]
        remove: Vec<String>,
    },
    /// Replace the certificate authority without downtime
    #[command(after_help = "\
Examples:
  felixctl cluster rotate-ca
  felixctl cluster rotate-ca --finish

The first command adds a new authority, and the second retires the old one. Between them, renew
every credentials file and every copy of ca.pem.")]
    RotateCa {
        /// Switch to the new authority, and stop trusting the old one
        #[arg(long)]
        finish: bool,
        /// Discard the new authority
        #[arg(long, conflicts_with = "finish")]
        cancel: bool,
    },
    /// Recreate the administrator's context from this host's files
    Connect(HostDir),
    /// After an upgrade, turn on the features that every broker must support
    #[command(after_help = "Older releases cannot join the cluster afterwards.")]
    Finalize {
        /// Only show which features would be turned on, and which brokers lack them
        #[arg(long)]
        dry_run: bool,
    },
    /// Show or change how long no record is removed for its age; a restore starts a hold of 7 days
    #[command(
        after_help = "Examples:\n  felixctl cluster hold-retention --for 30d\n  felixctl cluster hold-retention --end"
    )]
    HoldRetention {
        /// Hold retention for this long from now, as in 30d
        #[arg(long = "for", value_parser = duration_with_unit, value_name = "TIME")]
        duration: Option<Duration>,
        /// End the hold; records that are older than their stream's retention are then deleted
        #[arg(long, conflicts_with = "duration")]
        end: bool,
        /// Show or change only this stream's own hold, which `stream restore` starts
        #[arg(long, value_name = "STREAM")]
        stream: Option<String>,
        /// Do not ask before a hold is ended or shortened
        #[arg(short = 'y', long)]
        yes: bool,
    },
    /// Copy a running cluster to a directory or an S3-compatible store
    #[command(
        after_help = "Examples:\n  felixctl cluster backup /backup/monday\n  felixctl cluster backup s3://backups/felix --key-file backup.key --keep 7"
    )]
    Backup {
        /// An empty directory, or s3://BUCKET/PREFIX
        to: String,
        /// Its key, and how many backups to keep.
        #[command(flatten)]
        options: felix_backup::Options,
        /// Leave the history that is no longer on the brokers' disks in its store
        #[arg(long)]
        without_history: bool,
    },
    /// Check a backup and unpack it on a new host, for `cluster init` or `join`
    #[command(
        after_help = "Examples:\n  felixctl cluster restore s3://backups/felix/monday --dry-run\n  felixctl cluster restore /backup/monday --share 2/3"
    )]
    Restore {
        /// A directory, or s3://BUCKET/PREFIX
        from: String,
        /// Only check the backup
        #[arg(long)]
        dry_run: bool,
        /// For a rehearsal: append no scheduled record until `schedule resume`; give it with share 1
        #[arg(long)]
        pause_schedules: bool,
        /// Unpack only this share of the shards; share 1 founds the cluster, and the others join it
        #[arg(long, value_name = "N/COUNT")]
        share: Option<String>,
        /// Unpack it into DIR/broker and DIR/controlplane for separate programs, instead of for a host
        #[arg(long, value_name = "DIR")]
        data_dir: Option<PathBuf>,
        /// Its key.
        #[command(flatten)]
        encryption: felix_backup::Encryption,
        /// The options for its history.
        #[command(flatten)]
        history: felix_backup::HistoryTarget,
        /// The new host.
        #[command(flatten)]
        host: HostDir,
    },
}

/// Describes a machine that becomes a host.
#[derive(Clone, Debug, Args)]
pub struct NewHost {
    /// The DNS name or IP address at which clients and other hosts reach this host; NAME:PORT shifts all its ports
    #[arg(long, env = "FELIX_HOST_ADDRESS")]
    pub address: Option<String>,
    /// The broker's name [default: the machine's name]
    #[arg(long)]
    pub name: Option<String>,
    /// The rack or availability zone
    #[arg(long, env = "FELIX_NODE_ZONE")]
    pub zone: Option<String>,
    /// The host's directory.
    #[command(flatten)]
    pub home: HostDir,
}

/// Names the directory of a host.
#[derive(Clone, Debug, Args)]
pub struct HostDir {
    /// The directory with the host's data, keys and settings
    #[arg(long, env = "FELIX_HOST_DIR", default_value = "/var/lib/felix-host")]
    pub dir: PathBuf,
}

/// The arguments of another program.
#[derive(Clone, Debug, Args)]
pub struct ProgramArgs {
    /// Arguments to pass on unchanged; `help` lists them
    #[arg(trailing_var_arg = true, allow_hyphen_values = true)]
    pub args: Vec<OsString>,
}

/// A bare number would mean seconds, and so end a hold that was meant to last for days.
pub(super) fn duration_with_unit(text: &str) -> Result<Duration, String> {
    if text.trim().parse::<f64>().is_ok() {
        return Err("give a unit, as in 30d".into());
    }
    crate::parse::duration(text).map_err(|error| error.to_string())
}
