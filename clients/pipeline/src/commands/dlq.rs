//! Lists, shows, replays and drops a pipeline's dead letters.

use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::num::NonZeroU32;
use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;

use clap::{Args, Subcommand};

use super::{Exit, load, say, say_json};
use crate::config::{DeadLetters, Plan};
use crate::connect::{Connector, secrets};
use crate::dead_letter::{DeadLetter, resolved_by};
use crate::engine::transform_all;
use crate::expression::{Evaluator, Expression, Subject};
use crate::failure::{Failure, Outcome};
use crate::limits::REQUEST_TIMEOUT;
use crate::record::{Partition, Record};
use crate::sample::Sample;
use crate::sink::{Origin, Sink};
use crate::source::Feed;

#[derive(Subcommand)]
pub(super) enum Command {
    /// List the dead letters that were neither replayed nor dropped
    Ls {
        #[command(flatten)]
        choice: Choice,
        /// Print one JSON object for each
        #[arg(long)]
        json: bool,
    },
    /// Print dead letters with their records, as JSON
    Peek(Choice),
    /// Run dead letters through their destination again, as the file has it now
    Replay(Change),
    /// Mark dead letters as dealt with
    Drop(Change),
}

#[derive(Args)]
pub(super) struct Choice {
    /// The pipeline file
    file: PathBuf,
    /// Only these records: TOPIC/PARTITION/OFFSET
    ids: Vec<String>,
    /// Only records for which this CEL expression is true
    #[arg(long, value_name = "CEL")]
    filter: Option<String>,
    /// Only failures with this code
    #[arg(long)]
    code: Option<String>,
}

#[derive(Args)]
pub(super) struct Change {
    #[command(flatten)]
    choice: Choice,
    /// Every dead letter of the pipeline
    #[arg(long, conflicts_with_all = ["ids", "filter", "code"], required_unless_present_any = ["ids", "filter", "code"])]
    all: bool,
    /// Say what would happen, and write nothing
    #[arg(long)]
    dry_run: bool,
    /// At most this many each second
    #[arg(long)]
    rate: Option<NonZeroU32>,
}

/// The chosen dead letters that are still open, each once.
struct DeadLetterReader<'a> {
    plan: &'a Plan,
    settings: &'a DeadLetters,
    connector: Connector<'a>,
    choice: &'a Choice,
    filter: Option<Expression>,
    evaluator: Evaluator,
    feed: Box<dyn Feed>,
    unread: VecDeque<Record>,
    /// The identities that were resolved or returned.
    seen: BTreeSet<String>,
    found_ids: BTreeSet<String>,
    /// By destination; `None` stands for the dead letters.
    sinks: BTreeMap<Option<String>, Arc<dyn Sink>>,
}

impl Command {
    pub(super) async fn run(self) -> Result<(), Exit> {
        let (Self::Ls { choice, .. }
        | Self::Peek(choice)
        | Self::Replay(Change { choice, .. })
        | Self::Drop(Change { choice, .. })) = &self;
        let plan = load(&choice.file)?;
        let mut letters = DeadLetterReader::open(&plan, choice).await?;
        let (mut count, mut failed) = (0, 0);
        while let Some(letter) = letters.next().await? {
            count += 1;
            let DeadLetter {
                id,
                destination,
                stage,
                reason,
                code,
                ..
            } = &letter;
            match &self {
                Self::Ls { json: true, .. } => say_json(&letter),
                Self::Ls { .. } => say(&format!("{id}  {destination}  {stage}: {reason} ({code})")),
                Self::Peek(_) => say_json(
                    &serde_json::json!({ "letter": letter, "record": Sample::of(&letter.record) }),
                ),
                Self::Replay(change) => match letters.replay(&letter, change).await {
                    Ok(()) => letters.resolve(&letter, change, "replayed").await?,
                    Err(failure) => {
                        failed += 1;
                        say(&format!("{id}  {destination}  still fails: {failure}"));
                    }
                },
                Self::Drop(change) => letters.resolve(&letter, change, "dropped").await?,
            }
        }
        if let Some(id) = choice
            .ids
            .iter()
            .find(|id| !letters.found_ids.contains(*id))
        {
            return Err(Exit(
                1,
                format!("{id} is not among the open dead letters; see `pipeline dlq ls`"),
            ));
        }
        if count == 0 {
            eprintln!("no dead letters");
        }
        if failed == 0 {
            Ok(())
        } else {
            Err(Exit(
                1,
                format!("{failed} of {count} still fail, and stay among the dead letters"),
            ))
        }
    }
}

