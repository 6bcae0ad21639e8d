//! Runs many seeds with each kind of data and sums up the results.

use std::collections::BTreeMap;
use std::fmt;
use std::io::Write;

use super::{Kind, Plan, run};
use crate::check::{Check, Violation};
use crate::plan::Mode;
use crate::tally::Tally;

/// The settings of a campaign.
#[derive(Clone, Debug)]
pub struct Campaign {
    /// The number of seeds. Each runs with every kind and mode.
    pub seeds: u64,
    /// The first seed; the others follow it.
    pub seed: u64,
    /// The kinds of data to simulate.
    pub kinds: Vec<Kind>,
}

/// The results of a campaign.
#[derive(Clone, Debug)]
pub struct Summary {
    /// The first seed.
    pub seed: u64,
    /// The number of seeds that were run.
    pub seeds: u64,
    /// The counts for each kind and mode.
    pub tallies: BTreeMap<(Kind, Mode), Tally>,
    /// The run that broke a rule, if any did, and how.
    pub broken: Option<(Plan, Vec<Violation>)>,
}

/// One seed in this many runs twice, to check that runs are deterministic.
const TWICE_EVERY: u64 = 16;

/// The number of seeds between progress lines.
const PROGRESS_EVERY: u64 = 500;

impl Campaign {
    /// Runs every seed, up to the first that breaks a rule.
    #[must_use]
    pub fn run(&self, progress: &mut impl Write) -> Summary {
        let mut summary = Summary {
            seed: self.seed,
            seeds: 0,
            tallies: BTreeMap::new(),
            broken: None,
        };
        for seed in self.seed..self.seed.saturating_add(self.seeds) {
            for kind in &self.kinds {
                for mode in Mode::ALL {
                    let plan = Plan::of(seed, *kind, mode);
                    let mut outcome = run(plan);
                    if seed.is_multiple_of(TWICE_EVERY) && run(plan).hash != outcome.hash {
                        outcome.violations.push(Violation {
                            check: Check::Determinism,
                            at: felix_model::TimeMs(0),
                            what: "two runs of one seed differ".to_owned(),
                        });
                    }
                    let tally = summary.tallies.entry((*kind, mode)).or_default();
                    tally.add(&outcome.tally);
                    if !outcome.violations.is_empty() {
                        summary.broken = Some((plan, outcome.violations));
                        return summary;
                    }
                }
            }
            summary.seeds += 1;
            if summary.seeds.is_multiple_of(PROGRESS_EVERY) {
                // Progress output is optional, so a failed write is ignored.
                let _ = writeln!(progress, "{} seeds, no rule was broken", summary.seeds);
            }
        }
        summary
    }
}

impl fmt::Display for Summary {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        writeln!(f, "seeds              {} from {}", self.seeds, self.seed)?;
        for ((kind, mode), tally) in &self.tallies {
            writeln!(
                f,
                "  {:<8} {:<10} {} runs, {} crashes, {} recoveries, {} torn tails, {} asked, {} answered, {} refused, {} delivered, {} compacted away",
                kind.name(),
                mode.name(),
                tally.runs,
                tally.crashes(),
                tally.recoveries,
                tally.torn.0,
                tally.sent,
                tally.acked,
                tally.refused,
                tally.delivered,
                tally.trimmed
            )?;
        }
        let crashes: u64 = self.tallies.values().map(Tally::crashes).sum();
        writeln!(f, "crashes            {crashes}")?;
        let Some((plan, violations)) = &self.broken else {
            return write!(f, "no rule was broken");
        };
        writeln!(
            f,
            "seed {} of {} with sync {} broke a rule:",
            plan.seed, plan.kind, plan.mode
        )?;
        for violation in violations {
            writeln!(f, "  {violation}")?;
        }
        write!(
            f,
            "replay it with: cargo run --release -p felix-sim -- readings --seed {} --kind {} --print {}",
            plan.seed, plan.kind, plan.mode
        )
    }
}
