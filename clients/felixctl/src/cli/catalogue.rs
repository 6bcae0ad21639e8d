//! The arguments of the commands for tenants, namespaces, streams and caches.

use std::time::Duration;

use super::choices;
use super::cluster::Replication;
use super::readings::{CacheKeys, CachePut, CacheWatch};
use super::restore::RestoreSource;
use super::spelling::one_of;
use super::template::TemplateCommand;
use clap::{Args, Subcommand};
use felix_meta::{Cleanup, Consistency, Delivery, Overflow, SyncMode, Timestamps};
use felix_model::Routing;
use serde::Serialize;

/// Commands on streams.
#[derive(Debug, Subcommand)]
pub enum StreamCommand {
    /// List the streams of a namespace
    #[command(visible_alias = "list")]
    Ls,
    /// Show one stream
    #[command(visible_alias = "describe")]
    Info {
        /// The stream
        stream: String,
    },
    /// Create a stream
    Create(StreamCreate),
    /// Change a stream
    Set(StreamSet),
    /// Delete all records of a stream; its settings, groups and state are kept, and offsets are not reset
    Purge {
        /// The stream
        stream: String,
        /// Do not ask for confirmation
        #[arg(short = 'y', long)]
        yes: bool,
    },
    /// Bring a stream back from a cluster's backup, with its groups, schedules and history
    #[command(
        after_help = "Examples:\n  felixctl stream restore orders --from /backup/monday\n  felixctl stream restore orders --from /backup/monday --as orders-monday --pause-schedules"
    )]
    Restore {
        /// The stream's name in the backup
        stream: String,
        /// The backup, and the new name.
        #[command(flatten)]
        source: RestoreSource,
        /// Append no scheduled record until `schedule resume`
        #[arg(long)]
        pause_schedules: bool,
        /// If history that the backup left out is gone, start those shards after the gap
        #[arg(long)]
        accept_loss: bool,
    },
    /// Remove a stream and all its records
    Rm {
        /// The stream
        stream: String,
        /// Do not ask for confirmation
        #[arg(short = 'y', long)]
        yes: bool,
    },
}

/// Create a stream.
// Each flag that is not skipped is sent under its own name. `commands/stream/body.rs` converts the others.
#[derive(Clone, Debug, Args, Serialize)]
#[command(after_help = "\
Examples:
  felixctl stream create orders
  felixctl stream create clicks --shards 8 --retention-age 7d --retention-size 10GiB
  felixctl stream create ticks --durable false --overflow drop_old")]
