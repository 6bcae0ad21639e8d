//! Loads a typed configuration from defaults, a TOML file and the environment.

use std::path::{Path, PathBuf};

use figment::Figment;
use figment::providers::{Env, Format, Serialized, Toml};
use figment::value::Value;
use serde::de::DeserializeOwned;
use serde::{Deserialize, Deserializer, Serialize};

use crate::{parse_toml, text};

/// Why a configuration could not be read. Nothing was started.
#[derive(Debug, thiserror::Error)]
pub enum LoadRefused {
    /// A key is unknown or has a bad value. The message says where it was set.
    #[error("the configuration is refused: {0}")]
    Value(#[from] Box<figment::Error>),
    /// The file could not be read.
    #[error("the configuration file {path} cannot be read: {source}")]
    File {
        path: PathBuf,
        /// The operating system's error.
        source: std::io::Error,
    },
}

/// Loads the defaults, then the file, then the environment. Later sources override earlier ones. `environment` pairs
/// each variable with the key that it sets. A key inside a table is written `table.key`. An empty variable counts as
/// unset.
///
/// # Errors
/// [`LoadRefused`] names the key and where it was set.
pub fn load<T: Default + Serialize + DeserializeOwned>(
    file: Option<&Path>,
    environment: &[(&'static str, &'static str)],
) -> Result<T, LoadRefused> {
    let mut figment = defaults_and_file::<T>(file)?;
    for &(variable, key) in environment {
        if !is_set(variable) {
            continue;
        }
        let env = Env::raw().only(&[variable]);
        figment = figment.merge(env.map(move |_| key.into()).split("."));
    }
    let config: T = figment
        .extract()
        .map_err(|error| Box::new(name_variable(error, environment)))?;
    check_file_settings(&config).map_err(|why| Box::new(figment::Error::from(why)))?;
    Ok(config)
}

/// Names the variable that set a bad value. `figment` knows only the key, and prints that as if it were the variable.
fn name_variable(error: figment::Error, environment: &[(&str, &str)]) -> figment::Error {
    let bad_key = error.path.join(".");
    let mut last_first = environment.iter().rev();
    match last_first.find(|(variable, key)| *key == bad_key && is_set(variable)) {
        Some((variable, key)) => format!("{variable}, which sets {key}: {}", error.kind).into(),
        None => error,
    }
}

/// Applies [`check_file_setting`] to every setting of a configuration.
pub fn check_file_settings<T: Serialize>(config: &T) -> Result<(), String> {
    check_value(
        "",
        &Value::serialize(config).map_err(|error| error.to_string())?,
    )
}

fn check_value(name: &str, value: &Value) -> Result<(), String> {
    if let Some(path) = value.as_str() {
        return check_file_setting(name, Path::new(path));
    }
    let mut entries = value.as_dict().into_iter().flatten();
    entries.try_for_each(|(name, value)| check_value(name, value))
}

/// Refuses a secret in a setting that names a file, before a message or a saved configuration can repeat it.
pub fn check_file_setting(name: &str, value: &Path) -> Result<(), String> {
    let is_file = ["_file", "tls_key", "client_key"]
        .iter()
        .any(|it| name.ends_with(it));
    if is_file && felix_model::is_secret(value) && !value.exists() {
        return Err(format!(
            "{name}: a file's name is needed, but this looks like a secret; save it in a file, and give that file's path"
        ));
    }
    Ok(())
}

/// Loads only the defaults and the file, as [`load`] does, for a program that adds its own sources.
///
/// # Errors
/// [`LoadRefused`] names the line of the file.
pub fn defaults_and_file<T: Default + Serialize + DeserializeOwned>(
    file: Option<&Path>,
) -> Result<Figment, LoadRefused> {
    let defaults = Figment::from(Serialized::defaults(T::default()));
    let Some(path) = file else {
        return Ok(defaults);
    };
    let text = text::read(path, text::CONFIG_BYTES_MAX).map_err(|source| LoadRefused::File {
        path: path.into(),
        source,
    })?;
    let layers = defaults.merge(Toml::string(&text));
    // On failure, parse the file again for a better error. Errors from `figment` have no line numbers, and quote values
    // that may be secrets.
    if layers.extract::<T>().is_err() {
        parse_toml::<T>(&text).map_err(|error| {
            Box::new(figment::Error::from(format!("{}: {error}", path.display())))
        })?;
    }
    Ok(layers)
}

#[expect(
    clippy::disallowed_methods,
    reason = "this is the one place that reads configuration variables"
)]
fn is_set(variable: &str) -> bool {
    std::env::var(variable).is_ok_and(|value| !value.is_empty())
}

