//! Stores a group's settings, and enforces its limits on running jobs and on their rate.

use std::time::Duration;

use felix_model::{GroupSettings, Rate, TimeMs};

use super::Groups;
use super::core::{Core, Mode, Timer, WaitingPoll};
use super::group::Group;
use super::log::{Change, Fields, Writer};
use super::permits::Permits;
use super::request::{GroupName, GroupRefused, GroupReply, Poll, Ticket};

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
    /// The stream's shard count when the settings were set, or 0 if they never were.
    pub shards: u32,
}

impl ShardSettings {
    /// The limits of the whole group.
    pub(super) fn limits(&self) -> Permits {
        Permits::of(self.group)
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
        let jobs = fields.small()?;
        let per = Duration::from_millis(fields.number()?);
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
        if let Err(bad) = settings.group.check(1) {
            return self.refuse(ticket, GroupRefused::BadSettings(bad));
        }
        self.with_group(ticket, name, |group, core| {
            let terms = |settings: ShardSettings| {
                (
                    settings.group.max_running,
                    settings.group.rate,
                    settings.shards,
                )
            };
            let before = group.fold.settings.map(terms);
            group.inheritance.has_own_settings = group.awaits_settings(core);
            group.configure(core, &Change::Settings(settings));
            group.set_share_timer(core);
            if before != Some(terms(settings)) {
                group.limits_changed(core, settings);
            }
            core.answer(ticket, GroupReply::Settings(Some(settings.group)));
            group.serve(core);
        });
    }
}

impl Group {
    /// Stores an operator's change. If that creates the group, the group begins at the oldest record, and earlier
    /// records do not count as lost to retention.
    pub(super) fn configure(&mut self, core: &mut Core, change: &Change) {
        if !self.fold.persisted {
            let below = core.moment.start.0;
            self.commit(core, &Change::Skipped { below });
        }
        self.commit(core, change);
    }

    /// A new group's first worker makes it shared. A named consumer that polls first expects shards of its own.
    pub(super) fn decide_sharing(&mut self, core: &mut Core, first: &WaitingPoll) {
        let is_named = first.poll.holder.member.is_some();
        let is_undecided = self.fold.notes.is_undecided;
        if first.mode.keeps_order() {
            self.share_if_unused(core);
        } else if first.mode == Mode::Poll && is_named && is_undecided {
            self.commit(core, &Change::Settings(ShardSettings::default()));
        }
    }

    /// Call it before records are handed to a poll.
    pub(super) fn leave_sharing_undecided(&mut self, core: &mut Core, poll: &Poll) {
        let is_first = self.fold.settings.is_none() && !self.fold.notes.is_undecided;
        if is_first && poll.holder.member.is_none() {
            self.commit(core, &Change::Undecided);
        }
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

    /// How many jobs may start now. Every delivery is checked against this number.
    pub(super) fn allowance(&self, core: &Core) -> usize {
        if self.fold.notes.is_paused || self.awaits_settings(core) {
            return 0;
        }
        let settings = self.fold.settings.unwrap_or_default();
        let GroupSettings {
            max_running, rate, ..
        } = settings.group;
        if max_running.is_none() && rate.is_none() {
            return usize::MAX;
        }
        let free = self.held(settings).minus(self.permits_in_use(core));
        let running = max_running.map_or(u32::MAX, |_| free.running);
        running.min(rate.map_or(u32::MAX, |_| free.starts)) as usize
    }

    /// The running jobs and the recent starts, each only if the group has a limit on them.
    pub(super) fn permits_in_use(&self, core: &Core) -> Permits {
        let settings = self.settings();
        let small = |count: u64| u32::try_from(count).unwrap_or(u32::MAX);
        let started = || small(self.recent_starts(core).map(|(_, count)| count).sum());
        Permits {
            running: settings
                .max_running
                .map_or(0, |_| small(self.claimed as u64)),
            starts: settings.rate.map_or(0, |_| started()),
        }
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
        let now = core.now();
        let per_ms = self.settings().rate.map_or(0, |rate| rate.per_ms());
        let steps = self.fold.starts.range(..=now.plus(per_ms).0);
        steps
            .map(move |(at, count)| (TimeMs(*at).plus(per_ms), *count))
            .filter(move |(expires, _)| *expires > now)
    }
}
