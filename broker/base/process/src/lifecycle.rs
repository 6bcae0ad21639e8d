//! Runs a server process: its logging, its runtime and the signals that stop it.

use std::error::Error;
use std::io::Write as _;
use std::process::ExitCode;

use serde::{Deserialize, Serialize};
use tokio::signal::unix::{SignalKind, signal};
use tracing_subscriber::EnvFilter;
use tracing_subscriber::filter::LevelFilter;

/// Starts a server and runs it until a [`stop_signal`]. `stop` shuts it down, and returns whether that went cleanly.
///
/// # Errors
/// The runtime or the server did not start.
pub fn serve<Server, Refused: Error + 'static>(
    start: impl Future<Output = Result<Server, Refused>>,
    stop: impl AsyncFnOnce(Server) -> bool,
) -> Result<ExitCode, Box<dyn Error>> {
    let run = async {
        let mut signal = std::pin::pin!(stop_signal());
        let server = tokio::select! {
            biased;
            started = start => started?,
            () = &mut signal => return Ok(true),
        };
        signal.await;
        Ok::<_, Refused>(stop(server).await)
    };
    match tokio::runtime::Runtime::new()?.block_on(run)? {
        true => Ok(ExitCode::SUCCESS),
        false => Ok(ExitCode::FAILURE),
    }
}

/// Completes on `SIGTERM` or `SIGINT`. The handlers are installed by this call, not by the first poll, so call it
/// before the process says that it is ready.
pub fn stop_signal() -> impl Future<Output = ()> {
    let listen = |kind| {
        let handler = signal(kind);
        async move {
            match handler {
                Ok(mut handler) => handler.recv().await,
                // The handler could not be installed, so the signal's default action will end the process.
                Err(_) => std::future::pending().await,
            }
        }
    };
    let terminate = listen(SignalKind::terminate());
    let interrupt = listen(SignalKind::interrupt());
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

/// Starts logging to standard error: text on a terminal, JSON lines elsewhere. `RUST_LOG` sets the level,
/// which defaults to `info`.
pub fn log_to_stderr() {
    log_to_stderr_as(LogFormat::Auto);
}

/// As [`log_to_stderr`], in the given format.
pub fn log_to_stderr_as(format: LogFormat) {
    use std::io::IsTerminal;
    let builder = tracing_subscriber::fmt()
        .with_env_filter(log_filter("info"))
        .with_writer(std::io::stderr);
    if format == LogFormat::Text || (format == LogFormat::Auto && std::io::stderr().is_terminal()) {
        builder.init();
    } else {
        builder.json().init();
    }
}

/// The log filter from `RUST_LOG`, or `level` if that variable is unset.
///
/// `openraft` logs routine steps as warnings and each unanswered heartbeat as an error, so its logs are off unless
/// `RUST_LOG` names it. The control plane does its own logging of leader and membership changes.
#[must_use]
pub fn log_filter(level: &str) -> EnvFilter {
    EnvFilter::new(format!("openraft=off,{}", log_directives(level)))
}

/// `EnvFilter` takes a misspelt level for a module's name, and then logs nothing else. So `level` still applies if
/// `RUST_LOG` names no level.
#[expect(
    clippy::disallowed_methods,
    reason = "logging starts before the configuration is read"
)]
fn log_directives(level: &str) -> String {
    let variable = std::env::var(EnvFilter::DEFAULT_ENV).unwrap_or_default();
    let trimmed = variable.split(',').map(str::trim);
    let directives: Vec<_> = trimmed.filter(|it| !it.is_empty()).collect();
    if directives.is_empty() {
        return level.to_owned();
    }
    let asked = directives.join(",");
    let has_level = |it: &&str| it.contains('=') || it.parse::<LevelFilter>().is_ok();
    let (problem, used) = match EnvFilter::try_new(&asked) {
        Ok(_) if directives.iter().any(has_level) => return asked,
        Ok(_) => ("names no level", format!("{level},{asked}")),
        Err(_) => ("is not a valid filter", level.to_owned()),
    };
    let _ = writeln!(
        std::io::stderr(),
        "warning: RUST_LOG {problem} ({variable:?}), so {level} is used; the levels are off, error, warn, info, debug and trace"
    );
    used
}
