//! The `requests` extension: binary calls for caches, counters, state, commits, groups, members and schedules. Many
//! calls may be pending on one stream.
//!
//! ```text
//! call:  tenant_len u16, tenant, namespace_len u16, namespace, object_len u16, object, fields
//! reply: fields
//! ```
//!
//! The names come first, encoded as in a publish, so that the broker can use their bytes as a lookup key. Numbers are
//! big-endian. Text has a two-byte length prefix, other bytes have a four-byte one, and a list has a four-byte count.
//! Each optional field has a bit in the frame's flags. Nothing may follow the last field. A reply's kind is its call's
//! kind with 0x0080 set.
//!
//! A call grows by an optional field at its end, under a new flag. A reply may carry a new field only if its call had
//! a flag that asks for it, because both sides refuse a flag that they do not know.
//!
//! The calls of the `raw` extension have the same layout, and are declared in the same table.

mod cache;
mod commit;
mod counter;
pub(in crate::extension) mod field;
mod group;
mod job;
mod member;
mod queue;
mod schedule;
mod series;
mod state;
mod worker;

use bytes::{Bytes, BytesMut};

pub use self::cache::{
    CacheDelete, CacheDeleted, CacheGet, CacheGetMany, CacheGot, CacheGotMany, CacheList,
    CacheListed, CachePut, CacheStored, Condition, Entry, Listed, Slot,
};
pub use self::commit::{Change, Commit, Committed, Precondition};
pub use self::counter::{
    CounterAdd, CounterDelete, CounterGet, CounterList, CounterListed, CounterListing, CounterValue,
};
pub use self::field::{Item, List, Text};
pub use self::group::{
    Claim, Claimed, DeadLetter, DeadLetters, GroupAck, GroupDeadLetters, GroupDelete, GroupDeleted,
    GroupDescribe, GroupDescribed, GroupDiscard, GroupExtend, GroupExtended, GroupList,
    GroupListed, GroupListing, GroupNack, GroupPoll, GroupPolled, GroupRedrive, GroupSeek,
    GroupSeekPlan, GroupSeekPlanned, GroupSetAside, GroupSought, GroupStanding, Header,
    LettersMoved, OffsetRange, Settled, Unsettled,
};
pub use self::job::{
    GroupPauseGet, GroupPauseSet, GroupsPaused, JobCancel, JobCount, JobCounts, JobFinish,
    JobFound, JobGet, JobList, JobListed, JobRetry, JobState, JobStatus, JobsCounted,
    ScheduleFound, ScheduleGet, ScheduleRun,
};
pub use self::member::{
    MemberAssigned, MemberHeartbeat, MemberJoin, MemberLeave, MemberLeft, MemberList, MemberListed,
    MemberListing,
};
pub use self::queue::{
    AddedJob, AdoptedJob, FinishedJob, JOB_ID_HEADER, JOBS_PER_ADD_MAX, JobToAdd, JobWrite,
    ListedJob, NOT_ADOPTED, QueueAdd, QueueAdded, QueueAdopt, QueueAdopted, QueueCancel,
    QueueFinish, QueueGet, QueueGot, QueueHolds, QueueList, QueueListed, QueueProgress,
    QueueReaders,
};
pub use self::schedule::{
    RecurringAdd, RecurringList, RecurringListed, RecurringListing, ScheduleAdd, ScheduleCancel,
    ScheduleCancelled, ScheduleList, ScheduleListed, ScheduleOwnerList, ScheduleOwnersListed,
    Scheduled, Waiting,
};
pub use self::series::{EarlierWrite, OUT_OF_TURN, SERIES_UNKNOWN, WriteNumber};
pub use self::state::{StateEntry, StateGet, StateGot, StateList, StateListed, Versioned};
pub use self::worker::{
    GroupClaim, GroupConfigured, GroupFail, GroupFailed, GroupPolicy, GroupPolicyGet,
    GroupPolicySet, GroupRelease, GroupSettingsGet, GroupSettingsSet, GroupShare, GroupWait,
    GroupWaited,
};
use super::raw::{
    CatalogueChange, CatalogueChanged, CatalogueCreate, CatalogueCreated, CatalogueDelete,
    CatalogueDeleted, CatalogueGet, CatalogueGot, CatalogueList, CatalogueListed,
};
use super::raw::{
    ConsumerDescribe, ConsumerDescribed, ConsumerHeartbeat, ConsumerHeld, HistoryCheck,
    HistoryChecked, HistoryClaim, HistoryClaimed, HistoryDescribe, HistoryDescribed,
    HistoryDiagnose, HistoryDiagnosed, HistoryFaults, HistoryFaultsFound, HistoryResume,
    HistorySkip, HistorySkipped, HistoryVerified, HistoryVerify, KafkaCommit, KafkaCommits,
    KafkaCommitted, KafkaDelete, KafkaDeleted, KafkaDescribe, KafkaDescribed, KafkaForget,
    KafkaForgotten, KafkaHeartbeat, KafkaHeartbeatReply, KafkaJoin, KafkaJoined, KafkaLeave,
    KafkaLeft, KafkaList, KafkaListed, KafkaOffsets, KafkaSync, KafkaSynced, PatternHeartbeat,
    RawAppend, RawAppended, RawDeleteRecords, RawDescribe, RawDescribed, RawEpochEnd,
    RawEpochEnded, RawFetch, RawFetched, RawOffsets, RawOffsetsFound, RawProducerGiven,
    RawProducerId, RawRecordsDeleted, ShareAcquire, ShareAttach, ShareConfigure, ShareDescribe,
    ShareDetach, ShareGet, ShareHeartbeat, ShareState,
};
use super::transactions::{
    KafkaFetch, KafkaFetched, KafkaListOffsets, ParticipantAnswer, ParticipantControl,
    ParticipantSchedule, ShardAbort, ShardProducers, ShardProducersListed, TransactionAbort,
    TransactionAdd, TransactionAnswer, TransactionAppend, TransactionCommit, TransactionDescribe,
    TransactionEnd, TransactionExpire, TransactionGet, TransactionGot, TransactionInit,
    TransactionKnown, TransactionList, TransactionListed, TransactionOffsets,
};
use super::{Extension, ExtensionFrame, HEADER_BYTES, header, known_flags};
use crate::cursor::{Cursor, Malformed};
use crate::limits::PAYLOAD_BYTES_MAX;
use crate::publish::{Names, PublishTooLong};

