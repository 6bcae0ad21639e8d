//! Defines the command line for clap. Names and flags follow those of similar tools. Each group of commands has its
//! own file.

mod bench;
mod catalogue;
mod cluster;
mod console;
mod data;
mod group;
mod help;
mod history;
mod host;
mod identity;
mod jobs;
mod operate;
mod readings;
mod restore;
mod spelling;
mod template;
mod transaction;

pub use bench::{
    Bench, BenchCommand, CacheBench, Common, CounterBench, Fanout, GroupBench, Ingest, Latency,
    WatchBench,
};
pub use catalogue::{
    CacheCommand, CacheCreate, NamespaceCommand, NamespaceCreate, StreamCommand, StreamCreate,
    StreamSet, TenantCommand, TenantCreate,
};
pub use cluster::{BrokerCommand, CanStop, Replication, ShardCommand, ShardName};
pub use console::Console;
pub use data::{AckWord, Presentation, Pub, Read, Source, Sub};
pub use group::{
    AckMode, DeadLettersCommand, GroupClaims, GroupCommand, GroupConsume, GroupOf, GroupPolicy,
    GroupPoll, GroupSettingsArgs,
};
pub use identity::{
    AccountCommand, AccountCreate, AuditCommand, AuditFilter, AuditLs, CredentialsCommand,
    GroupingCommand, GroupingRule, IdpAdd, IdpCommand, KafkaClient, KeysCommand, Login, NewKey,
    PolicyCommand, PolicyRule, QuotaCommand, QuotaScope, QuotaSet, RbacCommand, Revoke,
    ServiceKeyCommand, SessionCommand,
};
pub use jobs::{JobListing, JobsCommand, WholeGroup};
pub use operate::{
    AuthCommand, Backup, BackupCommand, ContextAdd, ContextCommand, ControlPlaneCommand, Dev,
    Install, MembersCommand, Restore, TokenCommand, TokenMint,
};

pub use help::with_short_help;
pub use history::HistoryCommand;
pub use host::{ClusterCommand, HostDir, NewHost, ProgramArgs};
pub use readings::{
    CacheKeys, CachePut, CacheWatch, Commit, CounterCommand, KeyRange, ScheduleCommand,
    StateCommand, ValueSource,
};
pub use restore::RestoreSource;
pub(crate) use spelling::{same_word, suggest_option};
pub use template::{TemplateCommand, TemplateSet};
pub use transaction::TransactionCommand;

use std::path::PathBuf;

use clap::{Args, CommandFactory as _, Parser, Subcommand};
use clap_complete::Shell;
use serde::{Deserialize, Serialize};

use crate::exit::EXIT_TABLE;
use crate::output::Shape;
use crate::secret::Secret;
use crate::sign_in::SignIn;

/// Felix from the command line: start a node, publish, subscribe and administer.
#[derive(Debug, Parser)]
#[command(
    name = "felixctl",
    version,
    about = "Felix from the command line: start a node, publish, subscribe and administer",
    after_help = EXIT_TABLE,
    arg_required_else_help = true,
    subcommand_required = true,
    disable_help_subcommand = true,
    max_term_width = 100
)]
pub struct Cli {
    /// The connection and output options.
    #[command(flatten)]
    pub global: Global,
    /// The command to run.
    #[command(subcommand)]
    pub command: Command,
}

/// The definition of the whole command line.
#[must_use]
pub fn command() -> clap::Command {
    spelling::lenient(Cli::command())
}

/// The flags that every command accepts.
#[derive(Clone, Debug, Default, Args)]
pub struct Global {
    /// The addresses and credentials.
    #[command(flatten)]
    pub connection: Connection,
    /// Use this named context instead of the selected one
    #[arg(long, global = true, env = "FELIX_CONTEXT", hide_env_values = true, value_name = "NAME", help_heading = GLOBAL)]
    pub context: Option<String>,
    /// The file that holds the contexts
    #[arg(long, global = true, env = "FELIX_CLI_CONFIG", hide_env_values = true, value_name = "FILE", help_heading = GLOBAL)]
    pub config: Option<PathBuf>,
    /// How to print results
    #[arg(short = 'o', long, global = true, value_enum, value_name = "FORMAT", help_heading = GLOBAL)]
    pub output: Option<Shape>,
    /// Print results as versioned JSON (the same as -o json)
    #[arg(long, global = true, conflicts_with = "output", help_heading = GLOBAL)]
    pub json: bool,
    /// Give up on a request after this long
    #[arg(
        long,
        global = true,
        value_parser = crate::parse::duration,
        default_value = "10s",
        value_name = "TIME",
        help_heading = GLOBAL
    )]
    pub timeout: Option<std::time::Duration>,
    /// Send through the first broker that answers, instead of to each shard's leader
    #[arg(long, global = true, help_heading = GLOBAL)]
    pub forward: bool,
    /// Log to standard error (-vv for more detail)
    #[arg(short = 'v', long, global = true, action = clap::ArgAction::Count, help_heading = GLOBAL)]
    pub verbose: u8,
}

