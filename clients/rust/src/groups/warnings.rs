//! Reports a worker's problems that fail no job.

use std::fmt;

use super::supervisor::{Hook, call_hook};

/// Logs each warning, and passes it to [the application's hook](crate::JobRunner::on_warning).
#[derive(Clone, Default)]
pub(super) struct Warnings(pub(super) Option<Hook<str>>);

impl Warnings {
    pub(super) fn warn(&self, message: &str) {
        tracing::warn!("{message}");
        call_hook("on_warning", self.0.as_ref(), message);
    }
}

impl fmt::Debug for Warnings {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Warnings").finish_non_exhaustive()
    }
}
