//! Reads connection settings from environment variables and from `felixctl`'s contexts.

use std::path::{Path, PathBuf};
use std::sync::Arc;

use felix_connect::tokens::{Holder, Store, read_token, trimmed};
use felix_connect::{BadSettings, Connection, Contexts, Credential, Origin, Settings, WatchedFile};
use felix_model::{Audience, Remedy};

use super::{Builder, ClientCertificate};
use crate::account::Urls;
use crate::client::Client;
use crate::config::BadConfig;
use crate::error::ConnectFailed;
use crate::token::TokenSource;
use crate::trust::Trust;

/// Connects with the settings of the environment or the current `felixctl` context; see [`Builder::with_env`].
///
/// # Errors
/// When the settings are incomplete, or as [`Builder::connect`].
pub async fn connect() -> Result<Client, ConnectFailed> {
    Client::builder().with_env()?.connect().await
}

impl Builder {
    /// Fills the settings that are still unset from a credentials file. The client reads the file again whenever it
    /// needs the key, the certificates or the addresses, so a renewed file needs no restart.
    ///
    /// # Errors
    /// When the file is unreadable, damaged or not a credentials file.
    pub fn with_credentials(mut self, path: impl Into<PathBuf>) -> Result<Self, BadConfig> {
        let watched = WatchedFile::open(path.into()).map_err(BadConfig::environment)?;
        self.watch(&Arc::new(watched));
        Ok(self)
    }

    /// Fills the settings that are still unset from `felixctl`'s environment variables, and then from the
    /// [credentials file](Self::with_credentials) in `FELIX_CREDENTIALS` or from a context.
    ///
    /// If `FELIX_CONTEXT` names a context, that context is used instead of the file in `FELIX_CREDENTIALS`. If neither
    /// variable is set, the current context is used, but only if no broker was given. This keeps the context's token
    /// from going to another cluster. If the context holds a user's login, the client shares its saved tokens with
    /// `felixctl`.
    ///
    /// # Errors
    /// When the context cannot be read, or the broker, tenant or token is still missing.
    pub fn with_env(self) -> Result<Self, BadConfig> {
        let context = variable("FELIX_CONTEXT");
        self.resolve(context.as_ref().map(|it| it.to_string_lossy()).as_deref())
    }

    /// Like [`with_env`](Self::with_env), but uses the `felixctl` context with this name.
    ///
    /// # Errors
    /// As for [`with_env`](Self::with_env), and when the context does not exist.
    pub fn with_context(self, name: &str) -> Result<Self, BadConfig> {
        self.resolve(Some(name))
    }

    fn resolve(mut self, context: Option<&str>) -> Result<Self, BadConfig> {
        let environment = Connection::from_environment();
        let names_cluster = !self.brokers.is_empty()
            || environment.brokers.is_some()
            || environment.credentials_file.is_some();
        let file = contexts_file();
        let contexts = file
            .as_deref()
            .filter(|_| context.is_some() || !names_cluster);
        let settings = settings_of(environment.clone(), contexts, context)?;
        self.fill_credential(&settings, file.as_deref())?;
        self.fill(settings)?;
        if self.needs_controlplane() {
            // As in felixctl, a key is exchanged at the control plane of the current context.
            let current = settings_of(environment, file.as_deref(), context)?.connection;
            self.controlplane_urls = current.controlplane_url.map(Urls::Fixed);
            self.controlplane_ca_file = current.controlplane_ca_file.or(current.ca_file);
        }
        let (missing, name) = if self.brokers.is_empty() {
            ("broker", "FELIX_BROKERS")
        } else if self.tenant.is_empty() {
            ("tenant", "FELIX_AUTH_TENANT")
        } else if self.token.is_none() && self.holder.is_none() {
            ("token", "FELIX_AUTH_TOKEN_FILE")
        } else if self.needs_controlplane() {
            ("control plane address", "FELIX_CONTROLPLANE_URL")
        } else {
            return Ok(self);
        };
        Err(BadConfig::environment(format_args!(
            "no {missing} is configured; set {name}, FELIX_CREDENTIALS or FELIX_CONTEXT, or {}",
            Remedy::StartNode
        )))
    }

    fn needs_controlplane(&self) -> bool {
        self.token.is_none() && self.holder.is_some() && self.controlplane_urls.is_none()
    }

