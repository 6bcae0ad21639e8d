//! Checks a simulated run's writes and commits against a delivery profile.

use std::collections::{BTreeMap, BTreeSet};

use felix_pipeline::record::Record;

use super::world::{Id, PARTITIONS, Place, State};
use super::{Fault, IN_FLIGHT, PARTS_MAX};

type Verdict = Result<(), String>;

pub(super) struct History {
    pub(super) state: State,
    pub(super) fault: Fault,
    pub(super) finished: bool,
    pub(super) breaks: u64,
    pub(super) metrics: String,
}

impl History {
    pub(super) fn check(&self, profile: &str) -> Verdict {
        require(self.finished, || {
            "the pipeline never committed the end".to_owned()
        })?;
        self.commits(profile)?;
        self.duplicates(profile)?;
        self.order(profile)?;
        self.contents()?;
        self.conservation()
    }

    /// No commit passes an unfinished record. The last commit is the end, so nothing is lost either.
    fn commits(&self, profile: &str) -> Verdict {
        let mut finished_at = BTreeMap::new();
        for (at, (place, record)) in self.state.written.iter().enumerate() {
            let for_stream = record.header("x-felix-destination") == Some("Stream");
            let place = if *place != Place::DeadLetters {
                *place
            } else if for_stream {
                Place::Stream
            } else {
                Place::Cache
            };
            finished_at
                .entry((place, id(record), record.part))
                .or_insert(at);
        }
        let owed = self
            .input()
            .flat_map(|record| [(Place::Stream, record), (Place::Cache, record)]);
        let owed: Vec<(Place, Id, Option<u32>)> = owed
            .filter(|(place, record)| *place == Place::Stream || !is_filtered(record))
            .flat_map(|(place, record)| {
                parts(record)
                    .into_iter()
                    .map(move |part| (place, id(record), part))
            })
            .collect();
        // A dead letter stands for every part of its record.
        let finished_at = |&(place, id, part): &(Place, Id, Option<u32>)| {
            [part, None]
                .into_iter()
                .filter_map(|part| finished_at.get(&(place, id, part)))
                .min()
        };
        if profile == "at_most_once" {
            let lost = owed
                .iter()
                .filter(|owed| finished_at(owed).is_none())
                .count() as u64;
            let bound = self.breaks * u64::from(PARTITIONS) * self.in_flight() * 2;
            return require(lost <= bound, || {
                format!("{lost} records were lost, but at most {bound} are allowed")
            });
        }
        let mut highest = BTreeMap::new();
        for ((partition, committed), written) in &self.state.commits {
            require(
                highest.insert(partition, committed) <= Some(committed),
                || format!("partition {partition} went back to {committed}"),
            )?;
            for owed in owed
                .iter()
                .filter(|(_, (own, offset), _)| own == partition && offset < committed)
            {
                require(finished_at(owed).is_some_and(|at| at < written), || {
                    format!(
                        "the commit of offset {committed} passed the unfinished record {owed:?}"
                    )
                })?;
            }
        }
        Ok(())
    }

    /// A crash or a lost answer repeats at most the records in flight. An orderly rebalance repeats none.
    fn duplicates(&self, profile: &str) -> Verdict {
        for place in [Place::Stream, Place::Cache] {
            let ids: Vec<_> = self
                .written(place)
                .map(|record| (id(record), record.part))
                .collect();
            let repeats = (ids.len() - ids.iter().collect::<BTreeSet<_>>().len()) as u64;
            let allows_none = profile == "at_most_once"
                || (profile == "effectively_once" && place == Place::Stream);
            let bound = if allows_none {
                0
            } else {
                (self.breaks * u64::from(PARTITIONS) + self.state.lost_answers) * self.in_flight()
            };
            require(repeats <= bound, || {
                format!(
                    "{repeats} records were repeated in the {place:?}, but at most {bound} are allowed"
                )
            })?;
        }
        Ok(())
    }

