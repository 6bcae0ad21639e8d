//! Gives a group's settings, retry policy and pause to a shard that was added to the stream later.
//!
//! Such a shard may have missed the settings, so it starts no job of a group until it has asked shard 0. It stores the
//! answer with the shard count for which the settings were made. Its even part of the limits is then empty, and it gets
//! every permit by a grant.

use felix_model::RetryPolicy;

use super::Groups;
use super::core::Core;
use super::group::Group;
use super::log::Change;
use super::permits::Permits;
use super::request::GroupName;
use super::settings::ShardSettings;
use super::sharing::{ShareKind, ShareMessage, send};

/// Shard 0's answer to a shard that was added later.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct InheritedSettings {
    /// `None` if the group has not been used on shard 0.
    pub settings: Option<ShardSettings>,
    /// `None` if the defaults apply.
    pub policy: Option<RetryPolicy>,
    pub is_paused: bool,
}

/// What an added shard knows of its question to shard 0. It lives only in memory.
#[derive(Debug, Default)]
pub(super) struct Inheritance {
    is_answered: bool,
    /// The settings were set on this shard before the answer came, so only the policy and the pause are missing.
    pub(super) has_own_settings: bool,
    /// An operator has set or removed the policy on this shard, so an answer that is under way may be out of date.
    pub(super) has_own_policy: bool,
    /// The same for the pause.
    pub(super) has_own_pause: bool,
}

impl Groups {
    /// Declares that this shard was added after its stream was created. Call it before the first request.
    pub fn mark_added(&mut self, shard: u32) {
        self.core.added_shard = Some(shard);
    }

    /// On shard 0, answers an added shard.
    pub(super) fn send_settings(&mut self, name: &GroupName, to: u32) {
        let inherited = self.find(name).map(|(group, _)| InheritedSettings {
            settings: group.fold.settings,
            policy: group.fold.policy,
            is_paused: group.fold.notes.is_paused,
        });
        let kind = ShareKind::Settings(inherited.unwrap_or_default());
        send(&mut self.core, message(name, 0, to, kind));
    }
}

impl Group {
    /// Whether this shard has yet to hear from shard 0. Settings that were never set have no shard count.
    pub(super) fn awaits_settings(&self, core: &Core) -> bool {
        core.added_shard.is_some()
            && !self.inheritance.is_answered
            && (self.inheritance.has_own_settings
                || self.fold.settings.is_none_or(|it| it.shards == 0))
    }

    pub(super) fn ask_for_settings(&self, core: &mut Core) {
        if let Some(shard) = core.added_shard {
            let question = message(&self.name, shard, 0, ShareKind::AskSettings);
            send(core, question);
        }
    }

    /// Stores the parts of shard 0's answer that have not been set on this shard.
    pub(super) fn adopt_settings(&mut self, core: &mut Core, from: InheritedSettings) {
        let Some(shard) = core.added_shard.filter(|_| self.awaits_settings(core)) else {
            return;
        };
        self.inheritance.is_answered = true;
        // The settings come last, because a shard that has them does not ask again after a restart.
        if from.is_paused && !self.inheritance.has_own_pause && !self.fold.notes.is_paused {
            self.configure(core, &Change::Paused(true));
        }
        if from.policy.is_some() && !self.inheritance.has_own_policy && self.fold.policy.is_none() {
            self.configure(core, &Change::Policy(from.policy));
        }
        if let Some(settings) = from.settings.filter(|_| !self.inheritance.has_own_settings) {
            let settings = ShardSettings {
                group: settings.group,
                shard,
                shards: settings.shards.max(1),
            };
            self.configure(core, &Change::Settings(settings));
            self.set_share_timer(core);
        }
        self.serve(core);
    }
}

fn message(group: &GroupName, from: u32, to: u32, kind: ShareKind) -> ShareMessage {
    ShareMessage {
        group: group.clone(),
        from,
        to,
        kind,
        version: 0,
        bound: Permits::default(),
        permits: Permits::default(),
    }
}
