//! Assembles the servers of one process: a control plane, a broker with its Kafka listener, and a gateway. `felix-host`
//! and the development node are both built on it.
//!
//! The library only connects, starts and stops them. Setting up and joining a cluster belong to the program,
//! `felix-host`.
//!
//! Begin with [`Wiring`], which connects their configurations, and [`Servers`], which owns them.

#![warn(clippy::print_stdout, clippy::print_stderr)]

mod broker;
mod servers;
mod wiring;

pub use broker::{Broker, BrokerFailed, BrokerIdentity};
pub use servers::Servers;
pub use wiring::{BrokerConfigs, BrokerPorts, Wiring, load_control_plane};

/// The names of the environment variables that the broker and the control plane read.
#[must_use]
pub fn server_variables() -> Vec<String> {
    [
        felix_broker::Config::variables(),
        felix_controlplane::Config::variables(),
    ]
    .concat()
}
