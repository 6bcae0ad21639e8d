//! Identity providers, service accounts, sessions, revocations and quotas.
//!
//! Sessions, principals and service accounts stay in the control plane. Brokers get the rest; see
//! [`crate::Catalogue::for_nodes`].

mod apply;
mod issuer;
mod quota;
mod revoked;
mod scram;
mod service;
mod session;

pub use felix_model::RevokedKind;
pub use issuer::{ClaimMappings, IssuerRecord, PrincipalRecord};
pub use quota::{QuotaLimits, QuotaScope, Quotas};
pub(crate) use revoked::kind_schema;
pub use revoked::{RevocationRecord, Revocations};
pub use scram::{Scram, ScramCredential};
pub use service::{
    ServiceAccountRecord, ServiceAccounts, ServiceKey, is_account_name, service_principal,
};
pub use session::{SessionAsk, SessionRecord, Sessions};
