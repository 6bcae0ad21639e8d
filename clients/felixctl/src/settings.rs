//! The connection settings of a command. A setting that is missing is a usage error, which names its flag.

use std::ops::Deref;
use std::path::Path;

use felix_auth::Audience;
pub(crate) use felix_connect::limits::TOKEN_BYTES_MAX;
pub use felix_connect::tokens::{read_token, trimmed};
use felix_connect::{Addresses, BadSettings, CredentialsFile};
pub use felix_connect::{Credential, Origin};
use serde::Serialize;

use crate::cli::ConnectionOptions;
use crate::contexts::Contexts;
use crate::exit::Failure;
use crate::trust::{Identity, Tls};

/// One setting as `context show` prints it.
#[derive(Clone, Debug, PartialEq, Eq, Serialize)]
pub struct Setting {
    pub setting: &'static str,
    /// The setting's value. Tokens are redacted.
    pub value: Option<String>,
    /// Where the value came from.
    pub origin: Origin,
}

/// The effective connection settings.
#[derive(Clone, Debug)]
pub struct Settings(felix_connect::Settings);

impl Deref for Settings {
    type Target = felix_connect::Settings;

    fn deref(&self) -> &Self::Target {
        &self.0
    }
}

impl Settings {
    /// See [`felix_connect::Settings::resolve`].
    pub fn resolve(
        given: ConnectionOptions,
        contexts: &Contexts,
        named: Option<&str>,
    ) -> Result<Self, Failure> {
        match felix_connect::Settings::resolve(given.flags, given.environment, contexts, named) {
            Ok(settings) => Ok(Self(settings)),
            Err(BadSettings::Contexts(why)) => Err(why.into()),
            Err(BadSettings::Credentials(why)) => Err(why.into()),
        }
    }

    /// The brokers to try.
    ///
    /// # Errors
    /// When none is configured.
    pub fn brokers(&self) -> Result<&[String], Failure> {
        match self.connection.brokers.as_deref() {
            Some(brokers) if !brokers.is_empty() => Ok(brokers),
            _ => Err(unset("broker", "--brokers")),
        }
    }

    /// The tenant to act in.
    pub fn tenant(&self) -> Result<&str, Failure> {
        self.connection
            .tenant
            .as_deref()
            .ok_or_else(|| unset("tenant", "--tenant"))
    }

    /// The namespace to act in, or `default` if none is set.
    #[must_use]
    pub fn namespace(&self) -> &str {
        self.connection.namespace.as_deref().unwrap_or("default")
    }

    /// The name expected in the brokers' certificates, if it differs from the address that the client connects to.
    #[must_use]
    pub fn server_name(&self) -> Option<&str> {
        self.connection.server_name.as_deref()
    }

    /// The credentials file in use.
    #[must_use]
    pub fn credentials_file(&self) -> Option<&Path> {
        self.connection.credentials_file.as_deref()
    }

    /// The contents of the credentials file in use.
    #[must_use]
    pub fn credentials(&self) -> Option<CredentialsFile> {
        self.credentials.as_ref().map(|file| file.last_valid())
    }

    /// File with the certificate authority of the brokers, when one was named.
    #[must_use]
    pub fn ca_file(&self) -> Option<&Path> {
        self.connection.ca_file.as_deref()
    }

    /// The certificate that is presented to brokers and to an `https` control plane, when one was named.
    ///
    /// # Errors
    /// When the certificate was named without its key, or the key without its certificate.
    pub fn client_identity(&self) -> Result<Option<Identity>, Failure> {
        let own = &self.connection;
        match (&own.client_cert_file, &own.client_key_file) {
            (None, None) => Ok(None),
            (Some(cert_file), Some(key_file)) => Ok(Some(Identity {
                cert_file: cert_file.clone(),
                key_file: key_file.clone(),
            })),
            (Some(_), None) => Err(half("a client certificate", "--client-key-file")),
            (None, Some(_)) => Err(half(
                "the key of a client certificate",
                "--client-cert-file",
            )),
        }
    }

    /// The trusted authorities and the client certificate for the control plane.
    pub fn controlplane_tls(&self) -> Result<Tls, Failure> {
        let own = self.connection.controlplane_ca_file.as_deref();
        // The control plane may have a publicly trusted certificate. So trust the system's authorities, unless an
        // authority was configured specifically for the control plane.
        let system_roots = match self.credentials() {
            Some(file) if self.origin("controlplane_ca_file") == Origin::Credentials => {
                file.system_roots
            }
            Some(_) | None => own.is_none(),
        };
        let uses_tls = self
            .controlplane_urls()
            .is_ok_and(|urls| urls.contains("https://"));
        let of_brokers = self.ca_file().filter(|_| uses_tls);
        Ok(Tls {
            ca_file: own.or(of_brokers).map(Path::to_owned),
            system_roots,
            identity: self.client_identity()?,
        })
    }

    /// See [`felix_connect::Settings::best_credential`].
    pub fn credential(&self, audience: Audience) -> Result<Credential<'_>, Failure> {
        let flag = match audience {
            Audience::Broker => "--token-file, `felixctl login`",
            Audience::ControlPlane => "--controlplane-token-file, `felixctl login`",
        };
        let best = self.best_credential(audience);
        best.map(|it| it.1).ok_or_else(|| unset("token", flag))
    }

    /// The control plane's addresses, separated by commas.
    ///
    /// # Errors
    /// When none is configured.
    pub fn controlplane_urls(&self) -> Result<&str, Failure> {
        self.connection
            .controlplane_url
            .as_deref()
            .map(|url| url.trim_end_matches('/'))
            .ok_or_else(|| unset("control plane address", "--controlplane-url"))
    }

    /// The control plane's first address, without a trailing slash.
    pub fn controlplane_url(&self) -> Result<&str, Failure> {
        let first = Addresses::split(self.controlplane_urls()?).next();
        Ok(first.unwrap_or_default())
    }

    /// The address of the broker's metrics and administration listener.
    ///
    /// # Errors
    /// When it is not configured.
    pub fn broker_admin_url(&self) -> Result<&str, Failure> {
        self.connection
            .broker_admin_url
            .as_deref()
            .map(|url| url.trim_end_matches('/'))
            .ok_or_else(|| unset("broker admin address", "--broker-admin-url"))
    }

    /// Every setting with its origin, tokens redacted.
    #[must_use]
    pub fn explain(&self) -> Vec<Setting> {
        let explain = |(setting, value): (&'static str, Option<String>)| {
            let (value, origin) = match (setting, value) {
                ("credentials_file", None) => return None,
                ("namespace", None) => (Some(self.namespace().to_owned()), Origin::Default),
                (_, value) => (value, self.origin(setting)),
            };
            Some(Setting {
                setting,
                value,
                origin,
            })
        };
        self.connection
            .shown()
            .into_iter()
            .filter_map(explain)
            .collect()
    }
}

fn half(what: &str, missing: &str) -> Failure {
    Failure::usage(format!("{what} was given alone; both files are needed"))
        .with_hint(format!("give {missing} too"))
}

fn unset(what: &str, flag: &str) -> Failure {
    Failure::usage(format!("no {what} is configured")).with_hint(format!(
        "give {flag}, set FELIX_CREDENTIALS, select a context, or start a node with `felixctl dev`"
    ))
}
