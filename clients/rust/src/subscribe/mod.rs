//! Subscriptions to one shard or all shards. They resume after a lost connection.

mod attach;
mod discovery;
mod event;
mod merged;
mod pattern;
mod shard;
mod subscription;

pub use self::attach::{Start, Subscribe};
pub use self::event::{Batch, Event, Signal};
pub use self::merged::{MergedSubscription, ShardFailed, SubscribeAll};
pub use self::pattern::{
    PatternFailed, PatternPositions, PatternSubscription, StreamEvent, StreamSignal,
    SubscribePattern,
};
pub use self::subscription::Subscription;
