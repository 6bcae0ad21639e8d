//! Runs dead letters through their destination again, without overwriting newer data.
//!
//! A cache or a compacted topic holds one value for each key, and forgets deleted keys. So only the source can show
//! whether a key was written after a record failed. A replay therefore collects its dead letters, reads the later
//! records in the source, and then writes. A write to a cache succeeds only if the key has not changed since the replay
//! began to read the source.

mod history;

use std::collections::BTreeMap;
use std::sync::Arc;

use bytes::Bytes;

use self::history::{History, superseded};
use crate::config::{Destination, Plan, SOURCE_TOPIC, Target};
use crate::connect::Connector;
use crate::dead_letter::DeadLetter;
use crate::engine::Transformer;
use crate::event_id::run_of;
use crate::expression::{Evaluator, Subject};
use crate::failure::{Failure, Outcome};
use crate::felix::CacheSink;
use crate::limits::REQUEST_TIMEOUT;
use crate::record::{Partition, Record};
use crate::schema::framing::Schemas;
use crate::sink::{Origin, Sink};
use crate::source::Seek;
use crate::transform::Transformed;

pub(crate) struct Replay<'a> {
    plan: &'a Plan,
    connector: &'a Connector<'a>,
    evaluator: &'a Evaluator,
    sinks: BTreeMap<String, Arc<dyn Sink>>,
    /// For each destination, the state that keeps a replay from overwriting newer data. `None` for a destination that
    /// only appends.
    guards: BTreeMap<GuardName, Option<Guard>>,
}

/// Identifies a guard: the destination's name, and also the source topic if the destination's topic contains `{topic}`.
type GuardName = (String, Option<Arc<str>>);

#[derive(Default)]
struct Guard {
    history: History,
    cache: Option<CacheSink>,
    /// The version of each cache key that has an entry.
    versions: BTreeMap<Bytes, u64>,
}

impl<'a> Replay<'a> {
    pub(crate) fn new(
        plan: &'a Plan,
        connector: &'a Connector<'a>,
        evaluator: &'a Evaluator,
    ) -> Self {
        Self {
            plan,
            connector,
            evaluator,
            sinks: BTreeMap::new(),
            guards: BTreeMap::new(),
        }
    }

    /// Registers a dead letter, so that its replay cannot overwrite newer data. Call [`read_source`](Self::read_source)
    /// after registering all dead letters.
    pub(crate) async fn guard(&mut self, letter: &DeadLetter) -> Outcome {
        // Ignore errors here: the replay reports them later.
        let Ok(destination) = self.destination(&letter.destination) else {
            return Ok(());
        };
        let name = guard_name(destination, &letter.partition);
        if !self.guards.contains_key(&name) {
            let guard = self.new_guard(destination, &letter.partition).await?;
            self.guards.insert(name.clone(), guard);
        }
        if matches!(self.guards.get(&name), Some(Some(_)))
            && let Ok((record, outputs)) = self.outputs(destination, letter).await
            && let Some(Some(guard)) = self.guards.get_mut(&name)
        {
            let keys = keys_of(&outputs);
            guard.history.add_letter(&letter.partition, &record, &keys);
            if letter.stage == "send" && outputs.len() > 1 {
                // The record was split, and some of its parts may have been delivered. Count its keys as written.
                guard.history.add_written(&letter.partition, &record, &keys);
            }
        }
        Ok(())
    }

    async fn new_guard(
        &self,
        destination: &Destination,
        partition: &Partition,
    ) -> Outcome<Option<Guard>> {
        if let Target::Cache(name, ttl) = &destination.target {
            let cache = self.connector.existing_cache(name).await?;
            return Ok(Some(Guard {
                cache: Some(CacheSink { cache, ttl: *ttl }),
                ..Guard::default()
            }));
        }
        // The login may lack permission to read the topic's settings. To be safe, assume then that the topic is
        // compacted.
        let is_compacted = self
            .connector
            .is_compacted(&destination.target, partition)
            .await;
        Ok(is_compacted.unwrap_or(true).then(Guard::default))
    }

    /// Reads the source records that came after the dead letters passed to [`guard`](Self::guard), to find newer data.
    pub(crate) async fn read_source(&mut self) -> Outcome {
        // Standard input cannot be read again.
        if run_of(self.plan).is_some() {
            return Ok(());
        }
        let mut guards = std::mem::take(&mut self.guards);
        for (name, guard) in &mut guards {
            if let Some(guard) = guard
                .as_mut()
                .filter(|guard| guard.history.keys().next().is_some())
            {
                guard.read_versions().await?;
                self.read_history(name, &mut guard.history).await?;
            }
        }
        self.guards = guards;
        Ok(())
    }

