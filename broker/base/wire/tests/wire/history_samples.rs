//! One of every call about history and of every reply.

use felix_wire::extension::raw::{
    HistoryCheck, HistoryChecked, HistoryClaim, HistoryClaimed, HistoryDescribe, HistoryDescribed,
    HistoryDiagnose, HistoryDiagnosed, HistoryFaults, HistoryFaultsFound, HistoryResume,
    HistorySkip, HistorySkipped, HistoryVerified, HistoryVerify, ObjectFault, ShardFault,
    ShardHistory, SkippedOffsets,
};
use felix_wire::extension::requests::{Ask, List, Reply};

use crate::samples::{Parts, Repeats as _, repeats};

repeats!(ObjectFault, ShardFault, ShardHistory, SkippedOffsets);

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
        HistoryFaults {
            shard,
            verify_from: p.number(),
        }
        .into(),
        HistoryDiagnose {}.into(),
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
    let fault = || ObjectFault {
        object: p.text(),
        start: 1,
        end: p.wide,
        key: p.maybe(p.text()),
        is_manifest: p.set.into(),
        is_intact: 0,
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
        Reply::HistoryFaults(HistoryFaultsFound {
            pieces: p.wide,
            faults: p.list(fault()),
            next: p.number(),
        }),
        Reply::HistoryDiagnose(HistoryDiagnosed {
            broker: p.text(),
            damaged: p.list(ShardFault {
                stream: p.text(),
                shard: p.narrow,
                fault: fault(),
            }),
            lacks_key: p.set,
        }),
    ]
}
