//! Starts the separate Felix programs, such as `felix-pipeline` and `felix-host`.

use std::ffi::OsString;
use std::os::unix::fs::PermissionsExt as _;
use std::os::unix::process::CommandExt as _;
use std::path::{Path, PathBuf};
use std::process::Command;

use felix_auth::Audience;

use super::App;
use crate::cli::Connection;
use crate::exit::{Exit, Failure};
use crate::settings::{Credential, Origin};

const KEY_VARIABLE: &str = "FELIX_SERVICE_ACCOUNT_KEY_FILE";

/// `felixctl pipeline ARGS...`
pub(super) fn pipeline(app: &App, args: &[OsString]) -> Result<(), Failure> {
    let mut command = connected(app, "felix-pipeline", Audience::Broker)?;
    Err(replace_process(command.args(args)))
}

/// Finds a program in the directory of `felixctl`, or else on `PATH`. That directory is put first on the program's
/// `PATH`, so that the program can run this same `felixctl`.
pub(super) fn find(name: &str) -> Result<Command, Failure> {
    let beside = std::env::current_exe()
        .ok()
        .and_then(|own| own.parent().map(Path::to_owned));
    let path = std::env::var_os("PATH").unwrap_or_default();
    let directories: Vec<PathBuf> = beside
        .into_iter()
        .chain(std::env::split_paths(&path).filter(|directory| directory.is_absolute()))
        .collect();
    let is_program = |file: &PathBuf| {
        file.metadata()
            .is_ok_and(|found| found.is_file() && found.permissions().mode() & 0o111 != 0)
    };
    let program = directories.iter().map(|directory| directory.join(name)).find(is_program).ok_or_else(|| {
        Failure::new(Exit::NotFound, format!("{name} is not installed"))
            .with_code("not_installed")
            .with_hint(format!("in Felix's source directory, run `cargo install --locked --path {}`; or put {name} beside felixctl or on PATH", source_of(name)))
    })?;
    let mut command = Command::new(program);
    command.env("PATH", std::env::join_paths(&directories).unwrap_or(path));
    Ok(command)
}

fn source_of(program: &str) -> &'static str {
    match program {
        "felix-pipeline" => "clients/pipeline",
        "felix-backup" => "broker/programs/backup",
        "felix-gateway" => "gateway",
        _ => "broker/programs/host",
    }
}

/// Prepares a program with the current connection settings and one credential for `audience` in its environment.
pub(super) fn connected(app: &App, name: &str, audience: Audience) -> Result<Command, Failure> {
    let mut command = find(name)?;
    let settings = app.settings()?;
    let (token, token_file) = match audience {
        Audience::Broker => ("FELIX_AUTH_TOKEN", "FELIX_AUTH_TOKEN_FILE"),
        Audience::ControlPlane => ("FELIX_CONTROLPLANE_TOKEN", "FELIX_CONTROLPLANE_TOKEN_FILE"),
    };
    for setting in settings.explain() {
        if let (Some(variable), Some(value)) = (Connection::variable(setting.setting), setting.value)
            && setting.origin > Origin::Default
            && !setting.setting.contains("token")
            // A program that connects to brokers reads the credentials file itself, and notices when the file changes.
            // So do not pass on settings that came from that file.
            && (setting.origin != Origin::Credentials
                || audience == Audience::ControlPlane
                || setting.setting == "namespace")
        {
            command.env(variable, value);
        }
    }
    command
        .env_remove(token)
        .env_remove(token_file)
        .env_remove(KEY_VARIABLE)
        .env_remove("FELIX_CONTEXT");
    match settings.credential(audience) {
        Ok(Credential::Token(secret)) => command.env(token, secret.reveal()),
        Ok(Credential::TokenFile(file)) => command.env(token_file, file),
        Ok(Credential::ServiceAccount(file)) => command.env(KEY_VARIABLE, file),
        // The program finds these credentials through the context or the credentials file. If the program needs a
        // credential and finds none, it reports the error itself.
        Ok(Credential::SignIn(_) | Credential::File(_)) | Err(_) => &mut command,
    };
    command.envs(
        settings
            .context
            .as_ref()
            .map(|name| ("FELIX_CONTEXT", name)),
    );
    command.envs(
        app.global
            .config
            .as_ref()
            .map(|file| ("FELIX_CLI_CONFIG", file)),
    );
    Ok(command)
}

/// Replaces this process with the program, which then gets the signals and sets the exit status. Returns only if the
/// program cannot start.
pub(super) fn replace_process(command: &mut Command) -> Failure {
    let error = command.exec();
    Failure::failed(format!(
        "{} cannot start: {error}",
        command.get_program().display()
    ))
}
