//! Lists and counts a group's jobs, retries and cancels them, and pauses the group.

use axum::Json;
use axum::extract::{Path, Query};
use felix_client::{Group, JobAddress, JobState, JobStatus};
use serde::{Deserialize, Serialize};
use utoipa::ToSchema;

use super::caller::Caller;
use super::groups::check_exists;
use super::limits::JOBS;
use super::refusal::Refusal;
use super::shown::Listing;

/// A job of a group.
#[derive(Debug, Serialize, ToSchema)]
pub(super) struct GroupJob {
    shard: u32,
    offset: u64,
    state: &'static str,
    #[schema(required)]
    attempts: Option<u32>,
    #[schema(required)]
    worker: Option<String>,
    #[schema(required)]
    running_since_ms: Option<u64>,
    /// Null for a retrying job that waits only for a worker.
    #[schema(required)]
    retry_at_ms: Option<u64>,
    #[schema(required)]
    error: Option<String>,
}

/// The query of a listing of jobs.
#[derive(Debug, Deserialize)]
#[serde(deny_unknown_fields)]
pub(super) struct ListQuery {
    #[serde(default)]
    state: ListedState,
    after: Option<String>,
}

#[derive(Clone, Copy, Debug, Default, Deserialize)]
#[serde(rename_all = "snake_case")]
enum ListedState {
    #[default]
    Running,
    Retrying,
}

/// The job to retry or cancel.
#[derive(Clone, Copy, Debug, Deserialize)]
#[serde(deny_unknown_fields)]
pub(super) struct ChosenJob {
    shard: u32,
    offset: u64,
}

/// How many jobs finished and failed in each period of the last day, oldest first.
#[derive(Debug, Serialize, ToSchema)]
pub(super) struct DayOfJobs {
    period_ms: u64,
    periods: Vec<JobCounts>,
}

#[derive(Debug, Serialize, ToSchema)]
struct JobCounts {
    start_ms: u64,
    done: u64,
    retried: u64,
    dead: u64,
}

/// On how many of its shards a group is paused.
#[derive(Debug, Serialize, ToSchema)]
pub(super) struct Pause {
    shards: u32,
    paused_shards: u32,
}

/// Whether to pause a group or to resume it.
#[derive(Debug, Deserialize)]
#[serde(deny_unknown_fields)]
pub(super) struct PauseChange {
    paused: bool,
}

type Names = Path<(String, String, String)>;

/// Lists one page of jobs, in the order of shard and offset.
pub(super) async fn list(
    caller: Caller,
    names: Names,
    Query(wanted): Query<ListQuery>,
) -> Result<Json<Listing<GroupJob>>, Refusal> {
    let after = wanted.after.as_deref().map(str::parse::<JobAddress>);
    let after = after.transpose();
    let after = after.map_err(|bad| Refusal::invalid(format!("after is invalid: {bad}")))?;
    let state = match wanted.state {
        ListedState::Running => JobState::Running,
        ListedState::Retrying => JobState::Retrying,
    };
    let group = existing(&caller, names).await?;
    let page = group.jobs(state, after, JOBS).await?;
    Ok(Json(Listing {
        items: page.jobs.into_iter().map(GroupJob::from).collect(),
        next: page.next.map(|job| job.to_string()),
    }))
}

pub(super) async fn counts(caller: Caller, names: Names) -> Result<Json<DayOfJobs>, Refusal> {
    let day = existing(&caller, names).await?.job_counts().await?;
    let periods = day.periods.iter().map(|counts| JobCounts {
        start_ms: counts.start_ms,
        done: counts.done,
        retried: counts.retried,
        dead: counts.dead,
    });
    Ok(Json(DayOfJobs {
        period_ms: u64::try_from(day.period.as_millis()).unwrap_or(u64::MAX),
        periods: periods.collect(),
    }))
}

/// Ends a job's delay, and returns the job as it is then.
pub(super) async fn retry(
    caller: Caller,
    names: Names,
    Json(ChosenJob { shard, offset }): Json<ChosenJob>,
) -> Result<Json<GroupJob>, Refusal> {
    let group = existing(&caller, names).await?;
    let job = group.retry_now(JobAddress { shard, offset }).await?;
    Ok(Json(job.into()))
}

/// Cancels a job, and returns the job as it is then. It may have ended in another way first.
pub(super) async fn cancel(
    caller: Caller,
    names: Names,
    Json(ChosenJob { shard, offset }): Json<ChosenJob>,
) -> Result<Json<GroupJob>, Refusal> {
    let group = existing(&caller, names).await?;
    let job = group.cancel(JobAddress { shard, offset }).await?;
    Ok(Json(job.into()))
}

pub(super) async fn pause(caller: Caller, names: Names) -> Result<Json<Pause>, Refusal> {
    pause_of(&existing(&caller, names).await?).await
}

pub(super) async fn set_pause(
    caller: Caller,
    names: Names,
    Json(wanted): Json<PauseChange>,
) -> Result<Json<Pause>, Refusal> {
    let group = existing(&caller, names).await?;
    if wanted.paused {
        group.pause().await?;
    } else {
        group.resume().await?;
    }
    pause_of(&group).await
}

async fn pause_of(group: &Group) -> Result<Json<Pause>, Refusal> {
    let shards = group.shards().await?;
    let mut paused_shards = 0;
    for shard in 0..shards {
        paused_shards += u32::from(group.is_paused(shard).await?);
    }
    Ok(Json(Pause {
        shards,
        paused_shards,
    }))
}

/// A pause or a cancellation would create a misspelt group.
async fn existing(
    caller: &Caller,
    Path((namespace, stream, group)): Names,
) -> Result<Group, Refusal> {
    let client = caller.client(&namespace).await?;
    check_exists(&client, &stream, &group).await?;
    Ok(client.group(&stream, &group)?)
}

impl From<JobStatus> for GroupJob {
    fn from(job: JobStatus) -> Self {
        Self {
            shard: job.address.shard,
            offset: job.address.offset,
            state: job.state.name(),
            attempts: job.attempts,
            worker: job.worker,
            running_since_ms: job.running_since_ms,
            retry_at_ms: job.retry_at_ms,
            error: job.error,
        }
    }
}
