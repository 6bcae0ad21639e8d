//! Runs a broker and its Kafka listener in one process.
//!
//! The library only starts and stops them. Setting up and joining a cluster belong to the program, `felix-host`.
//!
//! Begin with [`Broker`].

mod broker;

pub use broker::{Broker, BrokerFailed};

/// The names of the environment variables that the broker and the control plane read.
#[must_use]
pub fn server_variables() -> Vec<String> {
    [
        felix_broker::Config::variables(),
        felix_controlplane::Config::variables(),
    ]
    .concat()
}
