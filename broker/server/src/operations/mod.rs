//! Admits requests and routes them to shards, the same way for every protocol.

pub(crate) mod cache;
pub(crate) mod catalogue;
pub(crate) mod commit;
pub(crate) mod fair_queue;
pub(crate) mod group;
pub(crate) mod members;
pub(crate) mod permissions;
pub(crate) mod publish;
pub(crate) mod quotas;
pub(crate) mod shared;
pub(crate) mod subscriptions;
pub(crate) mod trim;
