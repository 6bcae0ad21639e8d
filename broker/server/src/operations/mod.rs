//! Admits requests and routes them to shards, the same way for every protocol.

pub(crate) mod batches;
pub(crate) mod cache;
pub(crate) mod caller;
pub(crate) mod catalogue;
pub(crate) mod client;
pub(crate) mod commit;
pub(crate) mod fair_queue;
pub(crate) mod families;
pub(crate) mod forward;
pub(crate) mod groups;
pub(crate) mod history;
pub(crate) mod inspect;
pub(crate) mod kafka;
pub(crate) mod manage;
mod permissions;
pub(crate) mod publish;
pub(crate) mod quotas;
pub(crate) mod read;
pub(crate) mod schedule_owners;
pub(crate) mod shared;
pub(crate) mod storage;
pub(crate) mod submit;
pub(crate) mod subscribe;
pub(crate) mod transactions;
pub(crate) mod trim;
pub(crate) mod watch;
