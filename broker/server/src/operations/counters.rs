//! Checks the TTLs of counters, and applies the `counters` quota.
//!
//! Only a shard's leader knows whether an add creates a counter, so the leader applies the quota.

use std::collections::HashSet;

use felix_engine::cache::CacheOp;
use felix_meta::TRANSACTIONS;
use felix_wire::error::{Code, Failure, Retry};

use super::client::Client;
use super::shared::Shared;
use crate::logs::cache::CacheHandle;
use crate::logs::cache::shard::{CacheActor, Request};

/// Refuses a TTL of 0, and any TTL while the cluster may have brokers that cannot read it.
pub(crate) fn check_ttl(shared: &Shared, ttl_ms: Option<u64>) -> Result<(), Failure> {
    match ttl_ms {
        Some(0) => {
            let message = "a counter's TTL must be at least 1 ms";
            Err(Failure::new(Code::InvalidRequest, message).with_reason("ttl_zero"))
        }
        Some(_)
            if shared
                .names
                .catalogue()
                .cluster()
                .awaits_finalize(TRANSACTIONS) =>
        {
            let message = "counters cannot expire yet; upgrade every broker, then run `felixctl cluster finalize`";
            Err(Failure::new(Code::FeatureNotEnabled, message))
        }
        Some(_) | None => Ok(()),
    }
}

/// Refuses the adds that would create a counter beyond a quota, and returns the other requests.
#[inline(never)]
pub(super) fn admit(
    client: &Client,
    handle: &CacheHandle,
    actor: &CacheActor,
    requests: Vec<Request>,
) -> Vec<Request> {
    let spec = handle.spec();
    let mut created = HashSet::<Vec<u8>>::new();
    let mut admitted = Vec::with_capacity(requests.len());
    for request in requests {
        if let CacheOp::Add { key, .. } = &request.op
            && !created.contains::<[u8]>(key)
            && !actor.has_counter(key)
        {
            if let Err(exceeded) = client.used.create_counters(spec.id.namespace.as_str(), 1) {
                // Waiting rarely frees a counter, and a retrying client would stall each request of a rate limiter.
                let mut failure = client.shared.exceeded(exceeded).with_retry(Retry::Fatal);
                failure.message += " on each broker; delete counters, or raise the quota";
                (request.done)(Err(failure));
                continue;
            }
            created.insert(key.to_vec());
        }
        admitted.push(request);
    }
    admitted
}
