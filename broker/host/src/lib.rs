//! Runs a broker and its Kafka listener in one process.
//!
//! The library only starts and stops them. Setting up and joining a cluster belong to the program, `felix-host`.
//!
//! Begin with [`Broker`].

mod broker;

pub use broker::{Broker, BrokerFailed};
