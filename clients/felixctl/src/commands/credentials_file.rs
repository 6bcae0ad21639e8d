//! `credentials renew | kafka`, and the contents of a new credentials file.

use std::collections::BTreeMap;
use std::fs;
use std::os::unix::fs::MetadataExt as _;
use std::path::{Path, PathBuf};

use felix_auth::Audience;
use felix_connect::CredentialsFile;
use felix_controlplane_client::{Addresses, routes};
use felix_meta::installation;
use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};
use tokio::net::TcpStream;
use tokio::time::timeout;

use super::App;
use crate::api::{Api, UNREACHABLE_HINT};
use crate::cli::{CredentialsCommand, KafkaClient};
use crate::contexts::write_private;
use crate::credentials::Exchange;
use crate::exit::{Exit, Failure};
use crate::output::row;
use crate::secret::Secret;
use crate::settings::Settings;
use crate::trust::read_certificates;

pub(super) async fn run(app: &App, command: CredentialsCommand) -> Result<(), Failure> {
    match command {
        CredentialsCommand::Renew { file } => renew(app, &file).await,
        CredentialsCommand::Kafka { file, client } => kafka(app, file, client).await,
    }
}

/// Builds a credentials file, apart from its key, from the settings and the addresses that the cluster reports.
pub(super) async fn describe(settings: &Settings, api: &Api) -> Result<CredentialsFile, Failure> {
    let told = api.fetch(routes::addresses()).await?;
    let urls: Vec<String> = Addresses::split(settings.controlplane_urls()?)
        .map(str::to_owned)
        .collect();
    let uses_tls = urls.iter().any(|url| url.starts_with("https://"));
    let mut members = told.controlplane;
    // If the context uses TLS, drop `http` addresses. A control plane member reports an `http` address when it is
    // behind a proxy that terminates TLS.
    members.retain(|url| url.starts_with("https://") || !uses_tls);
    let mut file = CredentialsFile {
        tenant: settings.tenant()?.to_owned(),
        namespace: settings.namespace().to_owned(),
        brokers: merge(settings.brokers().unwrap_or_default(), told.brokers),
        ..CredentialsFile::default()
    };
    if file.brokers.is_empty() {
        settings.brokers()?;
    }
    file.controlplane = merge(&urls, members);
    file.kafka = told.kafka;
    let server_name = settings.server_name().filter(|name| *name != "localhost");
    file.server_name = server_name.map(str::to_owned);
    let tls = settings.controlplane_tls()?;
    let own = settings
        .credentials()
        .filter(|_| settings.ca_file().is_none());
    let brokers_use_system =
        own.map_or_else(|| settings.ca_file().is_none(), |own| own.system_roots);
    file.system_roots = brokers_use_system || (uses_tls && tls.system_roots);
    let mut certificates = Vec::new();
    let of_controlplane = tls.ca_file.as_deref().filter(|_| uses_tls);
    for path in settings
        .authorities_file()
        .into_iter()
        .chain(of_controlplane)
    {
        certificates.extend(read_certificates(path)?);
    }
    // Prefer the authorities that the cluster reports. The context's authorities may be outdated, because they can come
    // from the file that is being renewed.
    if !told.authorities.is_empty() {
        certificates.retain(|pem| !is_authority_of_hosts(pem));
    }
    file.certificates = merge(&[], [told.authorities, certificates].concat()).concat();
    Ok(file)
}

fn is_authority_of_hosts(pem: &str) -> bool {
    let name = installation::AUTHORITY_NAME.as_bytes();
    let parsed = felix_process::tls::parse_certificates(pem.as_bytes()).unwrap_or_default();
    parsed
        .iter()
        .any(|der| der.windows(name.len()).any(|part| part == name))
}

/// Joins the configured items and those that the cluster reported, without duplicates. If the cluster reported any,
/// drops the configured loopback addresses, which are useless on another machine.
fn merge(given: &[String], told: Vec<String>) -> Vec<String> {
    let useful = |address: &&String| told.is_empty() || !Addresses::is_loopback(address);
    let mut all: Vec<String> = given.iter().filter(useful).cloned().collect();
    for item in told {
        if !all.contains(&item) {
            all.push(item);
        }
    }
    all
}

async fn renew(app: &App, path: &Path) -> Result<(), Failure> {
    let old = CredentialsFile::read(path)?;
    let mut settings = app.settings()?;
    // An application's machine often has nothing but this file.
    if settings.context.is_none() && settings.controlplane_urls().is_err() {
        settings = app.settings_with_credentials(path)?;
    }
    // Test the key before changing the file. If the key is refused, the context may belong to another cluster.
    let exchange = Exchange {
        tenant: old.tenant.clone(),
        ..app.exchange(&settings)?
    };
    let key = Secret::from(old.key.as_str());
    let issued = exchange
        .exchange(&key, Audience::Broker)
        .await
        .map_err(Failure::from);
    let issued = issued.map_err(|failure| match failure.exit == Exit::Refused {
        true => failure.with_hint(
            "the file is unchanged; select a context of the cluster that issued its key, and check that the key still exists",
        ),
        false if failure.hint.as_deref() == Some(UNREACHABLE_HINT) => failure.with_hint(
            "the file is unchanged; check that the cluster is running, or give its current address with --controlplane-url",
        ),
        false => failure,
    })?;
    let (urls, tls) = (settings.controlplane_urls()?, settings.controlplane_tls()?);
    let api = Api::new(
        urls,
        Some(issued.token),
        &tls,
        app.timeout(),
        "the control plane",
    )?;
    let mut new = describe(&settings, &api).await?;
    new.tenant = old.tenant;
    new.namespace = old.namespace;
    new.key = old.key;
    replace(path, &new.to_text())
        .map_err(|error| Failure::failed(format!("cannot write {}: {error}", path.display())))?;
    row! {
        struct Row<'a> {
            file: &'a Path,
            controlplane: &'a [String],
            brokers: &'a [String],
            certificates: usize,
        }
    }
    let document = Row {
        file: path,
        controlplane: &new.controlplane,
        brokers: &new.brokers,
        certificates: new.certificates.matches("END CERTIFICATE").count(),
    };
    Ok(app.output.one("felixctl.credentials.renew/1", &document)?)
}