const GLOBAL: &str = "Global options";
const CONNECTION: &str = "Connection (flag > environment > context)";

/// The addresses and credentials. `context add` saves these flags.
#[derive(Clone, Debug, Default, PartialEq, Eq, Args, Deserialize, Serialize)]
#[serde(deny_unknown_fields)]
#[command(next_help_heading = CONNECTION)]
pub struct Connection {
    /// Credentials file with the addresses, certificates, tenant and key; used instead of the selected context
    #[arg(long, global = true, env = "FELIX_CREDENTIALS", hide_env_values = true, value_name = "FILE", help_heading = CONNECTION, hide_short_help = true)]
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub credentials_file: Option<PathBuf>,
    /// Brokers to try, in order
    #[arg(
        long,
        global = true,
        env = "FELIX_BROKERS", hide_env_values = true,
        value_delimiter = ',',
        value_name = "HOST:PORT,..",
        help_heading = CONNECTION, hide_short_help = true
    )]
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub brokers: Option<Vec<String>>,
    /// Tenant to act in
    #[arg(long, global = true, env = "FELIX_AUTH_TENANT", hide_env_values = true, value_name = "TENANT", help_heading = CONNECTION, hide_short_help = true)]
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub tenant: Option<String>,
    /// Namespace to act in [default: default]
    #[arg(short = 'n', long, global = true, env = "FELIX_NAMESPACE", hide_env_values = true, value_name = "NAME", help_heading = CONNECTION, hide_short_help = true)]
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub namespace: Option<String>,
    /// Token for brokers; other users of this machine can see it, so prefer --token-file
    #[arg(
        long,
        global = true,
        env = "FELIX_AUTH_TOKEN", hide_env_values = true,
        value_name = "TOKEN",
        help_heading = CONNECTION, hide_short_help = true
    )]
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub token: Option<Secret>,
    /// File with the token for brokers, read again for each connection
    #[arg(long, global = true, env = "FELIX_AUTH_TOKEN_FILE", hide_env_values = true, value_name = "FILE", help_heading = CONNECTION, hide_short_help = true)]
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub token_file: Option<PathBuf>,
    /// File with the key of a service account, which is exchanged for tokens
    #[arg(long, global = true, env = "FELIX_SERVICE_ACCOUNT_KEY_FILE", hide_env_values = true, value_name = "FILE", help_heading = CONNECTION, hide_short_help = true)]
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub service_account_key_file: Option<PathBuf>,
    /// Addresses of the control plane, separated by commas
    #[arg(long, global = true, env = "FELIX_CONTROLPLANE_URL", hide_env_values = true, value_name = "URL", help_heading = CONNECTION, hide_short_help = true)]
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub controlplane_url: Option<String>,
    /// Token for the control plane; prefer --controlplane-token-file
    #[arg(
        long,
        global = true,
        env = "FELIX_CONTROLPLANE_TOKEN", hide_env_values = true,
        value_name = "TOKEN",
        help_heading = CONNECTION, hide_short_help = true
    )]
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub controlplane_token: Option<Secret>,
    /// File with the token for the control plane
    #[arg(
        long,
        global = true,
        env = "FELIX_CONTROLPLANE_TOKEN_FILE", hide_env_values = true,
        value_name = "FILE",
        help_heading = CONNECTION, hide_short_help = true
    )]
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub controlplane_token_file: Option<PathBuf>,
    /// Certificate authority of the control plane [default: --ca-file and the system's authorities]
    #[arg(
        long,
        global = true,
        env = "FELIX_CONTROLPLANE_CA", hide_env_values = true,
        value_name = "FILE",
        help_heading = CONNECTION, hide_short_help = true
    )]
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub controlplane_ca_file: Option<PathBuf>,
    /// Certificate authority of the brokers and the control plane
    #[arg(long, global = true, env = "FELIX_CA_FILE", hide_env_values = true, value_name = "FILE", help_heading = CONNECTION, hide_short_help = true)]
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub ca_file: Option<PathBuf>,
    /// Certificate chain (PEM) presented to brokers and to an https control plane, leaf first
    #[arg(long, visible_alias = "client-cert", global = true, env = "FELIX_CLIENT_CERT_FILE", hide_env_values = true, value_name = "FILE", help_heading = CONNECTION, hide_short_help = true)]
    #[serde(
        default,
        alias = "client_cert",
        skip_serializing_if = "Option::is_none"
    )]
    pub client_cert_file: Option<PathBuf>,
    /// Private key (PEM) of the client certificate
    #[arg(long, visible_alias = "client-key", global = true, env = "FELIX_CLIENT_KEY_FILE", hide_env_values = true, value_name = "FILE", help_heading = CONNECTION, hide_short_help = true)]
    #[serde(default, alias = "client_key", skip_serializing_if = "Option::is_none")]
    pub client_key_file: Option<PathBuf>,
    /// Name in the brokers' certificate [default: the name or IP address that is dialled]
    #[arg(long, global = true, env = "FELIX_SERVER_NAME", hide_env_values = true, value_name = "NAME", help_heading = CONNECTION, hide_short_help = true)]
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub server_name: Option<String>,
    /// Metrics and administration listener of the broker, for backup and shard ls
    #[arg(long, global = true, env = "FELIX_BROKER_ADMIN_URL", hide_env_values = true, value_name = "URL", help_heading = CONNECTION, hide_short_help = true)]
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub broker_admin_url: Option<String>,
    /// The options of the last `login`. If they are set, the context uses that sign-in's tokens.
    #[arg(skip)]
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub sign_in: Option<SignIn>,
}

