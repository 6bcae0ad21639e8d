//! Stores a group's settings, and enforces its limits on running jobs and on their rate.

use std::time::Duration;

use felix_model::{GroupSettings, Rate, TimeMs};

use super::Groups;
use super::core::{Core, Timer};
use super::group::Group;
use super::log::{Change, Fields, Writer};
use super::request::{Answer, GroupName, GroupRefused, Ticket};

/// Job starts are counted in this many time buckets per period of the rate limit. That bounds the memory, and lowers
/// the achieved rate by at most 1 %.
const RATE_STEPS: u64 = 100;

/// A group's settings, with the shard number and shard count from which a shard computes its share of the limits.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct ShardSettings {
    /// The settings of the whole group.
    pub group: GroupSettings,
    /// This shard's number.
    pub shard: u32,
    /// The stream's shard count.
    pub shards: u32,
}

impl ShardSettings {
    /// This shard's part of a limit for the whole group. The parts of all shards add up to `limit`.
    fn part(&self, limit: u32) -> usize {
        let shards = self.shards.max(1);
        (limit / shards) as usize + usize::from(self.shard < limit % shards)
    }

    pub(super) fn encode(&self, out: &mut Writer) {
        let group = self.group;
        let (jobs, per_ms) = group.rate.map_or((0, 0), |rate| (rate.jobs, rate.per_ms()));
        for number in [group.shared.into(), group.max_running.unwrap_or(0), jobs] {
            out.number(number.into());
        }
        out.number(per_ms);
        out.number(self.shard.into());
        out.number(self.shards.into());
    }

    pub(super) fn decode(fields: &mut Fields) -> Option<Self> {
        let mut group = GroupSettings::default();
        group.shared = fields.number()? != 0;
        group.max_running = Some(fields.small()?).filter(|jobs| *jobs > 0);
        let (jobs, per) = (fields.small()?, Duration::from_millis(fields.number()?));
        group.rate = (jobs > 0).then_some(Rate { jobs, per });
        Some(Self {
            group,
            shard: fields.small()?,
            shards: fields.small()?,
        })
    }
}

impl Groups {
    pub(super) fn set_settings(
        &mut self,
        ticket: Ticket,
        name: &GroupName,
        settings: ShardSettings,
    ) {
        if let Err(bad) = settings.group.check(settings.shards) {
            return self.refuse(ticket, GroupRefused::BadSettings(bad));
        }
        self.with_group(ticket, name, |group, core| {
            group.configure(core, &Change::Settings(settings));
            core.answer(ticket, Answer::Settings(Some(settings.group)));
            group.serve(core);
        });
    }
}

impl Group {
    /// Stores a retry policy or settings. If that creates the group, the group begins at the oldest record, and earlier
    /// records do not count as lost to retention.
    pub(super) fn configure(&mut self, core: &mut Core, change: &Change) {
        if !self.fold.persisted {
            let below = core.moment.start.0;
            self.commit(core, &Change::Skipped { below });
        }
        self.commit(core, change);
    }

    pub(super) fn share_if_unused(&mut self, core: &mut Core) {
        if self.fold.settings.is_none() {
            let settings = ShardSettings {
                group: GroupSettings::SHARED,
                ..ShardSettings::default()
            };
            self.configure(core, &Change::Settings(settings));
        }
    }

    pub(super) fn settings(&self) -> GroupSettings {
        self.fold.settings.unwrap_or_default().group
    }

    /// How many jobs the limits allow to start now.
    pub(super) fn allowance(&self, core: &Core) -> usize {
        let settings = self.fold.settings.unwrap_or_default();
        let left = |limit: Option<u32>, used| {
            limit.map_or(usize::MAX, |limit| {
                settings.part(limit).saturating_sub(used)
            })
        };
        let started: u64 = self.recent_starts(core).map(|(_, count)| count).sum();
        let rate = settings.group.rate.map(|rate| rate.jobs);
        left(settings.group.max_running, self.claimed).min(left(rate, started as usize))
    }

    /// Writes the number of started jobs to the group log, so that the rate limit also holds across a restart.
    pub(super) fn count_starts(&mut self, core: &mut Core, count: usize) {
        if let Some(rate) = self.settings().rate {
            let at = core
                .now()
                .0
                .next_multiple_of(rate.per_ms().div_ceil(RATE_STEPS).max(1));
            self.commit(
                core,
                &Change::Started {
                    at,
                    count: count as u64,
                },
            );
        }
    }

    /// Sets a timer to serve the group again once the oldest of its recent job starts stops counting against the rate
    /// limit.
    pub(super) fn wait_for_rate(&self, core: &mut Core) {
        let oldest = self.recent_starts(core).next();
        if let Some((expires, _)) = oldest {
            core.set_timer(expires, Timer::Rate(self.id));
        }
    }

    /// For each recent time bucket, when it stops counting against the rate limit and how many jobs started in it. A
    /// bucket more than one period in the future was written while the clock was wrong, and is ignored.
    fn recent_starts(&self, core: &Core) -> impl Iterator<Item = (TimeMs, u64)> {
        let (now, per_ms) = (
            core.now(),
            self.settings().rate.map_or(0, |rate| rate.per_ms()),
        );
        let steps = self.fold.starts.range(..=now.plus(per_ms).0);
        steps
            .map(move |(at, count)| (TimeMs(*at).plus(per_ms), *count))
            .filter(move |(expires, _)| *expires > now)
    }
}
