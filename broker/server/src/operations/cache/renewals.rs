//! Lets a put pass the quotas if it only renews the lifetime of a small value, as the holder of a lock does.
//!
//! Only a shard's leader knows whether the value changes, so the leader charges every put that may be a renewal.

use felix_engine::cache::{CacheOp, Condition};
use felix_wire::error::Failure;

use crate::logs::cache::CacheSpec;
use crate::logs::cache::shard::CacheActor;
use crate::operations::submit::Target;

/// The largest value whose lifetime may be renewed past a quota.
const RENEWED_BYTES_MAX: usize = 1024;

#[inline]
pub(super) fn may_be_renewal(op: &CacheOp) -> bool {
    matches!(op, CacheOp::Put { value, ttl_ms: Some(_), condition: Some(Condition::Version(_)), .. }
        if value.len() <= RENEWED_BYTES_MAX)
}

/// Charges `op` if it [may be a renewal](may_be_renewal).
pub(super) fn charge(
    to: Target<'_, CacheSpec>,
    actor: &CacheActor,
    op: &CacheOp,
) -> Result<(), Failure> {
    let Some(mut cost) = super::cost(op).filter(|_| may_be_renewal(op)) else {
        return Ok(());
    };
    if !changes_value(actor, op) {
        cost.cache_bytes = 0;
    }
    super::charge(to.client, &to.handle.spec().id, cost)
}

/// A put whose condition fails changes nothing. A value that is not in memory is compared only by its length.
fn changes_value(actor: &CacheActor, op: &CacheOp) -> bool {
    let CacheOp::Put {
        key,
        value,
        condition,
        ..
    } = op
    else {
        return true;
    };
    actor.current(key).is_some_and(|(entry, stored)| {
        *condition == Some(Condition::Version(entry.offset))
            && (entry.length as usize != value.len() || stored.is_some_and(|it| it != *value))
    })
}
