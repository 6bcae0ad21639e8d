//! The control plane from outside: follow the catalogue, send commands, ask for tokens.
//!
//! [`routes`] lists the requests, and [`Api`] sends them. [`Follower`] keeps a copy of the catalogue that is as new as the
//! control plane says it is: it long-polls one ordered feed, and [`Follower::refresh`] closes even that gap.
//!
//! [`Held`] is a token that is replaced while calls are made with it, and [`Credential`] has it replaced in time.
//!
//! What never lives here: decisions about the catalogue (they are `felix-meta`'s), token contents (`felix-auth`'s), and
//! any data of a stream, which never passes the control plane.
//!
//! Begin with [`Api::new`], then [`Follower::start`].

mod addresses;
mod api;
mod bootstrap;
mod call;
mod cluster_status;
mod credential;
mod exchange;
mod follower;
mod held;
pub mod http;
pub mod limits;
mod lookups;
mod membership;
mod renew;
mod route;
pub mod routes;
mod templates;
mod token;
mod trust;
mod wait;

pub use addresses::Addresses;
pub use api::{Api, Made};
pub use bootstrap::Bootstrap;
pub use call::{BadEndpoint, CallFailed, Retry};
pub use credential::{Credential, CredentialEvent, CredentialFiles, Given, NoCredential};
pub use exchange::Exchanger;
pub use follower::{Follower, FollowerState};
pub use held::Held;
pub use lookups::{Lookups, TenantAuth};
pub use membership::{DiskState, Membership};
pub use renew::{Renewal, Renewed};
pub use token::TokenSource;
pub use trust::Trust;
pub use wait::wait_for_control_plane;
