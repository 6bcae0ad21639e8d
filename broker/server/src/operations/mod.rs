//! Admits requests and routes them to shards, the same way for every protocol.

pub(crate) mod cache;
pub(crate) mod catalogue;
pub(crate) mod client;
pub(crate) mod commit;
pub(crate) mod counters;
pub(crate) mod fair_queue;
pub(crate) mod forward;
pub(crate) mod group;
pub(crate) mod group_limits;
pub(crate) mod history;
pub(crate) mod members;
pub(crate) mod permissions;
mod polls;
pub(crate) mod publish;
pub(crate) mod quotas;
pub(crate) mod records;
pub(crate) mod shared;
pub(crate) mod submit;
pub(crate) mod subscriptions;
pub(crate) mod transactions;
pub(crate) mod trim;
