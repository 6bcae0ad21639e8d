//! Sets up logging and the signals that stop a process.

use serde::{Deserialize, Serialize};
use tokio::signal::unix::{SignalKind, signal};

/// Completes on `SIGTERM` or `SIGINT`. The handlers are installed by this call, not by the first poll, so call it
/// before the process says that it is ready.
pub fn stop_signal() -> impl Future<Output = ()> {
    let [terminate, interrupt] = [SignalKind::terminate(), SignalKind::interrupt()].map(|kind| {
        let handler = signal(kind);
        async move {
            match handler {
                Ok(mut handler) => handler.recv().await,
                // Without a handler, the default action ends the process.
                Err(_) => std::future::pending().await,
            }
        }
    });
    async {
        tokio::select! {
            _ = terminate => {}
            _ = interrupt => {}
        }
    }
}

/// How logs are written.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum LogFormat {
    /// Text on a terminal, JSON otherwise.
    #[default]
    Auto,
    /// Text.
    Text,
    /// JSON lines.
    Json,
}

/// Logs to standard error from here on: text on a terminal, JSON lines elsewhere. `RUST_LOG` says how much; `info`
/// without it.
pub fn log_to_stderr() {
    log_to_stderr_as(LogFormat::Auto);
}

/// As [`log_to_stderr`], in the given format.
pub fn log_to_stderr_as(format: LogFormat) {
    use std::io::IsTerminal;
    use tracing_subscriber::EnvFilter;
    let filter = EnvFilter::try_from_default_env().unwrap_or_else(|_| EnvFilter::new("info"));
    let builder = tracing_subscriber::fmt()
        .with_env_filter(filter)
        .with_writer(std::io::stderr);
    if format == LogFormat::Text || (format == LogFormat::Auto && std::io::stderr().is_terminal()) {
        builder.init();
    } else {
        builder.json().init();
    }
}
