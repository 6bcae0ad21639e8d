//! What the libraries underneath have to say, on standard error, when somebody wants to hear it.

use std::io::{IsTerminal as _, Write as _};

use crate::cli::Command;

/// Starts logging as loud as `-v` asked: a command is silent but for its own words, `dev` passes on
/// the warnings of its servers. `RUST_LOG` overrules both.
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
    // A process that runs several command lines, as tests do, keeps its first logging.
    let _ = logging.try_init();
}

/// Warns of the variables that `dev` ignores. Other commands run in any shell, so they warn only of near misses.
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
