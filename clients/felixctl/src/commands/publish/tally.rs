//! Tracks which input lines are stored, and reports it when `pub` ends or fails.

use std::collections::BTreeSet;

use super::sender::Batch;
use crate::cli::Pub;
use crate::exit::{Exit, Failure};
use crate::output::{Output, counted, row};
use crate::parse::LineSet;

/// The JSON error field that holds the number of an input line that is too long or invalid.
pub(super) const REFUSED_LINE: &str = "refused_line";

pub(super) struct Tally<'a> {
    args: &'a Pub,
    pub(super) records: u64,
    /// The scheduled records whose id was already in use.
    pub(super) repeated: u64,
    stored: LineSet,
    /// The lines that the next run must skip: the stored lines and those of `--skip-lines`.
    done: LineSet,
    /// Lines that were sent and not answered.
    pub(super) unknown: LineSet,
    shards: BTreeSet<u32>,
    first_offset: Option<u64>,
    last_offset: Option<u64>,
}

impl<'a> Tally<'a> {
    pub(super) fn new(args: &'a Pub) -> Self {
        Self {
            args,
            records: 0,
            repeated: 0,
            stored: LineSet::default(),
            done: args.skip_lines.clone().unwrap_or_default(),
            unknown: LineSet::default(),
            shards: BTreeSet::new(),
            first_offset: None,
            last_offset: None,
        }
    }

    pub(super) fn add_stored(&mut self, batch: &Batch, offset: Option<u64>) {
        for line in &batch.lines {
            self.stored.insert(line.numbers.clone());
            self.done.insert(line.numbers.clone());
        }
        let records = batch.lines.len() as u64;
        self.records += records;
        self.shards.insert(batch.shard);
        self.first_offset = self.first_offset.or(offset);
        self.last_offset = offset.map(|first| first.saturating_add(records - 1));
    }

    pub(super) fn add_unknown(&mut self, batch: &Batch) {
        for line in &batch.lines {
            self.unknown.insert(line.numbers.clone());
        }
    }

    /// Warns of the jobs that were left out because of their ids. A random id is repeated only by our own retry.
    pub(super) fn warn_of_repeats(&self, output: Output) {
        if self.repeated > 0 && self.args.id_prefix.is_some() {
            output.warn(&format!(
                "{} of {} existed already; those jobs keep their earlier payload and time. For new jobs, use another --id-prefix",
                self.repeated,
                counted(self.records, "id")
            ));
        }
    }

    /// Reports a run that published all its input.
    pub(super) fn report(&self, output: Output) -> Result<(), Failure> {
        row! {
            struct Row<'a> {
                stream: &'a str,
                published: u64,
                acknowledged: u64,
                first_offset: Option<u64>,
                last_offset: Option<u64>,
            }
        }
        if output.is_json() {
            let report = Row {
                stream: &self.args.stream,
                published: self.records,
                acknowledged: self.records,
                first_offset: self.first_offset,
                last_offset: self.last_offset,
            };
            return Ok(output.one("felixctl.pub/1", &report)?);
        }
        if self.records == 0 {
            return Ok(output.say("No input; nothing was published.")?);
        }
        Ok(output.say(&self.summary())?)
    }

    /// Adds the stored lines and resume instructions to a failure.
    pub(super) fn explain(&self, mut failure: Failure) -> Failure {
        let leave_out = self.leave_out(&failure);
        if self.records == 0 && self.unknown.is_empty() {
            let notes = failure.hint.take().into_iter().chain(leave_out);
            failure.hint = notes.reduce(|first, next| format!("{first}\n  {next}"));
            return failure;
        }
        if failure.exit != Exit::Interrupted && !self.unknown.is_empty() {
            failure.exit = Exit::OutcomeUnknown;
        } else if failure.exit == Exit::Usage {
            // Exit status 2 promises that nothing was sent. Some records were already sent, so use status 1.
            failure.exit = Exit::Failed;
        }
        let mut notes: Vec<_> = failure.hint.take().into_iter().collect();
        notes.push(self.summary());
        let noun = if self.args.reads_lines() {
            "lines"
        } else {
            "records"
        };
        if !self.unknown.is_empty() {
            notes.push(format!(
                "{noun} {} got no answer and may or may not be stored",
                self.unknown
            ));
            if self.args.is_scheduled() && self.args.id_prefix.is_none() {
                notes.push(
                    "sending them again may schedule them twice; next time, --id-prefix prevents that"
                        .to_owned(),
                );
            }
        }
        if self.args.reads_lines() {
            if self.records > 0 {
                notes.push(format!("lines {} are stored", self.stored));
                notes.push(format!(
                    "to resume, give the same input with --skip-lines {}",
                    self.done
                ));
            }
            notes.extend(leave_out);
            failure = failure
                .with_detail("stored_lines", self.stored.to_string())
                .with_detail("unknown_lines", self.unknown.to_string())
                .with_detail("skip_lines", self.done.to_string());
        }
        failure
            .with_hint(notes.join("\n  "))
            .with_detail("published", self.records)
            .with_detail("last_offset", self.last_offset)
    }

    /// Returns advice for an input line that will be refused again unless the user corrects it.
    fn leave_out(&self, failure: &Failure) -> Option<String> {
        let line = failure.details.get(REFUSED_LINE)?.as_u64()?;
        let mut skip = self.done.clone();
        skip.insert(line..=line);
        Some(format!(
            "line {line} fails again unless you correct it; to leave it out, use --skip-lines {skip}"
        ))
    }

    fn summary(&self) -> String {
        let what = format!(
            "{} to {}",
            counted(self.records, "record"),
            self.args.stream
        );
        match (self.first_offset, self.last_offset) {
            _ if self.args.is_scheduled() => format!("scheduled {what}"),
            _ if self.shards.len() > 1 => {
                format!("published {what} on {} shards", self.shards.len())
            }
            (Some(first), Some(last)) if first == last => {
                format!("published {what} at offset {first}")
            }
            (Some(first), Some(last)) => format!("published {what} at offsets {first} to {last}"),
            _ => format!("published {what}"),
        }
    }
}
