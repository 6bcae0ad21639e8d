//! Moves a group's [`Permits`] to the shards that have jobs.
//!
//! A shard starts a job only with a permit that it holds. Shard 0 stores a *bound* for each other shard: the most
//! permits that the shard can be holding or using. Shard 0 grants and uses only what the bounds leave over, so the
//! shards never exceed a limit together. A shard with no stored [`Share`] has an even part of the limits,
//! or none if it was added after they were set.
//!
//! The other shards report to shard 0 at intervals, and each report is answered with a grant. A bound falls only when a
//! report has a higher version than any before. A shard raises its version after it has given permits up, and from then
//! on ignores grants for older versions.
//!
//! A message is sent only once the state behind it is committed to the sender's group log. So messages may be lost,
//! repeated or reordered, and a deposed leader can say nothing that its successor would contradict.

use std::collections::BTreeMap;

use felix_model::TimeMs;

use super::added::InheritedSettings;
use super::core::{Core, Timer};
use super::group::Group;
use super::log::{Change, Fields, Writer};
use super::permits::Permits;
use super::request::GroupName;
use super::settings::ShardSettings;
use super::{Groups, limits};

/// The purpose of a [`ShareMessage`].
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum ShareKind {
    /// A report or a grant. Only this kind uses the message's version and permits.
    Permits,
    /// A shard that was added later asks for the group's settings.
    AskSettings,
    /// Shard 0 answers that question.
    Settings(InheritedSettings),
}

/// A message to shard 0, or its answer.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ShareMessage {
    pub group: GroupName,
    /// The shard that sends the message.
    pub from: u32,
    /// The shard that receives it.
    pub to: u32,
    /// The message's purpose.
    pub kind: ShareKind,
    /// The version of the reporting shard's share.
    pub version: u64,
    /// In a report, the permits that the shard holds or uses. In a grant, the bound that shard 0 has stored.
    pub bound: Permits,
    /// In a report, the permits that the shard could use. In a grant, those that it may hold.
    pub permits: Permits,
}

/// Stored permits. On shard 0 they are another shard's bound, and on that shard they are what it holds.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(super) struct Share {
    pub(super) shard: u32,
    pub(super) version: u64,
    pub(super) permits: Permits,
}

impl Share {
    pub(super) fn encode(&self, out: &mut Writer) {
        out.number(self.shard.into());
        out.number(self.version);
        out.number(self.permits.running.into());
        out.number(self.permits.starts.into());
    }

    pub(super) fn decode(fields: &mut Fields) -> Option<Self> {
        Some(Self {
            shard: fields.small()?,
            version: fields.number()?,
            permits: Permits {
                running: fields.small()?,
                starts: fields.small()?,
            },
        })
    }
}

/// The part of a group's sharing that lives only in memory.
#[derive(Debug, Default)]
pub(super) struct Sharing {
    has_timer: bool,
    /// The limits recently held a poll back. Until this time, the shard asks for permits for its waiting jobs.
    pub(super) short_until: TimeMs,
    /// This shard's bound on shard 0, as far as it is known.
    bound: Option<Permits>,
    /// On shard 0, the permits that each other shard last asked for, and the time of that report.
    wants: BTreeMap<u32, (Permits, TimeMs)>,
    /// On shard 0, its own fair part.
    fair_part: Option<Permits>,
}

/// Messages by group and receiver, each with the offset up to which the group log must first be committed.
pub(super) type Outbox = BTreeMap<(GroupName, u32), (u64, ShareMessage)>;

impl Groups {
    /// Takes the messages for other shards that are ready. Pass each to its shard as an
    /// [`Input::Share`](super::Input::Share). A message that cannot be delivered may be dropped.
    pub fn take_share_messages(&mut self) -> Vec<ShareMessage> {
        let committed = self.core.committed();
        let ready = self
            .core
            .outbox
            .extract_if(.., |_, (needs, _)| *needs <= committed);
        ready.map(|(_, (_, message))| message).collect()
    }

    pub(super) fn handle_share(&mut self, message: &ShareMessage) {
        if message.kind == ShareKind::AskSettings {
            return self.send_settings(&message.group, message.from);
        }
        let Some((group, core)) = self.find(&message.group) else {
            return;
        };
        if let ShareKind::Settings(settings) = message.kind {
            return group.adopt_settings(core, settings);
        }
        match group.limited_settings() {
            Some(settings) if settings.shard != message.to => {}
            Some(settings) if message.to != 0 => group.accept(core, settings, message),
            Some(settings) if message.from != 0 => group.grant(core, settings, message),
            Some(_) | None => {}
        }
    }
}

