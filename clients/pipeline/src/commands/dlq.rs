//! Lists, shows, replays and drops a pipeline's dead letters.

use std::collections::{BTreeSet, VecDeque};
use std::num::NonZeroU32;
use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;

use clap::{Args, Subcommand};

use super::{Exit, load, print_json, print_line};
use crate::config::{DeadLetters, Plan};
use crate::connect::{Connector, secrets};
use crate::dead_letter::{DeadLetter, resolved_by};
use crate::expression::{Evaluator, Expression, Subject};
use crate::failure::Outcome;
use crate::record::Record;
use crate::replay::{Replay, send_one};
use crate::sample::Sample;
use crate::schema::framing::Schemas;
use crate::sink::{Origin, Sink};
use crate::source::Feed;

#[derive(Subcommand)]
pub(super) enum Command {
    /// List the dead letters that were neither replayed nor dropped
    Ls {
        #[command(flatten)]
        choice: Choice,
        /// Print one JSON object for each dead letter
        #[arg(long)]
        json: bool,
    },
    /// Print dead letters with their records, as JSON
    Peek(Choice),
    /// Send dead letters to their destination again, using the current pipeline file
    Replay {
        #[command(flatten)]
        change: Change,
        /// Also write keys of a cache or compacted topic that may have newer data
        #[arg(long)]
        overwrite: bool,
    },
    /// Mark dead letters as resolved without replaying them
    Drop {
        #[command(flatten)]
        change: Change,
        /// Confirm that they can never be replayed; needed unless you name the records
        #[arg(long, short)]
        yes: bool,
    },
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
    /// Show what would happen, and write nothing
    #[arg(long)]
    dry_run: bool,
    /// Process at most this many dead letters each second
    #[arg(long)]
    rate: Option<NonZeroU32>,
}

/// Reads the selected dead letters that are unresolved, without duplicates.
struct DeadLetterReader<'a> {
    plan: &'a Plan,
    settings: &'a DeadLetters,
    connector: &'a Connector<'a>,
    evaluator: &'a Evaluator,
    choice: &'a Choice,
    filter: Option<Expression>,
    /// The ids of the dead letters that were already replayed or dropped.
    resolved: BTreeSet<String>,
    pass: Pass,
    /// The ids of the dead letters that were included in the check for newer data. All others wait for the next
    /// replay.
    checked: Option<BTreeSet<String>>,
    /// The sink for audit entries, which record that a dead letter was replayed or dropped.
    sink: Option<Arc<dyn Sink>>,
}

/// The state of one pass over the dead letters.
#[derive(Default)]
struct Pass {
    feed: Option<Box<dyn Feed>>,
    unread: VecDeque<Record>,
    seen: BTreeSet<String>,
    found_ids: BTreeSet<String>,
    /// The number of records that are neither dead letters nor audit entries.
    foreign: u64,
    /// The number of dead letters on which `--filter` could not be evaluated.
    undecided: u64,
    /// The number of dead letters that arrived too late to be in `DeadLetterReader::checked`.
    late: u64,
}

