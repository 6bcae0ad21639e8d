//! Resolves the connection settings and records the origin of each. The order of precedence is flag, environment,
//! context, credentials file, default.

use std::collections::BTreeMap;
use std::path::{Path, PathBuf};

use clap::ArgMatches;
use clap::parser::ValueSource;
use felix_auth::Audience;
use felix_client::CredentialsFile;
use felix_controlplane_client::Addresses;
use serde::Serialize;

use crate::cli::Connection;
use crate::contexts::Contexts;
use crate::credentials::read_credentials;
use crate::exit::Failure;
use crate::secret::Secret;
use crate::sign_in::SignIn;
use crate::trust::{Identity, Tls};

/// The largest token that a server accepts.
pub(crate) const TOKEN_BYTES_MAX: u64 = 16 * 1024;

/// The origin of a setting, from the lowest precedence to the highest.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize)]
#[serde(rename_all = "snake_case")]
pub enum Origin {
    /// It is not set.
    Unset,
    /// The built-in default.
    Default,
    /// The credentials file.
    Credentials,
    /// The selected context.
    Context,
    /// An environment variable.
    Environment,
    /// A flag of this command.
    Flag,
}

/// The names of the connection settings: the flags' names, with `_` for `-`.
const NAMES: [&str; 16] = [
    "brokers",
    "tenant",
    "namespace",
    "token",
    "token_file",
    "service_account_key_file",
    "controlplane_url",
    "controlplane_token",
    "controlplane_token_file",
    "controlplane_ca_file",
    "ca_file",
    "client_cert_file",
    "client_key_file",
    "server_name",
    "broker_admin_url",
    "credentials_file",
];

/// One setting as `context show` prints it.
#[derive(Clone, Debug, PartialEq, Eq, Serialize)]
pub struct Setting {
    /// The setting's name.
    pub setting: &'static str,
    /// The setting's value. Tokens are redacted.
    pub value: Option<String>,
    /// Where the value came from.
    pub origin: Origin,
}

/// The effective connection settings.
#[derive(Clone, Debug)]
pub struct Settings {
    /// The name of the context in use, if any.
    pub context: Option<String>,
    connection: Connection,
    credentials: Option<CredentialsFile>,
    origins: BTreeMap<&'static str, Origin>,
}

/// Records which settings came from a flag and which from the environment.
#[derive(Clone, Debug, Default)]
pub struct SettingOrigins {
    origins: BTreeMap<&'static str, Origin>,
}

impl SettingOrigins {
    /// Reads each setting's origin from clap's matches for the innermost subcommand.
    #[must_use]
    pub fn from_matches(matches: &ArgMatches) -> Self {
        let mut leaf = matches;
        while let Some((_, below)) = leaf.subcommand() {
            leaf = below;
        }
        let mut origins = BTreeMap::new();
        for name in NAMES {
            // clap panics on an argument that the command does not have, so check first.
            let source = leaf
                .try_contains_id(name)
                .is_ok()
                .then(|| leaf.value_source(name));
            match source.flatten() {
                Some(ValueSource::CommandLine) => origins.insert(name, Origin::Flag),
                Some(ValueSource::EnvVariable) => origins.insert(name, Origin::Environment),
                _ => None,
            };
        }
        Self { origins }
    }

