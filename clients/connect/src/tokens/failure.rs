//! Says why a sign-in or a service account has no token.

use felix_model::Audience;

use super::{BadServiceKey, CredentialsRefused, ExchangeFailed};

/// Why a [`Source`](super::Source) has no token.
#[derive(Debug, thiserror::Error)]
pub enum NoToken {
    #[error(transparent)]
    Key(#[from] BadServiceKey),
    #[error(transparent)]
    Store(#[from] CredentialsRefused),
    #[error("no control plane issued a token ({0})")]
    Exchange(#[from] ExchangeFailed),
    #[error(
        "the control plane refused the service account's key: {refusal}; check that the account is enabled, has a \
         role and still has this key"
    )]
    KeyRefused {
        refusal: ExchangeFailed,
        /// The tenant that issued the key.
        key_tenant: String,
        /// The tenant in which it was refused.
        tenant: String,
        is_in_credentials_file: bool,
    },
    #[error("you are not signed in")]
    NotSignedIn,
    #[error(
        "you are signed in to tenant {saved_tenant} at {saved_url}, and not to tenant {tenant} at {url}"
    )]
    SignedInElsewhere {
        saved_tenant: String,
        saved_url: String,
        tenant: String,
        url: String,
    },
    /// It has the control plane's refusal, unless an earlier attempt got that.
    #[error("your session has ended")]
    SessionEnded(Option<ExchangeFailed>),
    #[error("you had no permissions on {} when you signed in", service(*.0))]
    NoPermissions(Audience),
}

impl NoToken {
    /// Whether a user must sign in to get a token.
    #[must_use]
    pub fn needs_sign_in(&self) -> bool {
        matches!(
            self,
            Self::NotSignedIn
                | Self::SignedInElsewhere { .. }
                | Self::SessionEnded(_)
                | Self::NoPermissions(_)
        )
    }
}

fn service(audience: Audience) -> &'static str {
    match audience {
        Audience::Broker => "brokers",
        Audience::ControlPlane => "the control plane",
    }
}