impl Command {
    pub(super) async fn run(self) -> Result<(), Exit> {
        let (Self::Ls { choice, .. }
        | Self::Peek(choice)
        | Self::Replay {
            change: Change { choice, .. },
            ..
        }
        | Self::Drop {
            change: Change { choice, .. },
            ..
        }) = &self;
        if let Self::Drop { change, yes: false } = &self
            && choice.ids.is_empty()
            && !change.dry_run
        {
            let why = "dropped dead letters can never be replayed; see which they are with --dry-run, and confirm with --yes";
            return Err(Exit(2, why.to_owned()));
        }
        let plan = load(&choice.file)?;
        if matches!(&self, Self::Replay { change, .. } if change.dry_run) {
            find_without_registering(&plan).await?;
        }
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
        let connector = Connector::new(&plan).await?;
        let evaluator = Evaluator::new(&secrets(&plan)?);
        let mut letters = DeadLetterReader {
            resolved: read_resolved(&connector, settings).await?,
            plan: &plan,
            connector: &connector,
            evaluator: &evaluator,
            pass: Pass::default(),
            checked: None,
            sink: None,
            settings,
            choice,
            filter,
        };
        let mut replay = Replay::new(&plan, &connector, &evaluator);
        if let Self::Replay {
            overwrite: false, ..
        } = self
        {
            while let Some(letter) = letters.next().await? {
                replay.guard(&letter).await?;
            }
            let read = replay.read_source().await;
            read.map_err(|failure| {
                failure.during("checking for newer data (--overwrite skips this check)")
            })?;
            letters.checked = Some(std::mem::take(&mut letters.pass).seen);
        }
        let mut count = 0;
        let mut failed = 0;
        while let Some(letter) = letters.next().await? {
            count += 1;
            failed += u64::from(!self.handle(&letter, &mut letters, &mut replay).await?);
        }
        letters.finish()?;
        if count == 0 {
            eprintln!("no dead letters");
        }
        if failed == 0 {
            Ok(())
        } else {
            Err(Exit(
                1,
                format!("{failed} of {count} dead letters failed again and remain unresolved"),
            ))
        }
    }

    /// Applies the command to one dead letter. Returns `false` if its replay fails.
    async fn handle(
        &self,
        letter: &DeadLetter,
        letters: &mut DeadLetterReader<'_>,
        replay: &mut Replay<'_>,
    ) -> Outcome<bool> {
        let DeadLetter {
            id,
            destination,
            stage,
            reason,
            code,
            ..
        } = letter;
        match self {
            Self::Ls { json: true, .. } => print_json(letter),
            Self::Ls { .. } => {
                let note = letter.shortened.as_ref().map_or("", |_| "  shortened");
                print_line(&format!(
                    "{id}  {destination}  {stage}: {reason} ({code}){note}"
                ));
            }
            Self::Peek(_) => print_json(
                &serde_json::json!({ "letter": letter, "record": Sample::of(&letter.record) }),
            ),
            Self::Replay { change, .. } => match replay.replay(letter, change.dry_run).await {
                Ok(is_sent) => {
                    let note = if is_sent { "" } else { " and filtered out" };
                    letters.resolve(letter, change, "replayed", note).await?;
                }
                Err(failure) => {
                    print_line(&format!("{id}  {destination}  still fails: {failure}"));
                    return Ok(false);
                }
            },
            Self::Drop { change, .. } => letters.resolve(letter, change, "dropped", "").await?,
        }
        Ok(true)
    }
}

/// Looks up the schemas that a replay would register, so that a dry run leaves the registry as it is.
async fn find_without_registering(plan: &Plan) -> Outcome {
    for (name, schema) in Vec::from_iter(plan.fixed_schemas()) {
        if schema.registers() {
            schema.look_up(false).await.map_err(|failure| {
                failure.during(format_args!(
                    "{name}: a dry run registers no schema, so a new one needs a real replay or run first"
                ))
            })?;
        }
    }
    Ok(())
}

/// Collects the ids of the dead letters that were replayed or dropped. This needs its own pass, because an audit entry
/// comes later in the log than the dead letter that it resolves.
async fn read_resolved(
    connector: &Connector<'_>,
    settings: &DeadLetters,
) -> Outcome<BTreeSet<String>> {
    let mut feed = connector.scan(&settings.target).await?;
    let mut resolved = BTreeSet::new();
    while let records @ [_, ..] = feed.next().await?.as_slice() {
        resolved.extend(
            records
                .iter()
                .filter_map(|record| resolved_by(record, &settings.header_prefix))
                .map(str::to_owned),
        );
    }
    Ok(resolved)
}

