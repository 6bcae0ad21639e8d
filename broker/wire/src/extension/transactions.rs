//! The calls of transactions. They belong to the `raw` extension, and serve both Kafka and native clients.
//!
//! A call with a transactional id must go to the id's coordinator: the broker that leads the id's shard of
//! `_transactions`. Any other broker refuses it with `not_leader`. Such a call names only the tenant, and leaves the
//! namespace and the stream name empty.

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
