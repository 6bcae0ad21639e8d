//! One sample of every reply.

use felix_model::RetryPolicy;
use felix_wire::extension::requests::{
    CacheDeleted, CacheGot, CacheGotMany, CacheListed, CacheStored, Claimed, Committed,
    CounterListed, CounterListing, CounterValue, DeadLetter, DeadLetters, GroupConfigured,
    GroupDeleted, GroupDescribed, GroupExtended, GroupFailed, GroupListed, GroupListing,
    GroupPolicy, GroupPolled, GroupSought, GroupWaited, LettersMoved, List, Listed, MemberAssigned,
    MemberLeft, MemberListed, MemberListing, RecurringListed, RecurringListing, Reply,
    ScheduleCancelled, ScheduleListed, ScheduleOwnersListed, Scheduled, Settled, Slot, StateEntry,
    StateGot, StateListed, Versioned, Waiting,
};

use crate::samples::{Parts, Repeats as _, recurrence, settings};

/// One of every reply, in the order of the numbers of their calls.
pub(crate) fn replies(p: &Parts) -> Vec<Reply> {
    let mut replies = keyed_replies(p);
    replies.extend(group_replies(p));
    replies.extend(other_replies(p));
    replies.extend(crate::queue_samples::replies(p));
    replies.extend(crate::job_samples::replies(p));
    replies.extend(worker_replies(p));
    replies.sort_by_key(|reply| reply.kind().number());
    replies
}

fn keyed_replies(p: &Parts) -> Vec<Reply> {
    let counter = CounterValue {
        value: p.maybe(p.signed),
        expires_in_ms: p.maybe(1_000),
        repeated: p.set,
    };
    let listed = Listed {
        key: p.text(),
        entry: p.entry(),
    };
    let versioned = Versioned {
        version: p.wide,
        value: p.value(),
    };
    let entry = StateEntry {
        key: p.text(),
        version: p.wide,
        value: p.value(),
    };
    vec![
        Reply::CacheGet(CacheGot {
            entry: p.maybe(p.entry()),
        }),
        Reply::CacheGetMany(CacheGotMany {
            slots: p.list(Slot {
                entry: p.maybe(p.entry()),
            }),
        }),
        Reply::CachePut(CacheStored { version: p.wide }),
        Reply::CacheDelete(CacheDeleted {
            removed: p.maybe(p.entry()),
        }),
        Reply::CacheList(CacheListed {
            entries: p.list(listed),
            more: p.set,
        }),
        Reply::CounterAdd(counter.clone()),
        Reply::CounterGet(counter.clone()),
        Reply::CounterDelete(counter),
        Reply::CounterList(CounterListed {
            counters: p.list(CounterListing {
                key: p.text(),
                value: p.signed,
            }),
            more: p.set,
        }),
        Reply::StateGet(StateGot {
            as_of: p.number(),
            value: p.maybe(versioned),
        }),
        Reply::StateList(StateListed {
            entries: p.list(entry),
            more: p.set,
            as_of: p.number(),
        }),
        Reply::Commit(Committed {
            offset: p.wide,
            repeated: p.set,
        }),
    ]
}