    /// The settings that came from flags, with paths made absolute. `context add` saves these.
    #[must_use]
    pub fn only_flags(&self, connection: &Connection) -> Connection {
        let flag = |name: &str| self.origins.get(name) == Some(&Origin::Flag);
        let path = |name: &str, path: &Option<PathBuf>| {
            path.as_ref()
                .filter(|_| flag(name))
                .map(|path| std::path::absolute(path).unwrap_or_else(|_| path.clone()))
        };
        let text = |name: &str, text: &Option<String>| text.clone().filter(|_| flag(name));
        let secret = |name: &str, text: &Option<Secret>| text.clone().filter(|_| flag(name));
        Connection {
            credentials_file: path("credentials_file", &connection.credentials_file),
            brokers: connection.brokers.clone().filter(|_| flag("brokers")),
            tenant: text("tenant", &connection.tenant),
            namespace: text("namespace", &connection.namespace),
            token: secret("token", &connection.token),
            token_file: path("token_file", &connection.token_file),
            service_account_key_file: path(
                "service_account_key_file",
                &connection.service_account_key_file,
            ),
            controlplane_url: text("controlplane_url", &connection.controlplane_url),
            controlplane_token: secret("controlplane_token", &connection.controlplane_token),
            controlplane_token_file: path(
                "controlplane_token_file",
                &connection.controlplane_token_file,
            ),
            controlplane_ca_file: path("controlplane_ca_file", &connection.controlplane_ca_file),
            ca_file: path("ca_file", &connection.ca_file),
            client_cert_file: path("client_cert_file", &connection.client_cert_file),
            client_key_file: path("client_key_file", &connection.client_key_file),
            server_name: text("server_name", &connection.server_name),
            broker_admin_url: text("broker_admin_url", &connection.broker_admin_url),
            sign_in: None,
        }
    }
}

impl Settings {
    /// Merges the flags and environment with the named context. If no context is named, uses the credentials file, or
    /// else the selected context. The credentials file and the selected context are never combined, because they could
    /// belong to different clusters.
    ///
    /// # Errors
    /// When a context was named that does not exist, or the credentials file cannot be used.
    pub fn resolve(
        given: &SettingOrigins,
        connection: Connection,
        contexts: &Contexts,
        named: Option<&str>,
    ) -> Result<Self, Failure> {
        let mut settings = Self {
            context: None,
            connection,
            credentials: None,
            origins: given.origins.clone(),
        };
        if named.is_some() && settings.origin("credentials_file") == Origin::Environment {
            settings.connection.credentials_file = None;
            settings.origins.remove("credentials_file");
        }
        if settings.connection.credentials_file.is_none()
            && let Some(name) = named.or(contexts.current.as_deref())
        {
            settings.context = Some(name.to_owned());
            settings.take_from(contexts.get(name)?.clone());
        }
        if let Some(path) = &settings.connection.credentials_file {
            settings.take_from_credentials(read_credentials(path)?);
        }
        settings.keep_one_token();
        Ok(settings)
    }

    fn take_from_credentials(&mut self, file: CredentialsFile) {
        let before = self.origins.clone();
        self.credentials = Some(file.clone());
        // A credentials file also works as a PEM bundle of certificate authorities.
        let authorities = self.authorities_file().filter(|_| self.ca_file().is_none());
        self.take_from(Connection {
            brokers: Some(file.brokers),
            tenant: Some(file.tenant),
            namespace: Some(file.namespace),
            controlplane_url: Some(file.controlplane.join(",")),
            controlplane_ca_file: authorities.map(Path::to_owned),
            server_name: file.server_name,
            ..Connection::default()
        });
        for (name, origin) in &mut self.origins {
            if !before.contains_key(name) {
                *origin = Origin::Credentials;
            }
        }
    }

    fn take_from(&mut self, saved: Connection) {
        let own = &mut self.connection;
        let origins = &mut self.origins;
        fill(
            &mut own.credentials_file,
            saved.credentials_file,
            "credentials_file",
            origins,
        );
        fill(&mut own.brokers, saved.brokers, "brokers", origins);
        fill(&mut own.tenant, saved.tenant, "tenant", origins);
        fill(&mut own.namespace, saved.namespace, "namespace", origins);
        fill(&mut own.token, saved.token, "token", origins);
        fill(&mut own.token_file, saved.token_file, "token_file", origins);
        fill(
            &mut own.service_account_key_file,
            saved.service_account_key_file,
            "service_account_key_file",
            origins,
        );
        fill(
            &mut own.controlplane_url,
            saved.controlplane_url,
            "controlplane_url",
            origins,
        );
        fill(
            &mut own.controlplane_token,
            saved.controlplane_token,
            "controlplane_token",
            origins,
        );
        fill(
            &mut own.controlplane_token_file,
            saved.controlplane_token_file,
            "controlplane_token_file",
            origins,
        );
        fill(
            &mut own.controlplane_ca_file,
            saved.controlplane_ca_file,
            "controlplane_ca_file",
            origins,
        );
        fill(&mut own.ca_file, saved.ca_file, "ca_file", origins);
        // Take the certificate and its key from the same source, so that they match.
        if own.client_cert_file.is_none() && own.client_key_file.is_none() {
            fill(
                &mut own.client_cert_file,
                saved.client_cert_file,
                "client_cert_file",
                origins,
            );
            fill(
                &mut own.client_key_file,
                saved.client_key_file,
                "client_key_file",
                origins,
            );
        }
        fill(
            &mut own.server_name,
            saved.server_name,
            "server_name",
            origins,
        );
        fill(
            &mut own.broker_admin_url,
            saved.broker_admin_url,
            "broker_admin_url",
            origins,
        );
        fill(&mut own.sign_in, saved.sign_in, "sign_in", origins);
    }

