//! The control plane's client: it follows the catalogue, sends commands and requests tokens.
//!
//! [`routes`] lists the requests, and [`Api`] sends them. [`Follower`] keeps a copy of the catalogue by long-polling
//! one ordered feed, and [`Follower::refresh`] catches up on demand.
//!
//! [`Held`] is a token that can be replaced while it is in use, and [`Credential`] renews it before it expires.
//!
//! Decisions about the catalogue belong to `felix-meta`, and token contents to `felix-auth`. Stream data never passes
//! through the control plane.
//!
//! Begin with [`Api::new`], then [`Follower::start`].

#![warn(clippy::print_stdout, clippy::print_stderr)]

mod api;
mod bootstrap;
mod call;
mod cluster_status;
mod credential;
mod exchange;
mod follower;
mod held;
pub mod limits;
mod lookups;
mod membership;
mod relay;
mod route;
pub mod routes;
mod scram;
mod self_check;
mod storage;
mod templates;
mod token;
mod trust;
mod wait;

pub use api::{Api, Made};
pub use bootstrap::Bootstrap;
pub use call::{BadEndpoint, CallFailed, Retry};
pub use credential::{Credential, CredentialEvent, CredentialFiles, Given, NoCredential};
pub use exchange::Exchanger;
pub use felix_connect::{Addresses, http};
pub use follower::{Follower, FollowerState};
pub use held::Held;
pub use lookups::{Lookups, TenantAuth};
pub use membership::{DiskState, Membership};
pub use self_check::self_check;
pub use token::TokenSource;
pub use trust::Trust;
pub use wait::wait_for_control_plane;