fn group_replies(p: &Parts) -> Vec<Reply> {
    let claimed = Claimed {
        offset: p.wide,
        attempts: p.narrow,
        skipped_before: p.wide,
        timestamp_ms: p.signed,
        key: p.maybe(p.key()),
        headers: p.headers(),
        value: p.maybe(p.value()),
    };
    let letter = DeadLetter {
        offset: p.wide,
        attempts: p.narrow,
        reason: p.text(),
        set_aside_at_ms: p.signed,
        timestamp_ms: p.signed,
        key: p.maybe(p.key()),
        headers: p.headers(),
        value: p.maybe(p.value()),
    };
    let settled = Settled {
        unsettled: p.unsettled(),
    };
    let moved = LettersMoved {
        count: p.wide,
        missing: p.list(p.wide),
    };
    let listing = GroupListing {
        group: p.text(),
        standing: p.standing(),
    };
    vec![
        Reply::GroupPoll(GroupPolled {
            alone: false,
            records: p.list(claimed),
            incarnation: p.number(),
        }),
        Reply::GroupAck(settled.clone()),
        Reply::GroupNack(settled.clone()),
        Reply::GroupExtend(GroupExtended {
            visible_ms: p.wide,
            unsettled: p.unsettled(),
        }),
        Reply::GroupSetAside(settled),
        Reply::GroupDeadLetters(DeadLetters {
            letters: p.list(letter),
            more: p.set,
        }),
        Reply::GroupRedrive(moved.clone()),
        Reply::GroupDiscard(moved),
        Reply::GroupSeek(GroupSought {
            offset: p.wide,
            moved: p.set,
        }),
        Reply::GroupDescribe(GroupDescribed {
            standing: p.standing(),
        }),
        Reply::GroupDelete(GroupDeleted { existed: p.set }),
        Reply::GroupList(GroupListed {
            groups: p.list(listing),
            more: p.set,
        }),
    ]
}

fn other_replies(p: &Parts) -> Vec<Reply> {
    let assigned = MemberAssigned {
        generation: p.wide,
        shards: p.narrow,
        heartbeat_ms: p.narrow,
        assigned: p.shards(),
    };
    let waiting = Waiting {
        id: p.text(),
        shard: p.narrow,
        due_ms: p.wide,
        key: p.maybe(p.key()),
        headers: p.headers(),
        value: p.maybe(p.value()),
    };
    vec![
        Reply::MemberJoin(assigned.clone()),
        Reply::MemberHeartbeat(assigned),
        Reply::MemberLeave(MemberLeft { existed: p.set }),
        Reply::ScheduleAdd(Scheduled {
            id: p.text(),
            shard: p.narrow,
            due_ms: p.wide,
            repeated: p.set,
        }),
        Reply::ScheduleCancel(ScheduleCancelled { existed: p.set }),
        Reply::ScheduleList(ScheduleListed {
            records: p.list(waiting),
            cursor: p.maybe(p.key()),
        }),
    ]
}

fn worker_replies(p: &Parts) -> Vec<Reply> {
    let (policy, unsettled) = (p.maybe(RetryPolicy::default()), p.unsettled());
    let configured = GroupConfigured {
        shards: p.narrow,
        settings: p.maybe(settings(p)),
    };
    let member = MemberListing {
        member: p.text(),
        silent_ms: p.wide,
        assigned: List::build([p.narrow]).unwrap(),
    };
    let schedule = RecurringListing {
        id: p.text(),
        recurrence: recurrence(p),
    };
    vec![
        Reply::GroupWait(GroupWaited {}),
        Reply::GroupRelease(Settled { unsettled }),
        Reply::GroupFail(GroupFailed {
            retry_ms: p.number(),
        }),
        Reply::GroupPolicyGet(GroupPolicy { policy }),
        Reply::GroupPolicySet(GroupPolicy { policy }),
        Reply::GroupClaim(GroupPolled {
            alone: false,
            records: List::default(),
            incarnation: p.number(),
        }),
        Reply::GroupSettingsGet(configured.clone()),
        Reply::GroupSettingsSet(configured),
        Reply::MemberList(MemberListed {
            members: List::build(p.maybe(member)).unwrap(),
        }),
        Reply::RecurringAdd(Scheduled {
            id: p.text(),
            shard: p.narrow,
            due_ms: p.wide,
            repeated: p.set,
        }),
        Reply::RecurringList(RecurringListed {
            schedules: List::build(p.maybe(schedule)).unwrap(),
        }),
        Reply::ScheduleOwnerList(ScheduleOwnersListed {
            records: List::default(),
            owners: List::build(p.maybe(p.text())).unwrap(),
            cursor: p.maybe(p.key()),
        }),
    ]
}
