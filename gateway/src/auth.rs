//! Sets up authentication from the configuration: allowed origins, the gateway's own sign-in, and the token exchange.

use std::path::{Path, PathBuf};
use std::sync::Arc;

use axum::extract::FromRef;
use felix_controlplane_client::{BadEndpoint, Trust};
use felix_model::TenantId;
use felix_process::{text, tls};
use rustls::pki_types::CertificateDer;

use crate::app::App;
use crate::config::Config;
use crate::console::Console;
use crate::identity::{self, Identity, Secret};
use crate::origin::{BadOrigin, Origins};
use crate::sign_in::{self, SignIn};

/// The maximum size of a client secret.
const SECRET_BYTES_MAX: usize = 4_096;

/// Why authentication could not be set up. Nothing was started.
#[derive(Debug, thiserror::Error)]
pub enum AuthRefused {
    /// The tenant's name is invalid.
    #[error("tenant: {0}")]
    Tenant(felix_model::BadName),
    /// An origin is not valid.
    #[error("public_url or origins: {0}")]
    Origin(#[from] BadOrigin),
    /// The control plane's address is invalid.
    #[error("controlplane_url: {0}")]
    ControlPlane(#[from] BadEndpoint),
    /// A file cannot be read, or its content is invalid.
    #[error("{key}: {}: {why}", path.display())]
    File {
        /// The configuration key that names the file.
        key: &'static str,
        /// The file.
        path: PathBuf,
        /// The problem with the file.
        why: String,
    },
    /// The HTTP client could not be made.
    #[error("cannot create an HTTP client for the identity provider: {0}")]
    Client(#[from] reqwest::Error),
}

/// The components that authenticate browsers.
#[derive(Debug)]
pub(crate) struct Auth {
    pub(crate) origins: Origins,
    pub(crate) trusted_proxies: usize,
    pub(crate) sign_in: Arc<SignIn>,
    pub(crate) identity: Identity,
    tenant: TenantId,
    /// The roots that are trusted for the control plane's certificate.
    trust: Trust,
}

impl Auth {
    /// Reads the files that the configuration names, and makes no request yet. Must be called on a runtime.
    ///
    /// # Errors
    /// [`AuthRefused`] says what to change.
    pub(crate) fn open(config: &Config, trusted_proxies: usize) -> Result<Self, AuthRefused> {
        let tenant = TenantId::new(&config.tenant).map_err(AuthRefused::Tenant)?;
        let roots = config.broker_ca.as_deref().map(read_roots).transpose()?;
        let (trust, provider_roots) = roots.unwrap_or_default();
        let client_secret = config.oidc_client_secret_file.as_deref();
        let origins = Origins::new(config.public_url.as_deref(), &config.origins)?;
        let sign_in = SignIn::new(sign_in::Settings {
            issuer: config.oidc_issuer.clone(),
            client_id: config.oidc_client_id.clone(),
            client_secret: client_secret.map(read_secret).transpose()?,
            scopes: config.oidc_scopes.clone(),
            provider_roots: provider_roots.clone(),
            origins: origins.clone(),
            trusted_proxies,
        })?;
        let settings = identity::Settings {
            tenant: tenant.clone(),
            controlplane_url: config.controlplane_url.clone(),
            controlplane_trust: trust.clone(),
            issuer: config.oidc_issuer.clone(),
            client_id: config.oidc_client_id.clone(),
            provider_roots,
            credential: config.credential_file.clone(),
        };
        let identity = Identity::new(settings, sign_in.sessions())?;
        Ok(Self {
            origins,
            trusted_proxies,
            identity,
            sign_in: Arc::new(sign_in),
            tenant,
            trust,
        })
    }

    /// Sets up the console's client for the control plane.
    ///
    /// # Errors
    /// When the control plane's address cannot be used.
    pub(crate) fn console(&self, config: &Config) -> Result<Console, AuthRefused> {
        Ok(Console::new(config, self.tenant.clone(), &self.trust)?)
    }
}

impl FromRef<App> for Arc<SignIn> {
    fn from_ref(app: &App) -> Self {
        Self::clone(&app.auth.sign_in)
    }
}

fn read_roots(path: &Path) -> Result<(Trust, Vec<CertificateDer<'static>>), AuthRefused> {
    let unusable = |why: String| AuthRefused::File {
        key: "broker_ca",
        path: path.to_owned(),
        why,
    };
    let pem = tls::read_pem(path).map_err(|error| unusable(error.to_string()))?;
    let roots = tls::parse_certificates(&pem).map_err(unusable)?;
    let trust = Trust::roots_file(path).map_err(|error| unusable(error.to_string()))?;
    Ok((trust, roots))
}

fn read_secret(path: &Path) -> Result<Secret, AuthRefused> {
    let unusable = |why: String| AuthRefused::File {
        key: "oidc_client_secret_file",
        path: path.to_owned(),
        why,
    };
    let text = text::read_secret(path).map_err(|error| unusable(error.to_string()))?;
    match text.as_str() {
        "" => Err(unusable("it is empty".into())),
        secret if secret.len() > SECRET_BYTES_MAX => {
            Err(unusable("the file is too large for a client secret".into()))
        }
        secret => Ok(Secret::new(secret)),
    }
}
