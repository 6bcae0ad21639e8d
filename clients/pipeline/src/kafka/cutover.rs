//! Moves one consumer group from source topics to their copies, by the rule in [`crate::cutover`].

use std::collections::BTreeSet;

use super::offsets::{GroupOffsets, OUT_OF_RANGE, group_active};
use crate::config::{Cluster, Plan, SOURCE_TOPIC, Topic};
use crate::cutover::{Next, Translation};
use crate::failure::{Failure, Outcome};
use crate::record::Partition;

/// Moves one consumer group to one destination. Every method blocks.
pub(crate) struct GroupMove<'a> {
    pipeline: &'a str,
    topic: &'a Topic,
    source: GroupOffsets,
    copy: GroupOffsets,
}

/// The result of translating the group's offset in one partition.
pub(crate) struct Moved {
    pub(crate) source: Partition,
    /// The group's offset in the source.
    pub(crate) committed: Option<u64>,
    pub(crate) copy: Partition,
    /// The group's offset in the copy before the move.
    pub(crate) before: Option<u64>,
    pub(crate) after: u64,
    /// Why the group may receive records that it has already read.
    pub(crate) repeats: Option<Failure>,
    /// The source offset of a record that the group would miss. The group has not read that record, and the copied
    /// topic starts at a later one.
    pub(crate) missing: Option<u64>,
}

impl<'a> GroupMove<'a> {
    pub(crate) fn open(
        plan: &'a Plan,
        source: &Cluster,
        topic: &'a Topic,
        group: &str,
    ) -> Outcome<Self> {
        Ok(Self {
            pipeline: &plan.name,
            topic,
            source: GroupOffsets::open(source, &plan.directory, group)?,
            copy: GroupOffsets::open(&topic.cluster, &plan.directory, group)?,
        })
    }

    /// Translates the offsets in every topic that the group reads. `mirrored` holds the pipeline's own committed offset
    /// in each source partition.
    pub(crate) fn translate(
        &self,
        partitions: &[Partition],
        mirrored: &[u64],
    ) -> Outcome<Vec<Moved>> {
        let committed = self.source.committed(partitions)?;
        let all = partitions.iter().zip(committed);
        let topics: BTreeSet<_> = all
            .clone()
            .filter_map(|(partition, committed)| committed.map(|_| &partition.topic))
            .collect();
        if topics.is_empty() {
            return Err(Failure::rejected(
                "no_offsets",
                "the group has committed no offset in the source topics; check its name",
            ));
        }
        all.zip(mirrored)
            .filter(|((partition, _), _)| topics.contains(&partition.topic))
            .map(|((partition, committed), mirrored)| {
                self.translate_one(partition, committed, *mirrored)
                    .map_err(|failure| failure.during(partition))
            })
            .collect()
    }

    fn translate_one(
        &self,
        source: &Partition,
        committed: Option<u64>,
        mirrored: u64,
    ) -> Outcome<Moved> {
        let name = self.topic.name.replace(SOURCE_TOPIC, &source.topic);
        let copy = Partition::new(&name, source.index);
        let before = self
            .copy
            .committed(std::slice::from_ref(&copy))?
            .pop()
            .flatten();
        let oldest = self.copy.bounds(&copy)?.start;
        if self.copy.ends_before(&copy, before.unwrap_or(0))? {
            return Err(beyond_end("copy"));
        }
        let read_to = committed.unwrap_or(0);
        if self.source.ends_before(source, read_to)? {
            return Err(beyond_end("source"));
        }
        let from = before.unwrap_or(0).max(oldest);
        let mut translation = Translation::new(self.pipeline, source, read_to, from);
        let next = self
            .copy
            .read(&copy, from, |record| translation.advance(record))?;

        let copied_to = translation
            .passed
            .map_or(mirrored, |passed| mirrored.max(passed + 1));
        let (next_source, repeats) = match next {
            Some(Next::Unread(offset)) => (offset, None),
            Some(Next::Foreign) => (read_to, Some(foreign(&copy, translation.offset))),
            None => {
                let uncopied = self.source.first_record(source, copied_to, read_to)?;
                (copied_to, uncopied.map(|offset| behind(source, offset)))
            }
        };
        let is_at_beginning = translation.passed.is_none() && before < Some(oldest);
        let missing = if is_at_beginning {
            self.source.first_record(source, read_to, next_source)?
        } else {
            None
        };
        Ok(Moved {
            source: source.clone(),
            after: translation.offset,
            committed,
            copy,
            before,
            repeats,
            missing,
        })
    }

    /// Commits the offsets that change, unless the group has become active in the copy.
    pub(crate) fn commit(&self, moves: &[Moved]) -> Outcome {
        let changes: Vec<(&Partition, u64)> = moves
            .iter()
            .filter(|moved| moved.before != Some(moved.after))
            .map(|moved| (&moved.copy, moved.after))
            .collect();
        if changes.is_empty() {
            return Ok(());
        }
        // Check the group's offsets in the copy again. A consumer may have joined, committed and left during the
        // translation.
        let copies: Vec<Partition> = moves.iter().map(|moved| moved.copy.clone()).collect();
        let now = self.copy.committed(&copies)?;
        if moves
            .iter()
            .zip(now)
            .any(|(moved, now)| moved.before != now)
        {
            return Err(group_active());
        }
        self.copy.commit(&changes)
    }
}

fn beyond_end(side: &str) -> Failure {
    Failure::rejected(
        OUT_OF_RANGE,
        format!(
            "the group's offset lies beyond the end of the {side}; reset it there, and try again"
        ),
    )
}

fn foreign(copy: &Partition, offset: u64) -> Failure {
    Failure::rejected(
        "not_translated",
        format!(
            "the group would read everything from {} on, because that record was not copied by this pipeline with `cutover: true`; copy the topic again, or accept repeats with --allow-repeats",
            copy.record_id(offset)
        ),
    )
}

fn behind(source: &Partition, offset: u64) -> Failure {
    Failure::unavailable(
        "mirror_behind",
        format!(
            "the group has read {}, which is not copied yet and would be repeated; let the pipeline catch up and try again, or accept repeats with --allow-repeats",
            source.record_id(offset)
        ),
    )
}
