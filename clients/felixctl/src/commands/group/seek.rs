//! `group create` and `group seek`: sets a group's position.

use felix_client::{CallFailed, Group, Position, SeekPlan};

use super::{Open, warn_of_creation};
use crate::cli::GroupOf;
use crate::commands::App;
use crate::commands::history::StoreWait;
use crate::commands::sub::reading::client_start;
use crate::confirm::{self, Confirmation};
use crate::exit::Failure;
use crate::output::{counted, row};
use crate::parse::Start;

/// How many ranges of dropped jobs the question names.
const RANGES_NAMED: usize = 10;

/// A group, its shards, and their new position.
struct Move<'a> {
    open: Open,
    args: &'a GroupOf,
    group: Group,
    shards: Vec<u32>,
    to: Start,
}

pub(super) async fn create(app: &App, args: &GroupOf, at: Start) -> Result<(), Failure> {
    let wanted = Move::new(app, args, at).await?;
    let mut positions = Vec::new();
    for &shard in &wanted.shards {
        let created = wanted.group.create(shard, client_start(at)).await;
        positions.push(wanted.explained(shard, created).await?);
    }
    wanted.report(app, &positions).await
}

pub(super) async fn seek(
    app: &App,
    args: &GroupOf,
    to: Start,
    asking: Confirmation,
) -> Result<(), Failure> {
    let wanted = Move::new(app, args, to).await?;
    let unknown = wanted
        .open
        .unknown_group(app, &args.stream, &args.group)
        .await?;
    let agreed = match asking == Confirmation::Ask && unknown.is_none() {
        true => wanted.ask().await?,
        false => Vec::new(),
    };
    let mut positions = Vec::new();
    for (index, &shard) in wanted.shards.iter().enumerate() {
        // Go to the offset that the user agreed to, unless retention may have removed it since.
        let planned = agreed.get(index).filter(|_| !matches!(to, Start::Earliest));
        let target = planned.map_or(to, |plan| Start::Offset(plan.offset));
        let sought = wanted.group.seek(shard, client_start(target)).await;
        positions.push(wanted.explained(shard, sought).await?);
    }
    if let Some(unknown) = unknown {
        warn_of_creation(app, &args.group, &unknown);
    }
    wanted.report(app, &positions).await
}

pub(super) async fn dry_run(app: &App, args: &GroupOf, to: Start) -> Result<(), Failure> {
    row! {
        struct Row {
            shard: u32,
            offset: u64,
            repeated: u64,
            restarted: u64,
            dropped: u64,
            dropped_jobs: Vec<String>,
        }
    }
    let wanted = Move::new(app, args, to).await?;
    wanted.open.warn_if_unknown(app, args).await?;
    let plans = wanted.plans().await?;
    let rows = wanted.shards.iter().zip(&plans).map(|(&shard, plan)| Row {
        shard,
        offset: plan.offset,
        repeated: plan.repeated,
        restarted: plan.restarted,
        dropped: plan.dropped,
        dropped_jobs: dropped_jobs(shard, plan).collect(),
    });
    wanted.open.client.close().await;
    Ok(app.output.list("felixctl.group.seek.plan/1", rows)?)
}

impl<'a> Move<'a> {
    async fn new(app: &App, args: &'a GroupOf, to: Start) -> Result<Self, Failure> {
        let open = Open::new(app).await?;
        let shards = open.shards(app, &args.stream, args.shard).await?;
        if shards.len() > 1 && matches!(to, Start::Offset(1..) | Start::Position(_)) {
            return Err(Failure::usage(
                "an offset needs --shard, because each shard has its own offsets",
            ));
        }
        Ok(Self {
            group: open.group(&args.stream, &args.group)?,
            shards,
            open,
            args,
            to,
        })
    }

    async fn plans(&self) -> Result<Vec<SeekPlan>, Failure> {
        let mut plans = Vec::new();
        for &shard in &self.shards {
            let plan = self.group.plan_seek(shard, client_start(self.to)).await;
            plans.push(self.explained(shard, plan).await?);
        }
        Ok(plans)
    }

    /// Asks for confirmation if the move repeats or drops a job. Returns no plans if the broker does not give them.
    async fn ask(&self) -> Result<Vec<SeekPlan>, Failure> {
        let name = &self.args.group;
        let plans = match self.plans().await {
            Err(failure)
                if matches!(failure.code.as_deref(), Some("unsupported" | "forbidden")) =>
            {
                let what = "may repeat finished jobs, or drop unfinished ones";
                return confirm::accept(what, name, Confirmation::Ask).map(|()| Vec::new());
            }
            plans => plans?,
        };
        let sum = |count: fn(&SeekPlan) -> u64| {
            Some(plans.iter().map(count).sum::<u64>()).filter(|sum| *sum > 0)
        };
        let ranges = self.shards.iter().zip(&plans);
        let mut named: Vec<String> = ranges
            .flat_map(|(&shard, plan)| dropped_jobs(shard, plan))
            .collect();
        if named.len() > RANGES_NAMED {
            named.truncate(RANGES_NAMED);
            named.push("…".to_owned());
        }
        let consequences = [
            sum(|it| it.repeated).map(|jobs| format!("repeats {}", counted(jobs, "finished job"))),
            sum(|it| it.restarted)
                .map(|jobs| format!("restarts {}", counted(jobs, "running or retrying job"))),
            sum(|it| it.dropped).map(|jobs| {
                format!(
                    "drops {} ({})",
                    counted(jobs, "unfinished job"),
                    named.join(", ")
                )
            }),
        ];
        let consequences: Vec<String> = consequences.into_iter().flatten().collect();
        if !consequences.is_empty() {
            confirm::accept(&consequences.join(" and "), name, Confirmation::Ask)?;
        }
        Ok(plans)
    }

    /// Adds the state of the history store to the failure of a lookup by time.
    async fn explained<T>(&self, shard: u32, answer: Result<T, CallFailed>) -> Result<T, Failure> {
        match answer.map_err(Failure::from) {
            Err(failure) if matches!(self.to, Start::At(_) | Start::Ago(_)) => {
                let wait = StoreWait::new(&self.open.client, &self.open.settings);
                Err(wait.explain_lookup(&self.args.stream, shard, failure).await)
            }
            answer => answer,
        }
    }

    async fn report(self, app: &App, positions: &[Position]) -> Result<(), Failure> {
        row! { struct Row { shard: u32, offset: u64, moved: bool } }
        self.open.client.close().await;
        let rows = self
            .shards
            .iter()
            .zip(positions)
            .map(|(&shard, position)| Row {
                shard,
                offset: position.offset,
                moved: position.moved,
            });
        Ok(app.output.list("felixctl.group.position/1", rows)?)
    }
}

/// The dropped jobs, as `SHARD/OFFSET` or `SHARD/FIRST-LAST`.
fn dropped_jobs(shard: u32, plan: &SeekPlan) -> impl Iterator<Item = String> {
    plan.dropped_offsets.iter().map(move |range| {
        let (first, last) = (range.start, range.end.saturating_sub(1));
        match first == last {
            true => format!("{shard}/{first}"),
            false => format!("{shard}/{first}-{last}"),
        }
    })
}
