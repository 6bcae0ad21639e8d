//! `cutover`, which moves consumer groups from the source topics to their copies.

use std::collections::BTreeSet;
use std::path::PathBuf;

use clap::Args;
use serde_json::json;

use super::{Exit, load, print_json, print_line, printable};
use crate::config::{Input, Target, Topic};
use crate::connect::Connector;
use crate::failure::{Failure, Outcome};
use crate::kafka::{self, GroupMove, Moved};
use crate::record::Partition;

#[derive(Args)]
pub(super) struct Cutover {
    /// The pipeline file
    file: PathBuf,
    /// The consumer groups to move
    #[arg(required = true, value_parser = clap::builder::NonEmptyStringValueParser::new())]
    groups: Vec<String>,
    /// Show the offsets, and commit nothing
    #[arg(long)]
    dry_run: bool,
    /// Move a group even if the copy begins after records that it has not read
    #[arg(long)]
    allow_missing: bool,
    /// Move a group even if it will read records a second time
    #[arg(long)]
    allow_repeats: bool,
    /// Exit with 3 if there are warnings
    #[arg(long)]
    deny_warnings: bool,
    /// Print one JSON object for each partition
    #[arg(long)]
    json: bool,
}

impl Cutover {
    pub(super) async fn run(self) -> Result<(), Exit> {
        let plan = load(&self.file)?;
        let mut copies: Vec<&Topic> = Vec::new();
        for destination in plan.destinations.iter().filter(|to| to.cutover) {
            if let Target::Topic(topic) = &destination.target {
                kafka::try_login(&topic.cluster, &plan.directory)?;
                copies.push(topic);
            }
        }
        let (Input::Topics(cluster, _), [_, ..]) = (&plan.input, copies.as_slice()) else {
            let why = "no destination has `cutover: true`; add it, and copy the topics from their beginning";
            return Err(Failure::rejected("invalid_config", why).into());
        };
        let source = Connector::new(&plan).await?.source()?;
        let partitions = source.partitions().await?;
        let mirrored = source.committed(&partitions).await?.into_iter();
        let mirrored: Vec<u64> = mirrored
            .map(|position| position.map_or(0, |position| position.offset))
            .collect();

        let topics: BTreeSet<&str> = partitions.iter().map(|one| &*one.topic).collect();
        let mut has_errors = false;
        let mut has_warnings = false;
        for topic in copies {
            let warnings = kafka::compare_settings(cluster, topic, &plan.directory, &topics).await;
            has_warnings |= !warnings.is_empty();
            for warning in &warnings {
                report("warning", &format!("kafka.{}", topic.cluster.name), warning);
            }
            for group in &self.groups {
                let warnings = tokio::task::block_in_place(|| {
                    let mover = GroupMove::open(&plan, cluster, topic, group)?;
                    self.move_group(&mover, group, &partitions, &mirrored)
                });
                match warnings {
                    Ok(warnings) => {
                        has_warnings |= !warnings.is_empty();
                        for warning in &warnings {
                            report("warning", group, warning);
                        }
                    }
                    Err(failure) => {
                        has_errors = true;
                        report("error", group, &failure);
                    }
                }
            }
        }
        match (has_errors, has_warnings && self.deny_warnings) {
            (true, _) => Err(Exit(1, String::new())),
            (false, true) => Err(Exit(3, String::new())),
            (false, false) => Ok(()),
        }
    }

    /// Moves one group and returns the warnings. Commits nothing unless every partition can be translated.
    fn move_group(
        &self,
        mover: &GroupMove<'_>,
        group: &str,
        partitions: &[Partition],
        mirrored: &[u64],
    ) -> Outcome<Vec<Failure>> {
        let moves = mover.translate(partitions, mirrored)?;
        let mut warnings: Vec<Failure> = moves.iter().filter_map(missing).collect();
        if let Some(missing) = warnings.first().filter(|_| !self.allow_missing) {
            return Err(missing.clone());
        }
        let repeats = moves.iter().find_map(|moved| moved.repeats.as_ref());
        if let Some(repeats) = repeats.filter(|_| !self.allow_repeats) {
            return Err(repeats.clone());
        }
        if !self.dry_run {
            mover.commit(&moves)?;
        }
        for moved in moves {
            self.print(group, &moved);
            warnings.extend(moved.repeats);
        }
        Ok(warnings)
    }

    fn print(&self, group: &str, moved: &Moved) {
        let Moved {
            source,
            committed,
            copy,
            before,
            after,
            ..
        } = moved;
        if self.json {
            return print_json(&json!({
                "group": group, "partition": source.index,
                "source_topic": &*source.topic, "source_offset": committed,
                "topic": &*copy.topic, "previous_offset": before, "offset": after,
            }));
        }
        let committed = committed.map_or_else(|| "no offset".to_owned(), |at| at.to_string());
        let verb = match (*before == Some(*after), self.dry_run) {
            (true, _) => "stays in",
            (false, true) => "would move to",
            (false, false) => "moved to",
        };
        print_line(&format!(
            "{group}: {source} at {committed}: {verb} {copy} at {after}"
        ));
    }
}

fn missing(moved: &Moved) -> Option<Failure> {
    let id = moved.source.record_id(moved.missing?);
    Some(Failure::rejected(
        "records_missing",
        format!(
            "the group has not read {id}, and the copy begins after it; copy the topic again, or skip the missing records with --allow-missing"
        ),
    ))
}

fn report(level: &str, subject: &str, failure: &Failure) {
    eprintln!("{}", printable(&format!("{level}: {subject}: {failure}")));
}
