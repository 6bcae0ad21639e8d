//! Reads and writes the file of named connection settings. It holds tokens, so only its owner may read it. Writes
//! are atomic, so a crash leaves either the old file or the new one.

use std::collections::BTreeMap;
use std::io;
use std::path::{Path, PathBuf};

use felix_model::close_matches;
use felix_text::write_private;
use serde::{Deserialize, Serialize};

use crate::Connection;

/// All contexts, and which one is selected.
#[derive(Clone, Debug, Default, PartialEq, Eq, Deserialize, Serialize)]
#[serde(deny_unknown_fields)]
pub struct Contexts {
    /// Name of the selected context.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub current: Option<String>,
    #[serde(default)]
    pub contexts: BTreeMap<String, Connection>,
}

/// Why the contexts could not be read, changed or saved.
#[derive(Debug, thiserror::Error)]
pub enum ContextsRefused {
    /// The file is not valid TOML, or has an unknown key.
    #[error("{file} is invalid: {why}", file = file.display())]
    Malformed {
        file: PathBuf,
        /// The line and what is wrong with it.
        why: String,
    },
    /// No context has this name.
    #[error("there is no context {name}")]
    Unknown {
        name: String,
        /// Existing names that are similar to the requested name.
        matches: Vec<String>,
    },
    /// A context of this name already exists.
    #[error("context {name} already exists")]
    Exists { name: String },
    /// The name has characters that are awkward in a file name or a shell.
    #[error("{name:?} is not a valid context name; use letters, digits, - _ and .")]
    BadName { name: String },
    /// The file or its directory could not be read or written.
    #[error("{file}: {source}", file = file.display())]
    Io { file: PathBuf, source: io::Error },
}

impl Contexts {
    /// Where the contexts are kept unless the user names a file, given `XDG_CONFIG_HOME` and the home directory.
    #[must_use]
    pub fn default_file(config_home: Option<PathBuf>, home: Option<PathBuf>) -> Option<PathBuf> {
        let under_home = match cfg!(target_os = "macos") {
            true => "Library/Application Support",
            false => ".config",
        };
        // Ignore a relative path, as the XDG specification requires. It would depend on the working directory.
        let directory = config_home.filter(|path| path.is_absolute());
        let directory = directory.or_else(|| Some(home?.join(under_home)))?;
        Some(directory.join("felixctl/config.toml"))
    }

    /// Reads the file; a file that does not exist holds no contexts.
    ///
    /// # Errors
    /// When the file cannot be read or understood.
    pub fn load(file: &Path) -> Result<Self, ContextsRefused> {
        let text = match felix_text::read(file, felix_text::CONFIG_BYTES_MAX) {
            Ok(text) => text,
            Err(error) if error.kind() == io::ErrorKind::NotFound => return Ok(Self::default()),
            Err(source) => {
                return Err(ContextsRefused::Io {
                    file: file.to_owned(),
                    source,
                });
            }
        };
        felix_text::parse_toml(&text).map_err(|why| ContextsRefused::Malformed {
            file: file.to_owned(),
            why,
        })
    }

    /// Expands `~` in every path, and resolves relative paths against the directory of the contexts `file`. A
    /// relative path that exists only under the working directory stays as it is.
    #[must_use]
    pub fn with_full_paths(mut self, file: &Path) -> Self {
        for context in self.contexts.values_mut() {
            for path in context.paths_mut() {
                let full = match (path.strip_prefix("~"), std::env::home_dir()) {
                    (Ok(rest), Some(home)) => home.join(rest),
                    _ => file.with_file_name(&path),
                };
                if full.exists() || !path.exists() {
                    *path = full;
                }
            }
        }
        self
    }

    /// Writes the file atomically, readable only by its owner.
    ///
    /// # Errors
    /// When the directory or the file cannot be written.
    pub fn save(&self, file: &Path) -> Result<(), ContextsRefused> {
        let text = toml::to_string_pretty(self).map_err(|error| ContextsRefused::Malformed {
            file: file.to_owned(),
            why: error.to_string(),
        })?;
        write_private(file, text.as_bytes()).map_err(|source| ContextsRefused::Io {
            file: file.to_owned(),
            source,
        })
    }

    /// The context with this name.
    pub fn get(&self, name: &str) -> Result<&Connection, ContextsRefused> {
        self.contexts
            .get(name)
            .ok_or_else(|| ContextsRefused::Unknown {
                name: name.to_owned(),
                matches: close_matches(name, self.contexts.keys().map(String::as_str)),
            })
    }

    /// Adds a context, and selects it if no context is selected yet.
    ///
    /// # Errors
    /// When the name is invalid, or is in use and `taken` is [`OnNameClash::Refuse`].
    pub fn add(
        &mut self,
        name: &str,
        connection: Connection,
        taken: OnNameClash,
    ) -> Result<(), ContextsRefused> {
        let good = |c: char| c.is_ascii_alphanumeric() || matches!(c, '-' | '_' | '.');
        if name.is_empty() || !name.chars().all(good) {
            return Err(ContextsRefused::BadName {
                name: name.to_owned(),
            });
        }
        if taken == OnNameClash::Refuse && self.contexts.contains_key(name) {
            return Err(ContextsRefused::Exists {
                name: name.to_owned(),
            });
        }
        self.contexts.insert(name.to_owned(), connection);
        if self.current.is_none() {
            self.current = Some(name.to_owned());
        }
        Ok(())
    }

