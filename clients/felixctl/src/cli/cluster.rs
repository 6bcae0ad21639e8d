//! Arguments of the commands for brokers, shards and replication.

use clap::{Args, Subcommand};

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
    /// Give a broker the streams and caches that were created before the cluster
    #[command(after_help = "\
A new cluster waits for the standalone broker that holds the existing data. Use this only if there
is no such broker: the streams and caches start empty.")]
    Adopt {
        /// The broker
        name: String,
        /// Do not ask for confirmation
        #[arg(short = 'y', long)]
        yes: bool,
    },
}

/// Commands on shards.
#[derive(Debug, Subcommand)]
pub enum ShardCommand {
    /// List shards: leaders and replicas in a cluster, offsets on a standalone broker
    #[command(visible_alias = "list")]
    Ls {
        /// Only shards of this stream
        stream: Option<String>,
        /// List the logs and offsets of the broker at --broker-admin-url
        #[arg(long)]
        local: bool,
    },
    /// Show the leader and replicas of one shard in a cluster
    #[command(visible_alias = "describe")]
    Info(ShardName),
    /// Serve a shard from its live replicas when the others are gone for good
    Promote {
        /// The shard.
        #[command(flatten)]
        shard: ShardName,
        /// Accept that acknowledged records may be lost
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
    /// The name is a cache
    #[arg(long)]
    pub cache: bool,
}

/// How a new stream or cache is replicated.
#[derive(Clone, Debug, Args)]
pub struct Replication {
    /// Copies of each shard, the leader's included [default: 3 if durable and there are three or
    /// more brokers, else 1]
    #[arg(long = "replication", value_name = "N")]
    pub replication_factor: Option<u32>,
    /// Which copies must store a write before it is acknowledged [default: quorum with several copies, else
    /// leader]
    #[arg(long, value_parser = ["leader", "quorum"], value_name = "LEVEL")]
    pub consistency: Option<String>,
}
