//! The simulator's command line: runs many seeds, or replays one.

use std::collections::BTreeMap;
use std::process::ExitCode;

use clap::{Parser, Subcommand, ValueEnum};
use felix_sim::campaign::Campaign;
use felix_sim::readings::{self, Kind};
use felix_sim::{Mode, Plan, cluster, hosts, ledger, moves, run_twice, transactions, uploads};

/// Simulates a broker from seeds and checks every promise it makes about its log.
#[derive(Debug, Parser)]
struct Arguments {
    #[command(subcommand)]
    command: Command,
}

#[derive(Debug, Subcommand)]
enum Command {
    /// Runs seeds until the broker has crashed often enough. Fails at the first broken promise.
    Campaign {
        /// How many kills and power cuts, in all modes together.
        #[arg(long, default_value_t = 10_000)]
        crashes: u64,
        /// The first seed.
        #[arg(long, default_value_t = 1)]
        seed: u64,
        /// The sync modes in which each seed runs.
        #[arg(long, value_enum, default_value_t = Modes::All)]
        mode: Modes,
    },
    /// Runs seeds with each kind of data on one broker. Fails at the first broken rule.
    Readings {
        /// How many seeds, each in every kind and sync mode.
        #[arg(long, default_value_t = 1_000)]
        seeds: u64,
        /// The first seed.
        #[arg(long, default_value_t = 1)]
        seed: u64,
        /// The kind of data to simulate.
        #[arg(long, value_enum, default_value_t = Kinds::All)]
        kind: Kinds,
        /// Run the first seed only, in this mode, and print what happens.
        #[arg(long, value_enum)]
        print: Option<Modes>,
    },
    /// Runs seeds with three members of a raft ledger, and checks their clients' answers against one history. Fails
    /// at the first broken promise.
    Ledger {
        /// How many seeds.
        #[arg(long, default_value_t = 500)]
        seeds: u64,
        /// The first seed.
        #[arg(long, default_value_t = 1)]
        seed: u64,
        /// Run the first seed only, and print what happens.
        #[arg(long)]
        print: bool,
    },
    /// Runs seeds with the control plane of three and five hosts, over faulty links. Lists every broken promise.
    Hosts {
        /// How many seeds.
        #[arg(long, default_value_t = 1_000)]
        seeds: u64,
        /// The first seed.
        #[arg(long, default_value_t = 1)]
        seed: u64,
        /// A rule to leave out.
        #[arg(long, value_enum)]
        twin: Vec<hosts::Twin>,
        /// Run the first seed only, and print what happens.
        #[arg(long)]
        print: bool,
    },
    /// Runs seeds with replicated logs on three and five brokers, and with each kind of data on them. Fails at the first broken rule.
    Cluster {
        /// How many seeds.
        #[arg(long, default_value_t = 1_000)]
        seeds: u64,
        /// The first seed.
        #[arg(long, default_value_t = 1)]
        seed: u64,
        /// Run the first seed only, and print what happens.
        #[arg(long)]
        print: bool,
    },
    /// Runs seeds in which the control plane moves shards while brokers die, fill up, join and drain. Fails at the first broken rule.
    Moves {
        /// How many seeds.
        #[arg(long, default_value_t = 1_000)]
        seeds: usize,
        /// The first seed.
        #[arg(long, default_value_t = 1)]
        seed: u64,
        /// Run the first seed only, and print what happens.
        #[arg(long)]
        print: bool,
    },
    /// Runs seeds with transactions across streams, offsets and a cache. Fails at the first broken rule.
    Transactions {
        /// How many seeds.
        #[arg(long, default_value_t = 1_000)]
        seeds: usize,
        /// The first seed.
        #[arg(long, default_value_t = 1)]
        seed: u64,
        /// Run the first seed only, and print what happens.
        #[arg(long)]
        print: bool,
    },
    /// Runs seeds that keep a log's history in a faulty object store, without and with a loss. Fails at the first
    /// broken rule.
    History {
        /// How many seeds.
        #[arg(long, default_value_t = 1_000)]
        seeds: usize,
        /// The first seed.
        #[arg(long, default_value_t = 1)]
        seed: u64,
        /// Run the first seed only, and print what happens.
        #[arg(long)]
        print: bool,
    },
    /// Runs one seed again and prints what happens.
    Replay {
        /// The seed.
        #[arg(long)]
        seed: u64,
        /// The sync mode.
        #[arg(long, value_enum)]
        mode: Modes,
        /// Print only the violations.
        #[arg(long)]
        quiet: bool,
    },
}

#[derive(Clone, Copy, Debug, ValueEnum)]
#[value(rename_all = "snake_case")]
enum Modes {
    OnCommit,
    Periodic,
    None,
    All,
}

