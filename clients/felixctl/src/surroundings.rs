//! Reads the configuration directory, the data directory and `NO_COLOR` from the environment.

use std::ffi::OsString;
use std::path::PathBuf;

use crate::contexts::Contexts;
use crate::exit::Failure;

/// The environment's settings, apart from the connection settings.
#[derive(Clone, Debug, Default)]
pub struct Surroundings {
    /// Where the contexts are kept unless a file is named.
    pub contexts_file: Option<PathBuf>,
    /// The data directory: `$XDG_DATA_HOME`, or else the system's default.
    pub data_home: Option<PathBuf>,
    /// Whether `NO_COLOR` is set and not empty.
    pub no_color: bool,
}

impl Surroundings {
    /// Reads the real environment.
    #[must_use]
    pub fn read() -> Self {
        Self::from_lookup(|name| std::env::var_os(name))
    }

    /// Reads the environment through a function, for tests.
    #[must_use]
    pub fn from_lookup(lookup: impl Fn(&str) -> Option<OsString>) -> Self {
        let set = |name: &str| lookup(name).filter(|value| !value.is_empty());
        let path = |name: &str| set(name).map(PathBuf::from);
        let home = path("HOME");
        let under_home = |rest: &str| home.as_ref().map(|home| home.join(rest));
        let data = match cfg!(target_os = "macos") {
            true => under_home("Library/Application Support"),
            false => under_home(".local/share"),
        };
        // Ignore relative paths, as the XDG specification requires. They would depend on the working directory.
        let absolute = |name: &str| path(name).filter(|path| path.is_absolute());
        Self {
            contexts_file: Contexts::default_file(path("XDG_CONFIG_HOME"), path("HOME")),
            data_home: absolute("XDG_DATA_HOME").or(data),
            no_color: set("NO_COLOR").is_some(),
        }
    }

    /// The path of the contexts file.
    ///
    /// # Errors
    /// When the user has no home directory.
    pub fn config_file(&self) -> Result<PathBuf, Failure> {
        self.contexts_file.clone().ok_or_else(|| {
            Failure::usage("there is no home directory to keep contexts in")
                .with_hint("set HOME or name a file with --config")
        })
    }

    /// The development node's directory.
    ///
    /// # Errors
    /// When the user has no home directory.
    pub fn dev_dir(&self) -> Result<PathBuf, Failure> {
        let home = self.data_home.as_ref().ok_or_else(|| {
            Failure::usage("there is no home directory to keep data in")
                .with_hint("set HOME, name a directory with --data-dir, or use --ephemeral")
        })?;
        Ok(home.join("felix").join("dev"))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn with(pairs: &'static [(&str, &str)]) -> Surroundings {
        Surroundings::from_lookup(|name| {
            pairs
                .iter()
                .find(|(key, _)| *key == name)
                .map(|(_, value)| OsString::from(value))
        })
    }

    #[test]
    fn directories_follow_the_desktop_specification() {
        let plain = with(&[("HOME", "/home/ann")]);
        assert!(
            plain
                .config_file()
                .expect("a file")
                .starts_with("/home/ann")
        );
        let moved = with(&[("HOME", "/home/ann"), ("XDG_CONFIG_HOME", "/etc/ann")]);
        assert_eq!(
            moved.config_file().expect("a file"),
            PathBuf::from("/etc/ann/felixctl/config.toml")
        );
        let relative = with(&[("HOME", "/home/ann"), ("XDG_DATA_HOME", "data")]);
        assert!(
            relative
                .dev_dir()
                .expect("a directory")
                .starts_with("/home/ann")
        );
    }

    #[test]
    fn a_missing_home_directory_is_a_usage_error() {
        assert_eq!(
            with(&[]).config_file().expect_err("no home").exit,
            crate::exit::Exit::Usage
        );
        assert!(with(&[]).dev_dir().is_err());
    }

    #[test]
    fn no_color_counts_only_when_it_is_not_empty() {
        assert!(with(&[("NO_COLOR", "1")]).no_color);
        assert!(!with(&[("NO_COLOR", "")]).no_color);
        assert!(!with(&[]).no_color);
    }
}