/// A configuration as TOML, as `--print-config` shows it.
pub fn to_toml<T: Serialize>(config: &T) -> String {
    toml::to_string_pretty(config).unwrap_or_else(|error| format!("# {error}\n"))
}

/// Reads a boolean: `true`, `false`, or the `1` and `0` that environment variables use.
pub fn flag<'de, D: Deserializer<'de>>(deserializer: D) -> Result<bool, D::Error> {
    #[derive(Deserialize)]
    #[serde(untagged)]
    enum Written {
        Bool(bool),
        Number(u8),
    }
    match Written::deserialize(deserializer)? {
        Written::Bool(on) => Ok(on),
        Written::Number(0) => Ok(false),
        Written::Number(1) => Ok(true),
        Written::Number(other) => Err(serde::de::Error::custom(format!(
            "{other} is not a boolean; use true, false, 1 or 0"
        ))),
    }
}

/// Reads a list, or a comma-separated string as environment variables use.
///
/// # Errors
/// When the value is neither a list of strings nor a string.
pub fn list<'de, D: Deserializer<'de>>(deserializer: D) -> Result<Vec<String>, D::Error> {
    #[derive(Deserialize)]
    #[serde(untagged)]
    enum Written {
        List(Vec<String>),
        Commas(String),
    }
    Ok(match Written::deserialize(deserializer)? {
        Written::List(members) => members,
        Written::Commas(text) => text
            .split(',')
            .map(str::trim)
            .filter(|member| !member.is_empty())
            .map(str::to_owned)
            .collect(),
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[derive(Debug, Default, Deserialize, Serialize, PartialEq)]
    #[serde(deny_unknown_fields, default)]
    struct Config {
        #[serde(deserialize_with = "flag")]
        on: bool,
        #[serde(deserialize_with = "list")]
        members: Vec<String>,
    }

    fn from_toml(text: &str) -> Result<Config, String> {
        Figment::from(Serialized::defaults(Config::default()))
            .merge(Toml::string(text))
            .extract()
            .map_err(|error| error.to_string())
    }

    #[test]
    fn a_switch_takes_words_and_digits() {
        assert!(from_toml("on = 1").unwrap().on);
        assert!(from_toml("on = true").unwrap().on);
        assert!(from_toml("on = 2").is_err());
    }

    #[test]
    fn a_list_takes_commas_too() {
        let members = |text: &str| from_toml(text).unwrap().members;
        assert_eq!(members("members = 'a:1, b:2,'"), ["a:1", "b:2"]);
        assert_eq!(members("members = ['a:1']"), ["a:1"]);
    }

    #[test]
    fn a_mistake_is_located_without_quoting_the_line() {
        for line in ["members = sesame", "membrs = 'sesame'", "on = 'sesame'"] {
            let error = from_file(format!("\n{line}\n").as_bytes()).unwrap_err();
            assert!(error.contains("line 2, column"), "{error}");
            assert!(!error.contains("sesame"), "{error}");
        }
    }

    #[test]
    fn a_bad_value_in_the_environment_names_its_variable() {
        let error = load::<Config>(None, &[("PATH", "on")]).unwrap_err();
        assert!(error.to_string().contains("PATH, which sets on"), "{error}");
    }

    #[test]
    fn a_file_saved_on_windows_is_read() {
        let saved = "\u{feff}on = true\r\n";
        let utf16: Vec<u8> = saved.encode_utf16().flat_map(u16::to_le_bytes).collect();
        for bytes in [saved.as_bytes(), &utf16] {
            assert!(from_file(bytes).unwrap().on);
        }
    }

    fn from_file(bytes: &[u8]) -> Result<Config, String> {
        let file = tempfile::NamedTempFile::new().unwrap();
        std::fs::write(&file, bytes).unwrap();
        load(Some(file.path()), &[]).map_err(|error| error.to_string())
    }
}
