//! Runs a broker and its Kafka listener in one process.

mod broker;

pub use broker::{Broker, BrokerFailed};