impl<'a> DeadLetterReader<'a> {
    /// Reads the log twice, because an audit entry comes after its letter.
    async fn open(plan: &'a Plan, choice: &'a Choice) -> Result<Self, Exit> {
        let settings = plan
            .dead_letters
            .as_ref()
            .ok_or_else(|| Exit(1, "the file has no `dead_letters`".to_owned()))?;
        let filter = choice
            .filter
            .as_ref()
            .map(|filter| Expression::compile(filter, &[]));
        let filter = filter
            .transpose()
            .map_err(|why| Exit(2, format!("--filter: {why}")))?;
        let connector = Connector::new(plan).await?;
        let (mut feed, mut seen) = (connector.scan(&settings.target).await?, BTreeSet::new());
        while let records @ [_, ..] = feed.next().await?.as_slice() {
            seen.extend(
                records
                    .iter()
                    .filter_map(|record| resolved_by(record, &settings.header_prefix))
                    .map(str::to_owned),
            );
        }
        Ok(Self {
            feed: connector.scan(&settings.target).await?,
            evaluator: Evaluator::new(&secrets(plan)?),
            unread: VecDeque::new(),
            found_ids: BTreeSet::new(),
            sinks: BTreeMap::new(),
            plan,
            settings,
            connector,
            choice,
            filter,
            seen,
        })
    }

    async fn next(&mut self) -> Outcome<Option<DeadLetter>> {
        loop {
            if self.unread.is_empty() {
                self.unread = self.feed.next().await?.into();
            }
            let Some(record) = self.unread.pop_front() else {
                return Ok(None);
            };
            if let Some(letter) = DeadLetter::read(record, &self.settings.header_prefix)
                && self.is_chosen(&letter)
                && self.seen.insert(letter.identity())
            {
                self.found_ids.extend(
                    self.choice
                        .ids
                        .iter()
                        .filter(|id| **id == letter.id)
                        .cloned(),
                );
                return Ok(Some(letter));
            }
        }
    }

    fn is_chosen(&self, letter: &DeadLetter) -> bool {
        let Choice { ids, code, .. } = self.choice;
        let subject = Subject::new(&letter.partition, &letter.record);
        letter.pipeline == self.plan.name
            && (ids.is_empty() || ids.contains(&letter.id))
            && code.as_ref().is_none_or(|code| *code == letter.code)
            && self
                .filter
                .as_ref()
                .is_none_or(|filter| self.evaluator.is_true(filter, &subject) == Ok(true))
    }

    async fn replay(&mut self, letter: &DeadLetter, change: &Change) -> Outcome {
        let destination = self
            .plan
            .destinations
            .iter()
            .find(|destination| destination.name == letter.destination);
        let destination = destination.ok_or_else(|| {
            Failure::rejected(
                "no_such_destination",
                "the file no longer has this destination",
            )
        })?;
        let (lookup, records) = (
            self.connector.lookup(),
            std::slice::from_ref(&letter.record),
        );
        let outputs = transform_all(
            std::slice::from_ref(destination),
            &self.evaluator,
            lookup.as_deref(),
            &letter.partition,
            records,
        )
        .await?;
        for output in outputs.into_iter().flatten() {
            let records = output.map_err(|fault| fault.failure)?;
            for record in records.into_iter().filter(|_| !change.dry_run) {
                self.send(
                    Some(&destination.name),
                    &destination.target,
                    &letter.partition,
                    record,
                )
                .await?;
            }
        }
        Ok(())
    }

    async fn resolve(&mut self, letter: &DeadLetter, change: &Change, action: &str) -> Outcome {
        if !change.dry_run {
            let settings = self.settings;
            self.send(
                None,
                &settings.target,
                &letter.partition,
                letter.audit_entry(&settings.header_prefix, action),
            )
            .await?;
        }
        say(&format!(
            "{}  {}  {}{action}",
            letter.id,
            letter.destination,
            if change.dry_run { "would be " } else { "" }
        ));
        if let Some(rate) = change.rate {
            tokio::time::sleep(Duration::from_secs(1) / rate.get()).await;
        }
        Ok(())
    }

    async fn send(
        &mut self,
        name: Option<&str>,
        target: &crate::config::Target,
        partition: &Partition,
        record: Record,
    ) -> Outcome {
        let key = name.map(str::to_owned);
        let sink = match self.sinks.get(&key) {
            Some(sink) => sink.clone(),
            None => {
                self.connector
                    .sink(target, name.unwrap_or("dead_letters"))
                    .await?
            }
        };
        self.sinks.insert(key, sink.clone());
        let (origin, records) = (
            Origin {
                partition: partition.clone(),
                lineage: String::new(),
            },
            [record],
        );
        let sent = tokio::time::timeout(REQUEST_TIMEOUT * 2, sink.send(&origin, &records)).await;
        sent.map_err(|_| Failure::unavailable("no_answer", "the broker does not answer"))?
            .into_iter()
            .collect()
    }
}