    /// If both a token and a token file are set, keeps only the one with the higher precedence. For example,
    /// `--token-file` overrides a token in the context.
    fn keep_one_token(&mut self) {
        for (text, file) in [
            ("token", "token_file"),
            ("controlplane_token", "controlplane_token_file"),
        ] {
            let loser = if self.origin(text) < self.origin(file) {
                text
            } else {
                file
            };
            match loser {
                "token" => self.connection.token = None,
                "token_file" => self.connection.token_file = None,
                "controlplane_token" => self.connection.controlplane_token = None,
                _ => self.connection.controlplane_token_file = None,
            }
            self.origins.remove(loser);
        }
    }

    pub(crate) fn origin(&self, name: &str) -> Origin {
        self.origins.get(name).copied().unwrap_or(Origin::Unset)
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
    pub fn credentials(&self) -> Option<&CredentialsFile> {
        self.credentials.as_ref()
    }

    /// A PEM bundle with the brokers' authorities: the CA file, or else the credentials file.
    #[must_use]
    pub fn authorities_file(&self) -> Option<&Path> {
        let has_certificates = |file: &CredentialsFile| !file.certificates.trim().is_empty();
        let own = self.credentials().is_some_and(has_certificates);
        self.ca_file()
            .or_else(|| self.credentials_file().filter(|_| own))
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

    /// The credential for an audience. A flag overrides the environment, which overrides the context. At equal
    /// precedence, a sign-in or a service account's key overrides a plain token.
    pub fn credential(&self, audience: Audience) -> Result<Credential<'_>, Failure> {
        let (_, credential) = self.credential_with_origin(audience)?;
        Ok(credential)
    }

    pub(crate) fn credential_with_origin(
        &self,
        audience: Audience,
    ) -> Result<(Origin, Credential<'_>), Failure> {
        let own = &self.connection;
        let (text, file, flag) = match audience {
            Audience::Broker => (&own.token, &own.token_file, ["token", "token_file"]),
            Audience::ControlPlane => (
                &own.controlplane_token,
                &own.controlplane_token_file,
                ["controlplane_token", "controlplane_token_file"],
            ),
        };
        let [text_name, file_name] = flag;
        let said = [
            (
                self.credentials_file().map(Credential::File),
                "credentials_file",
            ),
            (text.as_ref().map(Credential::Token), text_name),
            (file.as_deref().map(Credential::TokenFile), file_name),
            (own.sign_in.as_ref().map(Credential::SignIn), "sign_in"),
            (
                own.service_account_key_file
                    .as_deref()
                    .map(Credential::ServiceAccount),
                "service_account_key_file",
            ),
        ];
        // `max_by_key` returns the last of equal maximums, so the order above breaks ties.
        said.into_iter()
            .filter_map(|(credential, name)| Some((self.origin(name), credential?)))
            .max_by_key(|(origin, _)| *origin)
            .ok_or_else(|| {
                let flag = file_name.replace('_', "-");
                unset("token", &format!("--{flag}, `felixctl login`"))
            })
    }

    /// The options of the context's `login`.
    #[must_use]
    pub fn sign_in(&self) -> Option<&SignIn> {
        self.connection.sign_in.as_ref()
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
        let own = &self.connection;
        let path = |path: &Option<PathBuf>| path.as_ref().map(|path| path.display().to_string());
        let secret = |text: &Option<Secret>| text.as_ref().map(|_| "(hidden)".to_owned());
        let values = [
            own.brokers.as_ref().map(|brokers| brokers.join(",")),
            own.tenant.clone(),
            own.namespace.clone(),
            secret(&own.token),
            path(&own.token_file),
            path(&own.service_account_key_file),
            own.controlplane_url.clone(),
            secret(&own.controlplane_token),
            path(&own.controlplane_token_file),
            path(&own.controlplane_ca_file),
            path(&own.ca_file),
            path(&own.client_cert_file),
            path(&own.client_key_file),
            own.server_name.clone(),
            own.broker_admin_url.clone(),
            path(&own.credentials_file),
        ];
        let mut settings: Vec<Setting> = NAMES
            .into_iter()
            .zip(values)
            .filter(|(setting, value)| *setting != "credentials_file" || value.is_some())
            .map(|(setting, value)| Setting {
                setting,
                value,
                origin: self.origin(setting),
            })
            .collect();
        for setting in &mut settings {
            if setting.value.is_none() && setting.setting == "namespace" {
                setting.origin = Origin::Default;
                setting.value = Some(self.namespace().to_owned());
            }
        }
        let signed_in = own
            .sign_in
            .as_ref()
            .map(|it| format!("{} as {}", it.issuer, it.client_id));
        settings.push(Setting {
            setting: "sign_in",
            value: signed_in,
            origin: self.origin("sign_in"),
        });
        settings
    }
}

/// A credential that identifies the caller.
#[derive(Clone, Copy, Debug)]
pub enum Credential<'a> {
    /// A token that the user supplied.
    Token(&'a Secret),
    /// A file with a token, which another program renews.
    TokenFile(&'a Path),
    /// The tokens of `login`.
    SignIn(&'a SignIn),
    /// The key of a service account.
    ServiceAccount(&'a Path),
    /// The key in a credentials file.
    File(&'a Path),
}

fn fill<T>(
    own: &mut Option<T>,
    saved: Option<T>,
    name: &'static str,
    origins: &mut BTreeMap<&'static str, Origin>,
) {
    if own.is_none() && saved.is_some() {
        *own = saved;
        origins.insert(name, Origin::Context);
    }
}

/// Reads a file with a token.
///
/// # Errors
/// When it cannot be read, or is empty.
pub fn read_token(file: &Path) -> Result<Secret, Failure> {
    let not_a_token =
        |why: &str| Failure::usage(format!("{} is not a token: {why}", file.display()));
    // Allow extra space for UTF-16 and for text around the token.
    match crate::text::read(file, 4 * TOKEN_BYTES_MAX) {
        Ok(text) => bare_token(&text).map_err(not_a_token),
        Err(error) if error.kind() == std::io::ErrorKind::FileTooLarge => {
            Err(not_a_token(TOO_LARGE))
        }
        Err(error) => Err(Failure::usage(format!(
            "the token file {} cannot be read: {error}",
            felix_model::show_path(file)
        ))),
    }
}

/// Strips the text that is often copied with a token: spaces, quotes, `Bearer` or a byte-order mark.
///
/// # Errors
/// When the rest cannot be a token.
pub fn trimmed(text: &str) -> Result<Secret, Failure> {
    bare_token(text).map_err(|why| Failure::usage(format!("this is not a token: {why}")))
}

const TOO_LARGE: &str = "it is too large (16 KiB at most)";

fn bare_token(text: &str) -> Result<Secret, &'static str> {
    let is_padding = |c: char| c.is_whitespace() || matches!(c, '"' | '\'' | '\u{feff}');
    let is_prefix = |word: &&str| {
        ["authorization:", "bearer"]
            .iter()
            .any(|it| word.eq_ignore_ascii_case(it))
    };
    let mut words = text
        .split(is_padding)
        .filter(|word| !word.is_empty())
        .skip_while(is_prefix);
    match (words.next(), words.next()) {
        (None, _) => Err("it is empty"),
        (_, Some(_)) => Err("it has more than one word or line"),
        (Some(token), None) if token.len() as u64 > TOKEN_BYTES_MAX => Err(TOO_LARGE),
        (Some(token), None) => Ok(token.into()),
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
