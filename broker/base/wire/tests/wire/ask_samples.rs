//! One sample of every call.

use felix_model::RetryPolicy;
use felix_wire::extension::requests::{
    Ask, CacheDelete, CacheGet, CacheGetMany, CacheList, CachePut, Change, Claim, Commit,
    Condition, CounterAdd, CounterDelete, CounterGet, CounterList, GroupAck, GroupClaim,
    GroupDeadLetters, GroupDelete, GroupDescribe, GroupDiscard, GroupExtend, GroupFail, GroupList,
    GroupNack, GroupPolicyGet, GroupPolicySet, GroupPoll, GroupRedrive, GroupRelease, GroupSeek,
    GroupSetAside, GroupSettingsGet, GroupSettingsSet, GroupWait, List, MemberHeartbeat,
    MemberJoin, MemberLeave, MemberList, Precondition, RecurringAdd, RecurringList, ScheduleAdd,
    ScheduleCancel, ScheduleList, ScheduleOwnerList, StateGet, StateList, WriteNumber,
};

use crate::samples::{Parts, Repeats as _, recurrence, settings};

/// One of every call, in the order of their numbers.
pub(crate) fn asks(p: &Parts) -> Vec<Ask> {
    let mut asks = keyed_asks(p);
    asks.extend(group_asks(p));
    asks.extend(other_asks(p));
    asks.extend(crate::queue_samples::asks(p));
    asks.extend(crate::job_samples::asks(p));
    asks.extend(worker_asks(p));
    asks.sort_by_key(|ask| ask.kind().number());
    asks
}

/// One of every write that can have a number, with one.
pub(crate) fn numbered_asks(p: &Parts) -> Vec<Ask> {
    let numbered = |mut ask: Ask| {
        *ask.number_mut()? = Some(WriteNumber {
            series: 0x1122_3344_5566_7788,
            slot: 5,
            sequence: p.wide,
            repeats: 1,
        });
        Some(ask)
    };
    keyed_asks(p).into_iter().filter_map(numbered).collect()
}

fn keyed_asks(p: &Parts) -> Vec<Ask> {
    let condition = if p.set {
        Condition::Version(p.wide)
    } else {
        Condition::Absent
    };
    let change = Change {
        key: p.text(),
        value: p.maybe(p.value()),
    };
    let precondition = Precondition {
        key: p.text(),
        version: p.number(),
    };
    vec![
        CacheGet { key: p.text() }.into(),
        CacheGetMany {
            keys: p.list(p.text()),
        }
        .into(),
        CachePut {
            key: p.text(),
            value: p.value(),
            ttl_ms: p.number(),
            condition: p.maybe(condition),
            number: None,
            follows: None,
        }
        .into(),
        CacheDelete {
            key: p.text(),
            version: p.number(),
            want_value: p.set,
            number: None,
            follows: None,
        }
        .into(),
        CacheList {
            prefix: p.text(),
            limit: p.narrow,
            after: p.maybe(p.text()),
            want_values: p.set,
            shard: p.maybe(p.narrow),
        }
        .into(),
        CounterAdd {
            key: p.text(),
            delta: p.signed,
            ttl_ms: p.maybe(1_000),
            once: p.maybe(p.key()),
            number: None,
            follows: None,
        }
        .into(),
        CounterGet { key: p.text() }.into(),
        CounterDelete {
            key: p.text(),
            number: None,
            follows: None,
        }
        .into(),
        CounterList {
            prefix: p.text(),
            limit: p.narrow,
            after: p.maybe(p.text()),
            shard: p.maybe(p.narrow),
        }
        .into(),
        StateGet {
            entity: p.key(),
            key: p.text(),
            shard: p.maybe(p.narrow),
        }
        .into(),
        StateList {
            entity: p.key(),
            prefix: p.text(),
            limit: p.narrow,
            after: p.maybe(p.text()),
            shard: p.maybe(p.narrow),
        }
        .into(),
        Commit {
            entity: p.key(),
            event: p.value(),
            changes: p.list(change),
            expected_offset: p.number(),
            preconditions: p.maybe(p.list(precondition)),
            once: p.maybe(p.key()),
            shard: p.maybe(p.narrow),
        }
        .into(),
    ]
}

