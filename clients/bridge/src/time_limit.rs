//! Gives a call a timeout of its own.

use std::time::Duration;

use felix_client::Retry;

use crate::args::Args;
use crate::failure::{Failure, Outcome};
use crate::results::Reply;

/// The calls that change nothing. Any other call that times out has an unknown outcome.
const READS: [&str; 15] = [
    "cache.entry",
    "cache.get",
    "cache.list",
    "counter.get",
    "counter.list",
    "entity.state",
    "offset_for_time",
    "queue.jobs",
    "queue.status",
    "result",
    "schedule.list",
    "schedule.page",
    "shards",
    "subscription",
    "watch",
];

/// Takes the `timeout` argument of the call `name`, and fails the call once that time has passed.
pub(crate) fn apply(name: &str, args: &mut Args, reply: &mut Reply) -> Outcome<()> {
    let Some(limit) = args.optional::<Duration>("timeout")? else {
        return Ok(());
    };
    if limit.is_zero() {
        let message = "timeout must be more than 0";
        return Err(Failure::wrong_value(message.to_owned()));
    }
    let late = format!("Felix did not answer within {} s", limit.as_secs_f64());
    let failure = if READS.contains(&name) {
        let message = format!("{late}; try again, or raise the timeout");
        Failure::new("connection", "timed_out", message).with_retry(Retry::Retry)
    } else {
        let message = format!(
            "{late}, so the outcome is unknown: the write may have been made, or may still be; \
             check before you repeat it"
        );
        Failure::new("outcome_unknown", "timed_out", message).with_retry(Retry::OutcomeUnknown)
    };
    reply.fail_after(limit, failure);
    Ok(())
}
