//! `group policy`: shows and changes how a group retries failed jobs.

use std::time::Duration;

use felix_client::RetryPolicy;

use super::{Open, warn_of_creation};
use crate::cli::GroupPolicy;
use crate::commands::App;
use crate::exit::Failure;
use crate::output::{Report, row};
use crate::parse::show_duration;

/// How many retry delays are listed.
const DELAYS_SHOWN: u32 = 8;

pub(super) async fn run(app: &App, args: &GroupPolicy) -> Result<(), Failure> {
    let open = Open::new(app).await?;
    let group = open.group(&args.stream, &args.group)?;
    let shards = open.shards(app, &args.stream, None).await?;
    let mut policy = group.retry_policy(0).await?;
    let changed = changed(policy.unwrap_or_default(), args)?;
    let unknown = match open.unknown_group(app, &args.stream, &args.group).await? {
        Some(unknown) if changed.is_none() => return Err(unknown),
        unknown => unknown,
    };
    for shard in shards {
        if changed.is_some() || args.reset {
            policy = changed;
            group
                .set_retry_policy(shard, policy)
                .await
                .map_err(|error| match shard {
                    0 => Failure::from(error),
                    _ => Failure::from(error).with_hint(format!(
                        "only the shards before shard {shard} have the new policy; run the command again"
                    )),
                })?;
        } else if group.retry_policy(shard).await? != policy {
            app.output.warn(&format!(
                "shard {shard} has a different policy; set the policy again"
            ));
        }
    }
    if let Some(unknown) = unknown {
        warn_of_creation(app, &args.group, &unknown);
    }
    open.client.close().await;
    Ok(app.output.report(&report(&args.group, policy))?)
}

/// The policy with the values of the flags; `None` when no value was given.
fn changed(mut policy: RetryPolicy, args: &GroupPolicy) -> Result<Option<RetryPolicy>, Failure> {
    if args.attempts.or(args.multiplier).or(args.jitter).is_none()
        && args.backoff.or(args.backoff_max).is_none()
    {
        return Ok(None);
    }
    policy.attempts = args.attempts.unwrap_or(policy.attempts);
    policy.backoff = args.backoff.unwrap_or(policy.backoff);
    policy.backoff_max = args.backoff_max.unwrap_or(policy.backoff_max);
    policy.multiplier = args.multiplier.unwrap_or(policy.multiplier);
    policy.jitter_percent = args.jitter.unwrap_or(policy.jitter_percent);
    let backoff = show_duration(policy.backoff);
    let max = show_duration(policy.backoff_max);
    let limit = show_duration(RetryPolicy::DELAY_MAX);
    // Show durations in the units that the user types, not in milliseconds.
    let message = match policy.check() {
        Ok(()) => return Ok(Some(policy)),
        Err(_) if policy.backoff_max > RetryPolicy::DELAY_MAX => {
            format!("--backoff-max {max} is over the limit of {limit}")
        }
        Err(_) if policy.backoff > policy.backoff_max => {
            format!("--backoff {backoff} is longer than --backoff-max {max}")
        }
        Err(bad) => bad.to_string(),
    };
    Err(Failure::usage(message).with_code("bad_retry_policy"))
}

fn report(group: &str, own: Option<RetryPolicy>) -> Report {
    row! {
        struct Row<'a> {
            group: &'a str,
            default: bool,
            attempts: u32,
            backoff_ms: u64,
            backoff_max_ms: u64,
            multiplier: u32,
            jitter_percent: u32,
            delays: String,
        }
    }
    let policy = own.unwrap_or_default();
    let delays = (1..policy.attempts).map(|attempt| policy.delay(attempt));
    let total: Duration = delays.clone().sum();
    let mut shown: Vec<String> = delays
        .take(DELAYS_SHOWN as usize)
        .map(show_duration)
        .collect();
    if policy.attempts > DELAYS_SHOWN + 1 {
        shown.push("…".to_owned());
    }
    shown.push(format!("({} in all)", show_duration(total)));
    let row = Row {
        group,
        default: own.is_none(),
        attempts: policy.attempts,
        backoff_ms: policy.backoff_ms(),
        backoff_max_ms: policy.backoff_max_ms(),
        multiplier: policy.multiplier,
        jitter_percent: policy.jitter_percent,
        delays: shown.join(" "),
    };
    Report::of("felixctl.group.policy/1", &row)
}