    /// Selects a context.
    ///
    /// # Errors
    /// When it does not exist.
    pub fn select(&mut self, name: &str) -> Result<(), ContextsRefused> {
        self.get(name)?;
        self.current = Some(name.to_owned());
        Ok(())
    }

    /// Removes a context, and clears the selection if it was selected.
    ///
    /// # Errors
    /// When it does not exist.
    pub fn remove(&mut self, name: &str) -> Result<(), ContextsRefused> {
        self.get(name)?;
        self.contexts.remove(name);
        if self.current.as_deref() == Some(name) {
            self.current = None;
        }
        Ok(())
    }
}

/// Whether to replace a context that has the same name.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum OnNameClash {
    /// Fail and change nothing.
    Refuse,
    /// Replace the existing context.
    Replace,
}

#[cfg(test)]
mod tests {
    use std::fs;

    use super::*;

    fn connection(tenant: &str) -> Connection {
        Connection {
            brokers: Some(vec!["127.0.0.1:5000".into()]),
            tenant: Some(tenant.into()),
            token: Some("secret".into()),
            ..Connection::default()
        }
    }

    #[test]
    fn contexts_survive_a_round_trip_through_the_file() {
        let directory = tempfile::tempdir().expect("a directory");
        let file = directory.path().join("deep/config.toml");
        let mut contexts = Contexts::load(&file).expect("an absent file is empty");
        assert_eq!(contexts, Contexts::default());
        contexts
            .add("dev", connection("dev"), OnNameClash::Refuse)
            .expect("added");
        contexts
            .add("prod", connection("acme"), OnNameClash::Refuse)
            .expect("added");
        contexts.save(&file).expect("saved");
        let read = Contexts::load(&file).expect("read");
        assert_eq!(read, contexts);
        assert_eq!(read.current.as_deref(), Some("dev"));
        let left: Vec<_> = fs::read_dir(file.parent().expect("parent"))
            .expect("list")
            .collect();
        assert_eq!(left.len(), 1, "no temporary file is left");
    }

    #[cfg(unix)]
    #[test]
    fn only_the_owner_may_read_the_file_even_if_the_old_one_was_open_to_all() {
        use std::os::unix::fs::PermissionsExt as _;
        let directory = tempfile::tempdir().expect("a directory");
        let file = directory.path().join("config.toml");
        fs::write(&file, "").expect("an old file");
        fs::set_permissions(&file, fs::Permissions::from_mode(0o644)).expect("open to all");
        Contexts::default().save(&file).expect("saved");
        let mode = fs::metadata(&file).expect("metadata").permissions().mode();
        assert_eq!(mode & 0o777, 0o600);
    }

    #[test]
    fn a_misspelt_key_is_refused_with_its_line() {
        let directory = tempfile::tempdir().expect("a directory");
        let file = directory.path().join("config.toml");
        fs::write(
            &file,
            "[contexts.dev]\ntenant = \"dev\"\nbroker = [\"x:1\"]\n",
        )
        .expect("file");
        let refused = Contexts::load(&file).expect_err("refused").to_string();
        assert!(
            refused.contains("line 3") && refused.contains("broker"),
            "{refused}"
        );
    }

    #[test]
    fn a_taken_name_is_refused_unless_it_is_replaced() {
        let mut contexts = Contexts::default();
        contexts
            .add("dev", connection("a"), OnNameClash::Refuse)
            .expect("added");
        assert!(matches!(
            contexts.add("dev", connection("b"), OnNameClash::Refuse),
            Err(ContextsRefused::Exists { .. })
        ));
        contexts
            .add("dev", connection("b"), OnNameClash::Replace)
            .expect("replaced");
        assert_eq!(
            contexts.get("dev").expect("dev").tenant.as_deref(),
            Some("b")
        );
        assert!(matches!(
            contexts.add("a b", connection("b"), OnNameClash::Refuse),
            Err(ContextsRefused::BadName { .. })
        ));
    }

    #[test]
    fn an_unknown_context_names_its_close_matches() {
        let mut contexts = Contexts::default();
        contexts
            .add("production", connection("a"), OnNameClash::Refuse)
            .expect("added");
        assert!(matches!(
            contexts.select("producton"),
            Err(ContextsRefused::Unknown { matches, .. }) if matches == ["production"]
        ));
    }

    #[test]
    fn removing_the_selected_context_clears_the_selection() {
        let mut contexts = Contexts::default();
        contexts
            .add("dev", connection("a"), OnNameClash::Refuse)
            .expect("added");
        contexts.remove("dev").expect("removed");
        assert_eq!(contexts, Contexts::default());
    }
}
