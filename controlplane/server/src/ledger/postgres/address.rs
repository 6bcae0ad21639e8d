//! Parses the PostgreSQL URL. It may hold a password, so it is never shown.

use std::collections::BTreeSet;
use std::fmt;

use sqlx::ConnectOptions;
use sqlx::postgres::{PgConnectOptions, PgSslMode};

use crate::config::Secret;
use crate::limits::POSTGRES_HOSTS_MAX;

/// The supported URL parameters. Others are refused, because the driver would silently ignore a misspelt one.
const PARAMETERS: &[&str] = &[
    "sslmode",
    "sslrootcert",
    "sslcert",
    "sslkey",
    "host",
    "port",
    "dbname",
    "user",
    "password",
    "application_name",
    "options",
];

/// Why a URL is refused. The message never includes the URL.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum AddressRefused {
    /// It is not a PostgreSQL URL.
    #[error("the PostgreSQL URL must be like postgres://user:password@host:5432/database")]
    Malformed,
    /// It has an unknown parameter.
    #[error("the PostgreSQL URL has an unknown parameter `{0}`")]
    Parameter(String),
    /// Too many hosts, or none.
    #[error("the PostgreSQL URL names {0} hosts, but must name from 1 to {max}", max = POSTGRES_HOSTS_MAX)]
    Hosts(usize),
}

/// The addresses of one or more PostgreSQL servers, of which one accepts writes.
#[derive(Clone)]
pub struct Address {
    hosts: Vec<PgConnectOptions>,
}

impl fmt::Debug for Address {
    fn fmt(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
        let hosts: Vec<String> = self.hosts.iter().map(name).collect();
        out.debug_tuple("Address").field(&hosts).finish()
    }
}

impl Address {
    /// Reads `postgres://user:password@host:port,host:port/database?sslmode=verify-full&sslrootcert=FILE`. The ledger
    /// uses the first host that accepts writes.
    pub fn parse(url: &Secret) -> Result<Self, AddressRefused> {
        let text = url.0.trim();
        let (scheme, rest) = text.split_once("://").ok_or(AddressRefused::Malformed)?;
        if !matches!(scheme, "postgres" | "postgresql") {
            return Err(AddressRefused::Malformed);
        }
        let end = rest.find(['/', '?']).unwrap_or(rest.len());
        let (authority, path) = rest.split_at(end);
        let (user, hosts) = match authority.rsplit_once('@') {
            Some((user, hosts)) => (format!("{user}@"), hosts),
            None => (String::new(), authority),
        };
        known_parameters(path)?;
        let hosts: Vec<&str> = hosts.split(',').collect();
        if hosts.len() > POSTGRES_HOSTS_MAX {
            return Err(AddressRefused::Hosts(hosts.len()));
        }
        let has_root =
            has_parameter(path, "sslrootcert") || std::env::var_os("PGSSLROOTCERT").is_some();
        let has_mode = has_parameter(path, "sslmode") || std::env::var_os("PGSSLMODE").is_some();
        let hosts = hosts
            .iter()
            .map(|host| {
                let mut options: PgConnectOptions = format!("postgres://{user}{host}{path}")
                    .parse()
                    .map_err(|_| AddressRefused::Malformed)?;
                // Given `sslmode=require` and a root certificate, verify the server as libpq does. The sqlx driver
                // would otherwise accept any certificate.
                if has_root && matches!(options.get_ssl_mode(), PgSslMode::Require) {
                    options = options.ssl_mode(PgSslMode::VerifyCa);
                }
                // The driver's default, `prefer`, would hand the tenants' keys to any server that answers.
                if !has_mode && !is_on_this_machine(&options) {
                    options = options.ssl_mode(PgSslMode::VerifyFull);
                }
                Ok(with_defaults(options))
            })
            .collect::<Result<_, _>>()?;
        Ok(Self { hosts })
    }

    pub(super) fn hosts(&self) -> &[PgConnectOptions] {
        &self.hosts
    }
}

fn has_parameter(path: &str, name: &str) -> bool {
    let mut parameters = path.split(['?', '&']).skip(1);
    parameters.any(|it| it.split_once('=').is_some_and(|(key, _)| key == name))
}