impl DeadLetterReader<'_> {
    async fn next(&mut self) -> Outcome<Option<DeadLetter>> {
        let prefix = &self.settings.header_prefix;
        loop {
            if self.pass.unread.is_empty() {
                let mut feed = match self.pass.feed.take() {
                    Some(feed) => feed,
                    None => self.connector.scan(&self.settings.target).await?,
                };
                self.pass.unread = feed.next().await?.into();
                self.pass.feed = Some(feed);
            }
            let Some(record) = self.pass.unread.pop_front() else {
                return Ok(None);
            };
            let is_audit_entry = resolved_by(&record, prefix).is_some();
            let Some(letter) = DeadLetter::read(record, prefix) else {
                self.pass.foreign += u64::from(!is_audit_entry);
                continue;
            };
            let identity = letter.identity();
            let is_late = self
                .checked
                .as_ref()
                .is_some_and(|checked| !checked.contains(&identity));
            if self.resolved.contains(&identity) || !self.pass.seen.insert(identity) {
                continue;
            }
            match self.is_chosen(&letter).await {
                Ok(true) if is_late => self.pass.late += 1,
                Ok(true) => {
                    let named = self.choice.ids.iter().filter(|id| **id == letter.id);
                    self.pass.found_ids.extend(named.cloned());
                    return Ok(Some(letter));
                }
                Ok(false) => {}
                Err(_) => self.pass.undecided += 1,
            }
        }
    }

    async fn is_chosen(&self, letter: &DeadLetter) -> Outcome<bool> {
        let Choice { ids, code, .. } = self.choice;
        let is_named = letter.pipeline == self.plan.name
            && (ids.is_empty() || ids.contains(&letter.id))
            && code.as_ref().is_none_or(|code| *code == letter.code);
        let Some(filter) = self.filter.as_ref().filter(|_| is_named) else {
            return Ok(is_named);
        };
        let plan = self.plan;
        let records = std::slice::from_ref(&letter.record);
        let schemas = Schemas::fetch(plan.decoder.as_ref(), records, &plan.retry).await?;
        let record = schemas.decode(&letter.record, None)?;
        self.evaluator
            .is_true(filter, &Subject::new(&letter.partition, &record))
    }

    /// Warns about the dead letters that were left out, and fails if a requested dead letter is missing.
    fn finish(&self) -> Result<(), Exit> {
        let Pass {
            foreign,
            undecided,
            late,
            found_ids,
            ..
        } = &self.pass;
        if *foreign > 0 {
            eprintln!(
                "warning: left out {foreign} records that are damaged or have another `header_prefix`"
            );
        }
        if *undecided > 0 {
            eprintln!(
                "warning: left out {undecided} dead letters because --filter could not be evaluated on them"
            );
        }
        if *late > 0 {
            eprintln!(
                "warning: left out {late} dead letters that arrived during the replay; run it again"
            );
        }
        match self.choice.ids.iter().find(|id| !found_ids.contains(*id)) {
            Some(id) => Err(Exit(
                1,
                format!("{id} is not among the unresolved dead letters; see `pipeline dlq ls`"),
            )),
            None => Ok(()),
        }
    }

    async fn resolve(
        &mut self,
        letter: &DeadLetter,
        change: &Change,
        action: &str,
        note: &str,
    ) -> Outcome {
        if !change.dry_run {
            let DeadLetters {
                target,
                header_prefix,
                ..
            } = self.settings;
            let sink = match &self.sink {
                Some(sink) => sink.clone(),
                None => self.connector.sink(target, "dead_letters").await?,
            };
            self.sink = Some(sink.clone());
            let origin = Origin {
                partition: letter.partition.clone(),
                lineage: String::new(),
            };
            send_one(
                sink.as_ref(),
                &origin,
                &letter.audit_entry(header_prefix, action),
            )
            .await?;
        }
        print_line(&format!(
            "{}  {}  {}{action}{note}",
            letter.id,
            letter.destination,
            if change.dry_run { "would be " } else { "" }
        ));
        if let Some(rate) = change.rate {
            tokio::time::sleep(Duration::from_secs(1) / rate.get()).await;
        }
        Ok(())
    }
}
