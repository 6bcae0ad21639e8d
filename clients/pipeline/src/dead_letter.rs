//! Wraps a failed record in headers that say why it failed, and unwraps it again.
//!
//! Dead letters are stored in a log, so they cannot be removed. Replaying or dropping one appends an audit entry
//! instead.

use bytes::Bytes;
use serde::Serialize;

use crate::config::{Input, Plan};
use crate::event_id::run_of;
use crate::limits::MESSAGE_BYTES_MAX;
use crate::record::{Partition, Record};
use crate::transform::Fault;

/// The first header that the pipeline adds to a dead letter. Headers before it belong to the original record.
const FIRST: &str = "record-id";
/// The header of an audit entry; its value is [`DeadLetter::identity`].
const RESOLVES: &str = "resolves";
/// The header that marks a dead letter stored without the record's contents. Its value is [`Record::digest`].
const SHORTENED: &str = "shortened";
/// The header that identifies the pipeline run, if the source is standard input. Line numbers alone are ambiguous,
/// because they restart in each run.
const RUN: &str = "source-run";
/// The size limit for the key and the error message of a shortened dead letter.
const SHORT_BYTES_MAX: usize = 200;

/// One record's failure at one destination.
pub(crate) struct Failed<'a> {
    pub(crate) source: &'a Record,
    /// The sequence number that the commit tracker gave the record.
    pub(crate) number: u64,
    pub(crate) fault: Fault,
    pub(crate) attempts: u32,
    pub(crate) first_failed_ms: i64,
}

/// A dead letter as it is read back.
#[derive(Serialize)]
pub(crate) struct DeadLetter {
    pub(crate) id: String,
    pub(crate) pipeline: String,
    pub(crate) destination: String,
    pub(crate) stage: String,
    pub(crate) code: String,
    pub(crate) reason: String,
    pub(crate) failed_at: String,
    /// The digest of the source record. Set only if the dead letter was too large and omits the record's contents.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(crate) shortened: Option<String>,
    #[serde(skip)]
    pub(crate) run: Option<String>,
    #[serde(skip)]
    pub(crate) partition: Partition,
    /// The source record.
    #[serde(skip)]
    pub(crate) record: Record,
}

impl Failed<'_> {
    pub(crate) fn letter(
        &self,
        plan: &Plan,
        prefix: &str,
        partition: &Partition,
        destination: &str,
    ) -> Record {
        self.wrap(
            self.source.clone(),
            MESSAGE_BYTES_MAX,
            plan,
            prefix,
            partition,
            destination,
        )
    }

    /// Builds a short dead letter for a record that is too large to store. It names the source record and omits its
    /// value.
    pub(crate) fn short_letter(
        &self,
        plan: &Plan,
        prefix: &str,
        partition: &Partition,
        destination: &str,
    ) -> Record {
        let key = self
            .source
            .key
            .clone()
            .filter(|key| key.len() <= SHORT_BYTES_MAX);
        let record = Record {
            offset: self.source.offset,
            // Fall back to the record's id, because a compacted topic refuses records without a key.
            key: key.or_else(|| Some(partition.record_id(self.source.offset).into())),
            value: Some(Bytes::new()),
            ..Record::default()
        };
        let mut letter = self.wrap(
            record,
            SHORT_BYTES_MAX,
            plan,
            prefix,
            partition,
            destination,
        );
        letter.push_header(&format!("{prefix}{SHORTENED}"), self.source.digest());
        letter
    }

    fn wrap(
        &self,
        mut record: Record,
        message_bytes: usize,
        plan: &Plan,
        prefix: &str,
        partition: &Partition,
        destination: &str,
    ) -> Record {
        let failure = &self.fault.failure;
        let message = failure
            .message
            .get(..failure.message.floor_char_boundary(message_bytes));
        let cluster = match &plan.input {
            Input::Topics(cluster, _) => cluster.name.as_str(),
            Input::Streams(_) => "felix",
            Input::File(..) => "file",
        };
        let headers = [
            (FIRST, partition.record_id(record.offset)),
            ("error-kind", failure.code.clone()),
            ("error-message", message.unwrap_or_default().to_owned()),
            ("stage", self.fault.stage.to_owned()),
            ("pipeline", plan.name.clone()),
            ("pipeline-version", plan.version.clone()),
            ("source-cluster", cluster.to_owned()),
            ("source-topic", partition.topic.to_string()),
            ("source-partition", partition.index.to_string()),
            ("source-offset", record.offset.to_string()),
            (
                "source-timestamp",
                self.source.timestamp_ms.unwrap_or(-1).to_string(),
            ),
            ("destination", destination.to_owned()),
            ("attempts", self.attempts.to_string()),
            ("first-failed-at", show_time(self.first_failed_ms)),
            ("failed-at", show_time(crate::now_ms())),
        ];
        let run = run_of(plan).map(|run| (RUN, run.to_owned()));
        for (name, value) in headers.into_iter().chain(run) {
            record.push_header(&format!("{prefix}{name}"), value);
        }
        record
    }
}