/// Whether the server is behind a Unix socket or a loopback address.
fn is_on_this_machine(options: &PgConnectOptions) -> bool {
    let host = options.get_host();
    options.get_socket().is_some() || host.starts_with('/') || felix_model::is_loopback(host)
}

/// Applies the options that all connections share.
fn with_defaults(options: PgConnectOptions) -> PgConnectOptions {
    let named = options.get_application_name().is_some();
    let options = options
        // Do not send `extra_float_digits`, because PgBouncer refuses startup parameters that it does not track.
        .extra_float_digits(None)
        // Never log statements, because their parameters include records that hold private keys.
        .disable_statement_logging();
    match named {
        true => options,
        false => options.application_name("felix-controlplane"),
    }
}

/// Formats a host for messages, without credentials.
pub(super) fn name(options: &PgConnectOptions) -> String {
    match options.get_socket() {
        Some(socket) => socket.display().to_string(),
        None => format!("{}:{}", options.get_host(), options.get_port()),
    }
}

fn known_parameters(path: &str) -> Result<(), AddressRefused> {
    let known: BTreeSet<&str> = PARAMETERS.iter().copied().collect();
    let query = path.split_once('?').map_or("", |(_, query)| query);
    for parameter in query.split('&').filter(|parameter| !parameter.is_empty()) {
        let key = parameter.split_once('=').map_or(parameter, |(key, _)| key);
        let is_option = key.starts_with("options[") && key.ends_with(']');
        if !known.contains(key) && !is_option {
            let shown = key.chars().take(40).filter(char::is_ascii_graphic);
            return Err(AddressRefused::Parameter(shown.collect()));
        }
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn several_hosts_are_several_servers_with_one_user_and_database() {
        let address = parse("postgres://u:p%40ss@db1,db2:5433/felix?sslmode=require").unwrap();
        let hosts: Vec<String> = address.hosts.iter().map(name).collect();
        assert_eq!(hosts, ["db1:5432", "db2:5433"]);
        for host in address.hosts() {
            assert_eq!(host.get_username(), "u");
            assert_eq!(host.get_database(), Some("felix"));
        }
    }

    #[test]
    fn a_root_certificate_makes_sslmode_require_verify_the_server() {
        let address = parse("postgres://u@db/felix?sslmode=require&sslrootcert=ca.pem").unwrap();
        assert!(matches!(
            address.hosts[0].get_ssl_mode(),
            PgSslMode::VerifyCa
        ));
    }

    #[test]
    fn a_server_on_another_machine_is_verified_unless_the_url_says_otherwise() {
        for (url, is_verified) in [
            ("postgres://u@db/felix", true),
            ("postgres://u@10.0.0.7/felix?sslrootcert=ca.pem", true),
            ("postgres://u@localhost/felix?host=db", true),
            ("postgres://u@db/felix?password=sslmode=disable", true),
            ("postgres://u@db/felix?sslmode=disable", false),
            ("postgres://u@127.0.0.1/felix", false),
            ("postgres://u@%2Frun%2Fpostgresql/felix", false),
        ] {
            let mode = parse(url).unwrap().hosts[0].get_ssl_mode();
            assert_eq!(matches!(mode, PgSslMode::VerifyFull), is_verified, "{url}");
        }
    }

    #[test]
    fn the_password_never_appears_in_debug_output_or_errors() {
        let address = parse("postgres://user:hush@db/felix").unwrap();
        assert_eq!(format!("{address:?}"), r#"Address(["db:5432"])"#);
        for url in [
            "mysql://user:hush@db/felix",
            "user:hush@db",
            "postgres://user:hush@db:port/felix",
            "postgres://user:hush@db/felix?sslmode=hush",
            "postgres://user@db/felix?hush=hush",
            "postgres://user:hush@db/felix?passwrod=hush2",
            "postgres://user:hush@a,b,c,d,e,f,g,h,i/felix",
        ] {
            let refused = parse(url).unwrap_err().to_string();
            let shown = refused.replace("`hush`", "");
            assert!(!shown.contains("hush"), "{refused}");
        }
    }

    fn parse(url: &str) -> Result<Address, AddressRefused> {
        Address::parse(&Secret(url.into()))
    }
}
