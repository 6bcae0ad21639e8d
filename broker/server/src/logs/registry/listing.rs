//! Lists the shards on disk and in service, for operators.

use std::collections::{BTreeMap, HashSet};

use felix_journal::data_dir::group_log_beside;
use felix_meta::http::{LogItem, LogProblem, LogState};
use felix_model::for_people;

use super::spec::Spec;
use super::{OpenShard, Registry};
use crate::logs::stream::retention_suspended;

impl<S: Spec> Registry<S> {
    /// The number of open shards in which a read has found damage.
    pub(crate) fn damaged(&self) -> u64 {
        let shards = self.open_shards().into_iter();
        shards
            .filter_map(|open| open.actor.log()?.reader().damage())
            .count() as u64
    }

    /// Every shard that is on disk or open, sorted by name.
    pub(crate) fn listing(&self) -> Vec<LogItem> {
        let mut listed: BTreeMap<(String, u64, u32), LogItem> = BTreeMap::new();
        let corrupt = self.store.corrupt().clone();
        let specs = self.handles().into_iter().map(|handle| handle.spec());
        let served: HashSet<_> = specs
            .map(|spec| (spec.id().clone(), spec.incarnation()))
            .collect();
        for found in S::on_disk(&self.store).unwrap_or_default() {
            let row = listed
                .entry((S::label(&found.id), found.incarnation.0, found.shard.0))
                .or_default();
            row.detail = corrupt.get(&found.directory).cloned();
            row.problem = row.detail.as_ref().map(|_| LogProblem::Damaged);
            row.directory = Some(found.directory);
            row.state = match row.detail {
                Some(_) => LogState::Corrupt,
                None if served.contains(&(found.id, found.incarnation)) => LogState::Idle,
                None => LogState::Orphan,
            };
        }
        for OpenShard {
            handle,
            shard,
            actor,
        } in self.open_shards()
        {
            let spec = handle.spec();
            let marks = actor.marks();
            let row = listed
                .entry((S::label(spec.id()), spec.incarnation().0, shard.0))
                .or_default();
            row.state = LogState::Open;
            row.start = Some(marks.start.0);
            row.committed = Some(marks.committed.0);
            row.end = Some(marks.end.0);
            let group_log = row.directory.as_deref().map(group_log_beside);
            let group_damage = group_log.and_then(|directory| corrupt.get(&directory));
            let found = if let Some(damage) = actor.log().and_then(|log| log.reader().damage()) {
                row.state = LogState::Corrupt;
                Some((LogProblem::Damaged, damage.to_string()))
            } else if let Some(damage) = group_damage {
                Some((LogProblem::GroupLogDamaged, format!("group log: {damage}")))
            } else if spec.is_retention_suspended(&actor) {
                Some((LogProblem::RetentionSuspended, retention_suspended()))
            } else {
                None
            };
            let (problem, detail) = found.unzip();
            row.problem = problem;
            row.detail = detail.map(for_people);
        }
        listed
            .into_iter()
            .map(|((stream, incarnation, shard), row)| LogItem {
                stream,
                incarnation,
                shard,
                ..row
            })
            .collect()
    }
}
