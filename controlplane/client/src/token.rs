//! Supplies the bearer token for each call.

use std::fmt;
use std::io;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use crate::held::Held;

/// The source of the bearer token for each call. `Debug` never shows the token.
#[derive(Clone)]
pub enum TokenSource {
    /// No token: for the routes that need none.
    None,
    /// This token.
    Fixed(Arc<str>),
    /// A file that is read on every call, so that another process can renew the token.
    File(Arc<Path>),
    /// A token that its owner replaces while it is in use.
    Held(Held),
}

impl TokenSource {
    /// A fixed token.
    #[must_use]
    pub fn fixed(token: &str) -> Self {
        Self::Fixed(token.into())
    }

    /// A file that holds a token.
    #[must_use]
    pub fn file(path: PathBuf) -> Self {
        Self::File(path.into())
    }

    pub(crate) fn read(&self) -> Result<Option<Arc<str>>, (Arc<Path>, io::Error)> {
        match self {
            Self::None => Ok(None),
            Self::Fixed(token) => Ok(Some(Arc::clone(token))),
            Self::Held(held) => Ok(Some(held.token())),
            Self::File(path) => felix_process::text::read_secret(path)
                .map(|token| Some(token.into()))
                .map_err(|error| (Arc::clone(path), error)),
        }
    }
}

impl fmt::Debug for TokenSource {
    fn fmt(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::None => out.write_str("None"),
            Self::Fixed(_) => out.write_str("Fixed(..)"),
            Self::Held(held) => held.fmt(out),
            Self::File(path) => out.debug_tuple("File").field(path).finish(),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn debug_output_shows_no_token() {
        assert_eq!(format!("{:?}", TokenSource::fixed("secret")), "Fixed(..)");
        let held = TokenSource::Held(Held::new("secret"));
        assert_eq!(format!("{held:?}"), "Held(..)");
    }
}