impl Modes {
    fn modes(self) -> Vec<Mode> {
        match self {
            Self::OnCommit => vec![Mode::OnCommit],
            Self::Periodic => vec![Mode::Periodic],
            Self::None => vec![Mode::None],
            Self::All => Mode::ALL.to_vec(),
        }
    }
}

#[derive(Clone, Copy, Debug, ValueEnum)]
enum Kinds {
    Cache,
    Groups,
    Commits,
    Teams,
    Producers,
    Schedules,
    Watches,
    Memory,
    All,
}

impl Kinds {
    fn kinds(self) -> Vec<Kind> {
        match self {
            Self::Cache => vec![Kind::Cache],
            Self::Groups => vec![Kind::Groups],
            Self::Commits => vec![Kind::Commits],
            Self::Teams => vec![Kind::Teams],
            Self::Producers => vec![Kind::Producers],
            Self::Schedules => vec![Kind::Schedules],
            Self::Watches => vec![Kind::Watches],
            Self::Memory => vec![Kind::Memory],
            Self::All => Kind::ALL.to_vec(),
        }
    }
}

fn main() -> ExitCode {
    match Arguments::parse().command {
        Command::Campaign {
            crashes,
            seed,
            mode,
        } => campaign(crashes, seed, mode),
        Command::Readings {
            seeds,
            seed,
            kind,
            print: None,
        } => readings(seeds, seed, kind.kinds()),
        Command::Readings {
            seed,
            kind,
            print: Some(modes),
            ..
        } => show(seed, &kind.kinds(), &modes.modes()),
        Command::Ledger {
            seeds,
            seed,
            print: false,
        } => ledgers(seeds, seed),
        Command::Ledger { seed, .. } => show_ledger(seed),
        Command::Hosts {
            seeds,
            seed,
            twin,
            print,
        } => {
            let seeds = (seed..=u64::MAX).take(if print { 1 } else { seeds as usize });
            let twins = &*twin.leak();
            bad_hosts(seeds.map(|seed| hosts::Plan {
                seed,
                twins,
                is_printed: print,
            }))
        }
        Command::Cluster { seeds, seed, print } => {
            let seeds = (seed..=u64::MAX).take(if print { 1 } else { seeds as usize });
            clusters(seeds.map(|seed| cluster::Plan {
                is_printed: print,
                ..cluster::Plan::of(seed)
            }))
        }
        Command::Moves { seeds, seed, print } => {
            let seeds = (seed..=u64::MAX).take(if print { 1 } else { seeds });
            plan_moves(seeds.map(|seed| moves::Plan {
                is_printed: print,
                ..moves::Plan::of(seed)
            }))
        }
        Command::Transactions { seeds, seed, print } => {
            let seeds = (seed..=u64::MAX).take(if print { 1 } else { seeds });
            transact(seeds.map(|seed| transactions::Plan {
                is_printed: print,
                ..transactions::Plan::of(seed)
            }))
        }
        Command::History { seeds, seed, print } => {
            let seeds = (seed..=u64::MAX).take(if print { 1 } else { seeds });
            let plans = seeds.flat_map(|seed| {
                [
                    uploads::Plan::of,
                    uploads::Plan::with_loss,
                    uploads::Plan::with_lost_pieces,
                ]
                .map(|plan| plan(seed))
            });
            keep_history(plans.map(|plan| uploads::Plan {
                is_printed: print,
                ..plan
            }))
        }
        Command::Replay { seed, mode, quiet } => replay(seed, mode, quiet),
    }
}

fn campaign(crashes: u64, seed: u64, mode: Modes) -> ExitCode {
    println!("seed {seed}");
    let summary = Campaign {
        crashes,
        seed,
        modes: mode.modes(),
    }
    .run(&mut std::io::stderr());
    println!("{summary}");
    exit(summary.broken.is_none())
}

fn readings(seeds: u64, seed: u64, kinds: Vec<Kind>) -> ExitCode {
    println!("seed {seed}");
    let campaign = readings::Campaign { seeds, seed, kinds };
    let summary = campaign.run(&mut std::io::stderr());
    println!("{summary}");
    exit(summary.broken.is_none())
}

fn ledgers(seeds: u64, seed: u64) -> ExitCode {
    println!("seed {seed}");
    let twin = ledger::Twin::Sound;
    let summary = ledger::Campaign { seeds, seed, twin }.run(&mut std::io::stderr());
    println!("{summary}");
    exit(summary.broken.is_none())
}

