//! The Rust client: publishing to streams and reading them over QUIC or TCP, on which everything else of ours is built.
//!
//! What lives here: connections and how they are found again, authentication of every stream, publishing (plain,
//! conditional, idempotent), subscriptions that go on after a loss, the other readings of the log (caches, counters,
//! watches, consumer groups, commits, scheduled records), and the questions one can ask a broker. What never does: creating and deleting streams, tenants and rights (that is the control plane's HTTP interface),
//! and metrics.
//!
//! Begin with [`connect`] or [`Client::builder`]; then [`Client::publish`] and [`Client::subscribe`]. Inside, read `publish/pipe.rs`
//! for the way out, `calls/mod.rs` for calls, `frames.rs` and `subscribe/subscription.rs` for the way in, and `brokers.rs` for what happens
//! when a connection is lost.
//!
//! ```no_run
#![doc = include_str!("../examples/quickstart.rs")]
//! ```

mod account;
mod address;
mod backoff;
mod brokers;
mod builder;
mod calls;
mod candidates;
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
mod publish;
mod queries;
pub mod raw;
mod record;
mod router;
mod session;
mod subscribe;
mod text;
mod tls;
mod token;
mod transport;
mod trust;

pub use felix_model::{
    BadGroupSettings, BadRetryPolicy, GroupSettings, Headers, MissedRuns, Rate, Recurrence,
    RetryPolicy, Routing, UnknownMissedRuns,
};
pub use felix_wire::message::{
    BadPosition, BrokerAddress, LogId, LogPosition, ResetCause, ShardOwner, ShardView,
    StreamRecord, SubscriptionCursor, SubscriptionFilter, SubscriptionView,
};

pub use self::backoff::ReconnectPolicy;
pub use self::builder::{Builder, connect};
pub use self::calls::Width;
pub use self::client::Client;
pub use self::config::BadConfig;
pub use self::credentials_file::CredentialsFile;
pub use self::error::{
    Attempt, CacheFailed, CallFailed, CertificateRefused, CommitFailed, ConnectFailed, Error,
    PublishFailed, ReadFailed, Refused, Retry, SettleFailed,
};
pub use self::groups::{
    AfterFailure, Claim, Consumer, ConsumerOptions, DeadLetter, Delivery, Group, GroupMember,
    GroupRecord, GroupStanding, Job, KeyOrder, LettersMoved, PollOptions, Position, Settled,
    Unsettled, Worker, WorkerOptions,
};
pub use self::in_process::{Near, NearCall, Opening};
pub use self::keyed::{
    Added, Cache, CachePage, Change, Commit, Committed, Condition, Counter, CounterPage, Entry,
    KeyEntry, ListOptions, Schedule, ScheduledRecord, State, StateEntry, StateRead, Waiting, Watch,
    WatchFrom, WatchSignal, WatchStart, Watched,
};
pub use self::publish::{Ack, IdempotentProducer, Published, Publisher, Receipt};
pub use self::queries::{Page, PageLimits, Subscriptions};
pub use self::record::Record;
pub use self::subscribe::{
    Batch, Event, MergedSubscription, ShardFailed, Signal, Start, Subscribe, SubscribeAll,
    Subscription,
};
pub use self::token::{TokenFailed, TokenSource};
pub use self::transport::Transport;
