//! The `raw` extension, which has the calls that a Kafka listener needs. It appends and fetches record batches as they
//! are stored, looks up offsets and generations, issues producer ids, deletes records, and serves Kafka groups.
//!
//! Its calls have the same layout as those of `requests`, with kinds 0x03xx. A call that covers several streams names
//! only the tenant, and leaves the namespace and the stream name empty. In a reply with many results, each has its own
//! `error`: a Kafka error code, or 0 for success.

mod append;
mod catalogue;
mod classic_group;
mod consumer;
mod error;
mod fetch;
mod history;
mod log;
mod offsets;
mod share;

pub use self::append::{RawAppend, RawAppended};
pub use self::catalogue::{
    CATALOGUE_CONFLICT, CatalogueChange, CatalogueChanged, CatalogueCreate, CatalogueCreated,
    CatalogueDelete, CatalogueDeleted, CatalogueGet, CatalogueGot, CatalogueList, CatalogueListed,
};
pub use self::classic_group::{
    KafkaDelete, KafkaDeleted, KafkaDescribe, KafkaDescribed, KafkaGroup, KafkaHeartbeat,
    KafkaHeartbeatReply, KafkaHeartbeaten, KafkaJoin, KafkaJoined, KafkaLeave, KafkaLeft,
    KafkaList, KafkaListed, KafkaListing, KafkaMember, KafkaSync, KafkaSynced, Leaving, Left,
    Member, Protocol, Share,
};
pub use self::consumer::{
    ConsumerDescribe, ConsumerDescribed, ConsumerGroup, ConsumerHeartbeat, ConsumerHeld,
    ConsumerMember, ConsumerTopic, PatternHeartbeat,
};
pub use self::error::RawError;
pub(super) use self::fetch::lengthen;
pub use self::fetch::{
    FetchHead, FetchShard, FetchStream, FetchedShard, Pieces, RawFetch, RawFetched,
};
pub use self::history::{
    HistoryCheck, HistoryChecked, HistoryClaim, HistoryClaimed, HistoryDescribe, HistoryDescribed,
    HistoryDiagnose, HistoryDiagnosed, HistoryFaults, HistoryFaultsFound, HistoryResume,
    HistorySkip, HistorySkipped, HistoryVerified, HistoryVerify, ObjectFault, ShardFault,
    ShardHistory, SkippedOffsets,
};
pub use self::log::{
    DescribedShard, DescribedStream, EpochAsk, EpochEnd, OffsetAsk, OffsetFound, RawDeleteRecords,
    RawDescribe, RawDescribed, RawEpochEnd, RawEpochEnded, RawOffsets, RawOffsetsFound,
    RawProducerGiven, RawProducerId, RawRecordsDeleted, StreamName,
};
pub use self::offsets::{
    CommittedShard, CommittedStream, KafkaCommit, KafkaCommits, KafkaCommitted, KafkaForget,
    KafkaForgotten, KafkaOffsets, OffsetOf, OffsetsOf, ShardsOf,
};
pub use self::share::{
    ShareAcquire, ShareAttach, ShareConfigure, ShareDescribe, ShareDetach, ShareGet,
    ShareHeartbeat, ShareSetting, ShareState, ShareStream,
};
