//! Keeps the credential that admitted a session, so that it can be exchanged again.

use std::sync::Arc;

use felix_model::TimeMs;
use serde::Deserialize;
use sha2::{Digest as _, Sha256};

use super::Secret;
use super::now;
use super::refused::Refused;
use crate::sign_in::Session;

/// Identifies the user who is charged with a failed attempt when a token exchange is rejected
/// ([`super::failures`]).
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) struct Payer([u8; 32]);

/// An identity provider's token, and the user whose failure count rises if the control plane rejects it.
#[derive(Clone, Debug)]
pub(super) struct ProviderToken {
    pub(super) token: Secret,
    pub(super) payer: Payer,
}

/// A browser's credential: either a provider token that the page holds, or a sign-in that the gateway stores.
#[derive(Clone, Debug)]
pub(super) enum Credential {
    Held(ProviderToken),
    Session(Arc<Session>),
    /// A newer provider token, sent by a page that first joined with the gateway's sign-in cookie. The token
    /// determines the permissions. The cookie's sign-in is kept too, because signing out must still close all of
    /// the browser's sockets.
    Renewed {
        shown: ProviderToken,
        session: Arc<Session>,
    },
}

impl Payer {
    /// Stands for all unidentified users, who share one limit on failed attempts.
    pub(super) const UNKNOWN: Self = Self([0; 32]);

    /// The user with this subject at the provider.
    pub(super) fn of(subject: &str) -> Self {
        Self(Sha256::digest(subject).into())
    }
}

impl Credential {
    /// Returns the provider's token, renewed first if necessary and possible.
    pub(super) async fn shown(&self) -> Result<ProviderToken, Refused> {
        match self {
            // The page's token has expired, but the gateway sign-in may still be valid.
            Self::Renewed { shown, session } if expiry(&shown.token) <= now() => {
                of_session(session).await
            }
            Self::Held(shown) | Self::Renewed { shown, .. } => Ok(shown.clone()),
            Self::Session(session) => of_session(session).await,
        }
    }

    /// Once the provider's last token has expired, checks that the provider still accepts the user.
    ///
    /// # Errors
    /// [`Refused::SignedOut`] if it does not. An unreachable provider does not sign the user out.
    pub(super) async fn confirm(&self) -> Result<(), Refused> {
        match self {
            Self::Held(_) | Self::Renewed { .. } => Ok(()),
            Self::Session(session) => session.confirm().await,
        }
    }

    /// The credential to use after the page has sent a newer token.
    pub(super) fn renewed_with(&self, shown: ProviderToken) -> Self {
        match self {
            Self::Held(_) => Self::Held(shown),
            Self::Session(session) | Self::Renewed { session, .. } => Self::Renewed {
                shown,
                session: Arc::clone(session),
            },
        }
    }

    pub(super) fn digest(&self) -> [u8; 32] {
        match self {
            Self::Held(shown) | Self::Renewed { shown, .. } => shown.token.digest(),
            Self::Session(session) => session.digest(),
        }
    }

    /// The expiry time that the credential states.
    pub(super) fn until(&self) -> TimeMs {
        match self {
            Self::Held(shown) | Self::Renewed { shown, .. } => expiry(&shown.token),
            Self::Session(session) => session.until(),
        }
    }

    /// Waits until the gateway sign-in ends. Never returns if the page joined with its own token.
    pub(super) async fn over(&self) {
        match self {
            Self::Held(_) => std::future::pending().await,
            Self::Session(session) | Self::Renewed { session, .. } => session.over().await,
        }
    }
}

async fn of_session(session: &Session) -> Result<ProviderToken, Refused> {
    Ok(ProviderToken {
        token: session.id_token().await?,
        payer: Payer::of(session.subject()),
    })
}

/// The token's `exp` claim, or 0 if it has none.
pub(crate) fn expiry(token: &Secret) -> TimeMs {
    #[derive(Deserialize)]
    struct Claims {
        exp: u64,
    }
    let claims = felix_auth::unverified_claims::<Claims>(token.reveal());
    TimeMs(claims.map_or(0, |claims| claims.exp.saturating_mul(1000)))
}

/// The token's `sub` claim. The caller must have verified the token.
pub(super) fn subject(token: &Secret) -> Option<String> {
    #[derive(Deserialize)]
    struct Claims {
        sub: String,
    }
    felix_auth::unverified_claims::<Claims>(token.reveal()).map(|claims| claims.sub)
}
