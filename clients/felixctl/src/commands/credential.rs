//! Gets a valid token from the current settings.

use std::sync::Arc;
use std::time::Duration;

use felix_auth::Audience;
use felix_connect::Addresses;

use super::App;
use super::token::Claims;
use crate::api::Api;
use crate::cli::{CacheCommand, Command, GroupCommand, TransactionCommand};
use crate::credentials::{Exchange, Holder, ServiceKey, Source, Store, now_seconds};
use crate::exit::Failure;
use crate::secret::Secret;
use crate::settings::{Credential, Settings, read_token, trimmed};
use crate::trust::client_config;

/// Whether a command can safely run again after a broker refused it. A command that has consumed its input cannot be
/// repeated.
#[expect(
    clippy::wildcard_enum_match_arm,
    reason = "no other command is known to be safe"
)]
pub(crate) fn is_repeatable(command: &Command) -> bool {
    match command {
        Command::Pub(publish) => publish.data.is_some(),
        Command::Cache(CacheCommand::Put(put)) => put.source.value.is_some(),
        Command::Sub(_)
        | Command::Read(_)
        | Command::State(_)
        | Command::Counter(_)
        | Command::Transaction(TransactionCommand::Ls { .. })
        | Command::Group(GroupCommand::Consume(_) | GroupCommand::Poll(_))
        | Command::Cache(
            CacheCommand::Get { .. } | CacheCommand::LsKeys(_) | CacheCommand::Watch(_),
        ) => true,
        _ => false,
    }
}

/// The source of the tokens for one audience.
#[derive(Clone, Debug)]
pub(crate) enum Tokens {
    /// A token that the user supplied.
    Given(Secret),
    /// A file that another program renews.
    File(std::path::PathBuf),
    /// Tokens that `felixctl` gets and renews itself.
    Renewed(Arc<Source>),
}

impl Tokens {
    /// Returns the current token.
    ///
    /// # Errors
    /// When no token can be read or obtained.
    pub(crate) async fn token(&self) -> Result<Secret, Failure> {
        Ok(match self {
            Self::Given(token) => trimmed(token.reveal())?,
            Self::File(file) => read_token(file)?,
            Self::Renewed(source) => source.token().await?,
        })
    }
}

impl App {
    /// Returns the source of the tokens for an audience.
    pub(crate) fn tokens(
        &self,
        settings: &Settings,
        audience: Audience,
    ) -> Result<Tokens, Failure> {
        let (holder, store) = match settings.credential(audience)? {
            Credential::Token(token) => return Ok(Tokens::Given(token.clone())),
            Credential::TokenFile(file) => return Ok(Tokens::File(file.to_owned())),
            Credential::SignIn(_) => (Holder::Person, Some(self.store(settings)?)),
            Credential::ServiceAccount(file) => {
                let store = self.key_store(settings, &ServiceKey::read_private(file)?)?;
                (Holder::ServiceAccount(file.to_owned()), store)
            }
            Credential::File(file) => {
                let store = self.key_store(settings, &ServiceKey::from_credentials(file)?)?;
                (Holder::CredentialsFile(Arc::clone(file)), store)
            }
        };
        let exchange = self.exchange(settings)?;
        let source = Source::new(holder, audience, exchange, store);
        Ok(Tokens::Renewed(Arc::new(source)))
    }

    /// Returns the store for a service account key's tokens. Without a home directory there is no store, so each
    /// command exchanges the key again.
    fn key_store(&self, settings: &Settings, key: &ServiceKey) -> Result<Option<Store>, Failure> {
        let tenant = settings.tenant()?;
        let name = format!("key-{tenant}.{}", key.key_id);
        let file = self.config_file().ok();
        Ok(file.map(|file| Store::beside(&file, &name)))
    }

    /// After a `forbidden` error, marks the saved broker token for renewal, because the permission may have been
    /// granted after the token was issued. Returns whether the next attempt will have a new token.
    pub(crate) async fn expire_refused_token(&self, outcome: &Result<(), Failure>) -> bool {
        let is_forbidden = |failure: &Failure| failure.code.as_deref() == Some("forbidden");
        if !outcome.as_ref().is_err_and(is_forbidden) {
            return false;
        }
        match self
            .settings()
            .and_then(|it| self.tokens(&it, Audience::Broker))
        {
            Ok(Tokens::Renewed(source)) => source.expire().await.unwrap_or_default(),
            Ok(Tokens::Given(_) | Tokens::File(_)) | Err(_) => false,
        }
    }

    /// If a server refused a token that has expired, rewrites the failure to say when it expired. Expiry is checked
    /// only after a refusal, because this machine's clock may be wrong.
    pub(crate) fn explain_expiry(&self, failure: Failure) -> Failure {
        let expired = || {
            let audience = match failure.code.as_deref()? {
                "unauthenticated" => Audience::Broker,
                "unauthorized" => Audience::ControlPlane,
                _ => return None,
            };
            let token = match self.tokens(&self.settings().ok()?, audience).ok()? {
                Tokens::Given(token) => token,
                Tokens::File(file) => read_token(&file).ok()?,
                Tokens::Renewed(_) => return None,
            };
            let expires = Claims::decode(token.reveal()).ok()?.expires_at()?;
            let expires = u64::try_from(expires).ok()?;
            now_seconds().checked_sub(expires).map(Duration::from_secs)
        };
        let Some(ago) = expired() else { return failure };
        let message = format!("the token expired {} ago", indicatif::HumanDuration(ago));
        Failure { message, ..failure }
            .with_hint("get a new token, or sign in with `felixctl login`")
    }

    /// The control plane's token routes.
    ///
    /// # Errors
    /// When the settings lack the control plane's address or the tenant.
    pub(super) fn exchange(&self, settings: &Settings) -> Result<Exchange, Failure> {
        let urls = settings.controlplane_urls()?;
        Api::check_urls(urls, "the control plane")?;
        let files = settings.controlplane_tls()?;
        Ok(Exchange {
            addresses: Addresses::of(urls),
            tls: Arc::new(move |urls| Ok(client_config(urls, &files)?)),
            tenant: settings.tenant()?.to_owned(),
            timeout: self.timeout(),
        })
    }

    /// The store for the tokens of the context's sign-in.
    ///
    /// # Errors
    /// When no context is selected, or the user has no home directory.
    pub(super) fn store(&self, settings: &Settings) -> Result<Store, Failure> {
        let name = settings.context.as_deref().ok_or_else(|| {
            Failure::usage("no context is selected").with_hint("`felixctl context ls` lists them")
        })?;
        Ok(Store::beside(&self.config_file()?, name))
    }

    /// Returns an authenticated client for the control plane.
    ///
    /// # Errors
    /// When the settings lack its address, or no token can be obtained.
    pub async fn controlplane(&self, settings: &Settings) -> Result<Api, Failure> {
        self.controlplane_within(settings, self.timeout()).await
    }

    /// Like [`Self::controlplane`], with another request timeout.
    pub(super) async fn controlplane_within(
        &self,
        settings: &Settings,
        timeout: Duration,
    ) -> Result<Api, Failure> {
        let tokens = self.tokens(settings, Audience::ControlPlane)?;
        let url = settings.controlplane_urls()?;
        let tls = settings.controlplane_tls()?;
        let token = tokens.token().await?;
        let api = Api::new(url, Some(token), &tls, timeout, "the control plane")?;
        Ok(match tokens {
            Tokens::Renewed(source) => api.renewed_by(source),
            Tokens::Given(_) | Tokens::File(_) => api,
        })
    }
}
