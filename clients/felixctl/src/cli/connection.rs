//! The flags for the addresses and credentials, which every command accepts.

use std::ffi::OsStr;
use std::path::PathBuf;

use clap::builder::{OsStringValueParser, TypedValueParser as _};
use clap::parser::ValueSource;
use clap::{Arg, ArgAction, ArgMatches, Args, Command, FromArgMatches};
use felix_connect::Connection;

/// Each setting's name, the name of its value, and its help.
#[rustfmt::skip]
const FLAGS: [(&str, &str, &str); 16] = [
    ("credentials_file", "FILE", "Credentials file with the addresses, certificates, tenant and key; used instead of the selected context"),
    ("brokers", "HOST:PORT,..", "Brokers to try, in order"),
    ("tenant", "TENANT", "Tenant to act in"),
    ("namespace", "NAME", "Namespace to act in [default: default]"),
    ("token", "TOKEN", "Token for brokers; other users of this machine can see it, so prefer --token-file"),
    ("token_file", "FILE", "File with the token for brokers, read again for each connection"),
    ("service_account_key_file", "FILE", "File with the key of a service account, which is exchanged for tokens"),
    ("controlplane_url", "URL", "Addresses of the control plane, separated by commas"),
    ("controlplane_token", "TOKEN", "Token for the control plane; prefer --controlplane-token-file"),
    ("controlplane_token_file", "FILE", "File with the token for the control plane"),
    ("controlplane_ca_file", "FILE", "Certificate authority of the control plane [default: --ca-file and the system's authorities]"),
    ("ca_file", "FILE", "Certificate authority of the brokers and the control plane"),
    ("client_cert_file", "FILE", "Certificate chain (PEM) presented to brokers and to an https control plane, leaf first"),
    ("client_key_file", "FILE", "Private key (PEM) of the client certificate"),
    ("server_name", "NAME", "Name in the brokers' certificate [default: the name or IP address that is dialled]"),
    ("broker_admin_url", "URL", "Metrics and administration listener of the broker, for backup and shard ls"),
];

/// The connection settings of the command line and of the environment.
#[derive(Clone, Debug, Default)]
pub struct ConnectionOptions {
    pub flags: Connection,
    pub environment: Connection,
}

impl ConnectionOptions {
    /// The flags as a context saves them, with absolute paths.
    #[must_use]
    pub fn flags_to_save(&self) -> Connection {
        let mut flags = self.flags.clone();
        for path in flags.paths_mut() {
            if let Ok(absolute) = std::path::absolute(&path) {
                *path = absolute;
            }
        }
        flags
    }
}

impl Args for ConnectionOptions {
    fn augment_args(command: Command) -> Command {
        command.args(FLAGS.map(|(name, value_name, help)| flag(name, value_name).help(help)))
    }

    fn augment_args_for_update(command: Command) -> Command {
        Self::augment_args(command)
    }
}

impl FromArgMatches for ConnectionOptions {
    fn from_arg_matches(matches: &ArgMatches) -> Result<Self, clap::Error> {
        let flags = Connection::from_text(|name| {
            let values: Vec<&OsStr> = matches.get_raw(name)?.collect();
            let is_flag = matches.value_source(name) == Some(ValueSource::CommandLine);
            is_flag.then(|| values.join(OsStr::new(",")))
        });
        let environment = Connection::from_environment();
        Ok(Self { flags, environment })
    }

    fn update_from_arg_matches(&mut self, matches: &ArgMatches) -> Result<(), clap::Error> {
        *self = Self::from_arg_matches(matches)?;
        Ok(())
    }
}

fn flag(name: &'static str, value_name: &'static str) -> Arg {
    let mut flag = Arg::new(name)
        .long(name.replace('_', "-"))
        .value_name(value_name)
        .global(true)
        .hide_env_values(true)
        .hide_short_help(true)
        .help_heading("Connection (flag > environment > context)");
    if let Some(variable) = Connection::variable(name) {
        flag = flag.env(variable);
    }
    if value_name == "FILE" {
        // clap's parser for paths would refuse an empty variable, which counts as unset.
        flag = flag.value_parser(OsStringValueParser::new().map(PathBuf::from));
    }
    match name {
        "brokers" => flag.value_delimiter(',').action(ArgAction::Append),
        "namespace" => flag.short('n'),
        "client_cert_file" => flag.visible_alias("client-cert"),
        "client_key_file" => flag.visible_alias("client-key"),
        _ => flag,
    }
}
