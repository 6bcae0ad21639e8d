//! Sends the libraries' logs to standard error.

use std::io::{IsTerminal as _, Write as _};

use crate::cli::Command;

/// Starts logging at the level that `-v` sets. By default, commands log only errors, and `dev` also logs its
/// servers' warnings. `RUST_LOG` overrides both.
pub(crate) fn start(command: &Command, verbose: u8) {
    let level = match (command, verbose) {
        (Command::Dev(_) | Command::DevBroker { .. }, 0) => "warn",
        (_, 0) => "error",
        (_, 1) => "info",
        (_, _) => "debug",
    };
    let logging = tracing_subscriber::fmt()
        .with_env_filter(felix_process::log_filter(level))
        .with_writer(std::io::stderr)
        .with_ansi(std::io::stderr().is_terminal())
        .with_target(false);
    // A process that runs several command lines, as tests do, keeps the first logger.
    let _ = logging.try_init();
}

/// Warns about unknown Felix environment variables. `dev` warns about all of them. Other commands may run in a shell
/// that has variables for other programs, so they warn only about likely typos.
pub(crate) fn warn_of_unknown_variables(command: &Command) {
    let is_dev = matches!(command, Command::Dev(_));
    if matches!(command, Command::DevBroker { .. }) {
        return;
    }
    let mut known = felix_dev::server_variables();
    known.extend(["FELIX_HOST_", "FELIX_JOIN_"].map(String::from));
    for variable in felix_process::variables::unknown(&known) {
        if is_dev || variable.nearest.is_some() {
            let _ = writeln!(std::io::stderr(), "warning: {variable}");
        }
    }
}