    async fn read_history(&self, name: &GuardName, history: &mut History) -> Outcome {
        let destination = self.destination(&name.0)?;
        let mut partitions = self.connector.source()?.partitions().await?;
        partitions.retain(|partition| guard_name(destination, partition) == *name);
        for partition in &partitions {
            for seek in history.seeks(partition) {
                let mut feed = self.connector.scan_source(partition, seek).await?;
                while let records @ [_, ..] = feed.next().await?.as_slice() {
                    let schemas = self.plan.schemas(records).await?;
                    // Fail if the registry is down. A record that cannot be decoded now may have been delivered
                    // earlier, and ignoring it could hide a newer write.
                    schemas.check_answered()?;
                    let outputs = self
                        .transform(destination, partition, records, &schemas)
                        .await?;
                    for (record, output) in records.iter().zip(outputs) {
                        let keys = keys_of(&output.unwrap_or_default());
                        let keys = Some(keys).filter(|keys| !keys.is_empty()).or_else(|| {
                            Some(vec![self.key_of(
                                destination,
                                partition,
                                record,
                                &schemas,
                            )?])
                        });
                        history.add_read(partition, record, keys.as_deref());
                    }
                }
            }
        }
        Ok(())
    }

    /// Computes a record's destination key without running the other steps. A record that now fails or is filtered out
    /// may have been delivered under an earlier pipeline file, so its key counts as written too.
    fn key_of(
        &self,
        destination: &Destination,
        partition: &Partition,
        record: &Record,
        schemas: &Schemas<'_>,
    ) -> Option<Bytes> {
        let decoded = schemas.decode(record, None).ok()?;
        let steps = &destination.transform;
        let subject = Subject::new(partition, &decoded);
        let key = match &steps.key {
            Some(key) => {
                let meter = &self.evaluator.meter;
                meter
                    .within(steps.limits, || self.evaluator.bytes(key, &subject))
                    .0
                    .ok()?
            }
            // Use the decoded key, because different source bytes can decode to the same key.
            None if decoded.key != record.key => decoded.key.clone(),
            None => return None,
        };
        let mut output = Record {
            key,
            ..Record::default()
        };
        let encoded = schemas.encode(&destination.encoders, record, &decoded, &mut output);
        encoded.ok().and(output.key)
    }

    /// Replays a dead letter. With `dry_run`, only checks it. Returns `false` if the destination now filters it out.
    pub(crate) async fn replay(&mut self, letter: &DeadLetter, dry_run: bool) -> Outcome<bool> {
        let destination = self.destination(&letter.destination)?;
        let (record, outputs) = self.outputs(destination, letter).await?;
        let name = guard_name(destination, &letter.partition);
        let keys = keys_of(&outputs);
        if let Some(Some(guard)) = self.guards.get_mut(&name)
            && !keys.is_empty()
        {
            guard.history.check(&letter.partition, &record, &keys)?;
            guard.history.add_written(&letter.partition, &record, &keys);
            if guard.cache.is_some() && !dry_run {
                return guard.write(&outputs).await.map(|()| true);
            }
        }
        for output in outputs.iter().filter(|_| !dry_run) {
            self.send(destination, letter, output).await?;
        }
        Ok(!outputs.is_empty())
    }

