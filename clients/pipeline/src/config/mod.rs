//! Reads a pipeline file and turns it into a checked [`Plan`].

mod check;
mod cutover;
mod destination;
mod exactly_once;
pub(crate) mod file;
mod loops;
mod problem;
mod schemas;
mod steps;
mod unused;
mod values;
mod webhook;

use std::collections::BTreeMap;
use std::path::PathBuf;
use std::time::Duration;

use reqwest::header::HeaderName;

use self::file::{
    Admin, Delivery, Felix, Format, KafkaCluster, OnDataLoss, OnError, Partitioning, Start, Test,
};
pub use self::problem::Problem;
pub(crate) use self::problem::{nearest, parse_yaml};
use crate::expression::is_over_limit;
use crate::failure::{Failure, Outcome};
use crate::record::Record;
use crate::schema::framing::{Decoder, Encoder, FixedSchema, Schemas};
use crate::schema::registry::lacks_schema;
use crate::transform::Transform;

/// A pipeline whose file has passed every check that needs no broker.
pub struct Plan {
    pub(crate) name: String,
    /// A hash of the file.
    pub(crate) version: String,
    pub(crate) delivery: Delivery,
    pub(crate) input: Input,
    pub(crate) decoder: Option<Decoder>,
    pub(crate) group: String,
    pub(crate) start: Start,
    pub(crate) session_timeout: Duration,
    pub(crate) on_data_loss: OnDataLoss,
    pub(crate) destinations: Vec<Destination>,
    pub(crate) dead_letters: Option<DeadLetters>,
    pub(crate) retry: Retry,
    pub(crate) max_in_flight: u64,
    pub(crate) commit_interval: Duration,
    pub(crate) drain_timeout: Duration,
    pub(crate) felix: Option<Felix>,
    pub(crate) admin: Option<Admin>,
    /// The directory against which the file's relative paths are resolved.
    pub(crate) directory: PathBuf,
    pub(crate) secrets: BTreeMap<String, PathBuf>,
    pub(crate) tests: Vec<Test>,
    pub(crate) warnings: Vec<Problem>,
}

pub(crate) enum Input {
    /// Kafka topics. Names that begin with `^` are patterns.
    Topics(Box<Cluster>, Vec<String>),
    Streams(Vec<String>),
    File(PathBuf, Format),
}

#[derive(Clone)]
pub(crate) struct Cluster {
    pub(crate) name: String,
    pub(crate) settings: KafkaCluster,
}

pub(crate) enum Target {
    Topic(Box<Topic>),
    Stream(String, Partitioning),
    Cache(String, Option<Duration>),
    Counter(String),
    Webhook(Webhook),
    File(PathBuf, Format),
}

#[derive(Clone)]
pub(crate) struct Topic {
    pub(crate) cluster: Cluster,
    /// The topic's name, which may contain [`SOURCE_TOPIC`].
    pub(crate) name: String,
    pub(crate) partitioning: Partitioning,
    pub(crate) create: bool,
}

/// Stands for the source topic's name in a destination topic.
pub(crate) const SOURCE_TOPIC: &str = "{topic}";

pub(crate) struct Webhook {
    pub(crate) url: String,
    pub(crate) secret_file: Option<PathBuf>,
    pub(crate) targets: crate::webhook::Targets,
    /// Each name under `headers`, as the file spells it and as an HTTP header name.
    pub(crate) headers: Vec<(String, HeaderName)>,
    pub(crate) secret_headers: Vec<(HeaderName, file::SecretHeader)>,
}

pub(crate) struct Destination {
    pub(crate) name: String,
    pub(crate) target: Target,
    pub(crate) transform: Transform,
    pub(crate) encoders: Vec<Encoder>,
    pub(crate) on_error: OnError,
    /// Whether `pipeline cutover` can move consumer groups to this destination.
    pub(crate) cutover: bool,
    pub(crate) concurrency: usize,
}

pub(crate) struct DeadLetters {
    pub(crate) target: Target,
    pub(crate) header_prefix: String,
    pub(crate) max_per_minute: Option<u64>,
}

pub(crate) struct Retry {
    pub(crate) attempts: u32,
    pub(crate) backoff: Duration,
    pub(crate) backoff_max: Duration,
    pub(crate) multiplier: f64,
    pub(crate) jitter: f64,
}

impl Retry {
    /// The wait after this many failed attempts. `seed` picks the jitter, so that different records retry at different
    /// times.
    pub(crate) fn delay(&self, attempts: u32, seed: u64) -> Duration {
        let growth = self
            .multiplier
            .powf(f64::from(attempts.saturating_sub(1).min(64)));
        let full = (self.backoff.as_secs_f64() * growth).min(self.backoff_max.as_secs_f64());
        let spread =
            felix_model::key_hash(&seed.wrapping_add(attempts.into()).to_le_bytes()) % 1000;
        Duration::from_secs_f64(full * (1.0 - self.jitter * spread as f64 / 1000.0))
    }
}

impl Plan {
    /// Picks the action for a failed record. A record is never skipped for exceeding a limit or lacking its schema. In
    /// those cases `skip` becomes `dead_letter`, or `halt` if the file has no `dead_letters`.
    pub(crate) fn on_error(&self, destination: &Destination, failure: &Failure) -> OnError {
        match (
            destination.on_error,
            is_over_limit(failure) || lacks_schema(failure),
            &self.dead_letters,
        ) {
            (OnError::Skip, true, Some(_)) => OnError::DeadLetter,
            (OnError::Skip, true, None) => OnError::Halt,
            (chosen, ..) => chosen,
        }
    }

    /// The fixed schemas set under `encode`, each with the name of its destination.
    pub(crate) fn fixed_schemas(&self) -> impl Iterator<Item = (&str, &FixedSchema)> {
        self.destinations.iter().flat_map(|destination| {
            let encoders = destination.encoders.iter();
            encoders.filter_map(|own| Some((destination.name.as_str(), own.fixed.as_ref()?)))
        })
    }

    /// Looks up the fixed schemas set under `encode`. After one call succeeds, later calls do not ask the registry.
    pub(crate) async fn find_fixed_schemas(&self) -> Outcome {
        // An iterator that is held across an await would keep the future from being `Send`.
        for (name, schema) in Vec::from_iter(self.fixed_schemas()) {
            schema
                .find()
                .await
                .map_err(|failure| failure.during(name))?;
        }
        Ok(())
    }

    /// Fetches the schemas needed to decode and encode these records.
    pub(crate) async fn schemas(&self, batch: &[Record]) -> Outcome<Schemas<'_>> {
        self.find_fixed_schemas().await?;
        Schemas::fetch(self.decoder.as_ref(), batch, &self.retry).await
    }

    /// Whether the pipeline needs a connection to Felix.
    pub(crate) fn uses_felix(&self) -> bool {
        let targets = self
            .destinations
            .iter()
            .map(|destination| &destination.target);
        let mut targets = targets.chain(self.dead_letters.iter().map(|letters| &letters.target));
        self.felix.is_some()
            || matches!(self.input, Input::Streams(_))
            || self
                .destinations
                .iter()
                .any(|destination| destination.transform.looks_up())
            || targets.any(|target| {
                matches!(
                    target,
                    Target::Stream(..) | Target::Cache(..) | Target::Counter(_)
                )
            })
    }
}
