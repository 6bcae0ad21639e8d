//! Sends requests to brokers. `routes` picks the broker, `binary` or `message` sends one attempt, and `retry` follows
//! redirects and retries. `series` numbers writes, so that they can be retried, and `ordered` keeps the order of the
//! calls on each key.

mod backlog;
mod binary;
mod detachable;
mod entities;
mod fence;
mod message;
mod metadata;
mod ordered;
mod retry;
mod routes;
mod series;
mod turns;

pub(crate) use self::binary::Dispatched;
pub(crate) use self::message::{LinkReply, MessageCall, answer, next_request_id, unexpected};
pub use self::metadata::Width;
pub(crate) use self::metadata::{ask_owners, ask_width};
pub(crate) use self::retry::{Attempt, CallOptions, Repeat, Request, millis_u32, send};
pub(crate) use self::routes::{Lease, Routes, ShardChoice};
pub(crate) use self::series::Series;
pub(crate) use self::turns::Turns;
