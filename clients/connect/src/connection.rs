//! Lists the connection settings, with their types and environment variables.

use std::ffi::OsString;
use std::path::PathBuf;

use serde::{Deserialize, Serialize};

use crate::Secret;

macro_rules! settings {
    ($( $(#[$attribute:meta])* $name:ident: $kind:ty = $variable:literal, )+) => {
        /// The settings from one source: flags, the environment, a context or a credentials file.
        #[derive(Clone, Debug, Default, PartialEq, Eq, Deserialize, Serialize)]
        #[serde(deny_unknown_fields)]
        pub struct Connection {
            $( $(#[$attribute])* pub $name: Option<$kind>, )+
            /// The options of the context's last sign-in. If they are set, the context uses that sign-in's tokens.
            pub sign_in: Option<SignIn>,
        }

        impl Connection {
            /// The environment variable of the setting with this name.
            #[must_use]
            pub fn variable(name: &str) -> Option<&'static str> {
                match name {
                    $( stringify!($name) => Some($variable), )+
                    _ => None,
                }
            }

            /// Reads the settings from their text, which `lookup` finds by a setting's name.
            pub fn from_text(lookup: impl Fn(&str) -> Option<OsString>) -> Self {
                Self {
                    $( $name: lookup(stringify!($name)).map(Value::parse), )+
                    sign_in: None,
                }
            }

            /// Takes the settings that are unset from `other`.
            #[must_use]
            pub fn or(self, other: Self) -> Self {
                Self {
                    $( $name: self.$name.or(other.$name), )+
                    sign_in: self.sign_in.or(other.sign_in),
                }
            }

            /// Every setting's name, and its value if it is set. Tokens are hidden.
            #[must_use]
            pub fn shown(&self) -> Vec<(&'static str, Option<String>)> {
                vec![
                    $( (stringify!($name), self.$name.as_ref().map(Value::show)), )+
                    ("sign_in", self.sign_in.as_ref().map(SignIn::show)),
                ]
            }

            /// The settings that name a file.
            pub fn paths_mut(&mut self) -> impl Iterator<Item = &mut PathBuf> {
                let secret = self.sign_in.as_mut().and_then(|it| it.client_secret_file.as_mut());
                [$( self.$name.as_mut().and_then(Value::path_mut), )+ secret].into_iter().flatten()
            }
        }
    };
}

settings! {
    brokers: Vec<String> = "FELIX_BROKERS",
    tenant: String = "FELIX_AUTH_TENANT",
    namespace: String = "FELIX_NAMESPACE",
    token: Secret = "FELIX_AUTH_TOKEN",
    token_file: PathBuf = "FELIX_AUTH_TOKEN_FILE",
    service_account_key_file: PathBuf = "FELIX_SERVICE_ACCOUNT_KEY_FILE",
    /// One or more URLs, separated by commas.
    controlplane_url: String = "FELIX_CONTROLPLANE_URL",
    controlplane_token: Secret = "FELIX_CONTROLPLANE_TOKEN",
    controlplane_token_file: PathBuf = "FELIX_CONTROLPLANE_TOKEN_FILE",
    controlplane_ca_file: PathBuf = "FELIX_CONTROLPLANE_CA",
    ca_file: PathBuf = "FELIX_CA_FILE",
    #[serde(alias = "client_cert")]
    client_cert_file: PathBuf = "FELIX_CLIENT_CERT_FILE",
    #[serde(alias = "client_key")]
    client_key_file: PathBuf = "FELIX_CLIENT_KEY_FILE",
    server_name: String = "FELIX_SERVER_NAME",
    broker_admin_url: String = "FELIX_BROKER_ADMIN_URL",
    credentials_file: PathBuf = "FELIX_CREDENTIALS",
}

impl Connection {
    /// Reads this process's environment. An empty variable counts as unset.
    #[must_use]
    pub fn from_environment() -> Self {
        Self::from_text(|name| std::env::var_os(Self::variable(name)?).filter(|it| !it.is_empty()))
    }
}

/// The type of a setting.
trait Value {
    fn parse(text: OsString) -> Self;

    fn show(&self) -> String;

    fn path_mut(&mut self) -> Option<&mut PathBuf> {
        None
    }
}

impl Value for String {
    fn parse(text: OsString) -> Self {
        text.to_string_lossy().into_owned()
    }

    fn show(&self) -> String {
        self.clone()
    }
}

impl Value for Vec<String> {
    fn parse(text: OsString) -> Self {
        let text = text.to_string_lossy();
        let items = text.split_terminator(',');
        items.map(|item| item.trim().to_owned()).collect()
    }

    fn show(&self) -> String {
        self.join(",")
    }
}

impl Value for Secret {
    fn parse(text: OsString) -> Self {
        Self::new(text.to_string_lossy())
    }

    fn show(&self) -> String {
        "(hidden)".to_owned()
    }
}

impl Value for PathBuf {
    fn parse(text: OsString) -> Self {
        text.into()
    }

    fn show(&self) -> String {
        self.display().to_string()
    }

    fn path_mut(&mut self) -> Option<&mut PathBuf> {
        Some(self)
    }
}

/// The default scopes.
const SCOPE: &str = "openid profile email";

/// The options for signing in, which a context remembers.
#[derive(Clone, Debug, PartialEq, Eq, Deserialize, Serialize)]
#[serde(deny_unknown_fields)]
pub struct SignIn {
    /// The identity provider's exact issuer URL.
    pub issuer: String,
    /// This program's client id at the provider.
    pub client_id: String,
    /// The file with the client secret, for providers that require one from desktop programs.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub client_secret_file: Option<PathBuf>,
    /// Scopes to ask for, separated by spaces.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub scope: Option<String>,
    /// The audience of the provider's access token.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub audience: Option<String>,
    /// The loopback redirect address, with or without a port.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub redirect: Option<String>,
    /// Which of the provider's tokens is exchanged.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub exchange: Option<Upstream>,
}

/// Which of the provider's tokens is exchanged for a Felix token.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Deserialize, Serialize)]
#[serde(rename_all = "snake_case")]
pub enum Upstream {
    /// The ID token: its audience is this client.
    IdToken,
    /// The access token, which must be a JWT for the requested audience.
    AccessToken,
}

impl SignIn {
    fn show(&self) -> String {
        format!("{} as {}", self.issuer, self.client_id)
    }

    #[must_use]
    pub fn scope(&self) -> &str {
        self.scope.as_deref().unwrap_or(SCOPE)
    }

    /// The token to exchange. It defaults to the access token if an audience is set, otherwise the ID token.
    #[must_use]
    pub fn upstream(&self) -> Upstream {
        self.exchange.unwrap_or(match self.audience {
            Some(_) => Upstream::AccessToken,
            None => Upstream::IdToken,
        })
    }
}
