//! A group's retry policy, and the calls that report a failed attempt or release a record.

use std::time::Duration;

use felix_model::RetryPolicy;
use felix_wire::extension::requests::{
    self as wire, GroupFail, GroupPolicyGet, GroupPolicySet, GroupRelease, Text,
};

use super::{Claim, Group, Unsettled, claim_list, millis, unsettled};
use crate::error::{CallFailed, SettleFailed};

/// Failure reasons are truncated to this length, which is at least what a broker stores but still fits in a call.
const REASON_CHARS_MAX: usize = 4_096;

/// The next step for a record after a failed attempt.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum AfterFailure {
    /// The record is delivered again after this delay.
    Retry(Duration),
    /// That was the last attempt: the record is a dead letter.
    DeadLetter,
}

impl Group {
    /// The group's retry policy on a shard; `None` when the defaults apply.
    pub async fn retry_policy(&self, shard: u32) -> Result<Option<RetryPolicy>, CallFailed> {
        let group = self.name.clone();
        Ok(self.ask(GroupPolicyGet { shard, group }).await?.policy)
    }

    /// Sets the retry policy on a shard, or removes it. If the group does not exist, it is created at the oldest
    /// record.
    ///
    /// # Errors
    /// [`CallFailed`]; the reason is `bad_retry_policy` when [`RetryPolicy::check`] fails.
    pub async fn set_retry_policy(
        &self,
        shard: u32,
        policy: Option<RetryPolicy>,
    ) -> Result<(), CallFailed> {
        let group = self.name.clone();
        self.ask(GroupPolicySet {
            shard,
            group,
            policy,
        })
        .await
        .map(drop)
    }

    /// Returns records for immediate redelivery, without counting this delivery as an attempt.
    pub async fn release(
        &self,
        shard: u32,
        claims: &[Claim],
        consumer: Option<&str>,
    ) -> Result<Vec<Unsettled>, CallFailed> {
        let release = GroupRelease {
            shard,
            group: self.name.clone(),
            claims: claim_list(claims)?,
            consumer: consumer.map(Text::from),
            incarnation: self.incarnation,
        };
        Ok(unsettled(&self.ask(release).await?.unsettled))
    }

    /// Reports a failed attempt. The record is retried after `delay`, or else after the policy's backoff. After the
    /// last attempt it becomes a dead letter with the first 4 KiB of `reason`.
    pub async fn fail(
        &self,
        shard: u32,
        claim: Claim,
        reason: &str,
        delay: Option<Duration>,
        consumer: Option<&str>,
    ) -> Result<AfterFailure, SettleFailed> {
        let Claim { offset, attempts } = claim;
        let reason = shortened(reason);
        let fail = GroupFail {
            shard,
            group: self.name.clone(),
            claim: wire::Claim { offset, attempts },
            reason: reason.as_str().into(),
            consumer: consumer.map(Text::from),
            incarnation: self.incarnation,
            delay_ms: delay.map(millis),
        };
        match self.ask(fail).await {
            Ok(failed) => {
                let delay = failed.retry_ms.map(Duration::from_millis);
                Ok(delay.map_or(AfterFailure::DeadLetter, AfterFailure::Retry))
            }
            // These errors concern only this record: its claim has ended, or the dead letter limit is reached.
            Err(failed) if matches!(failed.code(), "stale_claim" | "limit_exceeded") => {
                let code = failed.code().to_owned();
                Err(SettleFailed::Stale {
                    offset,
                    attempts,
                    code,
                })
            }
            Err(failed) => Err(failed.into()),
        }
    }
}

pub(super) fn shortened(reason: &str) -> String {
    reason.chars().take(REASON_CHARS_MAX).collect()
}

/// The result of settling one claim.
pub(super) fn settled(mut unsettled: Vec<Unsettled>) -> Result<(), SettleFailed> {
    let Some(Unsettled { claim, code }) = unsettled.pop() else {
        return Ok(());
    };
    let Claim { offset, attempts } = claim;
    Err(SettleFailed::Stale {
        offset,
        attempts,
        code,
    })
}
