//! Carries the groups that had read a stream over from a backup, when that stream is restored on its own.

use std::collections::BTreeMap;

use felix_model::TimeMs;

use super::assign::Partition;
use super::change::Change;
use super::core::Coordinator;
use super::group::{GroupEffect, GroupId, Position};
use super::share::{ShareRefused, ShareRequest};

/// The state that a group had for one stream.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum SavedGroup {
    /// A consumer group's positions, by shard.
    Positions(BTreeMap<u32, Position>),
    /// A share group. Its records are in the stream's own group log.
    Share {
        /// See [`super::ShareRecord::streams`].
        new_shards: u32,
        settings: BTreeMap<String, String>,
    },
}

impl Coordinator {
    /// The tenant's groups that have read the stream with this number. Offsets of open transactions are left out.
    pub fn groups_of_stream(&self, tenant: &str, number: u64) -> Vec<(GroupId, SavedGroup)> {
        let consumers = self.groups.iter().filter_map(|(id, group)| {
            let own = group.positions.iter().filter(|(at, _)| at.number == number);
            let own: BTreeMap<_, _> = own.map(|(at, it)| (at.shard, it.clone())).collect();
            (!own.is_empty()).then_some((id, SavedGroup::Positions(own)))
        });
        let shares = self.shares.iter().filter_map(|(id, group)| {
            let new_shards = *group.record().streams.get(&number)?;
            let settings = group.record().settings.clone();
            Some((
                id,
                SavedGroup::Share {
                    new_shards,
                    settings,
                },
            ))
        });
        let all = consumers
            .chain(shares)
            .filter(|(id, _)| id.tenant == tenant);
        all.map(|(id, saved)| (id.clone(), saved)).collect()
    }

    /// Gives a group its saved state for the stream with this number, which no client can read yet. The group's members
    /// and its other streams are not affected. A share group keeps its current settings, if it has any.
    ///
    /// `now` is the time of sessions, and `committed_at` starts the positions' retention anew.
    ///
    /// # Errors
    /// The name now belongs to the other kind of group, or there are too many groups.
    pub fn restore_group(
        &mut self,
        now: TimeMs,
        committed_at: TimeMs,
        id: &GroupId,
        number: u64,
        saved: SavedGroup,
        effects: &mut Vec<GroupEffect>,
    ) -> Result<(), ShareRefused> {
        match saved {
            SavedGroup::Positions(positions) => {
                if !self.has(id) {
                    self.may_create(id)?;
                }
                let changes = positions
                    .into_iter()
                    .map(|(shard, position)| Change::Position {
                        group_id: id.clone(),
                        partition: Partition { number, shard },
                        position: Some(Position {
                            committed_at,
                            ..position
                        }),
                    });
                effects.push(GroupEffect::Write {
                    changes: changes.collect(),
                    then: Vec::new(),
                });
                Ok(())
            }
            SavedGroup::Share {
                new_shards,
                settings,
            } => {
                self.change_share(
                    now,
                    id,
                    ShareRequest::Attach { number, new_shards },
                    effects,
                )?;
                if self
                    .share(id)
                    .is_some_and(|it| !it.record().settings.is_empty())
                {
                    return Ok(());
                }
                let settings = settings
                    .into_iter()
                    .map(|(name, value)| (name, Some(value)));
                self.change_share(
                    now,
                    id,
                    ShareRequest::Configure(settings.collect()),
                    effects,
                )
            }
        }
    }
}
