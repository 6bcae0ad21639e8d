//! Logs librdkafka's messages. librdkafka repeats them at every attempt to connect, so each kind is rate-limited.

use std::collections::BTreeMap;
use std::time::{Duration, Instant};

use parking_lot::Mutex;
use rdkafka::ClientContext;
use rdkafka::config::RDKafkaLogLevel as Level;
use rdkafka::consumer::ConsumerContext;
use rdkafka::error::KafkaError;

const REPEAT_AFTER: Duration = Duration::from_secs(60);

/// Remembers when each facility or error code was last logged.
#[derive(Default)]
pub(super) struct ClientLog(Mutex<BTreeMap<String, Instant>>);

impl ClientLog {
    fn warn(&self, kind: &str, line: &str) {
        let mut logged = self.0.lock();
        if logged
            .get(kind)
            .is_some_and(|at| at.elapsed() < REPEAT_AFTER)
        {
            tracing::debug!(target: "librdkafka", kind, "{line}");
        } else {
            logged.insert(kind.to_owned(), Instant::now());
            tracing::warn!(target: "librdkafka", kind, "{line}");
        }
    }
}

impl ClientContext for ClientLog {
    super::oauth::token_callback!();

    fn log(&self, level: Level, facility: &str, line: &str) {
        if matches!(level, Level::Debug | Level::Info | Level::Notice) {
            tracing::debug!(target: "librdkafka", kind = facility, "{line}");
        } else {
            self.warn(facility, line);
        }
    }

    fn error(&self, error: KafkaError, reason: &str) {
        let code = error.rdkafka_error_code();
        self.warn(
            &code.map_or_else(String::new, |code| format!("{code:?}")),
            reason,
        );
    }
}

impl ConsumerContext for ClientLog {}
