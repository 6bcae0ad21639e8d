//! Deliberate defects, one for each rule that the checkers enforce.

/// A deliberate defect.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Twin {
    /// A cache answers some gets with the key's previous value.
    StaleRead,
    /// A cache forgets the last record when it starts.
    ForgetLast,
    /// A cache ignores the conditions of writes.
    IgnoreCondition,
    /// A cache never lets anything expire.
    IgnoreExpiry,
    /// A counter applies a retried add again.
    AddAgain,
    /// A group confirms an ack without recording it.
    DropAck,
    /// A group finishes some records without handing them out.
    SkipRecord,
    /// A group forgets how often a record was handed out.
    FreshAttempts,
    /// A group delivers a page in reverse order.
    BackToFront,
    /// A group's clock runs ahead, so that claims end early.
    EarlyLapse,
    /// Some commits change the state and leave no event.
    StateOnly,
    /// Some commits leave an event and do not change the state.
    EventOnly,
    /// A retried commit is applied again.
    CommitAgain,
    /// A coordinator acknowledges some positions before the log has them.
    CommitBeforeLog,
    /// A coordinator announces a generation without writing it to the log.
    ForgetGeneration,
    /// A coordinator assigns a partition to two members.
    TwoOwners,
    /// A coordinator forgets the members of a KIP-848 group when it restarts.
    ForgetMembers,
    /// A coordinator reassigns a partition before its owner has released it.
    EarlyHandover,
    /// A new leader does not read the producers from its log.
    ForgetProducers,
    /// A stream appends every batch of a native producer, also a repeated one.
    IgnoreSequence,
    /// A new leader appends every scheduled record that was in doubt.
    FireAgain,
    /// A new leader appends no scheduled record that was in doubt.
    AssumeFired,
    /// A new leader forgets that a scheduled record has left its shelf.
    ForgetUnshelved,
    /// A watch resumes at the end of the log.
    WatchFromNow,
    /// A watch resumes one offset too early.
    WatchFromLastSeen,
    /// An in-memory stream keeps the records of its previous leader.
    KeepMemory,
    /// An in-memory stream does not report the records that it drops.
    DropSilently,
}

impl Twin {
    /// All of them.
    pub const ALL: [Self; 27] = [
        Self::StaleRead,
        Self::ForgetLast,
        Self::IgnoreCondition,
        Self::IgnoreExpiry,
        Self::AddAgain,
        Self::DropAck,
        Self::SkipRecord,
        Self::FreshAttempts,
        Self::BackToFront,
        Self::EarlyLapse,
        Self::StateOnly,
        Self::EventOnly,
        Self::CommitAgain,
        Self::CommitBeforeLog,
        Self::ForgetGeneration,
        Self::TwoOwners,
        Self::ForgetMembers,
        Self::EarlyHandover,
        Self::ForgetProducers,
        Self::IgnoreSequence,
        Self::FireAgain,
        Self::AssumeFired,
        Self::ForgetUnshelved,
        Self::WatchFromNow,
        Self::WatchFromLastSeen,
        Self::KeepMemory,
        Self::DropSilently,
    ];
}
