//! Gives each reason for a missing token its exit status and hint.

use felix_connect::BadCredentialsFile;
use felix_connect::tokens::{BadServiceKey, BadToken, CredentialsRefused, ExchangeFailed, NoToken};
pub use felix_connect::tokens::{
    Credentials, Exchange, Holder, Issued, Person, ServiceKey, Source, Store, now_seconds,
};

use crate::api::Api;
use crate::exit::{Exit, Failure};

const SIGN_IN: &str = "`felixctl login` signs you in";

impl From<NoToken> for Failure {
    fn from(why: NoToken) -> Self {
        let refused = Self::new(Exit::Refused, why.to_string());
        match why {
            NoToken::Key(bad) => bad.into(),
            NoToken::Store(bad) => bad.into(),
            NoToken::Exchange(failed) => failed.into(),
            NoToken::KeyRefused { key_tenant, tenant, is_in_credentials_file, .. }
                if key_tenant != tenant && key_tenant != felix_meta::installation::TENANT =>
            {
                let hint = match is_in_credentials_file {
                    true => "leave out --tenant and FELIX_AUTH_TENANT, or use a credentials file of that tenant",
                    false => "check the tenant's name with `felixctl tenant ls`; if it is right, an operator can save a current key with `felixctl cluster connect` on a member",
                };
                Self::usage(format!(
                    "there is no tenant {tenant}, or this key of tenant {key_tenant} does not work in it"
                ))
                .with_hint(hint)
            }
            NoToken::KeyRefused { refusal, .. } => match Self::from(refusal) {
                failure if failure.hint.is_some() => failure,
                failure => failure.with_hint(
                    "check that the account is enabled and has a role, and that its key has neither expired nor been removed",
                ),
            },
            NoToken::SessionEnded(Some(refusal)) => {
                let failure = Self::from(refusal);
                let message = format!("{refused}: {failure}");
                Self { message, ..failure }.with_hint(SIGN_IN)
            }
            NoToken::SessionEnded(None) | NoToken::NotSignedIn | NoToken::SignedInElsewhere { .. } => {
                refused.with_hint(SIGN_IN)
            }
            NoToken::NoPermissions(_) => refused
                .with_hint("`felixctl whoami` shows your rights; sign in again after you get a role"),
        }
    }
}

impl From<ExchangeFailed> for Failure {
    fn from(failed: ExchangeFailed) -> Self {
        let other = Self::failed(failed.to_string());
        match failed {
            ExchangeFailed::Client(why) => why.downcast::<Self>().map_or(other, |own| *own),
            ExchangeFailed::Http { url, failed } => {
                Api::failure("the control plane", &url, *failed, true)
            }
            ExchangeFailed::Malformed => other,
        }
    }
}

impl From<BadToken> for Failure {
    fn from(bad: BadToken) -> Self {
        Self::usage(bad.to_string())
    }
}

impl From<BadCredentialsFile> for Failure {
    fn from(bad: BadCredentialsFile) -> Self {
        Self::usage(bad.to_string()).with_code("invalid_config")
    }
}

impl From<BadServiceKey> for Failure {
    fn from(bad: BadServiceKey) -> Self {
        let failure = Self::usage(bad.to_string());
        match bad {
            BadServiceKey::NotPrivate { file, .. } => {
                failure.with_hint(format!("chmod 600 {}", file.display()))
            }
            BadServiceKey::Unreadable { .. } => failure,
            BadServiceKey::Malformed { .. } => {
                failure.with_hint("`felixctl service-account key add NAME --out FILE` writes one")
            }
        }
    }
}

impl From<CredentialsRefused> for Failure {
    fn from(refused: CredentialsRefused) -> Self {
        let message = refused.to_string();
        match refused {
            CredentialsRefused::NotPrivate { file, .. } => Self::usage(message)
                .with_hint(format!("chmod 600 {}, then sign in again", file.display())),
            CredentialsRefused::Malformed { .. } => Self::usage(message)
                .with_hint("`felixctl logout` removes it, then `felixctl login` creates a new one"),
            CredentialsRefused::Io { .. } => Self::failed(message),
        }
    }
}
