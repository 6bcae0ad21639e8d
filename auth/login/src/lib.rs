//! Signs a user in at an OpenID Connect provider, for the gateway and `felixctl`: discovery, the code flow with PKCE,
//! the device flow, refresh and sign-out.
//!
//! The result is the provider's tokens. The control plane decides which rights they give, and the caller handles the
//! browser's redirect.
//!
//! Begin with [`Provider::begin`].

#![warn(clippy::print_stdout, clippy::print_stderr)]

mod device;
mod discovery;
mod failure;
mod http;
mod provider;

pub use device::Device;
pub use failure::ProviderFailed;
pub use felix_connect::Secret;
pub use http::{is_loopback, is_secure};
pub use openidconnect::url;
pub use provider::{Authorization, Proof, Provider, Settings, Tokens, User};
