//! Transaction calls. They belong to the `raw` extension, and serve both Kafka and native clients.
//!
//! The calls that acquire a transactional id, or that open, end or describe its transaction, must go to the id's
//! coordinator. That is the broker that leads the id's shard of `_transactions`. Any other broker refuses them with
//! `not_leader`. These calls name only the tenant, and leave the namespace and the stream name empty.
//! `TransactionAppend` and `TransactionOffsets` go instead to the leader of the shard that they write to.

mod calls;
mod error;
mod fetch;
mod listings;

/// The reason with which a transaction in one request is refused until the cluster is finalized.
pub const NOT_FINALIZED: &str = "not_finalized";

pub use self::calls::{
    CacheWrite, ClaimsOf, ParticipantAnswer, ParticipantControl, ParticipantSchedule,
    ScheduleWrite, Stamp, StreamWrite, TransactionAbort, TransactionAdd, TransactionAnswer,
    TransactionAppend, TransactionCommit, TransactionEnd, TransactionExpire, TransactionGet,
    TransactionGot, TransactionInit, TransactionKnown, TransactionOffsets,
};
pub use self::error::TransactionError;
pub use self::fetch::{Aborted, KafkaFetch, KafkaFetched, KafkaListOffsets};
pub use self::listings::{
    ParticipantListing, ProducerListing, ShardAbort, ShardProducers, ShardProducersListed,
    TransactionDescribe, TransactionList, TransactionListed, TransactionListing,
};
