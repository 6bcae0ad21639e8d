//! Signs the user in at an identity provider, and picks the token to exchange at the control plane.
//!
//! The provider's token is used once and discarded. [`crate::credentials`] saves the Felix tokens that it is
//! exchanged for.

pub(crate) mod browser;
mod listener;
mod provider;
mod tokens;

pub use felix_connect::{SignIn, Upstream};
pub use listener::Redirect;
pub use provider::{Flow, run};
pub use tokens::{Claimed, SubjectToken};
