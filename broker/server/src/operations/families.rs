//! Sorts binary calls by the part of the broker that serves them.
//!
//! Each part gets a type for just its own calls. The compiler therefore checks that every call has exactly one part,
//! and that the part serves it.

use std::convert::identity;

use felix_wire::error::{Code, Failure};
use felix_wire::extension::raw::*;
use felix_wire::extension::requests::*;
use felix_wire::extension::transactions::*;

use super::groups::calls::GroupCall;

/// Declares each family with its type of call. The calls on groups implement a trait. Every other family has one or
/// more enums of calls, each with the function that converts it to the family's type.
macro_rules! families {
    (
        Groups: $($group:ident),+;
        $( $family:ident($call:ty) { $( $part:ident by $convert:path: $($kind:ident),+; )+ } )+
    ) => {
        $($(
            #[derive(Debug)]
            #[allow(clippy::allow_attributes, clippy::enum_variant_names, reason = "the calls' own names")]
            pub(crate) enum $part {
                $( $kind($kind), )+
            }
        )+)+

        pub(crate) enum SortedCall {
            Groups(Box<dyn GroupCall>),
            $( $family($call), )+
        }

        /// Finds the family of a client's call, or refuses a call that only brokers may make.
        pub(crate) fn sort(ask: Ask) -> Result<SortedCall, Failure> {
            match ask {
                $( Ask::$group(call) => Ok(SortedCall::Groups(Box::new(call))), )+
                $($($( Ask::$kind(call) => Ok(SortedCall::$family($convert($part::$kind(call)))), )+)+)+
                Ask::ParticipantControl(_)
                | Ask::GroupShare(_)
                | Ask::ParticipantSchedule(_)
                | Ask::QueueHolds(_)
                | Ask::QueueReaders(_)
                | Ask::TransactionExpire(_)
                | Ask::TransactionKnown(_) => {
                    Err(Failure::new(Code::Forbidden, "only brokers may make this call"))
                }
            }
        }
    };
}

families! {
    Groups: GroupPoll, GroupClaim, GroupWait, ShareAcquire, GroupAck, GroupNack, GroupExtend, GroupSetAside,
        GroupRelease, GroupFail, GroupSettingsGet, GroupSettingsSet, GroupPolicyGet, GroupPolicySet, GroupDeadLetters,
        GroupRedrive, GroupDiscard, GroupSeek, GroupSeekPlan, GroupDescribe, GroupDelete, GroupList, GroupPauseGet,
        GroupPauseSet, JobList, JobGet, JobRetry, JobCancel, JobFinish, JobCount, RecurringAdd, RecurringList,
        ScheduleAdd, ScheduleCancel, ScheduleList, ScheduleOwnerList, ScheduleGet, ScheduleRun, QueueAdd, QueueGet,
        QueueCancel, QueueFinish, QueueProgress, QueueList, QueueAdopt;
    Caches(CacheCall) {
        CacheCall by identity: CacheGet, CacheGetMany, CachePut, CacheDelete, CacheList, CounterAdd, CounterGet,
            CounterDelete, CounterList, TransactionGet;
    }
    Commits(CommitCall) {
        CommitCall by identity: Commit, StateGet, StateList;
    }
    Members(MemberCall) {
        MemberCall by identity: MemberJoin, MemberHeartbeat, MemberLeave, MemberList;
    }
    Raw(RawCall) {
        LogCall by RawCall::Log: RawAppend, TransactionAppend, RawFetch, KafkaFetch, RawProducerId;
        LookupCall by RawCall::Lookup: RawDescribe, RawOffsets, KafkaListOffsets, RawEpochEnd, RawDeleteRecords,
            HistoryDescribe, HistoryVerify, HistorySkip, HistoryResume, HistoryCheck, HistoryClaim,
            HistoryFaults, HistoryDiagnose;
        CatalogueCall by RawCall::Catalogue: CatalogueGet, CatalogueList, CatalogueCreate, CatalogueChange,
            CatalogueDelete;
    }
    Transactions(TransactionCall) {
        ChangeCall by TransactionCall::Change: TransactionInit, TransactionAdd, TransactionEnd, TransactionCommit,
            TransactionAbort;
        InspectCall by TransactionCall::Inspect: TransactionList, TransactionDescribe, ShardProducers, ShardAbort;
    }
    KafkaGroups(KafkaGroupCall) {
        OneGroupCall by KafkaGroupCall::One: KafkaJoin, KafkaSync, KafkaHeartbeat, KafkaLeave, KafkaCommit,
            TransactionOffsets, KafkaOffsets, KafkaForget, ConsumerHeartbeat, PatternHeartbeat, ShareHeartbeat,
            ShareGet, ShareConfigure, ShareAttach, ShareDetach;
        ManyGroupsCall by KafkaGroupCall::Many: KafkaDescribe, KafkaList, KafkaDelete, ConsumerDescribe,
            ShareDescribe;
    }
}

#[derive(Debug)]
pub(crate) enum RawCall {
    Log(LogCall),
    /// A call that may be slow, and so runs on a task of its own.
    Lookup(LookupCall),
    Catalogue(CatalogueCall),
}

#[derive(Debug)]
#[expect(clippy::large_enum_variant, reason = "most calls are the large ones")]
pub(crate) enum TransactionCall {
    Change(ChangeCall),
    Inspect(InspectCall),
}

#[derive(Debug)]
#[expect(clippy::large_enum_variant, reason = "most calls are the large ones")]
pub(crate) enum KafkaGroupCall {
    One(OneGroupCall),
    Many(ManyGroupsCall),
}
