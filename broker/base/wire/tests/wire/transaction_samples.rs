//! One of every call of transactions and of every reply.

use felix_wire::extension::raw::{
    FetchShard, FetchStream, FetchedShard, KafkaCommits, OffsetAsk, OffsetFound, OffsetOf,
    OffsetsOf, RawAppended, RawOffsetsFound,
};
use felix_wire::extension::requests::{
    Ask, Claim, GroupShare, Header, List, QueueHolds, QueueReaders, Reply,
};
use felix_wire::extension::transactions::{
    Aborted, CacheWrite, ClaimsOf, KafkaFetch, KafkaFetched, KafkaListOffsets, ParticipantAnswer,
    ParticipantControl, ParticipantListing, ParticipantSchedule, ProducerListing, ScheduleWrite,
    ShardAbort, ShardProducers, ShardProducersListed, Stamp, StreamWrite, TransactionAbort,
    TransactionAdd, TransactionAnswer, TransactionAppend, TransactionCommit, TransactionDescribe,
    TransactionEnd, TransactionExpire, TransactionGet, TransactionGot, TransactionInit,
    TransactionKnown, TransactionList, TransactionListed, TransactionListing, TransactionOffsets,
};

use crate::queue_samples::job_writes;
use crate::raw_samples::{error, shards_of};
use crate::samples::{Parts, Repeats as _, repeats, settings};

repeats!(
    Aborted,
    CacheWrite,
    ClaimsOf,
    ParticipantListing,
    ProducerListing,
    TransactionListing
);

fn schedule_write(p: &Parts) -> ScheduleWrite {
    ScheduleWrite {
        namespace: p.text(),
        stream: p.text(),
        shard: p.narrow,
        id: p.text(),
        due_ms: p.wide,
        key: p.maybe(p.value()),
        headers: p.list(Header {
            key: p.value(),
            value: p.maybe(p.value()),
        }),
        value: p.value(),
    }
}

fn stamp(p: &Parts) -> Stamp {
    Stamp {
        generation: p.narrow,
        end: p.wide,
    }
}

