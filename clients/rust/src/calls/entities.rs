//! Makes one client's calls on an entity take effect in the order in which they began.
//!
//! A commit may be repeated after a failover, so it waits for the answers to all earlier calls on its entity. Reads are
//! sent together.

use std::sync::Arc;

use bytes::Bytes;
use felix_wire::extension::requests::{Asks, Reply};
use felix_wire::publish::Names;
use tokio::time::{Instant, timeout_at};

use super::binary::reply_to;
use super::detachable::Detachable;
use super::turns::Lead;
use crate::client::Inner;
use crate::error::CallFailed;
use crate::limits::{REPEAT_TIME_MAX, RETRY_TIME_MIN};

impl Inner {
    /// Runs `call`, which asks an `A`, behind the calls on `entity` that were polled earlier.
    pub(crate) async fn in_entity_turn<A: Asks>(
        &self,
        names: &Names,
        entity: Bytes,
        is_write: bool,
        call: impl Future<Output = Result<Reply, CallFailed>> + Send + 'static,
    ) -> Result<A::Reply, CallFailed> {
        let (turns, key) = (Arc::clone(&self.turns), (names.clone(), entity));
        let deadline = Instant::now() + self.brokers.config.request_timeout.min(REPEAT_TIME_MAX);
        let ordered = Detachable::new(|handle| async move {
            let turns = turns.join(std::iter::once(key), &handle);
            for turn in &turns {
                let may_follow = move |lead: Lead| !is_write && lead == Lead::Read;
                let started = timeout_at(deadline, turn.start(may_follow)).await;
                started.map_err(|_| CallFailed::NotSent {
                    why: "an earlier call on the same entity was not answered in time".to_owned(),
                })?;
                if !is_write {
                    turn.lead(Lead::Read);
                }
            }
            // The margin lets a call that did not wait for its turn end with its own error, which says more.
            let answered = timeout_at(deadline + RETRY_TIME_MIN, call).await;
            answered.map_err(|_| CallFailed::Unanswered {
                why: "no answer in time".to_owned(),
                changes: is_write,
            })?
        });
        reply_to::<A>(ordered.await?)
    }
}
