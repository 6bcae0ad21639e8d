//! Defines the interface through which `exactly_once` commits records together with their source offset.
//!
//! Each source partition has its own transactional id. The partition's owner takes that id, and only then reads the
//! committed offset. Taking the id fences every earlier owner, so two instances never commit the same records, even
//! while both believe that they own the partition.

use std::time::Duration;

use futures_util::future::BoxFuture;

use crate::config::Plan;
use crate::failure::{Failure, Outcome};
use crate::record::Record;

const TIMEOUT_MIN: Duration = Duration::from_secs(10);
/// The longest transaction timeout that Kafka brokers accept by default.
const TIMEOUT_MAX: Duration = Duration::from_secs(900);

/// Runs the transactions of one source partition.
pub trait Producer: Send {
    /// Takes the transactional id for this producer. Any transaction still open under that id ends, and earlier
    /// producers are fenced. An operator must fix the cause of a [`Rejected`](crate::failure::Class::Rejected)
    /// failure.
    fn init(&mut self) -> BoxFuture<'_, Outcome>;

    /// Commits the writes and the partition's next offset in one transaction. After a failure, the outcome is unknown
    /// until [`init`](Self::init) has succeeded again.
    fn commit<'a>(
        &'a mut self,
        writes: &'a [Write<'a>],
        offset: u64,
    ) -> BoxFuture<'a, Result<(), CommitFailed>>;
}

/// Picks a record's partition or shard, or leaves that to the producer.
pub type Partitioner = Box<dyn Fn(&Record) -> Option<u32> + Send + Sync>;

/// The topic or stream in which a sink stores the records of one source partition.
pub struct Address {
    /// The topic or stream.
    pub topic: String,
    /// The largest batch to send there. A larger record is sent alone.
    pub batch_bytes: usize,
    /// Picks each record's partition.
    pub partitioner: Partitioner,
}

/// One record of a transaction.
#[derive(Clone, Copy)]
pub struct Write<'a> {
    /// The topic or stream to write to.
    pub address: &'a Address,
    /// The record, with the offset of its source record.
    pub record: &'a Record,
}

/// A transaction that is not known to have committed.
pub struct CommitFailed {
    /// The cause.
    pub failure: Failure,
    /// The index of the write that the broker refused. Set only if that write's source record is certainly the cause.
    pub refused: Option<usize>,
}

impl From<Failure> for CommitFailed {
    fn from(failure: Failure) -> Self {
        Self {
            failure,
            refused: None,
        }
    }
}

/// The transactional id of a source partition. A topic's name has no `/`, so no two partitions share an id.
pub(crate) fn id(group: &str, topic: &str, index: u32) -> String {
    format!("{group}/{topic}/{index}")
}

/// The transaction timeout: the session timeout, clamped to the allowed range. If an instance dies, its open
/// transaction therefore times out at about the time when its partitions are reassigned. Until then it blocks the
/// destinations' readers.
pub(crate) fn timeout(plan: &Plan) -> Duration {
    plan.session_timeout.clamp(TIMEOUT_MIN, TIMEOUT_MAX)
}

/// How many of the leading `writes` fit in one batch of at most `bytes_max` bytes. The result is at least one.
pub(crate) fn fitting(writes: &[Write<'_>], bytes_max: usize) -> usize {
    let mut bytes = 0;
    let mut bytes_max = bytes_max;
    let fitting = writes.iter().take_while(|write| {
        bytes += write.record.bytes();
        bytes_max = bytes_max.min(write.address.batch_bytes);
        bytes <= bytes_max
    });
    fitting.count().max(1)
}

pub(crate) fn unsupported() -> Failure {
    Failure::rejected(
        "invalid_config",
        "exactly_once works only with topics and streams",
    )
}
