//! Arguments of the commands for brokers, shards and replication.

use clap::{Args, Subcommand};
use felix_meta::Consistency;

use super::choices;
use super::spelling::one_of;

/// Commands on brokers.
#[derive(Debug, Subcommand)]
pub enum BrokerCommand {
    /// List the brokers with their state and load
    #[command(visible_alias = "list")]
    Ls,
    /// Show one broker
    #[command(visible_alias = "describe")]
    Info {
        /// The broker
        name: String,
    },
    /// Check that every durable shard stays available if a broker stops now
    #[command(after_help = "\
It fails and lists the reasons while a shard needs this broker: the shard has fewer than three
copies, or too few of the others are current.

Examples:
  felixctl broker can-stop dev-2 --wait")]
    CanStop(CanStop),
    /// Move a broker's shards to other brokers, so that it can be stopped
    #[command(after_help = "\
Follower replicas stay on the broker if no spare broker can take them. In-memory streams and caches
restart empty elsewhere. The broker stays drained, even after a restart, until
`felixctl broker restore`.

Examples:
  felixctl broker drain dev-2 --wait")]
    Drain {
        /// The broker
        name: String,
        /// Show progress until the broker can be stopped
        #[arg(long)]
        wait: bool,
    },
    /// End a drain, so that the broker gets shards again
    #[command(visible_alias = "undrain")]
    Restore {
        /// The broker
        name: String,
    },
    /// Permanently remove a running or dead broker, and rebuild its replicas elsewhere
    #[command(
        visible_alias = "rm",
        after_help = "\
The broker's data directory cannot join the cluster again. To stop a broker for a while, use
`felixctl broker drain` instead. To replace a host, use `felixctl cluster invite --replace NAME`."
    )]
    Remove {
        /// The broker
        name: String,
        /// Do not ask for confirmation
        #[arg(short = 'y', long)]
        yes: bool,
    },
    /// Assign to a broker the streams and caches that existed before the cluster was formed
    #[command(after_help = "\
A new cluster waits for the broker that holds the existing data. Use this only if there
is no such broker: the streams and caches start empty.")]
    Adopt {
        /// The broker
        name: String,
        /// Do not ask for confirmation
        #[arg(short = 'y', long)]
        yes: bool,
    },
}

/// Asks whether a broker can be stopped.
#[derive(Clone, Debug, Args)]
pub struct CanStop {
    /// The broker
    pub name: String,
    /// Wait until the other copies have caught up
    #[arg(long)]
    pub wait: bool,
    /// Accept that shards with one or two copies are unavailable while the broker is stopped
    #[arg(long)]
    pub accept_downtime: bool,
}

/// Commands on shards.
#[derive(Debug, Subcommand)]
pub enum ShardCommand {
    /// List shards with their health, leaders and replicas
    #[command(visible_alias = "list")]
    Ls {
        /// Only shards of this stream
        stream: Option<String>,
        /// List the logs and offsets of the broker at --broker-admin-url
        #[arg(long)]
        local: bool,
    },
    /// Show the health, leader and replicas of one shard in a cluster
    #[command(visible_alias = "describe")]
    Info(ShardName),
    /// Make another broker a shard's leader, copying the shard to it if needed
    #[command(after_help = "\
If the destination has no copy of the shard, it gets one in place of the old leader's copy. An
in-memory shard restarts empty.

Examples:
  felixctl shard move orders --shard 2 --to dev-3 --wait")]
    Move {
        /// The shard.
        #[command(flatten)]
        shard: ShardName,
        /// The destination
        #[arg(long, value_name = "BROKER")]
        to: String,
        /// Show progress until the move has ended
        #[arg(long)]
        wait: bool,
    },
    /// List the moves in progress
    Moves,
    /// Cancel a shard's move
    Cancel(ShardName),
    /// Pause automatic moves: those for drains, lost brokers and rebalancing
    Pause,
    /// Let moves start again
    Resume,
    /// Spread leaders and bytes evenly over brokers and zones
    Rebalance {
        /// Show progress until the load is even
        #[arg(long)]
        wait: bool,
        /// Only list the moves that would start
        #[arg(long, conflicts_with = "wait")]
        dry_run: bool,
    },
    /// Serve a shard from its live replicas when the others are permanently lost
    Promote {
        /// The shard.
        #[command(flatten)]
        shard: ShardName,
        /// Accept that acknowledged records may be lost, and all history if no copy survives
        #[arg(long, required = true)]
        accept_loss: bool,
    },
}

/// Names one shard.
#[derive(Clone, Debug, Args)]
pub struct ShardName {
    /// The stream or cache, as NAME or TENANT/NAMESPACE/NAME
    pub name: String,
    /// The shard
    #[arg(long, default_value_t = 0, value_name = "N")]
    pub shard: u32,
    /// Treat the name as a cache instead of a stream
    #[arg(long)]
    pub cache: bool,
}

/// How a new stream or cache is replicated.
#[derive(Clone, Debug, Args)]
pub struct Replication {
    /// Copies of each shard, including the leader's [default: 3 if durable, or one on each broker until there
    /// are three]
    #[arg(long = "replication", value_name = "N")]
    pub replication_factor: Option<u32>,
    /// Consistency level recorded with the stream or cache; at either level, a majority of the copies stores each write
    /// [default: quorum with several copies, else leader]
    #[arg(long, value_parser = one_of(choices::CONSISTENCY), value_name = "LEVEL")]
    pub consistency: Option<Consistency>,
}
