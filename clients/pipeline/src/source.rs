//! Defines the interface to sources of records.

use futures_util::future::BoxFuture;
use tokio::sync::{mpsc, oneshot};

use crate::failure::{Failure, Outcome};
use crate::record::{Partition, Position, Record};

/// Topics, streams or a file, together with the consumer group that shares them out.
pub trait Source: Send + Sync {
    /// Every partition that the pipeline's instances share.
    fn partitions(&self) -> BoxFuture<'_, Outcome<Vec<Partition>>>;

    /// The group's position in each partition.
    fn committed<'a>(
        &'a self,
        partitions: &'a [Partition],
    ) -> BoxFuture<'a, Outcome<Vec<Option<Position>>>>;

    /// The offset after the last record of each partition.
    fn ends<'a>(&'a self, partitions: &'a [Partition]) -> BoxFuture<'a, Outcome<Vec<u64>>>;

    /// Joins the group. Dropping the receiver gives up every partition.
    fn join(&self) -> Outcome<mpsc::UnboundedReceiver<Change>>;

    /// Reads an assigned partition from its committed offset, or else from its oldest record.
    fn open(&self, partition: &Partition, committed: Option<u64>) -> Outcome<Box<dyn Feed>>;

    /// Stores positions. The group refuses them from a member that it has replaced.
    fn commit<'a>(&'a self, positions: &'a [(Partition, Position)]) -> BoxFuture<'a, Outcome>;

    /// Leaves the group, so that others take over at once.
    fn leave(&self) -> BoxFuture<'_, ()>;
}

/// A change in what this instance owns.
pub enum Change {
    /// These partitions are ours now.
    Assigned(Vec<Partition>),
    /// These go to another instance once the sender is dropped. Commits are accepted until then.
    Revoked(Vec<Partition>, oneshot::Sender<()>),
    /// These already belong to another instance. Reading goes on once the sender is dropped.
    Lost(Vec<Partition>, oneshot::Sender<()>),
    /// The source cannot go on.
    Failed(Failure),
}

/// Where a reading outside the group begins.
#[derive(Clone, Copy)]
pub(crate) enum Seek {
    Offset(u64),
    /// At the first record whose timestamp is at least this.
    Time(i64),
}

/// The records of one partition, in order.
pub trait Feed: Send {
    /// Waits for more records; none means that the input has ended. Call it again after a failure, unless that is
    /// [`Rejected`](crate::failure::Class::Rejected).
    fn next(&mut self) -> BoxFuture<'_, Outcome<Vec<Record>>>;
}
