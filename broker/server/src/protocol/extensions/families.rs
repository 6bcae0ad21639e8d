//! Sorts the calls that were read together by the part of the broker that serves them, and by stream or cache.
//!
//! Each part gets an enum of its own calls. The compiler therefore checks that every call has exactly one part, and
//! that the part serves it.

use std::convert::identity;
use std::sync::Arc;

use felix_wire::error::{Code, Failure};
use felix_wire::extension::ExtensionFrame;
use felix_wire::extension::raw::*;
use felix_wire::extension::requests::*;
use felix_wire::extension::transactions::*;
use felix_wire::publish::Names;

use super::calls::Caller;
use crate::operations::cache::{self, Run};
use crate::protocol::answers::AnswerQueue;

/// The calls of one family on one stream or cache, in the order they arrived.
#[derive(Debug)]
pub(crate) struct Turn<C> {
    /// Tenant, namespace, and the stream or cache.
    pub(crate) names: Names,
    pub(crate) requests: Vec<(C, Caller)>,
}

/// The calls that were read from a client stream and are not submitted yet.
#[derive(Default)]
pub(crate) struct GatheredCalls {
    families: Vec<Family>,
    /// The length of the last run. The next one is likely to be as long.
    last_run: usize,
}

/// Declares each family with its type of call. A family has one or more enums of calls, each with the function that
/// converts it to that type.
macro_rules! families {
    ($( $family:ident($call:ty) { $( $part:ident by $convert:path: $($kind:ident),+; )+ } )+) => {
        $($(
            #[derive(Debug)]
            #[allow(clippy::allow_attributes, clippy::enum_variant_names, reason = "the calls' own names")]
            pub(crate) enum $part {
                $( $kind($kind), )+
            }
        )+)+

        /// Calls that are submitted together.
        pub(crate) enum Family {
            /// Calls on single keys of one cache, with their frames.
            Keys(Names, Run<Arc<AnswerQueue>>),
            $( $family(Turn<$call>), )+
        }

        impl GatheredCalls {
            /// Queues a call behind the earlier calls of its family on the same stream or cache.
            pub(crate) fn push(&mut self, Call { names, ask }: Call, caller: Caller) {
                match ask {
                    $($($( Ask::$kind(ask) => {
                        let call = $convert($part::$kind(ask));
                        self.push_to(names, call, caller, Family::$family, |family| match family {
                            Family::$family(turn) => Some(turn),
                            _ => None,
                        });
                    } )+)+)+
                    Ask::ParticipantControl(_)
                    | Ask::GroupShare(_)
                    | Ask::ParticipantSchedule(_)
                    | Ask::TransactionExpire(_)
                    | Ask::TransactionKnown(_) => {
                        caller.fail(Failure::new(Code::Forbidden, "only brokers may make this call"));
                    }
                }
            }
        }
    };
}

families! {
    Caches(CacheCall) {
        CacheCall by identity: CacheGet, CacheGetMany, CachePut, CacheDelete, CacheList, CounterAdd, CounterGet,
            CounterDelete, CounterList, TransactionGet;
    }
    Commits(CommitCall) {
        CommitCall by identity: Commit, StateGet, StateList;
    }
    Groups(GroupCall) {
        ClaimCall by GroupCall::Claim: GroupPoll, GroupClaim, GroupWait, ShareAcquire;
        SettleCall by GroupCall::Settle: GroupAck, GroupNack, GroupExtend, GroupSetAside, GroupRelease, GroupFail;
        ManageCall by GroupCall::Manage: GroupSettingsGet, GroupSettingsSet, GroupPolicyGet, GroupPolicySet,
            GroupDeadLetters, GroupRedrive, GroupDiscard, GroupSeek, GroupDescribe, GroupDelete, GroupList;
        ScheduleCall by GroupCall::Schedule: RecurringAdd, RecurringList, ScheduleAdd, ScheduleCancel, ScheduleList,
            ScheduleOwnerList;
        JobCall by GroupCall::Job: ScheduleGet, ScheduleRun, GroupPauseGet, GroupPauseSet, JobList, JobGet, JobRetry,
            JobCancel, JobFinish, JobCount, GroupSeekPlan;
    }
    Members(MemberCall) {
        MemberCall by identity: MemberJoin, MemberHeartbeat, MemberLeave, MemberList;
    }
    Raw(RawCall) {
        LogCall by RawCall::Log: RawAppend, TransactionAppend, RawFetch, KafkaFetch, RawProducerId;
        LookupCall by RawCall::Lookup: RawDescribe, RawOffsets, KafkaListOffsets, RawEpochEnd, RawDeleteRecords,
            HistoryDescribe, HistoryVerify, HistorySkip, HistoryResume, HistoryCheck, HistoryClaim,
            HistoryFaults, HistoryDiagnose;
        CatalogueCall by RawCall::Catalogue: CatalogueGet, CatalogueList, CatalogueCreate, CatalogueDelete;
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
pub(crate) enum GroupCall {
    Claim(ClaimCall),
    Settle(SettleCall),
    Manage(ManageCall),
    Schedule(ScheduleCall),
    Job(JobCall),
}

#[derive(Debug)]
pub(crate) enum RawCall {
    Log(LogCall),
    /// A call that may be slow, and so runs on a task of its own.
    Lookup(LookupCall),
    Catalogue(CatalogueCall),
}

#[derive(Debug)]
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

impl GatheredCalls {
    /// Adds a call on a single key to the run of its cache. The caller must count it in `answers`.
    ///
    /// # Errors
    /// Gives the frame back if it is anything else, or malformed.
    pub(crate) fn push_frame(
        &mut self,
        frame: ExtensionFrame,
        answers: &Arc<AnswerQueue>,
    ) -> Result<(), ExtensionFrame> {
        let Some(decode) = cache::decode(frame.kind) else {
            return Err(frame);
        };
        // Search from the end, because a call most often uses the same cache as the previous one.
        for family in self.families.iter_mut().rev() {
            if let Family::Keys(names, run) = family
                && frame.body.starts_with(names.raw())
            {
                let Some(op) = decode(&frame, names) else {
                    return Err(frame);
                };
                run.push(op, frame);
                return Ok(());
            }
        }
        let names = frame.names().ok();
        let Some((op, names)) = names.and_then(|names| Some((decode(&frame, &names)?, names)))
        else {
            return Err(frame);
        };
        let mut run = Run::new(Arc::clone(answers), std::mem::take(&mut self.last_run));
        run.push(op, frame);
        self.families.push(Family::Keys(names, run));
        Ok(())
    }

    fn push_to<C>(
        &mut self,
        names: Names,
        call: C,
        caller: Caller,
        family: fn(Turn<C>) -> Family,
        turn_of: fn(&mut Family) -> Option<&mut Turn<C>>,
    ) {
        let mut turns = self.families.iter_mut().rev().filter_map(turn_of);
        match turns.find(|turn| turn.names.raw() == names.raw()) {
            Some(turn) => turn.requests.push((call, caller)),
            None => {
                let requests = vec![(call, caller)];
                self.families.push(family(Turn { names, requests }));
            }
        }
    }

    pub(crate) fn is_empty(&self) -> bool {
        self.families.is_empty()
    }

    /// Takes the calls. The families are in the order of their first calls.
    pub(crate) fn take(&mut self) -> Vec<Family> {
        if let Some(Family::Keys(_, run)) = self.families.first() {
            self.last_run = run.len();
        }
        std::mem::take(&mut self.families)
    }
}
