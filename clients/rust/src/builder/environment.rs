//! Reads connection settings from environment variables and from `felixctl`'s contexts.

use std::fs::File;
use std::io::Read;
use std::path::{Path, PathBuf};
use std::process::{Command, Stdio};

use toml::{Table, Value};

use super::{Builder, Presented, Trust};
use crate::client::Client;
use crate::config::BadConfig;
use crate::error::ConnectFailed;
use crate::token::TokenSource;

/// The largest file of contexts that `felixctl` accepts.
const FILE_BYTES_MAX: u64 = 4 << 20;

/// Each key of a context, and the variable that overrides it.
const VARIABLES: [(&str, &str); 10] = [
    ("brokers", "FELIX_BROKERS"),
    ("tenant", "FELIX_AUTH_TENANT"),
    ("namespace", "FELIX_NAMESPACE"),
    ("token", "FELIX_AUTH_TOKEN"),
    ("token_file", "FELIX_AUTH_TOKEN_FILE"),
    ("service_account_key_file", "FELIX_SERVICE_ACCOUNT_KEY_FILE"),
    ("ca_file", "FELIX_CA_FILE"),
    ("client_cert_file", "FELIX_CLIENT_CERT_FILE"),
    ("client_key_file", "FELIX_CLIENT_KEY_FILE"),
    ("server_name", "FELIX_SERVER_NAME"),
];

/// Connects with the settings of the environment or the current `felixctl` context; see [`Builder::with_env`].
///
/// # Errors
/// When the settings are incomplete, or as [`Builder::connect`].
pub async fn connect() -> Result<Client, ConnectFailed> {
    Client::builder().with_env()?.connect().await
}

impl Builder {
    /// Fills the settings that are still unset from `felixctl`'s environment variables, and then from its context.
    ///
    /// The context is the one in `FELIX_CONTEXT`. Without that, the current context is used only if no broker was
    /// given, so that its token never goes to another cluster. For a login or a service account, tokens come from
    /// running `felixctl token show`.
    ///
    /// # Errors
    /// When the context cannot be read, or the broker, tenant or token is still missing.
    pub fn with_env(self) -> Result<Self, BadConfig> {
        self.resolve(variable("FELIX_CONTEXT").as_deref())
            .map_err(|why| BadConfig::Environment { why })
    }

    /// As [`with_env`](Self::with_env), with the context of this name.
    ///
    /// # Errors
    /// Also when there is no such context.
    pub fn with_context(self, name: &str) -> Result<Self, BadConfig> {
        self.resolve(Some(name))
            .map_err(|why| BadConfig::Environment { why })
    }

    fn resolve(mut self, context: Option<&str>) -> Result<Self, String> {
        self.fill(&Settings::from_variables(context))?;
        if (context.is_some() || self.brokers.is_empty())
            && let Some(settings) = Settings::from_context(context)?
        {
            self.fill(&settings)?;
        }
        let (missing, name) = if self.brokers.is_empty() {
            ("broker", "FELIX_BROKERS")
        } else if self.tenant.is_empty() {
            ("tenant", "FELIX_AUTH_TENANT")
        } else if self.token.is_none() {
            ("token", "FELIX_AUTH_TOKEN_FILE")
        } else {
            return Ok(self);
        };
        Err(format!(
            "no {missing} is configured; set {name} or FELIX_CONTEXT, or start a node with `felixctl dev`"
        ))
    }

    fn fill(&mut self, settings: &Settings) -> Result<(), String> {
        if self.brokers.is_empty() {
            self.brokers = settings.brokers()?;
        }
        if self.tenant.is_empty() {
            self.tenant = settings.text("tenant")?.unwrap_or_default();
        }
        if self.namespace.is_none() {
            self.namespace = settings.text("namespace")?;
        }
        if self.server_name.is_none() {
            self.server_name = settings.text("server_name")?;
        }
        if self.token.is_none() {
            self.token = settings.token()?;
        }
        if let (Trust::System, Some(file)) = (&self.trust, settings.path("ca_file")?) {
            self.trust = Trust::File(file);
        }
        if matches!(self.identity, Presented::Nobody) {
            self.identity = settings.identity()?;
        }
        Ok(())
    }
}

/// The settings of one source: the environment or a context.
struct Settings {
    values: Table,
    /// Where relative paths start.
    directory: PathBuf,
    context: Option<String>,
}

impl Settings {
    fn from_variables(context: Option<&str>) -> Self {
        let values = VARIABLES
            .into_iter()
            .filter_map(|(key, name)| Some((key.to_owned(), Value::String(variable(name)?))));
        Self {
            values: values.collect(),
            directory: PathBuf::new(),
            context: context.map(str::to_owned),
        }
    }

    fn from_context(name: Option<&str>) -> Result<Option<Self>, String> {
        let file = contexts_file().unwrap_or_default();
        let text = if file.exists() {
            read_text(&file)?
        } else {
            String::new()
        };
        // The parser's own message quotes the line, which may hold a token.
        let all: Table = toml::from_str(&text).map_err(|_| {
            format!(
                "{} is invalid; `felixctl context ls` shows where",
                file.display()
            )
        })?;
        let Some(name) = name.or_else(|| all.get("current")?.as_str()) else {
            return Ok(None);
        };
        let values = all
            .get("contexts")
            .and_then(|contexts| contexts.get(name)?.as_table())
            .ok_or_else(|| {
                format!("there is no context {name}; `felixctl context ls` lists them")
            })?;
        Ok(Some(Self {
            values: values.clone(),
            directory: file.with_file_name(""),
            context: Some(name.to_owned()),
        }))
    }

