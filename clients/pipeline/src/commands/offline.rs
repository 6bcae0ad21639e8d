//! `check`, `test` and `explain`, which need no broker.

use std::collections::BTreeMap;
use std::path::PathBuf;

use bytes::Bytes;
use clap::Args;
use futures_util::future::BoxFuture;

use super::{Exit, invalid, load, parse, read, say, say_json, show_problems};
use crate::config::file::{OnError, Test};
use crate::config::{Input, Plan, Target, nearest, parse_yaml};
use crate::connect::{Connector, secrets};
use crate::engine::transform_all;
use crate::expression::{Evaluator, Subject};
use crate::failure::Outcome;
use crate::record::{Partition, Record};
use crate::sample::Sample;
use crate::sink::{Lookup, Table};
use crate::transform::Transformed;

#[derive(Args)]
pub(super) struct Check {
    /// The pipeline file
    file: PathBuf,
    /// Also log in, and check that the topics, streams and caches exist
    #[arg(long)]
    connect: bool,
    /// Exit with 3 if there are warnings
    #[arg(long)]
    deny_warnings: bool,
    /// Print the errors and warnings as JSON
    #[arg(long)]
    json: bool,
}

#[derive(Args)]
pub(super) struct Explain {
    /// The pipeline file
    file: PathBuf,
    /// The record's value
    #[arg(required_unless_present = "record", conflicts_with = "record")]
    value: Option<String>,
    /// A file with a whole record, written like the `input` of a test
    #[arg(long, short = 'f', value_name = "FILE")]
    record: Option<PathBuf>,
}

/// Stands in for the caches and counters.
#[derive(Default)]
struct Given(BTreeMap<String, BTreeMap<String, serde_json::Value>>);

impl Check {
    pub(super) async fn run(self) -> Result<(), Exit> {
        let parsed = parse(&self.file)?;
        let (errors, warnings) = match &parsed {
            Ok(plan) => (&[][..], plan.warnings.as_slice()),
            Err(errors) => (errors.as_slice(), &[][..]),
        };
        if self.json {
            say_json(&serde_json::json!({ "errors": errors, "warnings": warnings }));
        } else {
            show_problems(&self.file, "error", errors);
            show_problems(&self.file, "warning", warnings);
        }
        let plan = parsed.map_err(|_| Exit(1, String::new()))?;
        if self.connect {
            connect(&plan).await?;
        }
        if self.deny_warnings && !plan.warnings.is_empty() {
            return Err(Exit(3, String::new()));
        }
        if !self.json {
            say(&format!(
                "{} is valid, with delivery {}",
                plan.name,
                plan.delivery.word()
            ));
        }
        Ok(())
    }
}

/// Leaves out the sinks that opening would create.
async fn connect(plan: &Plan) -> Outcome {
    secrets(plan)?;
    let connector = Connector::new(plan).await?;
    let source = connector.source()?;
    source.committed(&source.partitions().await?).await?;
    let targets = plan
        .destinations
        .iter()
        .map(|destination| (&destination.target, destination.name.as_str()));
    for (target, name) in targets.chain(
        plan.dead_letters
            .iter()
            .map(|letters| (&letters.target, "dead_letters")),
    ) {
        if let Target::Topic(topic) = target
            && topic.create
        {
            crate::kafka::try_login(&topic.cluster, &plan.directory)?;
        }
        if !matches!(target, Target::File(..))
            && !matches!(target, Target::Topic(topic) if topic.create)
        {
            connector.sink(target, name).await?;
        }
    }
    Ok(())
}

pub(super) async fn test(plan: &Plan) -> Result<(), Exit> {
    if plan.tests.is_empty() {
        return Err(Exit(1, "the file has no `tests`".to_owned()));
    }
    let evaluator = Evaluator::new(&secrets(plan)?);
    let mut failed = 0;
    for test in &plan.tests {
        let (.., outputs) =
            evaluate(plan, &evaluator, &test.input, &Given(test.caches.clone())).await?;
        let differences = differences(plan, test, &outputs);
        say(&format!(
            "{} {}",
            if differences.is_empty() {
                "ok    "
            } else {
                "FAILED"
            },
            test.name
        ));
        differences
            .iter()
            .for_each(|difference| say(&format!("  {difference}")));
        failed += usize::from(!differences.is_empty());
    }
    say(&format!(
        "{} passed, {failed} failed",
        plan.tests.len() - failed
    ));
    if failed == 0 {
        Ok(())
    } else {
        Err(Exit(1, String::new()))
    }
}

