//! The calls that inspect, configure, move and delete groups, and that handle their dead letters.

use felix_engine::groups::{
    DeadLetterSelection, DeadLetterView, Description, GroupReply, GroupRequest, ShardSettings,
};
use felix_model::Offset;
use felix_wire::error::Failure;
use felix_wire::extension::requests::{
    DeadLetter, DeadLetters, GroupConfigured, GroupDeadLetters, GroupDelete, GroupDeleted,
    GroupDescribe, GroupDescribed, GroupDiscard, GroupList, GroupListed, GroupListing, GroupPolicy,
    GroupPolicyGet, GroupPolicySet, GroupRedrive, GroupSeek, GroupSeekPlan, GroupSeekPlanned,
    GroupSettingsGet, GroupSettingsSet, GroupSought, GroupStanding, LettersMoved, List,
    OffsetRange,
};

use super::{Context, GroupCall, Prepared, headers, page, seek_to};
use crate::operations::groups::errors::mismatch;
use crate::operations::groups::name;
use crate::operations::kafka::shards::list;

impl GroupCall for GroupSettingsGet {
    fn prepare(&self, context: &Context<'_>) -> Result<Prepared, Failure> {
        let shards = context.spec.shards;
        let group = name(self.group.as_str())?;
        let request = GroupRequest::Settings { group };
        let reply = move |answer| configured(&answer, shards);
        Ok(Prepared::new::<Self>(self.shard, request, reply))
    }
}

impl GroupCall for GroupSettingsSet {
    fn prepare(&self, context: &Context<'_>) -> Result<Prepared, Failure> {
        let shards = context.spec.shards;
        let request = GroupRequest::SetSettings {
            group: name(self.group.as_str())?,
            settings: ShardSettings {
                group: self.settings,
                shard: self.shard,
                shards,
            },
        };
        let reply = move |answer| configured(&answer, shards);
        Ok(Prepared::new::<Self>(self.shard, request, reply))
    }
}

fn configured(answer: &GroupReply, shards: u32) -> Result<GroupConfigured, Failure> {
    let GroupReply::Settings(settings) = *answer else {
        return Err(mismatch());
    };
    Ok(GroupConfigured { shards, settings })
}

impl GroupCall for GroupPolicyGet {
    fn prepare(&self, _: &Context<'_>) -> Result<Prepared, Failure> {
        let group = name(self.group.as_str())?;
        let request = GroupRequest::Policy { group };
        Ok(Prepared::new::<Self>(self.shard, request, |it| policy(&it)))
    }
}

impl GroupCall for GroupPolicySet {
    fn prepare(&self, _: &Context<'_>) -> Result<Prepared, Failure> {
        let request = GroupRequest::SetPolicy {
            group: name(self.group.as_str())?,
            policy: self.policy,
        };
        Ok(Prepared::new::<Self>(self.shard, request, |it| policy(&it)))
    }
}

fn policy(answer: &GroupReply) -> Result<GroupPolicy, Failure> {
    let GroupReply::Policy(policy) = *answer else {
        return Err(mismatch());
    };
    Ok(GroupPolicy { policy })
}

impl GroupCall for GroupDeadLetters {
    fn prepare(&self, _: &Context<'_>) -> Result<Prepared, Failure> {
        let request = GroupRequest::Letters {
            group: name(self.group.as_str())?,
            after: self.after.map(Offset),
            limit: page(self.limit),
            payloads: self.want_values,
        };
        Ok(Prepared::new::<Self>(self.shard, request, |answer| {
            let GroupReply::Letters { letters, more } = answer else {
                return Err(mismatch());
            };
            let letters = list(letters.into_iter().map(letter))?;
            Ok(DeadLetters { letters, more })
        }))
    }
}

fn letter(view: DeadLetterView) -> DeadLetter {
    let record = view.record;
    DeadLetter {
        offset: view.offset.0,
        attempts: view.attempts,
        reason: (&*view.reason).into(),
        set_aside_at_ms: i64::try_from(view.at.0).unwrap_or(i64::MAX),
        timestamp_ms: record.as_ref().map_or(-1, |record| record.timestamp_ms),
        headers: record.as_ref().map(headers).unwrap_or_default(),
        key: record.as_ref().and_then(|record| record.key.clone()),
        value: record.and_then(|record| record.value),
    }
}

