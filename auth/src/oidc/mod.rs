//! Verifies tokens from OpenID Connect identity providers.
//!
//! [`UpstreamToken::read`] first makes all checks that do not depend on the tenant's issuers. [`Verifier::verify`] then
//! checks the token against one trusted issuer. The key comes only from that issuer's own set. The header can name a
//! key, but cannot choose its algorithm.
//!
//! ID tokens and access tokens are accepted: JWTs whose `typ` is absent, `JWT` or `at+jwt`. Their audience must be one
//! that the tenant lists for the issuer. Logout tokens, refresh tokens and proof-of-possession JWTs are refused. So are
//! tokens that are bound to the bearer's key (`cnf`).
//!
//! Documents are fetched through [`Fetch`]. [`crate::fetch::HttpFetch`] is the implementation that uses the network.

mod address;
mod advice;
mod algorithm;
mod jwks;
mod keyring;
mod token;
mod url;

pub use address::{AddressRules, is_allowed};
pub use advice::{advice, needs_sign_in};
pub use algorithm::{Algorithms, BadAlgorithms, UpstreamAlgorithm};
pub use jwks::{BadDocument, IssuerKeys};
pub use keyring::{Fetch, FetchFailed, Fetched, KeysUnavailable, Verifier, VerifyFailed};
pub use token::{
    GROUPS_MAX, Trust, UPSTREAM_LEEWAY_SECONDS, UPSTREAM_LIFE_SECONDS_MAX, UpstreamRefused,
    UpstreamToken, Vouched, principal_id,
};
pub use url::{BadUrl, check_issuer, check_url};
