//! Runs each kind of data in [`Kind`] with its clients, on one broker that crashes or on a cluster.
//!
//! A *reading* is the engine for one kind of data, with its logs and its clients. `machine.rs` provides the disk,
//! the clock and randomness, and `life.rs` starts, crashes and restarts the broker. [`crate::history`] checks the
//! clients' answers.

mod cache;
mod campaign;
mod commits;
mod groups;
mod life;
mod machine;
mod memory;
mod producers;
mod schedules;
mod subscription;
mod teams;
mod twin;
mod watches;

pub use campaign::{Campaign, Summary};
pub use twin::Twin;

use std::fmt;

use crate::plan::Mode;
use crate::world::Outcome;

/// The kind of data to simulate.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Kind {
    /// Keys and counters.
    Cache,
    /// Consumer groups.
    Groups,
    /// Events with state.
    Commits,
    /// Kafka groups.
    Teams,
    /// Idempotent producers.
    Producers,
    /// Single and recurring schedules.
    Schedules,
    /// Watches of a cache.
    Watches,
    /// In-memory streams.
    Memory,
}

impl Kind {
    /// All of them.
    pub const ALL: [Self; 8] = [
        Self::Cache,
        Self::Groups,
        Self::Commits,
        Self::Teams,
        Self::Producers,
        Self::Schedules,
        Self::Watches,
        Self::Memory,
    ];

    /// The name used on the command line.
    #[must_use]
    pub fn name(self) -> &'static str {
        match self {
            Self::Cache => "cache",
            Self::Groups => "groups",
            Self::Commits => "commits",
            Self::Teams => "teams",
            Self::Producers => "producers",
            Self::Schedules => "schedules",
            Self::Watches => "watches",
            Self::Memory => "memory",
        }
    }
}

impl fmt::Display for Kind {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(self.name())
    }
}

/// The settings of one run.
#[derive(Clone, Copy, Debug)]
pub struct Plan {
    /// The source of every random choice.
    pub seed: u64,
    /// The kind of data to simulate.
    pub kind: Kind,
    /// The sync mode of its logs.
    pub mode: Mode,
    /// The deliberate defect, if any.
    pub twin: Option<Twin>,
    /// Print every line of the transcript.
    pub is_printed: bool,
}

impl Plan {
    /// Creates a plan with no defect.
    #[must_use]
    pub fn of(seed: u64, kind: Kind, mode: Mode) -> Self {
        Self {
            seed,
            kind,
            mode,
            twin: None,
            is_printed: false,
        }
    }

    /// Picks the kind of data for a cluster's run. Consecutive seeds cover every kind on three and five brokers.
    #[must_use]
    pub fn on(clusters: crate::cluster::Plan) -> Self {
        let turn = (clusters.seed / 2) as usize % Kind::ALL.len();
        let kind = Kind::ALL.get(turn).copied().unwrap_or(Kind::Cache);
        Self {
            is_printed: clusters.is_printed,
            ..Self::of(clusters.seed, kind, Mode::OnCommit)
        }
    }

    pub(crate) fn is(&self, twin: Twin) -> bool {
        self.twin == Some(twin)
    }
}

/// Runs the plan on one broker.
#[must_use]
pub fn run(plan: Plan) -> Outcome {
    run_on(plan, None)
}

/// Runs the plan on replicated logs.
#[must_use]
pub fn run_replicated(plan: Plan, clusters: crate::cluster::Plan) -> Outcome {
    run_on(plan, Some(clusters))
}

fn run_on(plan: Plan, clusters: Option<crate::cluster::Plan>) -> Outcome {
    let run = match plan.kind {
        Kind::Cache => life::run::<cache::Cache>,
        Kind::Groups => life::run::<groups::Workers>,
        Kind::Commits => life::run::<commits::Ledger>,
        Kind::Teams => life::run::<teams::Teams>,
        Kind::Producers => life::run::<producers::Producers>,
        Kind::Schedules => life::run::<schedules::Schedules>,
        Kind::Watches => life::run::<watches::Watches>,
        Kind::Memory => life::run::<memory::Memory>,
    };
    run(plan, clusters)
}