/// The top-level commands.
#[derive(Debug, Subcommand)]
pub enum Command {
    /// Start a node or a cluster for development
    Dev(Dev),
    /// Run one broker of `felixctl dev --nodes`
    #[command(hide = true)]
    DevBroker {
        /// The broker's settings file, written by `felixctl dev`
        plan: PathBuf,
    },
    /// Create the first tenant and credentials of a development installation
    Install(Install),
    /// Publish to a stream
    Pub(Pub),
    /// Follow a stream
    Sub(Sub),
    /// Print the records that are in a stream now, then exit
    Read(Read),
    /// List, show, create, change and remove streams
    #[command(subcommand)]
    Stream(StreamCommand),
    /// Name, inspect and repair the object store that keeps old records
    #[command(subcommand)]
    History(HistoryCommand),
    /// List, show, create and remove tenants
    #[command(subcommand)]
    Tenant(TenantCommand),
    /// List, show, create and remove namespaces
    #[command(subcommand)]
    Namespace(NamespaceCommand),
    /// Read, set and watch keys; list, show, create and remove caches
    #[command(subcommand)]
    Cache(CacheCommand),
    /// Add to counters, and read, list and delete them
    #[command(subcommand)]
    Counter(CounterCommand),
    /// Work with consumer groups
    #[command(subcommand)]
    Group(GroupCommand),
    /// Publish an event and update state in one atomic write
    Commit(Commit),
    /// Read the state that commits keep
    #[command(subcommand)]
    State(StateCommand),
    /// List and cancel scheduled records
    #[command(subcommand)]
    Schedule(ScheduleCommand),
    /// List and abort transactions
    #[command(subcommand)]
    Transaction(TransactionCommand),
    /// Run pipelines with felix-pipeline, using the current connection settings
    #[command(after_help = help::PIPELINE_COMMANDS)]
    Pipeline(ProgramArgs),
    /// Set up, grow, back up and restore a cluster
    #[command(subcommand)]
    Cluster(ClusterCommand),
    /// Open the web console with the current context
    Console(Console),
    /// Check an installation and say what to do about its problems
    Doctor {
        /// Check again until there is no problem, for example while copies are rebuilt
        #[arg(long)]
        wait: bool,
    },
    /// Show the brokers of a cluster
    #[command(subcommand)]
    Broker(BrokerCommand),
    /// Show shards, their leaders and their state
    #[command(subcommand)]
    Shard(ShardCommand),
    /// Manage the control plane itself
    #[command(subcommand, name = "controlplane")]
    ControlPlane(ControlPlaneCommand),
    /// Manage named connection settings
    #[command(subcommand)]
    Context(ContextCommand),
    /// Show, decode and mint tokens
    #[command(subcommand)]
    Token(TokenCommand),
    /// Sign in with an identity provider
    Login(Login),
    /// Sign out and delete the saved tokens
    Logout,
    /// Show your identity, its permissions and when it expires
    Whoami,
    /// Explain why a token is allowed or denied an action
    #[command(subcommand)]
    Auth(AuthCommand),
    /// Manage access rules and role assignments
    #[command(subcommand)]
    Rbac(RbacCommand),
    /// List, add and remove the identity providers that the tenant trusts
    #[command(subcommand)]
    Idp(IdpCommand),
    /// Show and rotate the keys that sign the tenant's tokens
    #[command(subcommand)]
    Keys(KeysCommand),
    /// Manage identities for workloads, with keys that Felix issues
    #[command(subcommand)]
    ServiceAccount(AccountCommand),
    /// Renew a credentials file, or print its settings for Kafka clients
    #[command(subcommand)]
    Credentials(CredentialsCommand),
    /// List and end sessions
    #[command(subcommand)]
    Session(SessionCommand),
    /// Revoke the existing tokens of a principal, session, role, issuer or tenant, or a single token
    Revoke(Revoke),
    /// Read, verify and export the audit log, and set its retention
    #[command(subcommand)]
    Audit(AuditCommand),
    /// Show and change what a tenant, a namespace or a principal may use
    #[command(subcommand)]
    Quota(QuotaCommand),
    /// Measure latency, fan-out and ingest
    Bench(Bench),
    /// Back up a running node, or list and check backups
    Backup(Backup),
    /// Restore a backup into an empty data directory
    Restore(Restore),
    /// Print the completion script of a shell
    Completions {
        /// The shell
        shell: Shell,
        /// Print the names that can follow these words; used by the completion scripts
        #[arg(last = true, hide = true)]
        words: Vec<String>,
    },
    /// Print the version of this program
    Version,
}