    fn text(&self, key: &str) -> Result<Option<String>, String> {
        self.values
            .get(key)
            .map(|value| string(key, value))
            .transpose()
    }

    fn path(&self, key: &str) -> Result<Option<PathBuf>, String> {
        Ok(self.text(key)?.map(
            |path| match (path.strip_prefix("~/"), std::env::home_dir()) {
                (Some(rest), Some(home)) => home.join(rest),
                _ => self.directory.join(&path),
            },
        ))
    }

    fn brokers(&self) -> Result<Vec<String>, String> {
        if let Some(Value::Array(list)) = self.values.get("brokers") {
            return list.iter().map(|value| string("brokers", value)).collect();
        }
        let list = self.text("brokers")?.unwrap_or_default();
        Ok(list
            .split_terminator(',')
            .map(|broker| broker.trim().to_owned())
            .collect())
    }

    fn identity(&self) -> Result<Presented, String> {
        let alias = (self.path("client_cert")?, self.path("client_key")?);
        let chain = self.path("client_cert_file")?.or(alias.0);
        match (chain, self.path("client_key_file")?.or(alias.1)) {
            (Some(chain), Some(key)) => Ok(Presented::Files { chain, key }),
            (None, None) => Ok(Presented::Nobody),
            _ => Err("a client certificate needs both its file and its key's file".to_owned()),
        }
    }

    fn token(&self) -> Result<Option<TokenSource>, String> {
        if self.values.contains_key("sign_in")
            || self.values.contains_key("service_account_key_file")
        {
            let context = self.context.clone();
            return Ok(Some(provider(move || ask_felixctl(context.as_deref()))));
        }
        if let Some(token) = self.text("token")? {
            return Ok(Some(TokenSource::fixed(bare_token(&token))));
        }
        Ok(self
            .path("token_file")?
            .map(|file| provider(move || read_text(&file))))
    }
}

fn string(key: &str, value: &Value) -> Result<String, String> {
    let text = value.as_str().map(str::to_owned);
    text.ok_or_else(|| format!("`{key}` in the felixctl context must be in quotes"))
}

fn variable(name: &str) -> Option<String> {
    let value = std::env::var_os(name).filter(|value| !value.is_empty())?;
    Some(value.to_string_lossy().into_owned())
}

fn contexts_file() -> Option<PathBuf> {
    if let Some(file) = variable("FELIX_CLI_CONFIG") {
        return Some(file.into());
    }
    let directory = variable("XDG_CONFIG_HOME")
        .map(PathBuf::from)
        .filter(|path| path.is_absolute())
        .or_else(|| Some(std::env::home_dir()?.join(".config")))?;
    Some(directory.join("felixctl/config.toml"))
}

fn provider(
    fetch: impl Fn() -> Result<String, String> + Clone + Send + Sync + 'static,
) -> TokenSource {
    TokenSource::provider(move || {
        let fetch = fetch.clone();
        async move {
            match tokio::task::spawn_blocking(fetch).await {
                Ok(fetched) => fetched.map(|text| bare_token(&text).to_owned()),
                Err(error) => Err(error.to_string()),
            }
        }
    })
}

/// A refresh token works once, so `felixctl` alone spends it, under its lock.
fn ask_felixctl(context: Option<&str>) -> Result<String, String> {
    let output = Command::new("felixctl")
        .args(["token", "show"])
        .envs(context.map(|name| ("FELIX_CONTEXT", name)))
        .stdin(Stdio::null())
        .output()
        .map_err(|error| {
            format!("a login or service account needs felixctl on the PATH: {error}")
        })?;
    if !output.status.success() {
        return Err(String::from_utf8_lossy(&output.stderr).trim().to_owned());
    }
    Ok(String::from_utf8_lossy(&output.stdout).into_owned())
}

fn bare_token(text: &str) -> &str {
    text.trim()
        .trim_matches(['"', '\''])
        .trim_start_matches("Bearer ")
}

/// Reads UTF-8, or UTF-16 with a byte-order mark.
fn read_text(path: &Path) -> Result<String, String> {
    let mut bytes = Vec::new();
    File::open(path)
        .and_then(|file| file.take(FILE_BYTES_MAX + 1).read_to_end(&mut bytes))
        .map_err(|error| format!("{} cannot be read: {error}", path.display()))?;
    let utf16 = |unit: fn([u8; 2]) -> u16| {
        let units: Vec<u16> = bytes.as_chunks::<2>().0.iter().copied().map(unit).collect();
        String::from_utf16(&units).ok()
    };
    let text = match bytes.as_slice() {
        all if all.len() as u64 > FILE_BYTES_MAX => None,
        [0xff, 0xfe, ..] => utf16(u16::from_le_bytes),
        [0xfe, 0xff, ..] => utf16(u16::from_be_bytes),
        all => String::from_utf8(all.to_vec()).ok(),
    };
    text.map(|text| text.trim_start_matches('\u{feff}').to_owned())
        .ok_or_else(|| format!("{} is not a text file of at most 4 MiB", path.display()))
}