    fn fill_credential(
        &mut self,
        settings: &Settings,
        contexts: Option<&Path>,
    ) -> Result<(), BadConfig> {
        if self.token.is_some() || self.holder.is_some() {
            return Ok(());
        }
        match settings.best_credential(Audience::Broker).map(|it| it.1) {
            Some(Credential::Token(token)) => {
                let token = trimmed(token.reveal()).map_err(BadConfig::environment)?;
                self.token = Some(TokenSource::fixed(token.reveal()));
            }
            Some(Credential::TokenFile(file)) => self.token = Some(from_file(file.into())),
            Some(Credential::ServiceAccount(file)) => {
                self.holder = Some(Holder::ServiceAccount(file.to_owned()));
            }
            Some(Credential::SignIn(_)) => {
                let context = contexts.zip(settings.context.as_deref());
                self.store = context.map(|(file, name)| Store::beside(file, name));
                self.holder = Some(Holder::Person);
            }
            Some(Credential::File(_)) | None => {}
        }
        Ok(())
    }

    /// Takes the settings that the code has not made. Those of a credentials file are left to [`Self::watch`].
    fn fill(&mut self, settings: Settings) -> Result<(), BadConfig> {
        let is_fixed = |name| settings.origin(name) != Origin::Credentials;
        let own = settings.connection.clone();
        if self.brokers.is_empty() && is_fixed("brokers") {
            self.brokers = own.brokers.unwrap_or_default();
        }
        if self.tenant.is_empty() {
            self.tenant = own.tenant.unwrap_or_default();
        }
        self.namespace = self.namespace.take().or(own.namespace);
        self.server_name = self.server_name.take().or(own.server_name);
        if !matches!(self.controlplane_urls, Some(Urls::Fixed(_)))
            && let Some(urls) = own
                .controlplane_url
                .filter(|_| is_fixed("controlplane_url"))
        {
            self.controlplane_urls = Some(Urls::Fixed(urls));
        }
        if self.controlplane_ca_file.is_none() && is_fixed("controlplane_ca_file") {
            self.controlplane_ca_file = own.controlplane_ca_file;
        }
        if let (Trust::System, Some(file)) = (&self.trust, own.ca_file) {
            self.trust = Trust::File(file);
        }
        if matches!(self.identity, ClientCertificate::Nobody) {
            self.identity = match (own.client_cert_file, own.client_key_file) {
                (Some(chain), Some(key)) => ClientCertificate::Files { chain, key },
                (None, None) => ClientCertificate::Nobody,
                _ => {
                    let why = "the client certificate and key files must be set together";
                    return Err(BadConfig::environment(why));
                }
            };
        }
        if let Some(watched) = settings.credentials {
            self.watch(&watched);
        }
        Ok(())
    }

    /// Takes the unset settings from a credentials file, and follows its changes.
    fn watch(&mut self, watched: &Arc<WatchedFile>) {
        let file = watched.last_valid();
        if self.brokers.is_empty() {
            self.brokers = file.brokers;
            self.brokers_file = Some(Arc::clone(watched));
        }
        if self.tenant.is_empty() {
            self.tenant = file.tenant;
        }
        self.namespace.get_or_insert(file.namespace);
        self.server_name = self.server_name.take().or(file.server_name);
        if matches!(self.trust, Trust::System) {
            self.trust = Trust::Credentials(Arc::clone(watched));
        }
        self.holder
            .get_or_insert_with(|| Holder::CredentialsFile(Arc::clone(watched)));
        self.controlplane_urls
            .get_or_insert_with(|| Urls::Credentials(Arc::clone(watched)));
    }
}

fn settings_of(
    environment: Connection,
    contexts_file: Option<&Path>,
    context: Option<&str>,
) -> Result<Settings, BadConfig> {
    let resolve = || {
        let contexts = match contexts_file {
            Some(file) => Contexts::load(file)?.with_full_paths(file),
            None => Contexts::default(),
        };
        Settings::resolve(Connection::default(), environment, &contexts, context)
    };
    resolve().map_err(|bad| match bad {
        BadSettings::Contexts(why) => {
            BadConfig::environment(format_args!("{why}; {}", Remedy::ListContexts))
        }
        BadSettings::Credentials(why) => BadConfig::environment(why),
    })
}

fn variable(name: &str) -> Option<std::ffi::OsString> {
    std::env::var_os(name).filter(|value| !value.is_empty())
}

fn contexts_file() -> Option<PathBuf> {
    let path = |name| variable(name).map(PathBuf::from);
    path("FELIX_CLI_CONFIG")
        .or_else(|| Contexts::default_file(path("XDG_CONFIG_HOME"), std::env::home_dir()))
}

/// Reads the file for each new token, so that it can be replaced without a restart.
fn from_file(file: Arc<Path>) -> TokenSource {
    TokenSource::provider(move || {
        let file = Arc::clone(&file);
        async move {
            let read = tokio::task::spawn_blocking(move || read_token(&file)).await;
            let token = read.map_err(|error| error.to_string())?;
            token
                .map(|it| it.reveal().to_owned())
                .map_err(|bad| bad.to_string())
        }
    })
}
