//! What it takes to connect to Felix: the settings, the tokens, and trying another address. `felixctl` and the Rust
//! client use all of it, and the servers reach the control plane through it.
//!
//! It does not speak the brokers' protocol, and knows only those routes of the control plane that a client needs to get
//! a token. Each caller brings its own TLS configuration.
//!
//! Begin with [`Settings::resolve`], then [`tokens::Source`], then [`Addresses::send`].

#![warn(clippy::print_stdout, clippy::print_stderr)]

pub mod address;
mod addresses;
mod connection;
mod contexts;
mod credentials_file;
pub mod http;
pub mod limits;
mod secret;
mod settings;
mod staggered;
pub mod tokens;

pub use addresses::{Addresses, Terms};
pub use connection::{Connection, SignIn, Upstream};
pub use contexts::{Contexts, ContextsRefused, OnNameClash};
pub use credentials_file::{BadCredentialsFile, CredentialsFile, WatchedFile};
pub use secret::Secret;
pub use settings::{BadSettings, Credential, Origin, Settings};
pub use staggered::Staggered;
