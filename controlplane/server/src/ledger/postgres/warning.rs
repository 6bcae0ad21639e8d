//! Turns a PostgreSQL warning into an error.
//!
//! If a commit's wait for a synchronous standby is cancelled, PostgreSQL reports success. It only warns that the commit
//! may not have reached a standby. The warning's text depends on the server's language, so every warning is assumed to
//! mean that. The warnings are captured from log events, because sqlx exposes them in no other way.

use std::fmt::Debug;
use std::sync::{Arc, OnceLock};

use sqlx::Error;
use tracing::field::Field;
use tracing::instrument::WithSubscriber as _;
use tracing::level_filters::LevelFilter;
use tracing::span::{Attributes, Id, Record};
use tracing::{Event, Level, Metadata, Subscriber};

/// Runs statements. If the server warned, the result is an error that leaves their outcome unknown.
pub(super) async fn as_error<T>(
    statements: impl Future<Output = Result<T, Error>>,
) -> Result<T, Error> {
    let first = Arc::new(FirstWarning(OnceLock::new()));
    let result = statements.with_subscriber(Arc::clone(&first)).await;
    match first.0.get() {
        Some(warning) => Err(Error::Protocol(warning.clone())),
        None => result,
    }
}

struct FirstWarning(OnceLock<String>);

impl Subscriber for FirstWarning {
    fn enabled(&self, metadata: &Metadata<'_>) -> bool {
        metadata.target() == "sqlx::postgres::notice" && *metadata.level() == Level::WARN
    }

    fn max_level_hint(&self) -> Option<LevelFilter> {
        Some(LevelFilter::WARN)
    }

    fn event(&self, event: &Event<'_>) {
        event.record(&mut |_: &Field, text: &dyn Debug| {
            self.0.get_or_init(|| format!("warning {text:?}"));
        });
    }

    fn new_span(&self, _: &Attributes<'_>) -> Id {
        Id::from_u64(1)
    }

    fn record(&self, _: &Id, _: &Record<'_>) {}
    fn record_follows_from(&self, _: &Id, _: &Id) {}
    fn enter(&self, _: &Id) {}
    fn exit(&self, _: &Id) {}
}
