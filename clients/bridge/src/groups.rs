//! Serves the calls on consumer groups.

use felix_client::{
    ActiveJob, Claim, Client, DeadLetter, Group, GroupRecord, Origin, PollOptions, Rate,
    RetryPolicy, Start,
};

use crate::args::Args;
use crate::failure::{Failure, Outcome};
use crate::read::require_one_shard;
use crate::value::{Value, fields, row};

pub(crate) fn group(client: &Client, args: &mut Args) -> Outcome<Group> {
    Ok(client.group(&args.text("stream")?, &args.text("group")?)?)
}

pub(crate) async fn call(group: Group, name: &str, args: Args) -> Outcome {
    match name {
        "poll" => Box::pin(poll(&group, args)).await,
        "ack" | "nack" | "release" | "extend" | "set_aside" => {
            Box::pin(settle(&group, name, args)).await
        }
        "pause" => Ok(Box::pin(group.pause()).await?.into()),
        "resume" => Ok(Box::pin(group.resume()).await?.into()),
        "configure" => Box::pin(configure(&group, args)).await,
        _ => Box::pin(on_shards(&group, name, args)).await,
    }
}

/// Converts a record to the row `shard, offset, attempts, payload, key, headers, time, skipped`, followed by the two
/// fields of its origin.
pub(crate) fn record(record: GroupRecord) -> Value {
    row![
        record.shard,
        record.offset,
        record.attempts,
        record.value.unwrap_or_default(),
        record.key,
        Value::headers(record.headers),
        Value::Int(record.timestamp_ms),
        Value::int(record.skipped_before),
        record.origin.group,
        record.origin.incarnation,
    ]
}

pub(crate) fn origin(args: &mut Args) -> Outcome<Origin> {
    let (group, incarnation) = args.or_default("origin")?;
    Ok(Origin { group, incarnation })
}

async fn poll(group: &Group, mut args: Args) -> Outcome {
    let defaults = PollOptions::default();
    let options = PollOptions {
        max_records: args
            .optional("max_records")?
            .unwrap_or(defaults.max_records),
        wait: args.optional("wait")?.unwrap_or(defaults.wait),
        visibility: args.or_default("visibility")?,
        consumer: args.optional("consumer")?,
        reclaim: args.or_default("reclaim")?,
    };
    let records = group.poll(args.or_default("shard")?, &options).await?;
    Ok(Value::list(records.into_iter().map(record)))
}

/// Settles `claims`, which are pairs of offset and attempts.
async fn settle(group: &Group, name: &str, mut args: Args) -> Outcome {
    let origin = origin(&mut args)?;
    let group = group.pinned(origin);
    let shard = args.required("shard")?;
    let claims = args.required::<Vec<(u64, u32)>>("claims")?.into_iter();
    let claims: Vec<_> = claims
        .map(|(offset, attempts)| Claim { offset, attempts })
        .collect();
    if let [claim] = claims.as_slice()
        && let Some(job) = group.active_job(origin, shard, *claim)
    {
        return Box::pin(settle_in_handler(&job, name, args)).await;
    }
    let unsettled = match name {
        "ack" => group.ack(shard, &claims, None).await?,
        "nack" => {
            group
                .nack(shard, &claims, args.or_default("delay")?, None)
                .await?
        }
        "release" => group.release(shard, &claims, None).await?,
        "extend" => {
            group
                .extend(shard, &claims, args.required("visibility")?, None)
                .await?
                .1
        }
        _ => {
            group
                .set_aside(shard, &claims, &args.text("reason")?, None)
                .await?
        }
    };
    let Some(first) = unsettled.first() else {
        return Ok(Value::Null);
    };
    let offset = first.claim.offset;
    let code = &first.code;
    let message =
        format!("offset {offset} of shard {shard} is not claimed by this delivery ({code})");
    Err(Failure::new("other", code, message))
}

