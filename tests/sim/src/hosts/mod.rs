//! Runs the control plane of three or five hosts while their links and clocks are faulty.
//!
//! Raft, the detection of failures, the planner and the rules for ports and clocks are the real code. The brokers' loops
//! and the members' HTTP handlers are models. A shard counts as served when its leader gets answers from a majority of
//! its copies; [`crate::cluster`] simulates the replication itself.
//!
//! The clock is tokio's paused clock, so a sleep takes no real time.
//!
//! Begin with `scenario.rs`, which draws the faults, and `check.rs`, which lists the promises.

mod broker;
mod check;
mod forward;
mod member;
mod net;
mod scenario;
mod world;

pub use check::{Check, Outcome};
pub use world::run;

/// The settings of one run.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Plan {
    /// The source of every random choice.
    pub seed: u64,
    /// The rules that are left out on purpose.
    pub twins: &'static [Twin],
    /// Whether to print the transcript.
    pub is_printed: bool,
}

impl Plan {
    fn is(&self, twin: Twin) -> bool {
        self.twins.contains(&twin)
    }
}

/// A deliberate defect.
#[derive(Clone, Copy, Debug, PartialEq, Eq, clap::ValueEnum)]
pub enum Twin {
    /// Members do not tell each other whom they can reach.
    NoViews,
    /// Members do not tell each other whose answers are late.
    NoLateness,
    /// A leader counts only the members that complain of it, and not those that it cannot reach.
    OnlyComplaints,
    /// A probe succeeds even if its answer takes longer than that of an append may.
    PatientProbes,
    /// A member stays ready while it knows a leader's name, even if that leader never calls.
    StaysReady,
    /// Members do not tell each other which brokers they hear.
    NoWitnesses,
    /// A member starts an election without asking whether it could win.
    NoPreVote,
    /// The broker of a member's host reports only to that member.
    NoFallback,
    /// A broker stays with a member that cannot pass its heartbeats on.
    NoLeaving,
    /// A broker sends each heartbeat to one member only.
    NoCopies,
    /// Brokers do not probe each other's ports.
    NoPortProbes,
    /// Each broker believes its own clock.
    OwnClock,
}