/// One of every call, in the order of their numbers.
pub(crate) fn asks(p: &Parts) -> Vec<Ask> {
    let (producer, epoch, shard) = (p.wide, error(p), p.narrow);
    let caches = p.list(CacheWrite {
        namespace: p.text(),
        cache: p.text(),
        key: p.text(),
        kind: CacheWrite::ADD,
        value: p.value(),
        ttl_ms: p.number(),
        delta: p.signed,
        condition: CacheWrite::IF_ABSENT,
        version: p.wide,
        incarnation: p.number(),
    });
    let claims = p.list(ClaimsOf {
        namespace: p.text(),
        stream: p.text(),
        shard,
        group: p.text(),
        claims: p.list(Claim {
            offset: p.wide,
            attempts: p.narrow,
        }),
        incarnation: p.number(),
    });
    let offsets = p.list(OffsetsOf {
        namespace: p.text(),
        stream: p.text(),
        shards: p.list(OffsetOf {
            shard,
            offset: p.wide,
            generation: p.signed,
            metadata: p.maybe(p.text()),
        }),
    });
    let fetched = p.list(FetchStream {
        namespace: p.text(),
        stream: p.text(),
        incarnation: p.wide,
        shards: p.list(FetchShard {
            shard,
            offset: p.wide,
            max_bytes: p.narrow,
            generation: p.number(),
            last_generation: p.number(),
        }),
    });
    let lookups = p.list(OffsetAsk {
        shard,
        at: p.signed,
        generation: p.number(),
    });
    vec![
        TransactionInit {
            id: p.text(),
            timeout_ms: p.narrow,
            producer: p.number(),
            epoch,
        }
        .into(),
        TransactionAdd {
            id: p.text(),
            producer,
            epoch,
            checks_stamp: p.set,
            stamp: p.maybe(stamp(p)),
            streams: p.list(shards_of(p)),
            group: p.maybe(p.text()),
        }
        .into(),
        TransactionEnd {
            id: p.text(),
            producer,
            epoch,
            commit: p.set,
            stamp: p.maybe(stamp(p)),
            caches: caches.clone(),
            claims: claims.clone(),
        }
        .into(),
        TransactionAbort { id: p.text() }.into(),
        TransactionAppend {
            id: p.text(),
            number: p.maybe(stamp(p)),
            shard,
            generation: p.number(),
            batch: p.value(),
        }
        .into(),
        TransactionOffsets {
            id: p.text(),
            producer,
            epoch,
            number: p.maybe(stamp(p)),
            tag: p.wide,
            group: p.text(),
            generation: p.signed,
            member: p.text(),
            instance: p.maybe(p.text()),
            streams: offsets,
        }
        .into(),
        TransactionList {
            shard,
            after: p.maybe(p.text()),
            unfinished: p.set,
        }
        .into(),
        TransactionDescribe { id: p.text() }.into(),
        ShardProducers { shard }.into(),
        ShardAbort { shard, producer }.into(),
        KafkaFetch {
            max_bytes: p.narrow,
            min_bytes: p.narrow,
            max_wait_ms: p.narrow,
            committed: p.set,
            streams: fetched,
        }
        .into(),
        KafkaListOffsets {
            asks: lookups,
            committed: p.set,
        }
        .into(),
        TransactionGet { key: p.text() }.into(),
        TransactionCommit {
            id: p.text(),
            producer,
            epoch,
            stamp: p.maybe(stamp(p)),
            caches: caches.clone(),
            claims: claims.clone(),
            schedules: List::build(p.maybe(schedule_write(p))).unwrap(),
            jobs: None,
            streams: None,
        }
        .into(),
        ParticipantControl {
            kind: 3,
            incarnation: p.wide,
            shard,
            batch: p.value(),
            caches,
            claims: claims.clone(),
            records: None,
        }
        .into(),
        TransactionKnown {
            shard,
            number: stamp(p),
        }
        .into(),
        TransactionExpire {
            shard,
            number: stamp(p),
        }
        .into(),
        ParticipantSchedule {
            incarnation: p.wide,
            shard,
            batch: p.value(),
            claims,
            schedules: List::build(p.maybe(schedule_write(p))).unwrap(),
            owner: None,
            jobs: None,
        }
        .into(),
        QueueReaders {
            coordinator: 1,
            incarnation: p.wide,
            shard,
        }
        .into(),
        QueueHolds {
            incarnation: p.wide,
            shard,
            ids: List::build(p.maybe(p.text())).unwrap(),
        }
        .into(),
        GroupShare {
            incarnation: p.wide,
            group: p.text(),
            from_shard: shard,
            to_shard: shard,
            version: p.wide,
            bound_running: p.narrow,
            bound_starts: p.narrow,
            running: p.narrow,
            starts: p.narrow,
            asks_settings: p.set,
            stored_shards: p.maybe(p.narrow),
            settings: p.maybe(settings(p)),
            policy: p.maybe(felix_model::RetryPolicy::default()),
            paused: p.set,
        }
        .into(),
    ]
}

