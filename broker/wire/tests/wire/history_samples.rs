//! One of every call about history and of every reply.

use felix_wire::extension::raw::{
    HistoryCheck, HistoryChecked, HistoryClaim, HistoryClaimed, HistoryDescribe, HistoryDescribed,
    HistoryResume, HistorySkip, HistorySkipped, HistoryVerified, HistoryVerify, ShardHistory,
    SkippedOffsets,
};
use felix_wire::extension::requests::{Ask, List, Reply};

use crate::samples::{Parts, Repeats as _, repeats};

repeats!(ShardHistory, SkippedOffsets);

/// One of every call, in the order of their numbers.
pub(crate) fn asks(p: &Parts) -> Vec<Ask> {
    let (shard, from, url, adopt) = (p.narrow, p.wide, p.text(), p.set);
    vec![
        HistoryDescribe { shard }.into(),
        HistoryVerify { shard, from }.into(),
        HistorySkip { shard }.into(),
        HistoryResume { shard }.into(),
        HistoryCheck { prefixes: p.set }.into(),
        HistoryClaim { url, adopt }.into(),
    ]
}

/// One of every reply, in the order of the numbers of their calls.
pub(crate) fn replies(p: &Parts) -> Vec<Reply> {
    let shard = || ShardHistory {
        stream: p.text(),
        shard: p.narrow,
        start: 1,
        local_start: 2,
        uploaded_end: 3,
        end: p.wide,
        local_bytes: 4,
        remote_bytes: 5,
        waiting_bytes: 6,
        error: p.maybe(p.text()),
        damaged: p.list(p.text()),
        paused: p.set.into(),
    };
    let described = || HistoryDescribed { shard: shard() };
    vec![
        Reply::HistoryDescribe(described()),
        Reply::HistoryVerify(HistoryVerified {
            pieces: p.wide,
            faults: p.list(p.text()),
            next: p.number(),
        }),
        Reply::HistorySkip(HistorySkipped {
            skipped: p.list(SkippedOffsets {
                start: 1,
                end: p.wide,
            }),
        }),
        Reply::HistoryResume(described()),
        Reply::HistoryCheck(HistoryChecked {
            broker: p.text(),
            shards: 1,
            local_bytes: 4,
            remote_bytes: 2,
            waiting_bytes: 3,
            free_bytes: p.wide,
            troubled: p.list(shard()),
            unknown: p.list(p.text()),
            fault: p.maybe(p.text()),
            seconds_left: p.number(),
        }),
        Reply::HistoryClaim(HistoryClaimed { owner: p.text() }),
    ]
}
