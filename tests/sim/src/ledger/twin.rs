//! Ledgers that are broken on purpose.

/// A deliberate defect.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum Twin {
    /// No defect.
    #[default]
    Sound,
    /// Syncs do nothing, so acknowledged records may not be on disk.
    AckBeforeFlush,
    /// Members ignore a message's disk id, so a wiped member votes and counts toward the majority at once.
    WipedVotes,
    /// A member answers a confirmed read from its local state.
    ConfirmFromLocal,
    /// A vote is forgotten when the member stops.
    ForgetVotes,
    /// Members do not tell each other whom they can reach.
    NoViews,
}
