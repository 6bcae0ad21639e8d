//! The Rust client for Felix, over QUIC or TCP. The other clients and tools are built on it.
//!
//! It handles connections, reconnection and authentication. It offers publishing (plain, conditional and idempotent),
//! subscriptions that resume after a lost connection, caches, counters, watches, consumer groups, commits,
//! transactions, scheduled records, job queues, locks and broker queries, and it creates streams and caches. It has no
//! metrics, and does not manage tenants or permissions: use the control plane's HTTP API for that.
//!
//! Begin with [`connect`] or [`Client::builder`], then [`Client::publish`] and [`Client::subscribe`]. In the source,
//! read `publish/pipe.rs` for publishing, `calls/mod.rs` for calls, `frames.rs` and `subscribe/shard.rs` for
//! receiving, and `brokers.rs` for reconnection.
//!
//! ```no_run
#![doc = include_str!("../examples/quickstart.rs")]
//! ```

#![warn(clippy::print_stdout, clippy::print_stderr)]
#![warn(missing_docs)]

mod account;
mod backoff;
mod brokers;
mod builder;
mod calls;
mod candidates;
mod catalogue;
mod client;
mod clock;
mod config;
mod credentials_file;
mod error;
mod flight;
mod frames;
mod groups;
mod identity;
mod in_process;
mod keeper;
mod keyed;
mod limits;
mod line;
mod link;
mod locks;
mod publish;
mod queries;
mod queues;
pub mod raw;
mod record;
mod router;
mod session;
mod subscribe;
mod tls;
mod token;
mod transactions;
mod transport;
mod trust;

use felix_connect::address;
pub use felix_model::{
    BadGroupSettings, BadRetryPolicy, GroupSettings, Headers, MissedRuns, Rate, Recurrence,
    RetryPolicy, Routing, UnknownMissedRuns,
};
pub use felix_wire::extension::requests::JobState;
pub use felix_wire::message::{
    BadPosition, BrokerAddress, LogId, LogPosition, ResetCause, ShardOwner, ShardView,
    StreamRecord, SubscriptionCursor, SubscriptionFilter, SubscriptionView,
};

pub use self::backoff::ReconnectPolicy;
pub use self::builder::{Builder, connect};
pub use self::calls::Width;
pub use self::catalogue::{
    CacheDescription, CacheSettings, QueueDescription, StreamDescription, StreamSettings, SyncMode,
};
pub use self::client::Client;
pub use self::config::BadConfig;
pub use self::credentials_file::CredentialsFile;
pub use self::error::{
    Attempt, CacheFailed, CallFailed, CertificateRefused, CommitFailed, ConnectFailed, Error,
    PublishFailed, ReadFailed, Refused, Retry, SettleFailed, TransactionFailed,
};
pub use self::error::{BoundPassed, LockFailed, ResultFailed};
pub use self::groups::{ActiveJob, FailedAttempt, JobFailed, JobFate, JobRunner, JobSlot};
pub use self::groups::{
    AfterFailure, Claim, Consumer, ConsumerOptions, DeadLetter, Delivery, Group, GroupMember,
    GroupRecord, GroupStanding, Job, KeyOrder, LettersMoved, Origin, PollOptions, Position,
    Settled, Unsettled, Worker, WorkerOptions,
};
pub use self::groups::{BadJobAddress, DayOfJobs, JobAddress, JobCounts, JobPage, JobStatus};
pub use self::groups::{
    FoundLetter, LetterCursor, LetterPage, LetterSearch, SeekPlan, SkippedShard,
};
pub use self::in_process::{Near, NearCall, Opening};
pub use self::keyed::{
    Added, Cache, CachePage, Change, Commit, Committed, Condition, Counter, CounterPage, Delayed,
    Entry, KeyEntry, ListOptions, Schedule, SchedulePage, ScheduledRecord, State, StateEntry,
    StateRead, Waiting, Watch, WatchFrom, WatchSignal, WatchStart, Watched,
};
pub use self::locks::{HeldLock, Lock, LockStatus};
pub use self::publish::{Ack, IdempotentProducer, Published, Publisher, Receipt};
pub use self::queries::{Page, PageLimits, Subscriptions};
pub use self::queues::{Adoption, QueueJob, QueueJobPage};
pub use self::queues::{JobHandle, NewJob, Queue, QueueJobState, QueueJobStatus, QueueOptions};
pub use self::record::Record;
pub use self::subscribe::{
    Batch, Event, MergedSubscription, ShardFailed, Signal, Start, Subscribe, SubscribeAll,
    Subscription,
};
pub use self::subscribe::{
    PatternFailed, PatternPositions, PatternSubscription, StreamEvent, StreamSignal,
    SubscribePattern,
};
pub use self::token::{TokenFailed, TokenSource};
pub use self::transactions::{Transaction, Transactions};
pub use self::transport::Transport;