pub struct StreamCreate {
    /// Name of the new stream
    #[arg(value_parser = crate::parse::name::<felix_model::StreamName>)]
    pub stream: String,
    /// Number of shards; only Kafka clients can add more later
    #[arg(long, default_value_t = 1, value_name = "N")]
    pub shards: u32,
    /// Copies and consistency.
    #[command(flatten)]
    #[serde(skip)]
    pub replication: Replication,
    /// Keep records on disk (true) or only in memory (false)
    #[arg(long, default_value_t = true, action = clap::ArgAction::Set, num_args = 0..=1, default_missing_value = "true", value_name = "BOOL")]
    pub durable: bool,
    /// Delivery guarantee; only an in-memory stream delivers at most once
    #[arg(
        long,
        default_value = "at-least-once",
        value_parser = one_of(choices::DELIVERY),
        value_name = "GUARANTEE"
    )]
    pub delivery: Delivery,
    /// When written records are flushed to the disk; with periodic, that is four times a second [default: on_commit]
    #[arg(long, value_parser = one_of(choices::SYNC), value_name = "MODE")]
    pub sync: Option<SyncMode>,
    /// How an in-memory stream handles a reader that cannot keep up [default: drop_new]
    #[arg(long, value_parser = one_of(choices::OVERFLOW), value_name = "POLICY")]
    pub overflow: Option<Overflow>,
    /// How long to keep records
    #[arg(long, value_parser = crate::parse::retention_age, value_name = "TIME")]
    #[serde(skip)]
    pub retention_age: Option<Duration>,
    /// How many bytes a shard may keep
    #[arg(long, value_parser = crate::parse::size, value_name = "SIZE")]
    #[serde(skip)]
    pub retention_size: Option<u64>,
    /// Keep old records in the object store (see `felixctl history`)
    #[arg(long)]
    #[serde(skip)]
    pub history: bool,
    /// How long uploaded records stay on disk [default: 6h]
    #[arg(long, requires = "history", value_parser = crate::parse::retention_age, value_name = "TIME")]
    #[serde(skip)]
    pub local_retention: Option<Duration>,
    /// How many bytes of uploaded records a shard keeps on disk
    #[arg(long, requires = "history", value_parser = crate::parse::size, value_name = "SIZE")]
    #[serde(skip)]
    pub local_retention_size: Option<u64>,
    /// Delete old records by retention, or keep the latest record of each key
    /// [default: delete]
    #[arg(long, value_parser = one_of(choices::CLEANUP), value_name = "HOW")]
    pub cleanup: Option<Cleanup>,
    /// Timestamp of records from Kafka clients: the producer's (create) or the broker's (append) [default: create]
    #[arg(long, value_parser = one_of(choices::TIMESTAMPS), value_name = "SOURCE")]
    pub timestamps: Option<Timestamps>,
    /// Largest record, headers included [default: 1MiB]
    #[arg(long, value_parser = crate::parse::record_size, value_name = "SIZE")]
    #[serde(rename = "max_record_bytes")]
    pub max_record_size: Option<u64>,
    /// How keys are mapped to shards; murmur2 matches Kafka's Java client [default: murmur2]
    #[arg(long, value_parser = one_of(choices::ROUTING), value_name = "HOW")]
    pub routing: Option<Routing>,
    /// Spread records without a key over all shards; otherwise they stay in order on shard 0 [default: false]
    #[arg(long, num_args = 0..=1, default_missing_value = "true", value_name = "BOOL")]
    pub spread_keyless: Option<bool>,
    /// Region that must keep the records; any other than the cluster's own is refused
    #[arg(long, value_name = "REGION")]
    pub region: Option<String>,
}

