//! Defines the command line for clap. Names and flags follow those of similar tools. Each group of commands has its
//! own file.

mod bench;
mod catalogue;
mod choices;
mod cluster;
mod connection;
mod console;
mod data;
mod group;
mod help;
mod history;
mod host;
mod identity;
mod jobs;
mod operate;
mod queue;
mod readings;
mod restore;
mod spelling;
mod template;
mod transaction;

pub use bench::{
    Bench, BenchCommand, CacheBench, CacheOperation, Common, CounterBench, Fanout, GroupBench,
    Ingest, Latency, WatchBench,
};
pub use catalogue::{
    CacheCommand, CacheCreate, NamespaceCommand, NamespaceCreate, StreamCommand, StreamCreate,
    StreamSet, TenantCommand, TenantCreate,
};
pub use cluster::{BrokerCommand, CanStop, Replication, ShardCommand, ShardName};
pub use connection::ConnectionOptions;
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
pub use queue::{QueueAdd, QueueCommand, QueueCreate, QueueJobName, QueueJobs};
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
pub use felix_connect::Connection;

use crate::exit::EXIT_TABLE;
use crate::output::Shape;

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
    pub connection: ConnectionOptions,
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
    /// Create and list queues; add, inspect, cancel and retry their jobs
    #[command(subcommand)]
    Queue(QueueCommand),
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
