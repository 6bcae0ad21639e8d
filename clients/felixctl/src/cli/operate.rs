//! The arguments of the commands that run a node and manage its backups, contexts and tokens.

use std::path::PathBuf;

use clap::{Args, Subcommand};

/// Start a node or a cluster for development.
#[derive(Clone, Debug, Args)]
#[command(after_help = "\
The node is for development: its ports are on 127.0.0.1, it has its own certificate authority,
and the token in the ready file lasts 30 days. Ctrl-C stops it cleanly.")]
pub struct Dev {
    /// Keep the data here [default: felix/dev in your data home]
    #[arg(long, value_name = "DIR", conflicts_with = "ephemeral")]
    pub data_dir: Option<PathBuf>,
    /// Keep nothing after the node stops
    #[arg(long)]
    pub ephemeral: bool,
    /// Write the connection details to this JSON file once the node is ready
    #[arg(long, value_name = "FILE")]
    pub ready_file: Option<PathBuf>,
    /// Move every port: brokers at N, metrics at N+1, control plane at N+2 (0 = any free port)
    #[arg(long, value_name = "N")]
    pub port_base: Option<u16>,
    /// Run a cluster of this many brokers, each in its own process [default: 1, or as many as last
    /// time]
    #[arg(long, value_name = "N", value_parser = clap::value_parser!(u16).range(1..=7))]
    pub nodes: Option<u16>,
    /// Keep the history of streams in this directory
    #[arg(long, value_name = "DIR", conflicts_with = "ephemeral", value_parser = history_directory)]
    pub history: Option<PathBuf>,
    /// Publish a few records a second and show them arriving
    #[arg(long)]
    pub demo: bool,
    /// Do not write and select the context "dev"
    #[arg(long)]
    pub no_context: bool,
    /// Wait for another program to start each broker of a cluster
    #[arg(long, hide = true, requires = "nodes")]
    pub manual_brokers: bool,
}

/// Create the first tenant and credentials of a development installation.
#[derive(Clone, Debug, Args)]
#[command(after_help = "\
Needs a control plane with FELIX_BOOTSTRAP_DEV_TOKENS=true on this machine, because development
tokens work only locally. Existing items are kept, so it is safe to run again.")]
pub struct Install {
    /// The directory for the credentials and certificates
    pub directory: PathBuf,
    /// Brokers to create credentials for: broker, broker-2, ...
    #[arg(long, default_value_t = 1, value_name = "N")]
    pub nodes: u8,
    /// Create no streams or caches yet, because the brokers of a cluster must start first
    #[arg(long)]
    pub credentials_only: bool,
    /// The bootstrap listener
    #[arg(
        long,
        env = "FELIX_BOOTSTRAP_URL",
        hide_env_values = true,
        default_value = "http://127.0.0.1:9095",
        value_name = "URL"
    )]
    pub bootstrap_url: String,
    /// File with the bootstrap secret
    #[arg(
        long,
        env = "FELIX_BOOTSTRAP_TOKEN_FILE",
        hide_env_values = true,
        value_name = "FILE"
    )]
    pub bootstrap_token_file: PathBuf,
}

/// Copy a running node into a directory.
#[derive(Clone, Debug, Args)]
#[command(after_help = "\
The node keeps serving. The backup has every write that was acknowledged before it began, and is
of the same kind as that of `felixctl cluster backup`.")]
#[command(subcommand_negates_reqs = true)]
pub struct Backup {
    /// An empty directory, or s3://BUCKET/PREFIX
    #[arg(required = true)]
    pub to: Option<String>,
    /// Its key, and how many backups to keep.
    #[command(flatten)]
    pub options: felix_backup::Options,
    /// Leave the history that is no longer on the node's disk in its store
    #[arg(long)]
    pub without_history: bool,
    /// A command on existing backups.
    #[command(subcommand)]
    pub command: Option<BackupCommand>,
}

/// Commands on backups of any kind. They need no cluster.
#[derive(Clone, Debug, Subcommand)]
pub enum BackupCommand {
    /// List the backups at a location
    #[command(after_help = "Examples:\n  felixctl backup ls s3://backups/felix")]
    Ls {
        /// A directory, or s3://BUCKET/PREFIX
        location: String,
    },
    /// Read a whole backup and check it
    #[command(
        after_help = "Examples:\n  felixctl backup verify /backups/monday --key-file backup.key"
    )]
    Verify {
        /// A directory, or s3://BUCKET/PREFIX
        from: String,
        /// Its key.
        #[command(flatten)]
        encryption: felix_backup::Encryption,
    },
}

/// Restore a backup into an empty data directory.
#[derive(Clone, Debug, Args)]
#[command(after_help = "\
Every batch is read and its checksum compared, and every log must end where the backup says. The
directory is only filled if all checks pass. Start the node with --data-dir on it.")]
pub struct Restore {
    /// The directory or s3://BUCKET/PREFIX that `felixctl backup` wrote
    pub from: String,
    /// Its key.
    #[command(flatten)]
    pub encryption: felix_backup::Encryption,
    /// The options for its history.
    #[command(flatten)]
    pub history: felix_backup::HistoryTarget,
    /// Data directory to restore into; it must be new or empty
    #[arg(long, value_name = "DIR")]
    pub data_dir: PathBuf,
    /// Only check the backup
    #[arg(long)]
    pub dry_run: bool,
}