impl DeadLetter {
    /// Parses a dead letter. Returns `None` if the record is not one.
    pub(crate) fn read(mut record: Record, prefix: &str) -> Option<Self> {
        let first = format!("{prefix}{FIRST}");
        let own = record
            .headers
            .iter()
            .rposition(|(name, _)| *name == first)?;
        let added = Record {
            headers: record.headers.split_off(own),
            ..Record::default()
        };
        let header = |name: &str| added.header(&format!("{prefix}{name}")).map(str::to_owned);
        record.offset = header("source-offset")?.parse().ok()?;
        record.timestamp_ms = header("source-timestamp")?
            .parse::<i64>()
            .ok()
            .filter(|ms| *ms >= 0);
        Some(Self {
            id: header(FIRST)?,
            pipeline: header("pipeline")?,
            destination: header("destination")?,
            stage: header("stage")?,
            code: header("error-kind")?,
            reason: header("error-message")?,
            failed_at: header("failed-at")?,
            shortened: header(SHORTENED),
            run: header(RUN),
            partition: Partition::new(
                &header("source-topic")?,
                header("source-partition")?.parse().ok()?,
            ),
            record,
        })
    }

    /// An id that all duplicates of this dead letter share. It includes a hash of the value, because a source may reuse
    /// an offset for another record.
    pub(crate) fn identity(&self) -> String {
        let value = felix_model::key_hash(self.record.value.as_deref().unwrap_or_default());
        let time = self.record.timestamp_ms.unwrap_or(-1);
        let mut identity = format!(
            "{} {} {} {time} {value:x}",
            self.pipeline, self.destination, self.id
        );
        for part in self.run.iter().chain(&self.shortened) {
            identity = format!("{identity} {part}");
        }
        identity
    }

    /// Builds the audit entry that marks this dead letter as `replayed` or `dropped`.
    pub(crate) fn audit_entry(&self, prefix: &str, action: &str) -> Record {
        let value = serde_json::json!({
            "action": action, "id": self.id, "pipeline": self.pipeline, "destination": self.destination,
            "at": show_time(crate::now_ms()),
        });
        let mut entry = Record {
            key: Some(self.identity().into()),
            value: Some(value.to_string().into()),
            ..Record::default()
        };
        entry.push_header(&format!("{prefix}{RESOLVES}"), self.identity());
        entry
    }
}

/// If the record is an audit entry, returns the id of the dead letter that it marks as replayed or dropped.
pub(crate) fn resolved_by<'a>(record: &'a Record, prefix: &str) -> Option<&'a str> {
    record.header(&format!("{prefix}{RESOLVES}"))
}

fn show_time(ms: i64) -> String {
    jiff::Timestamp::from_millisecond(ms)
        .unwrap_or_default()
        .to_string()
}
