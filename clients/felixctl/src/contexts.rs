//! Gives each problem with the contexts its exit status and hint.

pub use felix_connect::{Contexts, ContextsRefused, OnNameClash};
pub use felix_process::write_private;

use crate::exit::{Exit, Failure};

impl From<ContextsRefused> for Failure {
    fn from(refused: ContextsRefused) -> Self {
        let message = refused.to_string();
        match refused {
            ContextsRefused::Malformed { .. } | ContextsRefused::BadName { .. } => {
                Self::usage(message)
            }
            ContextsRefused::Unknown { matches, .. } => Self::new(Exit::NotFound, message)
                .with_matches(matches)
                .with_hint("`felixctl context ls` lists them"),
            ContextsRefused::Exists { .. } => {
                Self::new(Exit::Conflict, message).with_hint("add --replace to overwrite it")
            }
            ContextsRefused::Io { .. } => Self::failed(message),
        }
    }
}