/// One of every reply, in the same order.
pub(crate) fn replies(p: &Parts) -> Vec<Reply> {
    let (producer, epoch, error) = (p.wide, error(p), error(p));
    let answer = TransactionAnswer {
        error,
        message: p.text(),
        producer,
        epoch,
        stamp: p.maybe(stamp(p)),
        errors: p.list(error),
        throttle_ms: p.maybe(p.wide),
    };
    let participants = p.list(ParticipantListing {
        kind: p.text(),
        namespace: p.text(),
        name: p.text(),
        shard: p.narrow,
    });
    let listed = TransactionListed {
        transactions: p.list(TransactionListing {
            id: p.text(),
            producer,
            epoch,
            state: p.text(),
            timeout_ms: p.narrow,
            started_ms: p.signed,
            participants,
        }),
        more: p.set,
    };
    let producers = p.list(ProducerListing {
        producer,
        epoch,
        last_sequence: p.signed,
        open_offset: p.number(),
        first_offset: p.number(),
        started_ms: p.signed,
        hanging: p.set.into(),
    });
    let shards = p.list(FetchedShard {
        error,
        high_watermark: p.wide,
        stable: p.wide,
        start: p.wide,
        diverging: p.number(),
        diverging_end: p.wide,
        bytes: p.narrow,
    });
    let aborted = p.list(Aborted {
        index: p.narrow,
        producer,
        first: p.wide,
    });
    let found = p.list(OffsetFound {
        error,
        offset: p.signed,
        timestamp_ms: p.signed,
        generation: p.signed,
    });
    let of_participant = ParticipantAnswer {
        error,
        message: p.text(),
        found: None,
    };
    let with_found = ParticipantAnswer {
        found: p.maybe(List::build([p.wide]).unwrap()),
        ..of_participant.clone()
    };
    vec![
        Reply::TransactionInit(answer.clone()),
        Reply::TransactionAdd(answer.clone()),
        Reply::TransactionEnd(answer.clone()),
        Reply::TransactionAbort(answer.clone()),
        Reply::TransactionAppend(RawAppended {
            base_offset: p.number(),
            append_time_ms: p.signed,
            start: p.wide,
            throttle_ms: p.wide,
            repeated: p.set,
        }),
        Reply::TransactionOffsets(KafkaCommits {
            error,
            errors: p.list(error),
        }),
        Reply::TransactionList(listed.clone()),
        Reply::TransactionDescribe(listed),
        Reply::ShardProducers(ShardProducersListed {
            stable: p.wide,
            committed: p.wide,
            producers,
        }),
        Reply::ShardAbort(of_participant.clone()),
        Reply::KafkaFetch(KafkaFetched {
            shards,
            aborted,
            batches: p.value().into(),
        }),
        Reply::KafkaListOffsets(RawOffsetsFound { found }),
        Reply::TransactionGet(TransactionGot {
            incarnation: p.wide,
            entry: p.maybe(p.entry()),
        }),
        Reply::TransactionCommit(answer),
        Reply::ParticipantControl(of_participant.clone()),
        Reply::TransactionKnown(of_participant.clone()),
        Reply::TransactionExpire(of_participant.clone()),
        Reply::ParticipantSchedule(of_participant.clone()),
        Reply::QueueReaders(with_found.clone()),
        Reply::QueueHolds(with_found),
        Reply::GroupShare(of_participant),
    ]
}

/// The calls that can carry records, with some.
pub(crate) fn asks_with_records(p: &Parts) -> Vec<Ask> {
    let write = StreamWrite {
        namespace: p.text(),
        stream: p.text(),
        shard: p.narrow,
        batch: p.value(),
    };
    let with_records = |mut ask| {
        if let Ask::TransactionCommit(commit) = &mut ask {
            commit.streams = Some(List::build([write.clone()]).unwrap());
        } else if let Ask::ParticipantControl(control) = &mut ask {
            control.records = Some(p.value());
        } else {
            return None;
        }
        Some(ask)
    };
    asks(p).into_iter().filter_map(with_records).collect()
}

/// The calls that can carry jobs, with some.
pub(crate) fn asks_with_jobs(p: &Parts) -> Vec<Ask> {
    let with_jobs = |mut ask| {
        if let Ask::TransactionCommit(TransactionCommit { jobs, .. })
        | Ask::ParticipantSchedule(ParticipantSchedule { jobs, .. }) = &mut ask
        {
            *jobs = job_writes(p);
            return Some(ask);
        }
        None
    };
    asks(p).into_iter().filter_map(with_jobs).collect()
}
