//! Checks the TTLs of counters, and applies the `counters` quota.
//!
//! Only a shard's leader knows whether an add creates a counter, so the leader applies the quota.

use std::collections::HashSet;

use felix_engine::cache::CacheOp;
use felix_wire::error::{Code, Failure, Retry};

use crate::logs::cache::CacheSpec;
use crate::logs::cache::shard::CacheActor;
use crate::operations::submit::Target;

pub(crate) fn check_ttl(ttl_ms: Option<u64>) -> Result<(), Failure> {
    if ttl_ms == Some(0) {
        let message = "a counter's TTL must be at least 1 ms";
        return Err(Failure::new(Code::InvalidRequest, message).with_reason("ttl_zero"));
    }
    Ok(())
}

/// Returns a check that refuses the adds that would create a counter beyond a quota.
pub(super) fn quota_checker(
    to: Target<'_, CacheSpec>,
    actor: &CacheActor,
) -> impl FnMut(&CacheOp) -> Result<(), Failure> {
    let spec = to.handle.spec();
    let mut created = HashSet::new();
    move |op| {
        if let CacheOp::Add { key, .. } = op
            && !created.contains(key)
            && !actor.has_counter(key)
        {
            if let Err(exceeded) = to
                .client
                .used
                .create_counters(spec.id.namespace.as_str(), 1)
            {
                // Waiting rarely frees a counter, and a retrying client would stall each request of a rate limiter.
                let mut failure = to.client.shared.exceeded(exceeded).with_retry(Retry::Fatal);
                failure.message += " on each broker; delete counters, or raise the quota";
                return Err(failure);
            }
            created.insert(key.clone());
        }
        Ok(())
    }
}