impl Group {
    /// The settings, if they have limits.
    fn limited_settings(&self) -> Option<ShardSettings> {
        let settings = self.fold.settings?;
        (settings.limits() != Permits::default()).then_some(settings)
    }

    /// The settings, if they have limits that several shards divide.
    fn divided_limits(&self) -> Option<ShardSettings> {
        let settings = self.limited_settings()?;
        (self.known_shards(settings) > 1).then_some(settings)
    }

    /// The stream's shard count as far as this shard knows it, including shards that were added after the limits were
    /// set.
    fn known_shards(&self, settings: ShardSettings) -> u32 {
        let stored = self.fold.shares.keys().next_back();
        let asking = self.sharing.wants.keys().next_back();
        let last = stored.max(asking).map_or(settings.shard, |it| *it);
        settings.shards.max(last.saturating_add(1))
    }

    fn share_of(&self, settings: ShardSettings, shard: u32) -> Share {
        self.fold
            .shares
            .get(&shard)
            .copied()
            .unwrap_or_else(|| Share {
                shard,
                version: 0,
                permits: settings.limits().part(shard, settings.shards),
            })
    }

    /// On shard 0, the permits that the bounds of the shards other than `except` leave over.
    fn left_over(&self, settings: ShardSettings, except: u32) -> Permits {
        let even = |shard| settings.limits().part(shard, settings.shards);
        let mut all = even(0);
        let mut taken = Permits::default();
        if except != 0 {
            all = all.plus(even(except));
        }
        for share in self.fold.shares.values().filter(|it| it.shard != except) {
            all = all.plus(even(share.shard));
            taken = taken.plus(share.permits);
        }
        all.minus(taken)
    }

    /// The permits that this shard holds.
    pub(super) fn held(&self, settings: ShardSettings) -> Permits {
        if settings.shard != 0 {
            return self.share_of(settings, settings.shard).permits;
        }
        let left = self.left_over(settings, 0);
        left.min(self.sharing.fair_part.unwrap_or(left))
    }

    /// The permits in use, and one more for each job that the limits hold back.
    fn wanted(&self, core: &Core) -> Permits {
        let used = self.permits_in_use(core);
        let is_short = core.now() < self.sharing.short_until
            || (!self.waiting.is_empty() && self.allowance(core) == 0);
        if !is_short {
            return used;
        }
        let new = self.describe(core).lag;
        let new = new.saturating_sub(self.fold.open.len() as u64);
        used.plus(Permits::each(new + self.owed.len() as u64))
    }

    /// Starts the reports, or the questions for the settings, if the group needs them.
    pub(super) fn set_share_timer(&mut self, core: &mut Core) {
        let is_needed = self.awaits_settings(core) || self.divided_limits().is_some();
        if !self.sharing.has_timer && is_needed {
            self.sharing.has_timer = true;
            core.set_timer(core.now(), Timer::Share(self.id));
        }
    }

    /// Gives up the permits that were granted under the previous limits.
    pub(super) fn limits_changed(&mut self, core: &mut Core, settings: ShardSettings) {
        self.sharing.fair_part = None;
        if self.fold.shares.contains_key(&settings.shard) {
            self.raise_version(core, settings, Permits::default());
        }
        self.set_share_timer(core);
    }

    pub(super) fn share_timer_fired(&mut self, core: &mut Core) {
        let is_needed = self.inheritance.has_own_settings || !self.waiting.is_empty();
        if self.awaits_settings(core) && is_needed {
            self.ask_for_settings(core);
            return core.set_timer(core.now().plus(limits::SHARE_MS), Timer::Share(self.id));
        }
        let Some(settings) = self.divided_limits() else {
            self.sharing.has_timer = false;
            return;
        };
        if settings.shard == 0 {
            self.divide(core, settings);
            self.serve(core);
        } else {
            self.report(core, settings);
        }
        let is_idle =
            self.waiting.is_empty() && core.now().since(self.used) > limits::SHARE_IDLE_MS;
        let pause = if is_idle {
            limits::SHARE_IDLE_MS
        } else {
            limits::SHARE_MS
        };
        core.set_timer(core.now().plus(pause), Timer::Share(self.id));
    }

    fn raise_version(&mut self, core: &mut Core, settings: ShardSettings, permits: Permits) {
        let mut share = self.share_of(settings, settings.shard);
        share.version = share.version.saturating_add(1);
        share.permits = permits;
        self.commit(core, &Change::Share(share));
        self.sharing.bound = Some(permits.max(self.permits_in_use(core)));
    }