/// Replaces a file atomically. The owner and mode are preserved, so that the application can still read the file.
fn replace(path: &Path, text: &str) -> std::io::Result<()> {
    let path = path.canonicalize()?;
    let before = path.metadata()?;
    write_private(&path, text.as_bytes())?;
    std::os::unix::fs::chown(&path, Some(before.uid()), Some(before.gid()))?;
    fs::set_permissions(&path, before.permissions())
}

async fn kafka(app: &App, path: Option<PathBuf>, client: KafkaClient) -> Result<(), Failure> {
    let path = match path {
        Some(path) => path,
        None => app
            .settings()?
            .credentials_file()
            .map(Path::to_owned)
            .ok_or_else(|| {
                Failure::usage("no credentials file was named")
                    .with_hint("give its name, or set FELIX_CREDENTIALS")
            })?,
    };
    let file = CredentialsFile::read(&path)?;
    if file.kafka.is_empty() {
        let message = format!("{} names no Kafka listener", path.display());
        return Err(Failure::new(Exit::NotFound, message).with_hint(
            "set `kafka = [\"HOST:9092\"]` in it; in a cluster, each broker announces its listener with `kafka_advertise`",
        ));
    }
    // The file must be a regular file, because Kafka clients read the certificates from it themselves.
    if !path.is_file() || path.starts_with("/dev") {
        let message = format!(
            "Kafka clients cannot read {}, because it is not a regular file",
            path.display()
        );
        return Err(
            Failure::usage(message).with_hint("save the credentials in a file, and give its name")
        );
    }
    if std::str::from_utf8(&fs::read(&path)?).is_err() {
        let message = format!("Kafka clients cannot read {}", path.display());
        return Err(Failure::usage(message).with_hint("save it as UTF-8"));
    }
    if file.namespace != "default" {
        let namespace = &file.namespace;
        app.output.warn(&format!(
            "Kafka clients have no namespace; call the topics {namespace}.NAME"
        ));
    }
    let properties = kafka_properties(app, &file, &std::path::absolute(&path)?, client).await;
    if app.output.is_json() {
        row! { struct Row { properties: BTreeMap<&'static str, String> } }
        let properties = properties.into_iter().collect();
        let document = Row { properties };
        return Ok(app.output.one("felixctl.credentials.kafka/1", &document)?);
    }
    let lines: String = properties
        .iter()
        .map(|(name, value)| format!("{name}={value}\n"))
        .collect();
    Ok(app.output.text(&lines)?)
}

/// Whether the first listener that answers uses TLS. Warns if none answers.
async fn listener_uses_tls(app: &App, listeners: &[String]) -> bool {
    /// Kafka's ApiVersions request, version 0, which needs no login.
    const API_VERSIONS: [u8; 14] = [0, 0, 0, 10, 0, 18, 0, 0, 0, 0, 0, 0, 0, 0];
    /// The first byte of the alert with which a TLS server refuses plain text.
    const TLS_ALERT: u8 = 21;
    for address in listeners {
        let first_byte = async {
            let mut stream = TcpStream::connect(address).await?;
            stream.write_all(&API_VERSIONS).await?;
            stream.read_u8().await
        };
        if let Ok(Ok(byte)) = timeout(app.timeout(), first_byte).await {
            return byte == TLS_ALERT;
        }
    }
    app.output.warn(&format!(
        "no Kafka listener answers at {}, so plain text is assumed; if it uses TLS, start it and run this again",
        listeners.join(", ")
    ));
    false
}

async fn kafka_properties(
    app: &App,
    file: &CredentialsFile,
    path: &Path,
    client: KafkaClient,
) -> Vec<(&'static str, String)> {
    // Use plain text only for a development node: its listeners are on loopback, and its control plane has no TLS.
    let is_plain = file.kafka.iter().all(|it| Addresses::is_loopback(it))
        && file.controlplane.iter().all(|it| it.starts_with("http://"))
        && !listener_uses_tls(app, &file.kafka).await;
    let protocol = if is_plain {
        "SASL_PLAINTEXT"
    } else {
        "SASL_SSL"
    };
    let mut properties = vec![
        ("bootstrap.servers", file.kafka.join(",")),
        ("security.protocol", protocol.to_owned()),
        ("sasl.mechanism", "PLAIN".to_owned()),
    ];
    let CredentialsFile { tenant, key, .. } = file;
    let path = path.display().to_string();
    let (login, trust) = match client {
        KafkaClient::Librdkafka => (
            vec![
                ("sasl.username", tenant.clone()),
                ("sasl.password", key.clone()),
            ],
            vec![("ssl.ca.location", path)],
        ),
        KafkaClient::Java => {
            let module = "org.apache.kafka.common.security.plain.PlainLoginModule";
            let login = format!("{module} required username=\"{tenant}\" password=\"{key}\";");
            (
                vec![("sasl.jaas.config", login)],
                vec![
                    ("ssl.truststore.type", "PEM".to_owned()),
                    ("ssl.truststore.location", path),
                ],
            )
        }
    };
    properties.extend(login);
    if !is_plain && !file.certificates.trim().is_empty() {
        properties.extend(trust);
    }
    properties
}