/// Change a stream. Other settings stay as they are.
// Each flag that is not skipped is sent under its own name. `commands/stream/body.rs` converts the others.
#[derive(Clone, Debug, Args, Serialize)]
#[group(skip)]
pub struct StreamSet {
    /// The stream
    #[serde(skip)]
    pub stream: String,
    /// How long to keep records; "default" removes the limit
    #[arg(long, value_name = "TIME|default")]
    #[serde(skip)]
    pub retention_age: Option<String>,
    /// How many bytes a shard may keep; "default" removes the limit
    #[arg(long, value_name = "SIZE|default")]
    #[serde(skip)]
    pub retention_size: Option<String>,
    /// Keep old records in the object store; --history=false stops uploads, and what is there stays readable
    #[arg(long, num_args = 0..=1, require_equals = true, default_missing_value = "true", value_name = "BOOL")]
    pub history: Option<bool>,
    /// How long uploaded records stay on disk; "default" is 6h
    #[arg(long, value_name = "TIME|default")]
    #[serde(skip)]
    pub local_retention: Option<String>,
    /// How many bytes of uploaded records a shard keeps on disk; "default" removes the limit
    #[arg(long, value_name = "SIZE|default")]
    #[serde(skip)]
    pub local_retention_size: Option<String>,
    /// Apply retention to a stream that an older release exempted because it has commits; removes old events but keeps
    /// state
    #[arg(long)]
    #[serde(skip)]
    pub retention_covers_commits: bool,
    /// Spread records without a key over all shards; otherwise they stay in order on shard 0. A delayed job whose
    /// id is used again after this changes may be scheduled twice
    #[arg(long, num_args = 0..=1, default_missing_value = "true", value_name = "BOOL")]
    pub spread_keyless: Option<bool>,
    /// Copies of each shard; new copies are built while the stream stays in use
    #[arg(long = "replication", value_name = "N")]
    pub replication_factor: Option<u32>,
    /// Consistency level recorded with the stream; at either level, a majority of the copies stores each write
    #[arg(long, value_parser = one_of(choices::CONSISTENCY), value_name = "LEVEL")]
    pub consistency: Option<Consistency>,
    /// Delivery guarantee; only an in-memory stream delivers at most once
    #[arg(long, value_parser = one_of(choices::DELIVERY), value_name = "GUARANTEE")]
    pub delivery: Option<Delivery>,
    /// When written records are flushed to the disk
    #[arg(long, value_parser = one_of(choices::SYNC), value_name = "MODE")]
    pub sync: Option<SyncMode>,
    /// With --durable false: how to handle a reader that cannot keep up; fixed once the stream is in memory
    #[arg(long, value_parser = one_of(choices::OVERFLOW), value_name = "POLICY")]
    pub overflow: Option<Overflow>,
    /// Delete old records by retention, or keep the latest record of each key
    #[arg(long, value_parser = one_of(choices::CLEANUP), value_name = "HOW")]
    pub cleanup: Option<Cleanup>,
    /// Timestamp of records from Kafka clients: the producer's (create) or the broker's (append)
    #[arg(long, value_parser = one_of(choices::TIMESTAMPS), value_name = "SOURCE")]
    pub timestamps: Option<Timestamps>,
    /// Largest record, headers included
    #[arg(long, value_parser = crate::parse::record_size, value_name = "SIZE")]
    #[serde(rename = "max_record_bytes")]
    pub max_record_size: Option<u64>,
    /// Keep records on disk (true) or only in memory (false); false gives up the stored records, groups and waiting jobs
    #[arg(long, value_name = "BOOL")]
    pub durable: Option<bool>,
    /// Do not ask before a change that deletes records
    #[arg(short = 'y', long)]
    #[serde(skip)]
    pub yes: bool,
}

/// Commands on tenants. They need an operator's token.
#[derive(Debug, Subcommand)]
pub enum TenantCommand {
    /// List the tenants
    #[command(visible_alias = "list")]
    Ls,
    /// Show one tenant
    #[command(visible_alias = "describe")]
    Info {
        /// The tenant
        tenant_id: String,
    },
    /// Create a tenant
    Create(TenantCreate),
    /// Remove a tenant and everything in it
    Rm {
        /// The tenant
        tenant_id: String,
        /// Do not ask for confirmation
        #[arg(short = 'y', long)]
        yes: bool,
    },
}

/// Create a tenant.
#[derive(Clone, Debug, Args)]
pub struct TenantCreate {
    /// Name of the new tenant
    #[arg(value_parser = crate::parse::name::<felix_model::TenantId>)]
    pub tenant_id: String,
    /// Name shown to people [default: the tenant's name]
    #[arg(long, value_name = "TEXT")]
    pub display_name: Option<String>,
}

/// Commands on namespaces.
#[derive(Debug, Subcommand)]
pub enum NamespaceCommand {
    /// List the namespaces of the tenant
    #[command(visible_alias = "list")]
    Ls,
    /// Show one namespace
    #[command(visible_alias = "describe")]
    Info {
        /// The namespace
        name: String,
    },
    /// Create a namespace
    Create(NamespaceCreate),
    /// Remove a namespace and everything in it
    Rm {
        /// The namespace
        name: String,
        /// Do not ask for confirmation
        #[arg(short = 'y', long)]
        yes: bool,
    },
    /// Manage templates, which define the streams and caches of a room, such as one chat or whiteboard
    #[command(subcommand)]
    Template(TemplateCommand),
}

