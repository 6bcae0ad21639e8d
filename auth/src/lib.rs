//! Authenticates principals and checks their permissions.
//!
//! This crate defines the Felix token (an EdDSA JWT), its signing keys, the permission grammar and the permission
//! matcher. The control plane mints tokens with it. The broker, gateway and Kafka listener verify them with it, so all
//! agree on what a token means.
//!
//! It uses no files and no clock (time is an argument), and only [`fetch`] opens sockets. It does not know which
//! tenants exist: a token of a tenant without keys gets the same error as a token with an unknown key.
//!
//! Begin with [`verify()`], which turns a token into a [`Principal`]; then read [`Permission`] for the grammar and
//! [`Permissions`] for how a check is answered without allocating.

#![warn(clippy::print_stdout, clippy::print_stderr)]

mod action;
mod certificate;
mod digest;
mod explain;
pub mod fetch;
mod key;
mod matcher;
mod narrow;
mod object;
pub mod oidc;
mod permission;
mod principal;
mod resource;
mod revoked;
mod roles;
pub mod scram;
mod secret;
mod token;
mod verify;

pub use felix_model::RevokedKind;

pub use action::{Action, UnknownAction};
pub use certificate::{CertificateNames, PRINCIPAL_URI};
pub use explain::{Ended, Explanation, Lacks, NearMiss, Verdict, explain, explain_principal};
pub use key::{BadKey, Jwk, Jwks, KeySet, PublicKey, SigningKey};
pub use matcher::Permissions;
pub use narrow::{Ask, NarrowRefused, narrow};
pub use object::{BadObject, NamePattern, Object};
pub use permission::{BadPermission, Permission};
pub use principal::{ActorToken, Principal, RELAY_HEADER};
pub use resource::Resource;
pub use revoked::{Revocation, Revocations, RevokedBy};
pub use roles::{
    Grouping, Held, Policy, TENANT_ADMIN_ROLE, expand, granted, held_by, tenant_admin_policies,
};
pub use secret::{
    NoRandomness, NotACredential, RefreshToken, SERVICE_KEY_PREFIX, Secret, ServiceCredential,
    random_id,
};
pub use token::{
    Audience, Claims, ISSUER, LEEWAY_SECONDS, LIFETIME_SECONDS_MAX, MintFailed, TOKEN_BYTES_MAX,
    issuer_digest, mint,
};
pub use verify::{TokenRefused, claimed_key, claimed_tenant, unverified_claims, verify};
