//! The calls of transactions. They belong to the `raw` extension, and serve both Kafka and native clients.
//!
//! A call that names a transactional id goes to the leader of that id's shard of `_transactions`, and its names hold
//! only the tenant. Another broker refuses it with `not_leader`.

mod calls;
mod error;
mod fetch;
mod listings;

pub use self::calls::{
    CacheWrite, ClaimsOf, ParticipantAnswer, ParticipantControl, Stamp, TransactionAbort,
    TransactionAdd, TransactionAnswer, TransactionAppend, TransactionEnd, TransactionGet,
    TransactionGot, TransactionInit, TransactionKnown, TransactionOffsets,
};
pub use self::error::TransactionError;
pub use self::fetch::{Aborted, KafkaFetch, KafkaFetched, KafkaListOffsets};
pub use self::listings::{
    ParticipantListing, ProducerListing, ShardAbort, ShardProducers, ShardProducersListed,
    TransactionDescribe, TransactionList, TransactionListed, TransactionListing,
};
