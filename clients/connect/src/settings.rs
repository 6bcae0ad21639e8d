//! Resolves the connection settings and records the origin of each. The order of precedence is flag, environment,
//! context, credentials file, default.

use std::collections::BTreeMap;
use std::path::Path;
use std::sync::Arc;

use felix_model::Audience;
use serde::Serialize;

use crate::{
    BadCredentialsFile, Connection, Contexts, ContextsRefused, Secret, SignIn, WatchedFile,
};

/// The origin of a setting, from the lowest precedence to the highest.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize)]
#[serde(rename_all = "snake_case")]
pub enum Origin {
    Unset,
    Default,
    Credentials,
    Context,
    Environment,
    /// A flag of `felixctl`.
    Flag,
}

/// A credential that identifies the caller.
#[derive(Clone, Copy, Debug)]
pub enum Credential<'a> {
    /// A token that the user supplied.
    Token(&'a Secret),
    /// A file with a token, which another program renews.
    TokenFile(&'a Path),
    /// The tokens of a sign-in.
    SignIn(&'a SignIn),
    /// The key of a service account.
    ServiceAccount(&'a Path),
    /// The key in a credentials file.
    File(&'a Arc<WatchedFile>),
}

/// Why the settings could not be resolved.
#[derive(Debug, thiserror::Error)]
pub enum BadSettings {
    #[error(transparent)]
    Contexts(#[from] ContextsRefused),
    #[error(transparent)]
    Credentials(#[from] BadCredentialsFile),
}

/// The effective connection settings.
#[derive(Clone, Debug, Default)]
pub struct Settings {
    /// The name of the context in use, if any.
    pub context: Option<String>,
    pub connection: Connection,
    /// The credentials file in use.
    pub credentials: Option<Arc<WatchedFile>>,
    origins: BTreeMap<&'static str, Origin>,
}

impl Settings {
    /// Merges the flags and the environment with the named context. If no context is named, uses the credentials file,
    /// or else the selected context. The credentials file and the selected context are never combined, because they
    /// could belong to different clusters.
    pub fn resolve(
        flags: Connection,
        mut environment: Connection,
        contexts: &Contexts,
        named: Option<&str>,
    ) -> Result<Self, BadSettings> {
        if named.is_some() {
            environment.credentials_file = None;
        }
        let mut settings = Self::default();
        settings.fill(flags, Origin::Flag);
        settings.fill(environment, Origin::Environment);
        if settings.connection.credentials_file.is_none()
            && let Some(name) = named.or(contexts.current.as_deref())
        {
            settings.context = Some(name.to_owned());
            settings.fill_from_context(contexts.get(name)?.clone());
        }
        if let Some(path) = settings.connection.credentials_file.clone() {
            settings.fill_from_credentials(WatchedFile::open(path)?);
        }
        settings.keep_one_token();
        Ok(settings)
    }

    fn fill(&mut self, source: Connection, origin: Origin) {
        for (name, value) in source.shown() {
            if value.is_some() {
                self.origins.entry(name).or_insert(origin);
            }
        }
        self.connection = std::mem::take(&mut self.connection).or(source);
    }

    fn fill_from_context(&mut self, mut context: Connection) {
        // A certificate and its key must match, so the context never completes half a pair.
        if self.connection.client_cert_file.is_some() || self.connection.client_key_file.is_some() {
            context.client_cert_file = None;
            context.client_key_file = None;
        }
        self.fill(context, Origin::Context);
    }

    fn fill_from_credentials(&mut self, watched: WatchedFile) {
        let file = watched.last_valid();
        self.credentials = Some(Arc::new(watched));
        let has_ca_file = self.connection.ca_file.is_some();
        let authorities = self.authorities_file().filter(|_| !has_ca_file);
        let source = Connection {
            brokers: Some(file.brokers),
            tenant: Some(file.tenant),
            namespace: Some(file.namespace),
            controlplane_url: Some(file.controlplane.join(",")),
            controlplane_ca_file: authorities.map(Path::to_owned),
            server_name: file.server_name,
            ..Connection::default()
        };
        self.fill(source, Origin::Credentials);
    }

    /// Of a token and a token file, keeps the one with the higher precedence, and at equal precedence the token.
    fn keep_one_token(&mut self) {
        if self.origin("token") < self.origin("token_file") {
            self.connection.token = None;
            self.origins.remove("token");
        } else {
            self.connection.token_file = None;
            self.origins.remove("token_file");
        }
        if self.origin("controlplane_token") < self.origin("controlplane_token_file") {
            self.connection.controlplane_token = None;
            self.origins.remove("controlplane_token");
        } else {
            self.connection.controlplane_token_file = None;
            self.origins.remove("controlplane_token_file");
        }
    }

    #[must_use]
    pub fn origin(&self, name: &str) -> Origin {
        self.origins.get(name).copied().unwrap_or(Origin::Unset)
    }

    /// A PEM bundle with the brokers' authorities: the CA file, or else the credentials file, which also works as one.
    #[must_use]
    pub fn authorities_file(&self) -> Option<&Path> {
        let file = self.credentials.as_ref();
        let has_own = file.is_some_and(|file| !file.last_valid().certificates.trim().is_empty());
        let own = self.connection.credentials_file.as_deref();
        let named = self.connection.ca_file.as_deref();
        named.or_else(|| own.filter(|_| has_own))
    }

    /// The credential of the highest precedence for an audience. At equal precedence, a service account's key comes
    /// first, then a sign-in, a token, and the credentials file.
    #[must_use]
    pub fn best_credential(&self, audience: Audience) -> Option<(Origin, Credential<'_>)> {
        let own = &self.connection;
        let ((token, token_name), (file, file_name)) = match audience {
            Audience::Broker => ((&own.token, "token"), (&own.token_file, "token_file")),
            Audience::ControlPlane => (
                (&own.controlplane_token, "controlplane_token"),
                (&own.controlplane_token_file, "controlplane_token_file"),
            ),
        };
        let key = own.service_account_key_file.as_deref();
        let said = [
            (
                self.credentials.as_ref().map(Credential::File),
                "credentials_file",
            ),
            (token.as_ref().map(Credential::Token), token_name),
            (file.as_deref().map(Credential::TokenFile), file_name),
            (own.sign_in.as_ref().map(Credential::SignIn), "sign_in"),
            (
                key.map(Credential::ServiceAccount),
                "service_account_key_file",
            ),
        ];
        // `max_by_key` returns the last of equal maximums, so the order above breaks ties.
        said.into_iter()
            .filter_map(|(credential, name)| Some((self.origin(name), credential?)))
            .max_by_key(|(origin, _)| *origin)
    }
}