/// Commands on the control plane itself.
#[derive(Debug, Subcommand)]
pub enum ControlPlaneCommand {
    /// Manage the members of the control plane's Raft group
    #[command(subcommand)]
    Members(MembersCommand),
}

/// Commands on the members of the control plane.
#[derive(Debug, Subcommand)]
pub enum MembersCommand {
    /// List the members
    #[command(visible_alias = "list")]
    Ls,
    /// Add a member; it must be running on an empty directory
    Add {
        /// The member's number (raft_node_id)
        member: u64,
        /// The member's peer address, host:port
        address: String,
        /// Do not wait for the member to become a voter
        #[arg(long)]
        no_wait: bool,
    },
    /// Remove a member
    #[command(visible_alias = "remove")]
    Rm {
        /// The member's number
        member: u64,
        /// Do not ask for confirmation
        #[arg(long)]
        yes: bool,
    },
}

/// Commands on contexts.
#[derive(Debug, Subcommand)]
pub enum ContextCommand {
    /// Save the connection flags of this command under a name
    Add(ContextAdd),
    /// List the contexts
    #[command(visible_alias = "list")]
    Ls,
    /// Select a context
    #[command(visible_alias = "select")]
    Use {
        /// The context
        name: String,
    },
    /// Remove a context
    Rm {
        /// The context
        name: String,
        /// Do not ask for confirmation
        #[arg(short = 'y', long)]
        yes: bool,
    },
    /// Show the current settings and where each comes from; tokens are not shown
    Show,
}

/// Save the connection flags of this command under a name. Environment variables are not saved.
#[derive(Clone, Debug, Args)]
pub struct ContextAdd {
    /// Name of the context
    pub name: String,
    /// Also select the new context (the first context is always selected)
    #[arg(long = "use")]
    pub select: bool,
    /// Replace a context of this name
    #[arg(long)]
    pub replace: bool,
}

/// Commands on tokens.
#[derive(Debug, Subcommand)]
pub enum TokenCommand {
    /// Print the current token, for another program to use
    Show {
        /// Print the token for the control plane instead of the token for brokers
        #[arg(long)]
        controlplane: bool,
    },
    /// Show a token's claims; its signature is not checked
    Decode {
        /// The token [default: the current one]
        #[arg(value_name = "TOKEN")]
        jwt: Option<String>,
    },
    /// Mint a token with the bootstrap secret of a development node
    Mint(TokenMint),
}

/// Mint a token with the bootstrap secret of a development node.
#[derive(Clone, Debug, Args)]
pub struct TokenMint {
    /// The token's principal
    #[arg(long, default_value = "p:dev", value_name = "PRINCIPAL")]
    pub principal: String,
    /// The service that accepts the token
    #[arg(
        long,
        default_value = "felix-broker",
        value_parser = ["felix-broker", "felix-controlplane"],
        value_name = "AUDIENCE"
    )]
    pub audience: String,
    /// Limit the token to this permission (repeatable)
    #[arg(long = "permission", value_name = "ACTION:OBJECT")]
    pub permissions: Vec<String>,
    /// The bootstrap listener [default: the development node's]
    #[arg(
        long,
        env = "FELIX_BOOTSTRAP_URL",
        hide_env_values = true,
        value_name = "URL"
    )]
    pub bootstrap_url: Option<String>,
    /// File with the bootstrap secret [default: the development node's]
    #[arg(
        long,
        env = "FELIX_BOOTSTRAP_TOKEN_FILE",
        hide_env_values = true,
        value_name = "FILE"
    )]
    pub bootstrap_token_file: Option<PathBuf>,
    /// Data directory of the development node [default: felix/dev in your data home]
    #[arg(long, value_name = "DIR")]
    pub data_dir: Option<PathBuf>,
}

/// Commands on permissions.
#[derive(Debug, Subcommand)]
pub enum AuthCommand {
    /// Check whether a token allows an action, and show the permission that decides it
    #[command(after_help = "\
Examples:
  felixctl auth explain stream.publish stream:dev/default/orders
  felixctl auth explain - cache.read cache:dev/default/config <other.jwt

Without TOKEN, the current token is used. Other users of this machine can see arguments, so
give `-` to read a token from standard input.")]
    Explain {
        /// The token (optional; `-` reads standard input), the action and the object
        #[arg(value_names = ["TOKEN", "ACTION", "OBJECT"], num_args = 2..=3, required = true)]
        question: Vec<String>,
    },
}

fn history_directory(text: &str) -> Result<PathBuf, String> {
    let location = felix_model::Location::parse(text).map_err(|why| why.to_string())?;
    let why = "give a directory; `felixctl history set URL` names a bucket once the node runs";
    Ok(location.directory().ok_or(why)?.to_owned())
}
