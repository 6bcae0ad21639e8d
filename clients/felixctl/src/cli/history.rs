//! The arguments of `history`.

use clap::Subcommand;

/// The commands for history in an object store.
#[derive(Debug, Subcommand)]
pub enum HistoryCommand {
    /// Name the object store in which streams keep their old records
    Set {
        /// An empty s3://, gs:// or az:// prefix, or the absolute path of a directory that all brokers share
        url: String,
        /// Replace a store that is gone for good; then `verify` and `skip` give up the records that it held
        #[arg(long)]
        start_over: bool,
        /// Do not ask for confirmation
        #[arg(short = 'y', long, requires = "start_over")]
        yes: bool,
    },
    /// Show the store and each broker's backlog, or where the records of a stream are
    Status {
        /// The stream
        stream: Option<String>,
    },
    /// Download and check every object of a stream
    Verify {
        /// The stream [default: every stream of the namespace that has history]
        stream: Option<String>,
    },
    /// Give up the records in a shard's missing or damaged objects, so that readers go on
    Skip {
        /// The stream
        stream: String,
        /// The shard
        #[arg(long, default_value_t = 0, value_name = "N")]
        shard: u32,
        /// Do not ask for confirmation
        #[arg(short = 'y', long)]
        yes: bool,
    },
    /// Let a stream delete from the store again after a loss or a repair, or adopt a store that this cluster wrote
    Resume {
        /// The stream
        #[arg(required_unless_present = "store")]
        stream: Option<String>,
        /// Adopt this store, because it was moved or a restored control plane has forgotten it
        #[arg(long, value_name = "URL", conflicts_with = "stream")]
        store: Option<String>,
        /// Do not ask for confirmation
        #[arg(short = 'y', long)]
        yes: bool,
    },
    /// Let brokers upload without an encryption key; `verify` and `skip` then give up the records that need it
    ForgetKey {
        /// The key's name, as `history status` shows it
        key: String,
        /// Do not ask for confirmation
        #[arg(short = 'y', long)]
        yes: bool,
    },
}
