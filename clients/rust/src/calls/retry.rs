//! Follows redirects, and retries a failed request if there is no risk of applying it twice.

use std::time::Duration;

use felix_model::Remedy;
use felix_wire::error::Code;
use felix_wire::extension::VERSION_MISMATCH;
use felix_wire::extension::requests::SERIES_UNKNOWN;
use tokio::time::{Instant, sleep};

use crate::address::Address;
use crate::backoff::{self, Backoff};
use crate::config::Config;
use crate::error::{CallFailed, Refused, Retry};
use crate::limits::{HOPS_MAX, RETRY_TIME_MIN};
use crate::session::RequestFailed;

/// The retry policy of a call.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Repeat {
    /// Retries even after a lost answer, because the call is read-only or idempotent.
    Always,
    /// Retries only while it is certain that nothing was applied.
    Unapplied,
    /// Never retries, because the retry would arrive after later calls. Redirects are still followed.
    Never,
    /// Retries like [`Always`](Self::Always). If the call's condition fails on a retry, the unanswered attempt may have
    /// been applied, so the outcome is reported as unknown. When dead-lettering, a record that is already finished on a
    /// retry counts as a success.
    Conditional,
    /// Retries like [`Always`](Self::Always), because the shard recognises the write by its number. After a lost
    /// answer, only the shard's own answer ends the doubt. Any other refusal is reported as an unknown outcome.
    Numbered,
}

/// The options for sending and retrying a call.
#[derive(Clone, Copy, Debug)]
pub(crate) struct CallOptions {
    pub(crate) repeat: Repeat,
    /// Extra time added to the request timeout, for calls that wait on the broker, such as polls.
    pub(crate) patience: Duration,
    pub(crate) slot: usize,
}

impl CallOptions {
    pub(crate) const fn new(repeat: Repeat) -> Self {
        Self {
            repeat,
            patience: Duration::ZERO,
            slot: 0,
        }
    }
}

/// The outcome of one attempt.
pub(crate) enum Attempt<T> {
    Answered(T),
    /// Another broker leads the shard. Nothing was applied.
    Redirected(Option<Address>, Refused),
}

/// A request that [`send`] can repeat.
pub(crate) trait Request {
    type Answer;

    /// Makes one attempt, at the broker `at` if one is given.
    fn attempt(
        &self,
        at: Option<Address>,
        how: CallOptions,
        deadline: Instant,
    ) -> impl Future<Output = Result<Attempt<Self::Answer>, CallFailed>> + Send;

    /// Whether the request is read-only.
    fn is_read(&self) -> bool;

    /// Limits how long the broker may wait for records, so that a repeated poll ends by the deadline.
    fn shorten_wait(&mut self, _wait_ms: u32) {}

    /// Called before a retry, if the last attempt may have been applied.
    fn note_unknown_outcome(&mut self) {}

    /// Adjusts the answer to a retry, when an earlier attempt went unanswered and may have been applied.
    fn after_lost_answer(answer: Self::Answer) -> Self::Answer {
        answer
    }
}

/// Sends a request and retries it. Stops when it is answered, when a retry would be unsafe or useless, or at the
/// deadline.
pub(crate) async fn send<R: Request>(
    config: &Config,
    request: &mut R,
    at: Option<Address>,
    how: CallOptions,
) -> Result<R::Answer, CallFailed> {
    let started = Instant::now();
    let deadline = started + how.patience + config.request_timeout;
    let rest = match request.attempt(at, how, deadline).await {
        Ok(Attempt::Answered(answer)) => return Ok(answer),
        // Box the retry loop, so that its state does not enlarge the future of every call.
        first => Box::pin(repeat(config, request, first, how, started)),
    };
    rest.await
}

/// Continues [`send`] after the `first` attempt.
pub(super) async fn repeat<R: Request>(
    config: &Config,
    request: &mut R,
    first: Result<Attempt<R::Answer>, CallFailed>,
    mut how: CallOptions,
    started: Instant,
) -> Result<R::Answer, CallFailed> {
    let waits_until = started + how.patience;
    let deadline = waits_until + config.request_timeout;
    let last_start = deadline - RETRY_TIME_MIN.min(config.request_timeout / 4);
    let mut first = Some(first);
    let mut at = None;
    let mut backoff = Backoff::new(config.reconnect);
    let mut hops = 0;
    let mut unanswered = None;
    let mut unconfirmed = None;
    loop {
        let outcome = match first.take() {
            Some(first) => first,
            None => request.attempt(at.take(), how, deadline).await,
        };
        let mut failed = match outcome {
            Ok(Attempt::Answered(answer)) if unanswered.is_some() => {
                return Ok(R::after_lost_answer(answer));
            }
            Ok(Attempt::Answered(answer)) => return Ok(answer),
            Ok(Attempt::Redirected(Some(leader), _)) if hops < HOPS_MAX => {
                hops += 1;
                at = Some(leader);
                continue;
            }
            Ok(Attempt::Redirected(_, refused)) => CallFailed::Refused(refused),
            Err(failed) => failed,
        };
        if how.repeat == Repeat::Conditional
            && let Some(unanswered) = unanswered.take_if(|_| is_condition(&failed))
        {
            return Err(unanswered);
        }
        let Some(at_least) = wait_before(&failed, how.repeat) else {
            let hides_doubt = how.repeat == Repeat::Numbered && !is_about_every_attempt(&failed);
            let doubt = unconfirmed.or(unanswered).filter(|_| hides_doubt);
            return Err(doubt.unwrap_or(failed));
        };
        let is_unknown = failed.retry() == Retry::OutcomeUnknown;
        // A linearizable read can fail with `quorum_timeout`, as a write can. A read changes nothing, so mark it as
        // safe to retry.
        if let CallFailed::Refused(refused) = &mut failed
            && is_unknown
            && request.is_read()
        {
            refused.retry = Retry::Retry;
        }
        hops = 0;
        let wait = backoff.next(started.elapsed(), at_least, backoff::random());
        let Some(wait) = wait.filter(|wait| Instant::now() + *wait < last_start) else {
            // An earlier attempt may have been applied, so report its unknown outcome rather than the last error.
            return Err(unconfirmed.or(unanswered).unwrap_or(failed));
        };
        if is_unknown {
            request.note_unknown_outcome();
        }
        if matches!(failed, CallFailed::Unanswered { .. }) {
            unanswered = Some(failed);
        } else if is_unknown {
            unconfirmed = Some(failed);
        }
        sleep(wait).await;
        how.patience = waits_until.saturating_duration_since(Instant::now());
        request.shorten_wait(millis_u32(how.patience));
    }
}

