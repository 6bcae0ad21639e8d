//! Reads and writes the topics of any Kafka broker, through librdkafka.

mod admin;
mod client_log;
mod cutover;
mod ends;
mod feed;
mod group;
mod identity;
mod login;
mod notices;
mod oauth;
mod offsets;
mod scan;
mod sender;
mod settings;
mod sink;
mod source;
mod transaction;

use std::fmt::Display;
use std::panic::{AssertUnwindSafe, catch_unwind};
use std::path::Path;

use bytes::{Bytes, BytesMut};
use rdkafka::ClientConfig;
use rdkafka::message::{BorrowedMessage, Headers, Message};

pub(crate) use self::cutover::{GroupMove, Moved};
pub(crate) use self::identity::{Identity, has_offset, is_same_cluster};
pub(crate) use self::login::{check_sasl, try_login};
pub(crate) use self::scan::{is_compacted, scan, scan_from};
pub(crate) use self::settings::compare_settings;
pub(crate) use self::sink::TopicSink;
pub(crate) use self::source::TopicSource;
use crate::config::Cluster;
use crate::connect::read_secret;
use crate::failure::{Failure, Outcome};
use crate::record::Record;

/// The librdkafka settings that `properties` may not change, because the delivery guarantees depend on them.
const RESERVED: [&str; 19] = [
    "acks",
    "request.required.acks",
    "enable.idempotence",
    "retries",
    "message.send.max.retries",
    "message.timeout.ms",
    "delivery.timeout.ms",
    "delivery.report.only.error",
    "transactional.id",
    "group.id",
    "enable.auto.commit",
    "auto.commit.enable",
    "enable.auto.offset.store",
    "auto.offset.reset",
    "enable.partition.eof",
    "bootstrap.servers",
    "sasl.password",
    "ssl.key.password",
    "ssl.key.pem",
];

/// librdkafka's default for this property is `read_committed`.
pub(crate) const ISOLATION_LEVEL: &str = "isolation.level";

pub(crate) fn check_property(key: &str, value: &str) -> Result<(), String> {
    if RESERVED.contains(&key.trim_start_matches("topic.")) {
        return Err(format!(
            "the pipeline sets `{key}` from the rest of the file; remove it"
        ));
    }
    match ClientConfig::new().set(key, value).create_native_config() {
        Err(rdkafka::error::KafkaError::ClientConfig(_, why, ..)) => Err(why),
        Err(_) => Err(format!("`{key}` is not a setting of librdkafka")),
        Ok(_) => Ok(()),
    }
}

/// Whether a topic is among these names and patterns.
pub(crate) fn matches(names: &[String], topic: &str) -> bool {
    names.iter().any(|name| {
        name == topic
            || (name.starts_with('^')
                && regex::Regex::new(name).is_ok_and(|name| name.is_match(topic)))
    })
}

/// Builds the librdkafka configuration for a cluster. The file's `properties` override `defaults`.
fn client_config(
    cluster: &Cluster,
    directory: &Path,
    defaults: &[(&str, &str)],
) -> Outcome<ClientConfig> {
    let settings = &cluster.settings;
    let mut config = ClientConfig::new();
    let protocol = match (&settings.sasl, &settings.tls) {
        (None, None) => "plaintext",
        (None, Some(_)) => "ssl",
        (Some(_), None) => "sasl_plaintext",
        (Some(_), Some(_)) => "sasl_ssl",
    };
    config
        .set("bootstrap.servers", &settings.brokers)
        .set("security.protocol", protocol)
        .set("client.id", "felix-pipeline")
        .set("reconnect.backoff.max.ms", "2000")
        .set("socket.keepalive.enable", "true")
        .set(
            "topic.metadata.refresh.interval.ms",
            crate::limits::REFRESH_INTERVAL.as_millis().to_string(),
        )
        .set("allow.auto.create.topics", "false");
    if let Some(tls) = &settings.tls {
        let files = [
            ("ssl.ca.location", &tls.ca_file),
            ("ssl.certificate.location", &tls.cert_file),
            ("ssl.key.location", &tls.key_file),
        ];
        for (key, file) in files {
            if let Some(file) = file {
                config.set(key, directory.join(file).to_string_lossy());
            }
        }
        if let Some(file) = &tls.key_password_file {
            config.set("ssl.key.password", read_secret(&directory.join(file))?);
        }
    }
    if let Some(sasl) = &settings.sasl {
        login::set_sasl(&mut config, sasl, directory)?;
    }
    config.extend(
        defaults
            .iter()
            .map(|(key, value)| ((*key).to_owned(), (*value).to_owned())),
    );
    config.extend(settings.properties.clone());
    Ok(config)
}

/// Copies a message. Its key and value go into `block`, so that many records share one allocation.
fn record_of(message: &BorrowedMessage<'_>, block: &mut BytesMut) -> Record {
    const BLOCK_BYTES: usize = 64 << 10;
    let mut copy = |bytes: &[u8]| {
        if block.capacity() < bytes.len() {
            *block = BytesMut::with_capacity(bytes.len().max(BLOCK_BYTES));
        }
        block.extend_from_slice(bytes);
        block.split().freeze()
    };
    let mut record = Record {
        offset: message.offset().unsigned_abs(),
        timestamp_ms: message.timestamp().to_millis(),
        key: message.key().map(&mut copy),
        value: message.payload().map(&mut copy),
        ..Record::default()
    };
    let Some(headers) = message.headers() else {
        return record;
    };
    for index in 0..headers.count() {
        // rdkafka panics on a header name that is not UTF-8. The protocol forbids such names, but brokers may accept
        // them.
        match catch_unwind(AssertUnwindSafe(|| headers.get(index))) {
            Ok(header) => record.headers.push((
                header.key.to_owned().into(),
                header.value.map(Bytes::copy_from_slice),
            )),
            Err(_) => record.flaw = Some("the name of a header is not UTF-8"),
        }
    }
    record
}

fn unavailable(error: impl Display) -> Failure {
    Failure::unavailable("kafka", error)
}

fn missing_topic(topic: &str, why: impl Display) -> Failure {
    Failure::unavailable(
        "no_such_topic",
        format!("topic {topic} cannot be used: {why}"),
    )
}

pub(crate) fn endless_loop(topic: &str) -> Failure {
    Failure::unavailable(
        "endless_loop",
        format!(
            "the source reads `{topic}` too, so records would loop for ever; change the source or the destination"
        ),
    )
}

/// Runs a blocking librdkafka call on Tokio's blocking thread pool.
async fn blocking<T: Send + 'static>(
    call: impl FnOnce() -> Outcome<T> + Send + 'static,
) -> Outcome<T> {
    tokio::task::spawn_blocking(call)
        .await
        .map_err(unavailable)?
}
