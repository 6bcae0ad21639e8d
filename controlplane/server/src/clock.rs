//! The control plane's clock.

use felix_model::TimeMs;

/// Returns the time in milliseconds since 1970.
pub(crate) fn now() -> TimeMs {
    TimeMs(felix_process::unix_ms())
}