/// Set in the kind of every reply.
const REPLY: u16 = 0x0080;

/// The fields of a call or a reply.
pub(in crate::extension) trait Body: Sized {
    const FLAGS: u16;
    /// Writes the fields and returns the frame flags that they need.
    fn put(&self, into: &mut BytesMut) -> Result<u16, PublishTooLong>;
    fn read(flags: u16, cursor: &mut Cursor) -> Result<Self, Malformed>;
}

/// The fields of one kind of call or reply.
#[expect(private_bounds, reason = "only this module may define calls")]
pub trait Fields: Body {}

impl<T: Body> Fields for T {}

/// A call, with the type of its reply.
pub trait Asks: Into<Ask> + Send + 'static {
    /// The type of the reply.
    type Reply: Send + 'static;

    /// Extracts this call's reply. `None` if the reply belongs to another kind of call.
    fn reply(reply: Reply) -> Option<Self::Reply>;
}

/// A broker's side of [`Asks`].
pub trait Answered: Asks {
    /// Makes the reply to a call of this kind.
    fn answer(reply: Self::Reply) -> Reply;
}

/// Declares the calls, one per line: the number, the call type and the reply type.
macro_rules! calls {
    ($( $(#[$meta:meta])* $number:literal $name:ident => $reply:ident, )*) => {
        /// A kind of call.
        #[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
        #[repr(u16)]
        pub enum CallKind {
            $( $(#[$meta])* $name = $number, )*
        }

        impl CallKind {
            /// Every kind of call, in the order of their numbers.
            pub const ALL: &[Self] = &[$( Self::$name, )*];

            /// Looks up a kind of call by its number. Returns `None` if this library does not know the number.
            #[inline]
            pub fn from_number(number: u16) -> Option<Self> {
                match number {
                    $( $number => Some(Self::$name), )*
                    _ => None,
                }
            }
        }

        /// The body of a call.
        #[derive(Clone, Debug, PartialEq, Eq)]
        pub enum Ask {
            $( $(#[$meta])* $name($name), )*
        }

        impl Ask {
            /// Which kind of call it is.
            pub const fn kind(&self) -> CallKind {
                match self {
                    $( Self::$name(_) => CallKind::$name, )*
                }
            }

            fn put(&self, into: &mut BytesMut) -> Result<u16, PublishTooLong> {
                match self {
                    $( Self::$name(ask) => ask.put(into), )*
                }
            }

            fn read(kind: CallKind, flags: u16, cursor: &mut Cursor) -> Result<Self, Malformed> {
                match kind {
                    $( CallKind::$name => body(flags, cursor).map(Self::$name), )*
                }
            }
        }

        /// The body of a reply.
        #[derive(Clone, Debug, PartialEq, Eq)]
        pub enum Reply {
            $(
                #[doc = concat!("To [`", stringify!($name), "`].")]
                $name($reply),
            )*
        }

        impl Reply {
            /// Which kind of call it answers.
            pub const fn kind(&self) -> CallKind {
                match self {
                    $( Self::$name(_) => CallKind::$name, )*
                }
            }

            fn put(&self, into: &mut BytesMut) -> Result<u16, PublishTooLong> {
                match self {
                    $( Self::$name(reply) => reply.put(into), )*
                }
            }

            pub(super) fn read(
                kind: CallKind,
                flags: u16,
                body: Bytes,
            ) -> Result<Self, Malformed> {
                let mut cursor = Cursor(body);
                let reply = match kind {
                    $( CallKind::$name => self::body(flags, &mut cursor).map(Self::$name), )*
                }?;
                end(&cursor)?;
                Ok(reply)
            }
        }

        $(
            impl From<$name> for Ask {
                fn from(ask: $name) -> Self {
                    Self::$name(ask)
                }
            }

            impl Asks for $name {
                type Reply = $reply;

                fn reply(reply: Reply) -> Option<$reply> {
                    match reply {
                        Reply::$name(reply) => Some(reply),
                        _ => None,
                    }
                }
            }

            impl Answered for $name {
                fn answer(reply: $reply) -> Reply {
                    Reply::$name(reply)
                }
            }
        )*
    };
}

calls! {
    /// Reads one key of a cache.
    0x0201 CacheGet => CacheGot,
    /// Reads many keys of a cache.
    0x0202 CacheGetMany => CacheGotMany,
    /// Sets a key of a cache.
    0x0203 CachePut => CacheStored,
    /// Removes a key of a cache.
    0x0204 CacheDelete => CacheDeleted,
    /// Lists a cache.
    0x0205 CacheList => CacheListed,
    /// Adds to a counter.
    0x0211 CounterAdd => CounterValue,
    /// Reads a counter.
    0x0212 CounterGet => CounterValue,
    /// Deletes a counter.
    0x0213 CounterDelete => CounterValue,
    /// Lists counters.
    0x0214 CounterList => CounterListed,
    /// Reads a key of an entity's state.
    0x0221 StateGet => StateGot,
    /// Lists an entity's state.
    0x0222 StateList => StateListed,
    /// Appends an event and changes state.
    0x0231 Commit => Committed,
    /// Claims records for work.
    0x0241 GroupPoll => GroupPolled,
    /// Acknowledges claimed records as finished.
    0x0242 GroupAck => Settled,
    /// Returns claimed records for redelivery.
    0x0243 GroupNack => Settled,
    /// Extends claims.
    0x0244 GroupExtend => GroupExtended,
    /// Moves records to the dead letters.
    0x0245 GroupSetAside => Settled,
    /// Lists dead letters.
    0x0246 GroupDeadLetters => DeadLetters,
    /// Queues dead letters for redelivery.
    0x0247 GroupRedrive => LettersMoved,
    /// Discards dead letters.
    0x0248 GroupDiscard => LettersMoved,
    /// Moves a group's position.
    0x0249 GroupSeek => GroupSought,
    /// Asks for a group's progress.
    0x024a GroupDescribe => GroupDescribed,
    /// Deletes a group.
    0x024b GroupDelete => GroupDeleted,
    /// Lists groups.
    0x024c GroupList => GroupListed,
    /// Joins a group.
    0x0251 MemberJoin => MemberAssigned,
    /// Sends a member's heartbeat.
    0x0252 MemberHeartbeat => MemberAssigned,
    /// Leaves a group.
    0x0253 MemberLeave => MemberLeft,
    /// Adds jobs to a queue.
    0x0255 QueueAdd => QueueAdded,
    /// Asks for the status or the result of a queue's job.
    0x0256 QueueGet => QueueGot,
    /// Cancels a queue's job.
    0x0257 QueueCancel => QueueGot,
    /// Acknowledges claims with their results.
    0x0258 QueueFinish => Settled,
    /// Stores an attempt's progress.
    0x0259 QueueProgress => Settled,
    /// Lists a queue's jobs.
    0x025a QueueList => QueueListed,
    /// Stores what release 55996a6f knew about jobs.
    0x025b QueueAdopt => QueueAdopted,
    /// Schedules a record.
    0x0261 ScheduleAdd => Scheduled,
    /// Cancels a scheduled record.
    0x0262 ScheduleCancel => ScheduleCancelled,
    /// Lists scheduled records.
    0x0263 ScheduleList => ScheduleListed,
    /// Finds a scheduled record.
    0x0264 ScheduleGet => ScheduleFound,
    /// Makes a scheduled record due at once.
    0x0265 ScheduleRun => ScheduleFound,
    /// Asks what a seek would do.
    0x0267 GroupSeekPlan => GroupSeekPlanned,
    /// Asks how many jobs finished and failed in the last day.
    0x0268 JobCount => JobsCounted,
    /// Asks which groups are paused.
    0x0269 GroupPauseGet => GroupsPaused,
    /// Pauses or resumes a group.
    0x026a GroupPauseSet => GroupsPaused,
    /// Lists running or retrying jobs.
    0x026b JobList => JobListed,
    /// Asks for a job's status.
    0x026c JobGet => JobFound,
    /// Ends the delay of a retrying job.
    0x026d JobRetry => JobFound,
    /// Cancels a job.
    0x026e JobCancel => JobFound,
    /// Acknowledges a claim with a receipt.
    0x026f JobFinish => Settled,
    /// Waits for a record without claiming it.
    0x0271 GroupWait => GroupWaited,
    /// Returns claimed records for redelivery, without counting the delivery as an attempt.
    0x0272 GroupRelease => Settled,
    /// Reports a failed attempt.
    0x0273 GroupFail => GroupFailed,
    /// Reads a retry policy.
    0x0274 GroupPolicyGet => GroupPolicy,
    /// Sets a retry policy.
    0x0275 GroupPolicySet => GroupPolicy,
    /// Claims records, preserving the order of those that share a key.
    0x0276 GroupClaim => GroupPolled,
    /// Reads a group's settings.
    0x0277 GroupSettingsGet => GroupConfigured,
    /// Changes a group's settings.
    0x0278 GroupSettingsSet => GroupConfigured,
    /// Lists a group's members.
    0x0279 MemberList => MemberListed,
    /// Creates or replaces a recurring schedule.
    0x027a RecurringAdd => Scheduled,
    /// Lists recurring schedules.
    0x027b RecurringList => RecurringListed,
    /// Lists scheduled records with their owners.
    0x027c ScheduleOwnerList => ScheduleOwnersListed,
    /// Appends a record batch without re-encoding it.
    0x0301 RawAppend => RawAppended,
    /// Fetches record batches exactly as they are stored.
    0x0302 RawFetch => RawFetched,
    /// Looks up offsets.
    0x0303 RawOffsets => RawOffsetsFound,
    /// Looks up the offsets at which generations end.
    0x0304 RawEpochEnd => RawEpochEnded,
    /// Deletes records below an offset.
    0x0305 RawDeleteRecords => RawRecordsDeleted,
    /// Asks for a producer id.
    0x0306 RawProducerId => RawProducerGiven,
    /// Describes streams and shards.
    0x0307 RawDescribe => RawDescribed,
    /// Asks which records of a shard are in the history store.
    0x0311 HistoryDescribe => HistoryDescribed,
    /// Checks a shard's objects in the history store.
    0x0312 HistoryVerify => HistoryVerified,
    /// Gives up the records of damaged objects.
    0x0313 HistorySkip => HistorySkipped,
    /// Resumes deletion from the history store.
    0x0314 HistoryResume => HistoryDescribed,
    /// Asks a broker about the history store.
    0x0315 HistoryCheck => HistoryChecked,
    /// Writes or reads the owner of a history store.
    0x0316 HistoryClaim => HistoryClaimed,
    /// Lists or looks for the faults of a shard's objects.
    0x0317 HistoryFaults => HistoryFaultsFound,
    /// Asks a broker for the causes of its trouble with history.
    0x0318 HistoryDiagnose => HistoryDiagnosed,
    /// Asks for the settings of a stream or cache.
    0x0321 CatalogueGet => CatalogueGot,
    /// Lists streams or caches.
    0x0322 CatalogueList => CatalogueListed,
    /// Creates a stream or cache.
    0x0323 CatalogueCreate => CatalogueCreated,
    /// Deletes a stream or cache.
    0x0324 CatalogueDelete => CatalogueDeleted,
    /// Changes a stream's settings.
    0x0325 CatalogueChange => CatalogueChanged,
    /// Joins a Kafka group.
    0x0341 KafkaJoin => KafkaJoined,
    /// Asks for a member's assignment.
    0x0342 KafkaSync => KafkaSynced,
    /// Sends a member's heartbeat.
    0x0343 KafkaHeartbeat => KafkaHeartbeatReply,
    /// Leaves a Kafka group.
    0x0344 KafkaLeave => KafkaLeft,
    /// Commits positions of a Kafka group.
    0x0345 KafkaCommit => KafkaCommits,
    /// Asks for positions of a Kafka group.
    0x0346 KafkaOffsets => KafkaCommitted,
    /// Deletes positions of a Kafka group.
    0x0347 KafkaForget => KafkaForgotten,
    /// Describes Kafka groups.
    0x0348 KafkaDescribe => KafkaDescribed,
    /// Lists Kafka groups.
    0x0349 KafkaList => KafkaListed,
    /// Deletes Kafka groups.
    0x034a KafkaDelete => KafkaDeleted,
    /// Sends the heartbeat of a member of a KIP-848 group.
    0x0351 ConsumerHeartbeat => ConsumerHeld,
    /// Describes KIP-848 groups.
    0x0352 ConsumerDescribe => ConsumerDescribed,
    /// Sends the heartbeat of a member of a KIP-848 group, with a new pattern.
    0x0353 PatternHeartbeat => ConsumerHeld,
    /// Sends the heartbeat of a member of a share group.
    0x0354 ShareHeartbeat => ConsumerHeld,
    /// Describes share groups.
    0x0355 ShareDescribe => ConsumerDescribed,
    /// Reads a share group's settings and streams.
    0x0356 ShareGet => ShareState,
    /// Changes a share group's settings.
    0x0357 ShareConfigure => ShareState,
    /// Adds a stream to a share group.
    0x0358 ShareAttach => ShareState,
    /// Removes streams from a share group, or deletes it.
    0x0359 ShareDetach => ShareState,
    /// Claims records for a share consumer.
    0x035a ShareAcquire => GroupPolled,
    /// Acquires a transactional id.
    0x0361 TransactionInit => TransactionAnswer,
    /// Opens a transaction, and adds shards to it.
    0x0362 TransactionAdd => TransactionAnswer,
    /// Commits or aborts a transaction.
    0x0363 TransactionEnd => TransactionAnswer,
    /// Aborts a transaction at an operator's request.
    0x0364 TransactionAbort => TransactionAnswer,
    /// Appends a record batch in a transaction.
    0x0365 TransactionAppend => RawAppended,
    /// Commits positions of a Kafka group in a transaction.
    0x0366 TransactionOffsets => KafkaCommits,
    /// Lists transactional ids.
    0x0367 TransactionList => TransactionListed,
    /// Describes a transactional id.
    0x0368 TransactionDescribe => TransactionListed,
    /// Lists a shard's producers.
    0x0369 ShardProducers => ShardProducersListed,
    /// Aborts a hanging transaction on one shard.
    0x036a ShardAbort => ParticipantAnswer,
    /// Fetches record batches, including aborted ones.
    0x036b KafkaFetch => KafkaFetched,
    /// Looks up offsets with Kafka's semantics, where the end offset also counts transaction markers and aborted
    /// records.
    0x036c KafkaListOffsets => RawOffsetsFound,
    /// Reads one key of a cache for a transaction.
    0x036d TransactionGet => TransactionGot,
    /// Commits a transaction that schedules records.
    0x036e TransactionCommit => TransactionAnswer,
    /// Begins or ends a transaction on a participant.
    0x0371 ParticipantControl => ParticipantAnswer,
    /// Asks a coordinator whether it will still end a transaction.
    0x0372 TransactionKnown => ParticipantAnswer,
    /// Aborts a transaction that keeps too many records on a participant's disk.
    0x0373 TransactionExpire => ParticipantAnswer,
    /// Passes a `Begin` that schedules records to a participant.
    0x0374 ParticipantSchedule => ParticipantAnswer,
    /// Asks a coordinator how far its groups have read a queue.
    0x0375 QueueReaders => ParticipantAnswer,
    /// Asks a shard which ids it knows.
    0x0376 QueueHolds => ParticipantAnswer,
    /// Moves a part of a group's limits between its shards.
    0x037f GroupShare => ParticipantAnswer,
}

impl CallKind {
    /// The extension that this kind of call belongs to.
    pub const fn extension(self) -> Extension {
        match self.number() >> 8 {
            0x03 => Extension::Raw,
            _ => Extension::Requests,
        }
    }

    /// The number in the header of the call.
    pub const fn number(self) -> u16 {
        self as u16
    }

    /// The number in the header of its reply.
    pub const fn reply_number(self) -> u16 {
        self.number() | REPLY
    }

    /// Looks up a kind of call by the number of its reply.
    pub fn from_reply_number(number: u16) -> Option<Self> {
        (number & REPLY != 0)
            .then(|| Self::from_number(number & !REPLY))
            .flatten()
    }
}

/// A call, with the stream or cache that it addresses.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Call {
    /// Tenant, namespace, and the stream or cache.
    pub names: Names,
    /// The body of the call.
    pub ask: Ask,
}

impl Call {
    /// Appends the call as a frame to a buffer.
    ///
    /// # Errors
    /// If a field overflows its length prefix, or the frame would exceed the size limit. The buffer is then unchanged.
    pub fn encode_into(&self, correlation: u64, into: &mut BytesMut) -> Result<(), PublishTooLong> {
        frame_into(self.ask.kind().number(), correlation, into, |into| {
            into.extend_from_slice(self.names.raw());
            self.ask.put(into)
        })
    }

    pub(super) fn read(kind: CallKind, flags: u16, body: Bytes) -> Result<Self, Malformed> {
        let mut cursor = Cursor(body);
        let names = Names::decode(&mut cursor)?;
        let ask = Ask::read(kind, flags, &mut cursor)?;
        end(&cursor)?;
        Ok(Self { names, ask })
    }
}

impl ExtensionFrame {
    /// Reads the names with which a call begins.
    ///
    /// # Errors
    /// If the names are malformed.
    pub fn names(&self) -> Result<Names, Malformed> {
        Names::decode(&mut Cursor(self.body.clone()))
    }

    /// Reads the fields of a call that begins with `names`. Calls to one cache so have their names validated only
    /// once. `F` must be the type of the frame's kind.
    ///
    /// # Errors
    /// If the fields are malformed.
    #[inline]
    pub fn fields<F: Fields>(&self, names: &Names) -> Result<F, Malformed> {
        let start = names.raw().len().min(self.body.len());
        let mut cursor = Cursor(self.body.slice(start..));
        let fields = body(self.flags, &mut cursor)?;
        end(&cursor)?;
        Ok(fields)
    }
}

impl Reply {
    /// Appends the reply as a frame to a buffer.
    pub fn encode_into(&self, correlation: u64, into: &mut BytesMut) -> Result<(), PublishTooLong> {
        frame_into(self.kind().reply_number(), correlation, into, |into| {
            self.put(into)
        })
    }
}

fn body<B: Body>(flags: u16, cursor: &mut Cursor) -> Result<B, Malformed> {
    known_flags(flags, B::FLAGS)?;
    B::read(flags, cursor)
}

/// Writes a frame in place, and patches the header's flags and length afterwards.
fn frame_into(
    kind: u16,
    correlation: u64,
    into: &mut BytesMut,
    body: impl FnOnce(&mut BytesMut) -> Result<u16, PublishTooLong>,
) -> Result<(), PublishTooLong> {
    let start = into.len();
    into.extend_from_slice(&[0; HEADER_BYTES]);
    let written = body(into).and_then(|flags| {
        let length = into.len() - start - HEADER_BYTES;
        if length > PAYLOAD_BYTES_MAX {
            let limit = PAYLOAD_BYTES_MAX;
            return Err(PublishTooLong::Frame { length, limit });
        }
        Ok((flags, length))
    });
    let (flags, length) = written.inspect_err(|_| into.truncate(start))?;
    if let Some(place) = into.get_mut(start..start + HEADER_BYTES) {
        place.copy_from_slice(&header(kind, flags, correlation, length));
    }
    Ok(())
}

/// Fails if any bytes follow the last field.
fn end(cursor: &Cursor) -> Result<(), Malformed> {
    match cursor.0.len() {
        0 => Ok(()),
        behind => Err(Malformed::Behind { bytes: behind }),
    }
}