fn differences(plan: &Plan, test: &Test, outputs: &[Transformed]) -> Vec<String> {
    let names: Vec<&str> = plan
        .destinations
        .iter()
        .map(|destination| destination.name.as_str())
        .collect();
    let unknown = test
        .expect
        .keys()
        .chain(test.fails.keys())
        .filter(|name| !names.contains(&name.as_str()));
    let mut differences: Vec<String> = unknown
        .map(|name| {
            format!(
                "unknown destination `{name}`; {}",
                nearest(name, names.clone())
            )
        })
        .collect();
    for (name, output) in names.iter().zip(outputs) {
        let wanted = match (test.expect.get(*name), test.fails.get(*name), output) {
            (Some(sample), None, Ok(Some(record))) if fits(sample, record) => continue,
            (None, Some(code), Err(fault)) if *code == fault.failure.code => continue,
            (None, None, Ok(None)) => continue,
            (Some(sample), ..) => sample.line(),
            (None, Some(code), _) => format!("the error {code}"),
            (None, None, _) => "no record".to_owned(),
        };
        differences.push(format!(
            "{name}: expected {wanted}, got {}",
            describe(output)
        ));
    }
    differences
}

fn fits(sample: &Sample, record: &Record) -> bool {
    let Ok(wanted) = sample.record() else {
        return false;
    };
    let json = record
        .value
        .as_ref()
        .and_then(|value| serde_json::from_slice::<serde_json::Value>(value).ok());
    (sample.key.is_none() || wanted.key == record.key)
        && (sample.value.is_none() || wanted.value == record.value)
        && (sample.json.is_none() || sample.json == json)
        && (sample.headers.is_none() || wanted.headers == record.headers)
        && (sample.timestamp_ms.is_none() || wanted.timestamp_ms == record.timestamp_ms)
}

impl Explain {
    pub(super) async fn run(self) -> Result<(), Exit> {
        let plan = load(&self.file)?;
        let sample = match &self.record {
            Some(file) => parse_yaml(&read(file)?).map_err(|problem| invalid(file, &[problem]))?,
            None => Sample {
                value: self.value.map(crate::sample::Blob::Text),
                ..Sample::default()
            },
        };
        let evaluator = Evaluator::new(&secrets(&plan)?);
        let (partition, record, outputs) =
            evaluate(&plan, &evaluator, &sample, &Given::default()).await?;
        let subject = Subject::new(&partition, &record);
        for (destination, output) in plan.destinations.iter().zip(&outputs) {
            say(&destination.name);
            let steps = destination.transform.expressions();
            for (step, expression) in steps.iter().take(if matches!(output, Ok(None)) {
                1
            } else {
                steps.len()
            }) {
                let mut json = Vec::new();
                let result = evaluator.write(expression, &subject, &mut json);
                let result = result.map_or_else(
                    |failure| failure.to_string(),
                    |()| String::from_utf8_lossy(&json).into_owned(),
                );
                say(&format!("  {step}: {} => {result}", expression.text.trim()));
            }
            let action = match (output, destination.on_error) {
                (Ok(_), _) => "delivers",
                (Err(_), OnError::DeadLetter) => "writes a dead letter for",
                (Err(_), OnError::Halt) => "halts at",
                (Err(_), OnError::Skip) => "skips",
            };
            say(&format!("  {action} {}", describe(output)));
        }
        Ok(())
    }
}

async fn evaluate(
    plan: &Plan,
    evaluator: &Evaluator,
    sample: &Sample,
    given: &Given,
) -> Result<(Partition, Record, Vec<Transformed>), Exit> {
    let topic = match &plan.input {
        Input::Topics(_, names) | Input::Streams(names) => names.first().map_or("", String::as_str),
        Input::File(..) => "-",
    };
    let (partition, record) = (
        sample.source(topic),
        sample.record().map_err(|why| Exit(1, why.to_owned()))?,
    );
    let outputs = transform_all(
        &plan.destinations,
        evaluator,
        Some(given),
        &partition,
        std::slice::from_ref(&record),
    )
    .await?;
    Ok((partition, record, outputs.into_iter().flatten().collect()))
}

fn describe(output: &Transformed) -> String {
    match output {
        Ok(Some(record)) => Sample::of(record).line(),
        Ok(None) => "no record".to_owned(),
        Err(fault) => format!("the error in {}: {}", fault.stage, fault.failure),
    }
}

impl Lookup for Given {
    fn get<'a>(
        &'a self,
        table: &'a Table,
        keys: &'a [String],
    ) -> BoxFuture<'a, Outcome<Vec<Option<Bytes>>>> {
        let (Table::Cache(name) | Table::Counter(name)) = table;
        let values = keys
            .iter()
            .map(|key| Some(self.0.get(name)?.get(key)?.to_string().into()));
        Box::pin(std::future::ready(Ok(values.collect())))
    }
}