/// Settles a job that a worker is running. The worker holds the claim under its own name, and must not settle it again.
async fn settle_in_handler(job: &ActiveJob, name: &str, mut args: Args) -> Outcome {
    match name {
        "ack" => job.ack().await?,
        "nack" => {
            let delay = Some(args.or_default("delay")?);
            job.fail("the handler called nack", delay).await?;
        }
        "release" => job.release().await?,
        "extend" => job.extend(args.required("visibility")?).await?,
        _ => job.set_aside(&args.text("reason")?).await?,
    }
    Ok(Value::Null)
}

/// Changes only the group settings that the call passes. Setting a limit to 0 removes it.
async fn configure(group: &Group, mut args: Args) -> Outcome {
    let mut settings = group.settings().await?;
    settings.shared = args.optional("shared")?.unwrap_or(settings.shared);
    if let Some(jobs) = args.optional("max_running")? {
        settings.max_running = (jobs > 0).then_some(jobs);
    }
    if let Some((jobs, per)) = args.optional("rate")? {
        settings.rate = (jobs > 0).then_some(Rate { jobs, per });
    }
    Ok(group.set_settings(settings).await?.into())
}

/// Runs a call on the given `shard`, or on every shard if none is given, and lists the results.
async fn on_shards(group: &Group, name: &str, mut args: Args) -> Outcome {
    let start: Start = args.or_default("start")?;
    let shards = match args.optional::<u32>("shard")? {
        Some(shard) => shard..=shard,
        None => {
            let shards = group.shards().await?;
            if matches!(start, Start::Offset(1..)) {
                require_one_shard(shards)?;
            }
            0..=shards.saturating_sub(1)
        }
    };
    let offsets: Option<Vec<u64>> = args.optional("offsets")?;
    let limit = args.optional("limit")?.unwrap_or(usize::MAX);
    let is_forced: bool = args.or_default("force")?;
    let policy = retry_policy(&mut args)?;
    let mut results = Vec::new();
    for shard in shards {
        match name {
            "dead_letters" if results.len() >= limit => break,
            "dead_letters" => {
                let letters = group
                    .dead_letters(shard, None, limit - results.len())
                    .await?;
                results.extend(letters.into_iter().map(|it| dead_letter(shard, it)));
            }
            "redrive" | "discard" => {
                let moved = match name {
                    "redrive" => group.redrive(shard, offsets.as_deref()).await?,
                    _ => group.discard(shard, offsets.as_deref()).await?,
                };
                if let Some(offset) = moved.missing.first() {
                    let message = format!("offset {offset} of shard {shard} is not a dead letter");
                    return Err(Failure::new("other", "invalid_request", message));
                }
                results.push(Value::int(moved.count));
            }
            "seek" => drop(group.seek(shard, start).await?),
            "delete" if is_forced => drop(group.force_delete(shard).await?),
            "delete" => drop(group.delete(shard).await?),
            "set_retry_policy" => group.set_retry_policy(shard, Some(policy)).await?,
            "describe" => {
                let standing = group.describe(shard).await?;
                results.push(fields! {
                    shard: shard,
                    committed: standing.committed,
                    tail: standing.tail,
                    lag: Value::int(standing.lag),
                    in_flight: Value::int(standing.in_flight),
                    owed: Value::int(standing.owed),
                    dead_letters: Value::int(standing.dead_letters),
                });
            }
            _ => return Err(Failure::unknown_call(name)),
        }
    }
    Ok(Value::List(results))
}

fn retry_policy(args: &mut Args) -> Outcome<RetryPolicy> {
    let mut policy = RetryPolicy::default();
    policy.attempts = args.optional("attempts")?.unwrap_or(policy.attempts);
    policy.backoff = args.optional("backoff")?.unwrap_or(policy.backoff);
    policy.backoff_max = args.optional("backoff_max")?.unwrap_or(policy.backoff_max);
    policy.multiplier = args.optional("multiplier")?.unwrap_or(policy.multiplier);
    policy.jitter_percent = args
        .optional("jitter_percent")?
        .unwrap_or(policy.jitter_percent);
    Ok(policy)
}

fn dead_letter(shard: u32, letter: DeadLetter) -> Value {
    fields! {
        shard: shard,
        offset: letter.offset,
        attempts: letter.attempts,
        reason: letter.reason,
        key: letter.key,
        payload: letter.value.unwrap_or_default(),
    }
}