    /// The first copies of records are in the source's order.
    fn order(&self, profile: &str) -> Verdict {
        // A stale instance writes what it committed before its pause, and no other instance writes those records.
        if profile == "at_most_once" && self.fault == Fault::Pause {
            return Ok(());
        }
        for place in [Place::Stream, Place::Cache] {
            let by_key = place == Place::Cache && profile.starts_with("at_");
            let (mut seen, mut newest) = (BTreeSet::new(), BTreeMap::new());
            let given_up: BTreeSet<Id> = self.written(Place::DeadLetters).map(id).collect();
            for record in self.written(place).filter(|record| {
                seen.insert((id(record), record.part)) && !given_up.contains(&id(record))
            }) {
                let (partition, offset) = id(record);
                let before = newest.insert(
                    (partition, record.key.clone().filter(|_| by_key)),
                    (offset, record.part),
                );
                require(before < Some((offset, record.part)), || {
                    format!("{before:?} overtook {partition}/{offset} in the {place:?}")
                })?;
            }
        }
        Ok(())
    }

    fn contents(&self) -> Verdict {
        let input: BTreeMap<Id, &Record> =
            self.input().map(|record| (id(record), record)).collect();
        for (place, record) in &self.state.written {
            let source = input[&id(record)];
            require(
                (&record.key, &record.value) == (&source.key, &source.value),
                || format!("{:?} was changed", id(record)),
            )?;
            require(*place != Place::Cache || !is_filtered(record), || {
                format!("{:?} got past the filter", id(record))
            })?;
        }
        Ok(())
    }

    /// Each record that was read has exactly one outcome for each destination. A killed instance cannot count its last
    /// records.
    fn conservation(&self) -> Verdict {
        let total = |name: &str| -> u64 {
            let name = format!("felix_pipeline_{name}_total");
            let lines = self.metrics.lines().filter(|line| line.starts_with(&name));
            lines
                .map(|line| line.rsplit(' ').next().unwrap().parse::<u64>().unwrap())
                .sum()
        };
        let read = total("records_in") * 2;
        let ended: u64 = [
            "records_delivered",
            "filtered",
            "dlq",
            "dropped",
            "abandoned",
        ]
        .map(total)
        .iter()
        .sum();
        let unknown = self.state.dead.len() as u64 * u64::from(PARTITIONS) * IN_FLIGHT * 2;
        require(
            read > 0 && (ended..=ended + unknown).contains(&read),
            || format!("{read} were read and {ended} accounted for"),
        )
    }

    /// How many records or parts one partition may have in flight.
    fn in_flight(&self) -> u64 {
        IN_FLIGHT * if self.state.splits { PARTS_MAX } else { 1 }
    }

    fn input(&self) -> impl Iterator<Item = &Record> {
        self.state.input.iter().flatten().map(|(_, record)| record)
    }

    fn written(&self, place: Place) -> impl Iterator<Item = &Record> {
        self.state
            .written
            .iter()
            .filter(move |(own, _)| *own == place)
            .map(|(_, record)| record)
    }
}

fn id(record: &Record) -> Id {
    let (partition, offset) = record.header("id").unwrap().split_once('/').unwrap();
    (partition.parse().unwrap(), offset.parse().unwrap())
}

fn is_filtered(record: &Record) -> bool {
    record
        .value
        .as_ref()
        .unwrap()
        .starts_with(b"{\"keep\":false")
}

/// The parts of a source record that a destination must receive. `None` is the whole record.
fn parts(record: &Record) -> Vec<Option<u32>> {
    let value: serde_json::Value =
        serde_json::from_slice(record.value.as_ref().unwrap()).unwrap_or_default();
    value["parts"].as_array().map_or_else(
        || vec![None],
        |parts| (0..parts.len() as u32).map(Some).collect(),
    )
}

fn require(holds: bool, verdict: impl FnOnce() -> String) -> Verdict {
    if holds { Ok(()) } else { Err(verdict()) }
}