/// The error for a request that timed out. Brokers hold requests while a shard has no leader, so the cause is often an
/// outage.
pub(super) fn timed_out() -> RequestFailed {
    let why = format!("no answer in time; {}", Remedy::CheckShardIsServed);
    RequestFailed::Lost { sent: true, why }
}

pub(crate) fn millis_u32(duration: Duration) -> u32 {
    u32::try_from(duration.as_millis()).unwrap_or(u32::MAX)
}

/// Whether the call was refused because its condition failed.
fn is_condition(failed: &CallFailed) -> bool {
    matches!(failed, CallFailed::Refused(refused)
        if matches!(refused.reason.as_deref(), Some("version_mismatch" | "offset_mismatch")))
}

/// Whether the refusal of a numbered write also holds for its earlier attempts.
fn is_about_every_attempt(failed: &CallFailed) -> bool {
    matches!(failed, CallFailed::Refused(refused)
        if matches!(refused.reason.as_deref(), Some(VERSION_MISMATCH | "offset_mismatch" | "overflow" | SERIES_UNKNOWN)))
}

/// How long to wait before retrying a call, or `None` for no retry. The errors `not_found` and `stale_claim` (a stale
/// claim or membership) are never retried here; the caller decides what to do.
fn wait_before(failed: &CallFailed, repeat: Repeat) -> Option<Duration> {
    if repeat == Repeat::Never {
        return None;
    }
    match failed {
        CallFailed::NotSent { .. } => Some(Duration::ZERO),
        CallFailed::Unanswered { .. } => (repeat != Repeat::Unapplied).then_some(Duration::ZERO),
        CallFailed::Refused(refused)
            if ![Code::NotFound, Code::StaleClaim]
                .map(Code::name)
                .contains(&&*refused.code) =>
        {
            match refused.retry {
                Retry::Retry | Retry::Redirect => Some(Duration::ZERO),
                Retry::RetryAfter(after) => Some(after),
                Retry::OutcomeUnknown if refused.reason.as_deref() == Some(SERIES_UNKNOWN) => None,
                Retry::OutcomeUnknown => {
                    matches!(repeat, Repeat::Always | Repeat::Numbered).then_some(Duration::ZERO)
                }
                Retry::Fatal => None,
            }
        }
        CallFailed::Refused(_)
        | CallFailed::Connect(_)
        | CallFailed::Unsupported { .. }
        | CallFailed::Protocol { .. } => None,
    }
}

#[cfg(test)]
mod tests {
    use felix_wire::error::Failure;

    use super::*;

    fn refused(code: Code) -> CallFailed {
        Refused::from(Failure::new(code, "no")).into()
    }

    #[test]
    fn a_write_is_repeated_only_while_nothing_was_applied() {
        let lost = CallFailed::Unanswered {
            why: String::new(),
            changes: true,
        };
        assert_eq!(wait_before(&lost, Repeat::Unapplied), None);
        assert_eq!(
            wait_before(&lost, Repeat::Conditional),
            Some(Duration::ZERO)
        );
        assert_eq!(wait_before(&lost, Repeat::Always), Some(Duration::ZERO));
        let moving = refused(Code::ShardUnavailable);
        assert_eq!(
            wait_before(&moving, Repeat::Unapplied),
            Some(Duration::ZERO)
        );
        let unknown = refused(Code::LeadershipLost);
        assert_eq!(wait_before(&unknown, Repeat::Unapplied), None);
        assert_eq!(wait_before(&unknown, Repeat::Always), Some(Duration::ZERO));
    }

    #[test]
    fn not_found_forbidden_and_stale_claim_are_not_retried() {
        assert_eq!(wait_before(&refused(Code::NotFound), Repeat::Always), None);
        assert_eq!(wait_before(&refused(Code::Forbidden), Repeat::Always), None);
        assert_eq!(
            wait_before(&refused(Code::StaleClaim), Repeat::Always),
            None
        );
    }

    #[test]
    fn a_retry_waits_for_the_brokers_retry_after() {
        let failure = Failure::new(Code::Overloaded, "full").with_retry_after_ms(70);
        let wait = wait_before(&Refused::from(failure).into(), Repeat::Always);
        assert_eq!(wait, Some(Duration::from_millis(70)));
    }
}