    fn destination(&self, name: &str) -> Outcome<&'a Destination> {
        let mut destinations = self.plan.destinations.iter();
        let found = destinations.find(|destination| destination.name == name);
        found.ok_or_else(|| {
            Failure::rejected(
                "no_such_destination",
                "the file no longer has this destination",
            )
        })
    }

    /// The dead letter's source record, and the destination's output for it.
    async fn outputs(
        &self,
        destination: &Destination,
        letter: &DeadLetter,
    ) -> Outcome<(Record, Vec<Record>)> {
        if letter.code == "unreadable" {
            return Err(Failure::rejected("unreadable", &letter.reason));
        }
        let record = match &letter.shortened {
            Some(digest) => self.fetch(letter, digest).await?,
            None => letter.record.clone(),
        };
        let records = std::slice::from_ref(&record);
        let schemas = self.plan.schemas(records).await?;
        let mut outputs = Vec::new();
        for output in self
            .transform(destination, &letter.partition, records, &schemas)
            .await?
        {
            outputs.extend(output.map_err(|fault| fault.failure)?);
        }
        Ok((record, outputs))
    }

    /// Reads a dead letter's record from the source, for a record that was too large to store in the dead letter.
    async fn fetch(&self, letter: &DeadLetter, digest: &str) -> Outcome<Record> {
        let offset = letter.record.offset;
        let mut found = None;
        if run_of(self.plan).is_none() {
            let mut feed = self
                .connector
                .scan_source(&letter.partition, Seek::Offset(offset))
                .await?;
            while found.is_none()
                && let records @ [_, ..] = feed.next().await?.as_slice()
            {
                found = records
                    .iter()
                    .find(|record| record.offset >= offset)
                    .cloned();
            }
        }
        found
            .filter(|record| record.offset == offset && record.digest() == digest)
            .ok_or_else(|| {
                Failure::rejected(
                    "record_gone",
                    "the dead letter is shortened, and the source no longer has its record; drop it",
                )
            })
    }

    async fn transform(
        &self,
        destination: &Destination,
        partition: &Partition,
        records: &[Record],
        schemas: &Schemas<'_>,
    ) -> Outcome<Vec<Transformed>> {
        let lookup = self.connector.lookup();
        let transformer = Transformer {
            destinations: std::slice::from_ref(destination),
            evaluator: self.evaluator,
            lookup: lookup.as_deref(),
            schemas,
            partition,
        };
        let mut outputs = Vec::with_capacity(records.len());
        // `transform` stops early after expensive records, so call it until every record has an output.
        while let Some(rest @ [_, ..]) = records.get(outputs.len()..) {
            outputs.extend(transformer.transform(rest).await?.into_iter().flatten());
        }
        Ok(outputs)
    }

    async fn send(
        &mut self,
        destination: &Destination,
        letter: &DeadLetter,
        record: &Record,
    ) -> Outcome {
        let Destination { name, target, .. } = destination;
        let sink = match self.sinks.get(name) {
            Some(sink) => sink.clone(),
            None => self.connector.sink(target, name).await?,
        };
        self.sinks.insert(name.clone(), sink.clone());
        let has_ids = matches!(target, Target::Webhook(_) | Target::Counter(_));
        let origin = Origin {
            partition: letter.partition.clone(),
            lineage: letter.run.clone().filter(|_| has_ids).unwrap_or_default(),
        };
        send_one(sink.as_ref(), &origin, record).await
    }
}

impl Guard {
    async fn read_versions(&mut self) -> Outcome {
        let Some(cache) = &self.cache else {
            return Ok(());
        };
        for key in self.history.keys() {
            if let Some(version) = cache.version(key).await? {
                self.versions.insert(key.clone(), version);
            }
        }
        Ok(())
    }

    async fn write(&mut self, records: &[Record]) -> Outcome {
        for (record, cache) in records
            .iter()
            .filter_map(|record| Some((record, self.cache.as_ref()?)))
        {
            let key = record.key.clone().unwrap_or_default();
            match cache
                .replace(record, self.versions.get(&key).copied())
                .await
            {
                Ok(Some(version)) => self.versions.insert(key, version),
                Ok(None) => self.versions.remove(&key),
                Err(failure) if failure.code == "version_mismatch" => {
                    return Err(superseded("its key changed during the replay"));
                }
                Err(failure) => return Err(failure),
            };
        }
        Ok(())
    }
}

/// Sends one record without retrying. Fails if the broker does not answer in time.
pub(crate) async fn send_one(sink: &dyn Sink, origin: &Origin, record: &Record) -> Outcome {
    let sent = sink.send(origin, std::slice::from_ref(record));
    let sent = tokio::time::timeout(REQUEST_TIMEOUT * 2, sent).await;
    sent.map_err(|_| Failure::unavailable("no_answer", "the broker does not answer"))?
        .into_iter()
        .collect()
}

fn guard_name(destination: &Destination, partition: &Partition) -> GuardName {
    let is_template =
        matches!(&destination.target, Target::Topic(topic) if topic.name.contains(SOURCE_TOPIC));
    (
        destination.name.clone(),
        is_template.then(|| partition.topic.clone()),
    )
}

fn keys_of(records: &[Record]) -> Vec<Bytes> {
    records
        .iter()
        .filter_map(|record| record.key.clone())
        .collect()
}
