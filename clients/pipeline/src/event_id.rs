//! Gives each event an id, so that a webhook's receiver or a counter can detect duplicates.

use std::sync::LazyLock;

use ring::digest::{Context, Digest, SHA256};

use crate::config::{Input, Plan, Target};
use crate::record::Record;
use crate::sink::Origin;

/// Makes the ids of one destination.
#[derive(Default)]
pub(crate) struct EventIds {
    /// The names of the pipeline and the destination.
    writer: String,
    run: Option<&'static str>,
    /// Whether the id includes a hash of the key and value. That tells records apart if the source reuses an offset.
    covers_contents: bool,
}

/// A random id for this run, if the source is standard input. It is needed because line numbers restart in every run.
pub(crate) fn run_of(plan: &Plan) -> Option<&'static str> {
    static RUN: LazyLock<String> = LazyLock::new(crate::random_id);
    matches!(&plan.input, Input::File(path, _) if crate::file::is_standard(path))
        .then(|| RUN.as_str())
}

impl EventIds {
    pub(crate) fn new(plan: &Plan, name: &str) -> Self {
        let run = run_of(plan);
        let mut destinations = plan.destinations.iter();
        // Hash the contents only if they are the same on every attempt. Otherwise a retry would get a new id.
        let is_steady_webhook = destinations.any(|destination| {
            let steps = destination.transform.expressions();
            destination.name == name
                && matches!(destination.target, Target::Webhook(_))
                && !steps
                    .iter()
                    .any(|(_, step)| step.looks_up() || step.calls("now"))
        });
        let is_file = matches!(plan.input, Input::File(..));
        Self {
            writer: format!("{} {name}", plan.name),
            covers_contents: run.is_none() && (is_file || is_steady_webhook),
            run,
        }
    }

    /// Computes a record's id. In a replay, `origin.lineage` holds the id of the run that first read the record.
    pub(crate) fn of(&self, origin: &Origin, record: &Record) -> Digest {
        let mut hash = Context::new(&SHA256);
        let id = origin.partition.record_id(record.offset) + &record.part_suffix();
        hash.update(format!("{} {id} {:?}", self.writer, record.timestamp_ms).as_bytes());
        let first_run = Some(origin.lineage.as_str()).filter(|run| !run.is_empty());
        if let Some(run) = first_run.or(self.run) {
            hash.update(format!(" run {run}").as_bytes());
        }
        if self.covers_contents {
            hash.update(record.digest().as_bytes());
        }
        hash.finish()
    }
}
