//! Turns `sasl` into librdkafka's settings, and finds out why a cluster refuses a login.

use std::error::Error;
use std::path::{Path, PathBuf};
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::{Duration, Instant};

use parking_lot::Mutex;
use rdkafka::client::OAuthToken;
use rdkafka::config::RDKafkaLogLevel;
use rdkafka::consumer::{BaseConsumer, Consumer, ConsumerContext};
use rdkafka::error::{KafkaError, RDKafkaErrorCode as Code};
use rdkafka::{ClientConfig, ClientContext};

use super::oauth::{self, Endpoint, TokenSource};
use super::{client_config, unavailable};
use crate::config::Cluster;
use crate::config::file::{KafkaCluster, Mechanism, Sasl};
use crate::connect::read_secret;
use crate::failure::{Failure, Outcome};
use crate::limits::LOGIN_TIMEOUT;

const PROBE_INTERVAL: Duration = Duration::from_millis(20);

enum Credentials<'a> {
    Password { username: &'a str, file: PathBuf },
    Token(TokenSource),
}

/// Records why connections fail. librdkafka reports the reason only in an event, while the failing call just times out.
#[derive(Default)]
struct Probe {
    cause: Mutex<Option<Failure>>,
    has_tried_all: AtomicBool,
}

/// Checks that `sasl` has the keys of its mechanism, and no others.
pub(crate) fn check_sasl(cluster: &KafkaCluster) -> Result<(), String> {
    if let Some(sasl) = &cluster.sasl {
        credentials(sasl, Path::new(""))?;
    }
    let mut keys = cluster.properties.keys();
    match keys.find(|key| key.contains("sasl.oauthbearer.")) {
        Some(key) if cluster.uses_tokens() => Err(format!(
            "the pipeline gets the tokens itself; remove `{key}` from `properties`"
        )),
        Some(_) | None => Ok(()),
    }
}

fn credentials<'a>(sasl: &'a Sasl, directory: &Path) -> Result<Credentials<'a>, String> {
    let password = (&sasl.username, &sasl.password_file);
    let grant = (&sasl.token_url, &sasl.client_id, &sasl.client_secret_file);
    if sasl.mechanism != Mechanism::OAuthBearer {
        return match (password, &sasl.token_file, grant, &sasl.scope) {
            ((Some(username), Some(file)), None, (None, None, None), None) => {
                let file = directory.join(file);
                Ok(Credentials::Password { username, file })
            }
            _ => Err(
                "this mechanism takes `username` and `password_file`, and no other key".to_owned(),
            ),
        };
    }
    match (password, &sasl.token_file, grant, &sasl.scope) {
        ((None, None), Some(file), (None, None, None), None) => {
            Ok(Credentials::Token(TokenSource::File(directory.join(file))))
        }
        ((None, None), None, (Some(url), Some(client_id), Some(file)), scope) => {
            oauth::check_url(url)?;
            Ok(Credentials::Token(TokenSource::Endpoint(Endpoint {
                url: url.clone(),
                client_id: client_id.clone(),
                secret_file: directory.join(file),
                scope: scope.clone(),
            })))
        }
        _ => Err("OAUTHBEARER takes either `token_file`, or `token_url`, `client_id`, `client_secret_file` and \
            an optional `scope`"
            .to_owned()),
    }
}

pub(super) fn set_sasl(config: &mut ClientConfig, sasl: &Sasl, directory: &Path) -> Outcome {
    let mechanism = match sasl.mechanism {
        Mechanism::Plain => "PLAIN",
        Mechanism::ScramSha256 => "SCRAM-SHA-256",
        Mechanism::ScramSha512 => "SCRAM-SHA-512",
        Mechanism::OAuthBearer => "OAUTHBEARER",
    };
    config.set("sasl.mechanism", mechanism);
    match credentials(sasl, directory).map_err(invalid)? {
        Credentials::Password { username, file } => config
            .set("sasl.username", username)
            .set("sasl.password", read_secret(&file)?),
        Credentials::Token(source) => config.set(
            "sasl.oauthbearer.config",
            serde_json::to_string(&source).map_err(invalid)?,
        ),
    };
    Ok(())
}

/// Creates a consumer. With OAUTHBEARER, also fetches its first token.
pub(super) fn consumer<C: ConsumerContext>(
    config: &ClientConfig,
    context: C,
) -> Outcome<BaseConsumer<C>> {
    let consumer: BaseConsumer<C> = config.create_with_context(context).map_err(unavailable)?;
    if config.get("sasl.mechanism") == Some("OAUTHBEARER") {
        // Poll once to fetch the token. librdkafka's token request is the first event in the queue.
        consumer.poll(Duration::ZERO);
    }
    Ok(consumer)
}

/// Fails if the cluster refuses the login or if TLS fails. Succeeds if the cluster is only down.
pub(crate) fn try_login(cluster: &Cluster, directory: &Path) -> Outcome {
    if cluster.settings.sasl.is_none() && cluster.settings.tls.is_none() {
        return Ok(());
    }
    tokio::task::block_in_place(|| probe(cluster, directory))
        .map_err(|failure| failure.during(format_args!("kafka.{}", cluster.name)))
}

fn probe(cluster: &Cluster, directory: &Path) -> Outcome {
    let consumer: BaseConsumer<Probe> = client_config(cluster, directory, &[])?
        // Connect to every listed broker, so that one faulty broker does not decide the result.
        .set("enable.sparse.connections", "false")
        .create_with_context(Probe::default())
        .map_err(|error| invalid(format!("{error}; check the files under `tls`")))?;
    let probe = consumer.context();
    let deadline = Instant::now() + LOGIN_TIMEOUT;
    // Keep polling until the reason for the refusal is known. A broker may close the connection before the client has
    // read the reason. The client may then get it on the next attempt.
    let is_refused = || probe.has_tried_all.load(Ordering::Relaxed) && probe.cause.lock().is_some();
    while !is_refused() && Instant::now() < deadline {
        consumer.poll(PROBE_INTERVAL);
        if consumer.client().fetch_cluster_id(Duration::ZERO).is_some() {
            return Ok(());
        }
    }
    probe.cause.lock().take().map_or(Ok(()), Err)
}

impl ClientContext for Probe {
    const ENABLE_REFRESH_OAUTH_TOKEN: bool = true;

    fn generate_oauth_token(&self, source: Option<&str>) -> Result<OAuthToken, Box<dyn Error>> {
        Ok(oauth::token(source).inspect_err(|failure| {
            *self.cause.lock() = Some(failure.clone());
            self.has_tried_all.store(true, Ordering::Relaxed);
        })?)
    }

    fn log(&self, _: RDKafkaLogLevel, _: &str, _: &str) {}

    fn error(&self, error: KafkaError, reason: &str) {
        let code = error.rdkafka_error_code();
        let (word, advice) = if code == Some(Code::Authentication) {
            ("login_refused", "the login was refused; check `sasl`")
        } else if code == Some(Code::SSL) || reason.contains("SSL routines") {
            ("tls_failed", "TLS failed; check the files under `tls`")
        } else {
            let is_last = code == Some(Code::AllBrokersDown);
            self.has_tried_all.fetch_or(is_last, Ordering::Relaxed);
            return;
        };
        self.cause
            .lock()
            .get_or_insert_with(|| Failure::unavailable(word, format!("{advice}: {reason}")));
    }
}

impl ConsumerContext for Probe {}

fn invalid(why: impl std::fmt::Display) -> Failure {
    Failure::rejected("invalid_config", why)
}