/// Create a namespace.
#[derive(Clone, Debug, Args)]
pub struct NamespaceCreate {
    /// Name of the new namespace
    #[arg(value_parser = crate::parse::name::<felix_model::Namespace>)]
    pub name: String,
    /// Name shown to people [default: the namespace's name]
    #[arg(long, value_name = "TEXT")]
    pub display_name: Option<String>,
}

/// Commands on caches.
#[derive(Debug, Subcommand)]
pub enum CacheCommand {
    /// List the caches of a namespace
    #[command(visible_alias = "list")]
    Ls,
    /// Show one cache
    #[command(visible_alias = "describe")]
    Info {
        /// The cache
        cache: String,
    },
    /// Create a cache
    Create(CacheCreate),
    /// Change how a cache is replicated and flushed (to set a key, use `put`)
    Set {
        /// The cache
        cache: String,
        /// Copies of each shard; new copies are built while the cache stays in use
        #[arg(long, value_name = "N", required_unless_present_any = ["consistency", "sync"])]
        replication: Option<u32>,
        /// Consistency level recorded with the cache; at either level, a majority of the copies stores each write
        #[arg(long, value_parser = one_of(choices::CONSISTENCY), value_name = "LEVEL")]
        consistency: Option<Consistency>,
        /// When writes are flushed to the disk
        #[arg(long, value_parser = one_of(choices::SYNC), value_name = "MODE")]
        sync: Option<SyncMode>,
    },
    /// Bring a cache back from a cluster's backup
    #[command(
        after_help = "Examples:\n  felixctl cache restore sessions --from /backup/monday --as sessions-monday"
    )]
    Restore {
        /// The cache's name in the backup
        cache: String,
        /// The backup, and the new name.
        #[command(flatten)]
        source: RestoreSource,
    },
    /// Remove a key, or a cache and everything in it
    Rm {
        /// The cache
        cache: String,
        /// The key; without one the whole cache is removed
        key: Option<String>,
        /// Only if the key's entry has this version
        #[arg(long, value_name = "VERSION", requires = "key")]
        if_version: Option<u64>,
        /// Do not ask for confirmation
        #[arg(short = 'y', long)]
        yes: bool,
    },
    /// Print the value of a key
    Get {
        /// The cache
        cache: String,
        /// The key
        key: String,
    },
    /// Set a key
    Put(CachePut),
    /// List the keys of a cache
    LsKeys(CacheKeys),
    /// Follow the changes of a cache
    Watch(CacheWatch),
}

/// Create a cache.
#[derive(Clone, Debug, Args)]
pub struct CacheCreate {
    /// Name of the new cache
    #[arg(value_parser = crate::parse::name::<felix_model::CacheName>)]
    pub cache: String,
    /// Name shown to people [default: the cache's name]
    #[arg(long, value_name = "TEXT")]
    pub display_name: Option<String>,
    /// Number of shards; it cannot be changed later
    #[arg(long, default_value_t = 1, value_name = "N")]
    pub shards: u32,
    /// Copies and consistency.
    #[command(flatten)]
    pub replication: Replication,
    /// Keep entries in a log on disk (true) or only in memory (false)
    #[arg(long, default_value_t = true, action = clap::ArgAction::Set, num_args = 0..=1, default_missing_value = "true", value_name = "BOOL")]
    pub durable: bool,
    /// When writes are flushed to the disk; with periodic, that is four times a second [default: on_commit]
    #[arg(long, value_parser = one_of(choices::SYNC), value_name = "MODE")]
    pub sync: Option<SyncMode>,
    /// Memory that each shard of an in-memory cache may use before it evicts keys [default: 64MiB]
    #[arg(long, value_parser = crate::parse::size, value_name = "SIZE")]
    pub memory_size: Option<u64>,
    /// Largest combined size of a key and its value [default: 1MiB]
    #[arg(long, value_parser = crate::parse::record_size, value_name = "SIZE")]
    pub max_record_size: Option<u64>,
}