    /// Whether this shard needs fewer permits than its bound on shard 0 may reserve.
    fn can_lower_bound(&self, core: &Core, settings: ShardSettings) -> bool {
        let needed = self.held(settings).max(self.permits_in_use(core));
        let bound = self.sharing.bound;
        bound.is_none_or(|bound| bound.min(needed) != bound)
    }

    fn report(&mut self, core: &mut Core, settings: ShardSettings) {
        let held = self.held(settings);
        if self.can_lower_bound(core, settings) {
            self.raise_version(core, settings, held);
        }
        let report = ShareMessage {
            group: self.name.clone(),
            from: settings.shard,
            to: 0,
            kind: ShareKind::Permits,
            version: self.share_of(settings, settings.shard).version,
            bound: held.max(self.permits_in_use(core)),
            permits: self.wanted(core),
        };
        send(core, report);
    }

    /// Adopts a grant. Its version is higher than this shard's only if this shard has lost records.
    fn accept(&mut self, core: &mut Core, settings: ShardSettings, grant: &ShareMessage) {
        let before = self.share_of(settings, settings.shard);
        if grant.version < before.version {
            return;
        }
        let share = Share {
            shard: settings.shard,
            version: grant.version,
            permits: grant.permits,
        };
        self.sharing.bound = Some(grant.bound);
        if share != before {
            self.commit(core, &Change::Share(share));
            self.serve(core);
            // Another shard may be waiting for the permits that this one has just given up.
            if self.can_lower_bound(core, settings) {
                self.report(core, settings);
            }
        }
    }

    /// On shard 0, updates its own fair part, and returns what every shard wants.
    fn divide(&mut self, core: &Core, settings: ShardSettings) -> Vec<Permits> {
        let mut wants = vec![self.wanted(core)];
        wants.extend((1..self.known_shards(settings)).map(|shard| {
            let want = self.sharing.wants.get(&shard);
            let want = want.filter(|(_, at)| core.now().since(*at) <= limits::SHARE_SILENT_MS);
            want.map_or_else(Permits::default, |(want, _)| *want)
        }));
        self.sharing.fair_part = Some(settings.limits().fair_part(0, &wants, turn(core, settings)));
        wants
    }

    /// On shard 0, answers a report.
    fn grant(&mut self, core: &mut Core, settings: ShardSettings, report: &ShareMessage) {
        let shard = report.from;
        let want = (report.permits, core.now());
        let is_first = self.sharing.wants.insert(shard, want).is_none();
        let wants = self.divide(core, settings);
        let free = self.left_over(settings, shard);
        let free = free.minus(self.permits_in_use(core));
        let fair_part = settings
            .limits()
            .fair_part(shard, &wants, turn(core, settings));
        let granted = fair_part.min(free);
        let before = self.share_of(settings, shard);
        let mut bound = report.bound.max(granted);
        if report.version <= before.version {
            bound = bound.max(before.permits);
        }
        let share = Share {
            shard,
            version: report.version.max(before.version),
            permits: bound,
        };
        // A new leader writes the bound even if it is unchanged, because what it replayed may not be committed yet.
        if share != before || is_first {
            self.commit(core, &Change::Share(share));
        }
        let grant = ShareMessage {
            group: self.name.clone(),
            from: 0,
            to: shard,
            kind: ShareKind::Permits,
            version: share.version,
            bound,
            permits: granted,
        };
        send(core, grant);
        self.set_share_timer(core);
        self.serve(core);
    }
}

/// Says whose turn it is, if permits are too few for all shards. A turn is no shorter than the rate's period, because a
/// permit to start a job becomes free only that often.
///
/// Turns do not simply go round, because jobs that each last two turns would then skip every other shard.
fn turn(core: &Core, settings: ShardSettings) -> u32 {
    const GOLDEN_RATIO: u64 = 0x9e37_79b9;
    let period_ms = settings.group.rate.map_or(0, |rate| rate.per_ms());
    let count = core.now().0 / period_ms.max(limits::SHARE_TURN_MS);
    count.wrapping_mul(GOLDEN_RATIO) as u32
}

/// Queues a message. It is dropped if an earlier one to the same shard still waits, so that a stalled log fills no
/// memory.
pub(super) fn send(core: &mut Core, message: ShareMessage) {
    let key = (message.group.clone(), message.to);
    let needs = core.group_log.end();
    core.outbox.entry(key).or_insert((needs, message));
}