fn bad_hosts(plans: impl Iterator<Item = hosts::Plan>) -> ExitCode {
    let (mut runs, mut broken, mut longest) = (0, 0, (std::time::Duration::ZERO, 0));
    for plan in plans {
        let outcome = hosts::run(plan);
        runs += 1;
        if let Ok(outcome) = &outcome
            && outcome.violations.is_empty()
        {
            longest = longest.max((outcome.longest_pause, plan.seed));
        } else {
            broken += 1;
            println!(
                "felix-sim hosts --print --seed {}: {:?}",
                plan.seed,
                outcome.map(|it| it.violations)
            );
        }
    }
    let (pause, seed) = longest;
    println!(
        "{broken} of {runs} runs broke a promise; otherwise a shard paused for up to {pause:?} (seed {seed})"
    );
    exit(broken == 0)
}

fn clusters(plans: impl Iterator<Item = cluster::Plan>) -> ExitCode {
    let (mut tally, mut answered, mut failovers) = (cluster::Tally::default(), 0, 0);
    for plan in plans {
        let outcome = cluster::run(plan);
        let data = readings::run_replicated(readings::Plan::on(plan), plan);
        let of_log = outcome.violations.iter().map(ToString::to_string);
        let of_data = data.violations.iter().map(ToString::to_string);
        if let Some(violation) = of_log.chain(of_data).next() {
            println!("{violation}");
            println!(
                "replay with: felix-sim cluster --seed {} --print",
                plan.seed
            );
            return ExitCode::FAILURE;
        }
        tally += outcome.tally;
        answered += data.tally.acked;
        failovers += data.tally.crashes();
    }
    println!("no rule was broken: {tally:?}");
    println!("all kinds of data answered {answered} requests across {failovers} failovers");
    ExitCode::SUCCESS
}

fn plan_moves(plans: impl Iterator<Item = moves::Plan>) -> ExitCode {
    let mut tally = moves::Tally::default();
    for plan in plans {
        let outcome = moves::run(plan);
        if let Some(violation) = outcome.violation {
            println!("{violation}");
            println!("replay with: felix-sim moves --seed {} --print", plan.seed);
            return ExitCode::FAILURE;
        }
        tally += outcome.tally;
    }
    println!("no rule was broken: {tally:?}");
    ExitCode::SUCCESS
}

fn transact(plans: impl Iterator<Item = transactions::Plan>) -> ExitCode {
    let mut tally = transactions::Tally::default();
    for plan in plans {
        let (seed, outcome) = (plan.seed, transactions::run(plan));
        if let Some(violation) = outcome.violations.first() {
            println!("{violation}");
            println!("replay with: felix-sim transactions --seed {seed} --print");
            return ExitCode::FAILURE;
        }
        tally += outcome.tally;
    }
    println!("no rule was broken: {:?}", tally.0);
    ExitCode::SUCCESS
}

fn keep_history(plans: impl Iterator<Item = uploads::Plan>) -> ExitCode {
    let mut tally = BTreeMap::<_, u64>::new();
    for plan in plans {
        let outcome = uploads::run(plan);
        if let Some(violation) = outcome.violation {
            println!("{violation}");
            println!(
                "replay with: felix-sim history --seed {} --print",
                plan.seed
            );
            return ExitCode::FAILURE;
        }
        for (event, count) in outcome.tally {
            *tally.entry(event).or_default() += count;
        }
    }
    println!("no rule was broken: {tally:?}");
    ExitCode::SUCCESS
}

fn show_ledger(seed: u64) -> ExitCode {
    let mut plan = ledger::Plan::of(seed);
    plan.is_printed = true;
    let outcome = ledger::run(plan);
    println!("{:?}", outcome.tally);
    println!("transcript hash {:016x}", outcome.hash);
    for violation in &outcome.violations {
        println!("{violation}");
    }
    exit(outcome.violations.is_empty())
}

fn show(seed: u64, kinds: &[Kind], modes: &[Mode]) -> ExitCode {
    let mut found = false;
    for kind in kinds {
        for mode in modes {
            let mut plan = readings::Plan::of(seed, *kind, *mode);
            plan.is_printed = true;
            for violation in readings::run(plan).violations {
                println!("{violation}");
                found = true;
            }
        }
    }
    exit(!found)
}

fn exit(is_good: bool) -> ExitCode {
    if is_good {
        ExitCode::SUCCESS
    } else {
        ExitCode::FAILURE
    }
}

fn replay(seed: u64, mode: Modes, quiet: bool) -> ExitCode {
    let mut found = false;
    for mode in mode.modes() {
        let plan = Plan::of(seed, mode);
        let outcome = run_twice(if quiet { plan } else { plan.printed() });
        println!(
            "seed {seed}, sync {mode}, transcript hash {:016x}",
            outcome.hash
        );
        for violation in &outcome.violations {
            println!("{violation}");
            found = true;
        }
    }
    exit(!found)
}
