//! The arguments of `transaction`.

use clap::Subcommand;

/// The commands for transactions.
#[derive(Debug, Subcommand)]
pub enum TransactionCommand {
    /// List open transactions, or only those that block the readers of a stream
    Ls {
        /// Show the transactions that are open on this stream's shards
        #[arg(long, conflicts_with = "all")]
        stream: Option<String>,
        /// Also list transactional ids that have no open transaction
        #[arg(long)]
        all: bool,
        /// List at most this many
        #[arg(long, default_value_t = 1000, value_name = "N")]
        limit: usize,
    },
    /// Abort a transaction and fence its producer
    Abort {
        /// The transactional id
        #[arg(required_unless_present = "hanging")]
        id: Option<String>,
        /// Abort this stream's hanging transactions, which no coordinator will end
        #[arg(long, value_name = "STREAM", conflicts_with = "id")]
        hanging: Option<String>,
        /// Do not ask for confirmation
        #[arg(short = 'y', long)]
        yes: bool,
    },
}