fn group_asks(p: &Parts) -> Vec<Ask> {
    let (shard, group) = (p.narrow, p.text());
    let consumer = p.maybe(p.text());
    vec![
        GroupPoll {
            shard,
            group: group.clone(),
            max_records: p.narrow,
            max_bytes: p.narrow,
            wait_ms: p.narrow,
            visibility_ms: p.narrow,
            consumer: consumer.clone(),
            reclaim: p.set,
            worker_age_ms: p.number(),
        }
        .into(),
        GroupAck {
            shard,
            group: group.clone(),
            claims: p.claims(),
            consumer: consumer.clone(),
            incarnation: p.number(),
        }
        .into(),
        GroupNack {
            shard,
            group: group.clone(),
            delay_ms: p.wide,
            claims: p.claims(),
            consumer: consumer.clone(),
            incarnation: p.number(),
        }
        .into(),
        GroupExtend {
            shard,
            group: group.clone(),
            extend_ms: p.wide,
            claims: p.claims(),
            consumer: consumer.clone(),
            incarnation: p.number(),
        }
        .into(),
        GroupSetAside {
            shard,
            group: group.clone(),
            reason: p.text(),
            claims: p.claims(),
            consumer,
            incarnation: p.number(),
        }
        .into(),
        GroupDeadLetters {
            shard,
            group: group.clone(),
            limit: p.narrow,
            after: p.number(),
            want_values: p.set,
        }
        .into(),
        GroupRedrive {
            shard,
            group: group.clone(),
            offsets: p.maybe(p.list(p.wide)),
        }
        .into(),
        GroupDiscard {
            shard,
            group: group.clone(),
            offsets: p.maybe(p.list(p.wide)),
        }
        .into(),
        GroupSeek {
            shard,
            group: group.clone(),
            start: p.start(),
            if_new: p.set,
        }
        .into(),
        GroupDescribe {
            shard,
            group: group.clone(),
        }
        .into(),
        GroupDelete {
            shard,
            group,
            force: p.set,
        }
        .into(),
        GroupList {
            shard,
            limit: p.narrow,
            after: p.maybe(p.text()),
        }
        .into(),
    ]
}

fn other_asks(p: &Parts) -> Vec<Ask> {
    vec![
        MemberJoin {
            group: p.text(),
            member: p.text(),
            session_ms: p.narrow,
            held: p.shards(),
        }
        .into(),
        MemberHeartbeat {
            group: p.text(),
            member: p.text(),
            generation: p.wide,
            held: p.shards(),
        }
        .into(),
        MemberLeave {
            group: p.text(),
            member: p.text(),
        }
        .into(),
        ScheduleAdd {
            due_ms: p.wide,
            key: p.maybe(p.key()),
            headers: p.headers(),
            value: p.value(),
            id: p.maybe(p.text()),
            shard: p.maybe(p.narrow),
        }
        .into(),
        ScheduleCancel {
            id: p.text(),
            shard: p.maybe(p.narrow),
        }
        .into(),
        ScheduleList {
            limit: p.narrow,
            shard: p.maybe(p.narrow),
            cursor: p.maybe(p.key()),
            want_values: p.set,
        }
        .into(),
    ]
}

fn worker_asks(p: &Parts) -> Vec<Ask> {
    let shard = p.narrow;
    vec![
        GroupWait {
            shard,
            group: p.text(),
            wait_ms: p.narrow,
        }
        .into(),
        GroupRelease {
            shard,
            group: p.text(),
            claims: p.claims(),
            consumer: p.maybe(p.text()),
            incarnation: p.number(),
        }
        .into(),
        GroupFail {
            shard,
            group: p.text(),
            claim: Claim {
                offset: p.wide,
                attempts: p.narrow,
            },
            reason: p.text(),
            consumer: p.maybe(p.text()),
            delay_ms: p.number(),
            incarnation: p.number(),
        }
        .into(),
        GroupPolicyGet {
            shard,
            group: p.text(),
        }
        .into(),
        GroupPolicySet {
            shard,
            group: p.text(),
            policy: p.maybe(RetryPolicy::default()),
        }
        .into(),
        GroupClaim {
            isolates: false,
            busy: false,
            shard,
            group: p.text(),
            consumer: p.text(),
            max_records: p.narrow,
            visibility_ms: p.narrow,
            reclaim: p.set,
            sequential: p.there,
            worker_age_ms: p.number(),
        }
        .into(),
        GroupSettingsGet {
            shard,
            group: p.text(),
        }
        .into(),
        GroupSettingsSet {
            shard,
            group: p.text(),
            settings: settings(p),
        }
        .into(),
        MemberList { group: p.text() }.into(),
        RecurringAdd {
            id: p.text(),
            recurrence: recurrence(p),
            key: p.maybe(p.key()),
            headers: List::default(),
            value: p.key(),
        }
        .into(),
        RecurringList { shard }.into(),
        ScheduleOwnerList {
            limit: p.narrow,
            cursor: p.maybe(p.key()),
        }
        .into(),
    ]
}
