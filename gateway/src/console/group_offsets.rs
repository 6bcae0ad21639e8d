//! Moves a group's position in two steps: plan the move, then apply exactly the planned offsets.

use axum::Json;
use axum::extract::{Path, Query};
use felix_client::{CallFailed, Client, Group, Start};
use felix_meta::limits::SHARDS_MAX;
use serde::{Deserialize, Serialize};
use utoipa::ToSchema;

use super::caller::Caller;
use super::groups::{self, ShardProgress};
use super::records::Log;
use super::refusal::Refusal;
use super::streams::{self, Shard};

/// A group's current and target position on one shard.
#[derive(Debug, Serialize, ToSchema)]
pub(super) struct Move {
    shard: u32,
    #[schema(required)]
    current: Option<u64>,
    start: u64,
    end: u64,
    target: u64,
    moved: bool,
    #[schema(required)]
    effect: Option<MoveEffect>,
}

/// What a move does to a shard's jobs. An older broker does not report it.
#[derive(Debug, Serialize, ToSchema)]
struct MoveEffect {
    /// The finished jobs that run again.
    repeated: u64,
    /// The running and retrying jobs that start again.
    restarted: u64,
    /// The unfinished jobs that never run.
    dropped: u64,
    dropped_offsets: Vec<MoveGap>,
}

/// Consecutive offsets that a move drops.
#[derive(Debug, Serialize, ToSchema)]
struct MoveGap {
    first: u64,
    last: u64,
}

/// The planned or applied change to a group's position on each shard.
#[derive(Debug, Serialize, ToSchema)]
pub(super) struct Moves {
    moves: Vec<Move>,
}

/// The query parameters for previewing a move.
#[derive(Debug, Deserialize)]
pub(super) struct PreviewQuery {
    to: String,
    shard: Option<u32>,
}

/// The body of a seek request: the target offsets that the user saw in the preview.
#[derive(Debug, Deserialize)]
#[serde(deny_unknown_fields)]
pub(super) struct SeekBody {
    offsets: Vec<Target>,
}

#[derive(Debug, Deserialize)]
#[serde(deny_unknown_fields)]
struct Target {
    shard: u32,
    offset: u64,
}

type Names = Path<(String, String, String)>;

/// Shows what a move would do, and changes nothing.
pub(super) async fn plan(
    caller: Caller,
    Path((namespace, stream, group)): Names,
    Query(wanted): Query<PreviewQuery>,
) -> Result<Json<Moves>, Refusal> {
    let client = caller.client(&namespace).await?;
    let found = GroupShards::fetch(&client, &namespace, &stream, &group).await?;
    let handle = client.group(&stream, &group)?;
    let mut moves = Vec::new();
    for (standing, shard) in found.pairs(wanted.shard)? {
        let log = Log {
            client: &client,
            namespace: &namespace,
            stream: &stream,
            shard: shard.shard,
        };
        let target = log.start_position(&wanted.to, shard).await?;
        moves.push(Move::plan(&handle, standing, shard, target).await?);
    }
    Ok(Json(Moves { moves }))
}

/// Moves a group to the offsets that the user previewed, and cancels its workers' claims on records.
pub(super) async fn seek(
    caller: Caller,
    Path((namespace, stream, group)): Names,
    Json(agreed): Json<SeekBody>,
) -> Result<Json<Moves>, Refusal> {
    if agreed.offsets.is_empty() || agreed.offsets.len() > SHARDS_MAX as usize {
        return Err(Refusal::invalid(format!(
            "the request must list 1 to {SHARDS_MAX} shards"
        )));
    }
    let client = caller.client(&namespace).await?;
    let found = GroupShards::fetch(&client, &namespace, &stream, &group).await?;
    let handle = client.group(&stream, &group)?;
    // Check every target before moving anything.
    let mut moves = Vec::new();
    for target in &agreed.offsets {
        let pairs = found.pairs(Some(target.shard))?;
        for (standing, shard) in pairs {
            if !(shard.start..=shard.end).contains(&target.offset) {
                let message = format!(
                    "offset {} is outside the range {}..={} of shard {}; plan the move again",
                    target.offset, shard.start, shard.end, target.shard
                );
                return Err(Refusal::invalid(message));
            }
            moves.push(Move::plan(&handle, standing, shard, target.offset).await?);
        }
    }
    for one in &mut moves {
        let position = handle.seek(one.shard, Start::Offset(one.target)).await?;
        one.target = position.offset;
        one.moved = position.moved;
    }
    Ok(Json(Moves { moves }))
}

/// A group and the shards it reads.
struct GroupShards {
    standings: Vec<ShardProgress>,
    shards: Vec<Shard>,
}

impl GroupShards {
    async fn fetch(
        client: &Client,
        namespace: &str,
        stream: &str,
        group: &str,
    ) -> Result<Self, Refusal> {
        let shards = streams::fetch(client, namespace, stream).await?.shards;
        let standings = groups::fetch(client, stream, group).await?.shards;
        Ok(Self { standings, shards })
    }

    /// Pairs each shard with the group's progress on it. If `only` is set, returns just that shard's pair.
    fn pairs(&self, only: Option<u32>) -> Result<Vec<(&ShardProgress, &Shard)>, Refusal> {
        let wanted = |shard: u32| only.is_none_or(|only| only == shard);
        let pairs = self
            .standings
            .iter()
            .filter(|standing| wanted(standing.shard));
        let pairs: Vec<_> = pairs
            .filter_map(|standing| {
                let shard = self
                    .shards
                    .iter()
                    .find(|shard| shard.shard == standing.shard)?;
                Some((standing, shard))
            })
            .collect();
        match (only, pairs.is_empty()) {
            (Some(shard), true) => Err(Refusal::invalid(format!("there is no shard {shard}"))),
            _ => Ok(pairs),
        }
    }
}

impl Move {
    async fn plan(
        group: &Group,
        standing: &ShardProgress,
        shard: &Shard,
        target: u64,
    ) -> Result<Self, Refusal> {
        let plan = match group.plan_seek(shard.shard, Start::Offset(target)).await {
            Err(CallFailed::Unsupported { .. }) => None,
            plan => Some(plan?),
        };
        let effect = plan.map(|plan| {
            let gaps = plan.dropped_offsets.iter().map(|range| MoveGap {
                first: range.start,
                last: range.end.saturating_sub(1),
            });
            MoveEffect {
                repeated: plan.repeated,
                restarted: plan.restarted,
                dropped: plan.dropped,
                dropped_offsets: gaps.collect(),
            }
        });
        Ok(Self {
            shard: shard.shard,
            current: standing.committed,
            start: shard.start,
            end: shard.end,
            target,
            moved: false,
            effect,
        })
    }
}