impl GroupCall for GroupRedrive {
    fn prepare(&self, _: &Context<'_>) -> Result<Prepared, Failure> {
        let request = GroupRequest::Redrive {
            group: name(self.group.as_str())?,
            which: which(self.offsets.as_ref()),
        };
        Ok(Prepared::new::<Self>(self.shard, request, moved))
    }
}

impl GroupCall for GroupDiscard {
    fn prepare(&self, _: &Context<'_>) -> Result<Prepared, Failure> {
        let request = GroupRequest::Discard {
            group: name(self.group.as_str())?,
            which: which(self.offsets.as_ref()),
        };
        Ok(Prepared::new::<Self>(self.shard, request, moved))
    }
}

fn which(offsets: Option<&List<u64>>) -> DeadLetterSelection {
    offsets.map_or(DeadLetterSelection::All, |offsets| {
        DeadLetterSelection::These(offsets.iter().map(Offset).collect())
    })
}

fn moved(answer: GroupReply) -> Result<LettersMoved, Failure> {
    let GroupReply::Moved { count, missing, .. } = answer else {
        return Err(mismatch());
    };
    let missing = list(missing.into_iter().map(|offset| offset.0))?;
    Ok(LettersMoved { count, missing })
}

impl GroupCall for GroupSeek {
    fn prepare(&self, _: &Context<'_>) -> Result<Prepared, Failure> {
        let request = GroupRequest::Seek {
            group: name(self.group.as_str())?,
            to: seek_to(self.start),
            if_new: self.if_new,
            shares: true,
        };
        Ok(Prepared::new::<Self>(self.shard, request, |answer| {
            let GroupReply::Position { offset, moved } = answer else {
                return Err(mismatch());
            };
            let offset = offset.0;
            Ok(GroupSought { offset, moved })
        }))
    }
}

impl GroupCall for GroupSeekPlan {
    fn prepare(&self, _: &Context<'_>) -> Result<Prepared, Failure> {
        let request = GroupRequest::PlanSeek {
            group: name(self.group.as_str())?,
            to: seek_to(self.start),
        };
        Ok(Prepared::new::<Self>(self.shard, request, |answer| {
            let GroupReply::SeekPlan(plan) = answer else {
                return Err(mismatch());
            };
            let ranges = plan.dropped_offsets.iter().map(|it| OffsetRange {
                start: it.start,
                end: it.end,
            });
            Ok(GroupSeekPlanned {
                offset: plan.offset.0,
                repeated: plan.repeated,
                restarted: plan.restarted,
                dropped: plan.dropped,
                dropped_offsets: list(ranges)?,
            })
        }))
    }
}

impl GroupCall for GroupDelete {
    fn prepare(&self, _: &Context<'_>) -> Result<Prepared, Failure> {
        let group = name(self.group.as_str())?;
        let request = GroupRequest::Delete { group };
        let mut prepared = Prepared::new::<Self>(self.shard, request, |answer| {
            let GroupReply::Deleted { existed } = answer else {
                return Err(mismatch());
            };
            Ok(GroupDeleted { existed })
        });
        prepared.is_forced = self.force;
        Ok(prepared)
    }
}

impl GroupCall for GroupDescribe {
    fn prepare(&self, _: &Context<'_>) -> Result<Prepared, Failure> {
        let group = name(self.group.as_str())?;
        let request = GroupRequest::Describe { group };
        Ok(Prepared::new::<Self>(self.shard, request, |answer| {
            let GroupReply::Description(group) = answer else {
                return Err(mismatch());
            };
            let standing = standing(&group);
            Ok(GroupDescribed { standing })
        }))
    }
}

impl GroupCall for GroupList {
    fn prepare(&self, _: &Context<'_>) -> Result<Prepared, Failure> {
        let after = self.after.as_ref().map(|after| name(after.as_str()));
        let request = GroupRequest::List {
            after: after.transpose()?,
            limit: page(self.limit),
        };
        Ok(Prepared::new::<Self>(self.shard, request, |answer| {
            let GroupReply::Listed { groups, more } = answer else {
                return Err(mismatch());
            };
            let groups = list(groups.iter().map(|group| GroupListing {
                group: group.group.as_str().into(),
                standing: standing(group),
            }))?;
            Ok(GroupListed { groups, more })
        }))
    }
}

fn standing(group: &Description) -> GroupStanding {
    GroupStanding {
        committed: group.committed.map(|offset| offset.0),
        tail: group.tail.0,
        lag: group.lag.saturating_sub(group.in_flight + group.owed),
        in_flight: group.in_flight,
        owed: group.owed,
        dead_letters: group.dead_letters,
    }
}
