//! Lists the shards on disk and in service, for operators.

use std::collections::{BTreeMap, HashSet};
use std::path::PathBuf;

use felix_journal::data_dir::group_log_beside;
use serde::Serialize;

use super::registry::OpenShard;
use super::registry::Registry;
use super::spec::Spec;

/// One line of the shard listing.
#[derive(Clone, Debug, Default, Serialize)]
pub(crate) struct Listed {
    stream: String,
    incarnation: u64,
    shard: u32,
    /// `open`, `idle`, `corrupt` or `orphan`.
    state: &'static str,
    #[serde(skip_serializing_if = "Option::is_none")]
    directory: Option<PathBuf>,
    #[serde(skip_serializing_if = "Option::is_none")]
    start: Option<u64>,
    #[serde(skip_serializing_if = "Option::is_none")]
    committed: Option<u64>,
    #[serde(skip_serializing_if = "Option::is_none")]
    end: Option<u64>,
    #[serde(skip_serializing_if = "Option::is_none")]
    detail: Option<String>,
}

impl<S: Spec> Registry<S> {
    /// The number of open shards in which a read has found damage.
    pub(crate) fn damaged(&self) -> u64 {
        let shards = self.open_shards().into_iter();
        shards
            .filter_map(|open| open.actor.log()?.reader().damage())
            .count() as u64
    }

    /// Every shard that is on disk or open, sorted by name.
    pub(crate) fn listing(&self) -> Vec<Listed> {
        let mut listed: BTreeMap<(String, u64, u32), Listed> = BTreeMap::new();
        let corrupt = self
            .store
            .as_ref()
            .map(|store| store.corrupt().clone())
            .unwrap_or_default();
        let specs = self.handles().into_iter().map(|handle| handle.spec());
        let served: HashSet<_> = specs
            .map(|spec| (spec.id().clone(), spec.incarnation()))
            .collect();
        let on_disk = self
            .store
            .as_deref()
            .and_then(|store| S::on_disk(store).ok());
        for found in on_disk.unwrap_or_default() {
            let row = listed
                .entry((S::label(&found.id), found.incarnation.0, found.shard.0))
                .or_default();
            row.detail = corrupt.get(&found.directory).cloned();
            row.directory = Some(found.directory);
            row.state = match row.detail {
                Some(_) => "corrupt",
                None if served.contains(&(found.id, found.incarnation)) => "idle",
                None => "orphan",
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
            row.state = "open";
            row.start = Some(marks.start.0);
            row.committed = Some(marks.committed.0);
            row.end = Some(marks.end.0);
            let group_log = row.directory.as_deref().map(group_log_beside);
            let damage = group_log.and_then(|directory| corrupt.get(&directory));
            row.detail = damage
                .map(|damage| format!("group lane: {damage}"))
                .or_else(|| spec.remark(&actor));
            if let Some(damage) = actor.log().and_then(|log| log.reader().damage()) {
                row.state = "corrupt";
                row.detail = Some(damage.to_string());
            }
        }
        listed
            .into_iter()
            .map(|((stream, incarnation, shard), row)| Listed {
                stream,
                incarnation,
                shard,
                ..row
            })
            .collect()
    }
}
