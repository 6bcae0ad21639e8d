//! Validates new subscriptions, and limits how often a session starts them.

use std::time::Duration;

use super::Session;
use crate::limits::SUBSCRIPTIONS_MAX;
use crate::metrics::Limited;
use crate::scope::buckets::RateExceeded;
use crate::scope::is_plain;
use crate::session::effect::{Effect, Subscribe, tell, unsupported};
use crate::session::fault::{Code, Fault};
use crate::session::features::Feature;
use crate::session::message::SubscribeRequest;

impl Session {
    pub(super) fn subscribe_many(
        &mut self,
        wanted: Vec<SubscribeRequest>,
        now: Duration,
    ) -> Vec<Effect> {
        if let Err(refusal) = self.needs(Feature::Resume, "subscribe with several streams", None) {
            return vec![refusal];
        }
        let begin = |wanted| {
            let begun = self.subscribe(wanted, now);
            begun.unwrap_or_else(|refusal| refusal)
        };
        wanted.into_iter().map(begin).collect()
    }

    /// Counts a new subscription, watch or renewal against the session's rate limit. If the limit is exceeded,
    /// returns `fault` with its message filled in.
    pub(super) fn begin(&mut self, now: Duration, fault: Fault) -> Result<(), Effect> {
        self.begins.take_one(now).map_err(|wait| {
            let why = Limited::SessionRate;
            Effect::Limited(why, self.over(RateExceeded { why, wait }, fault))
        })
    }

    pub(super) fn subscribe(
        &mut self,
        wanted: SubscribeRequest,
        now: Duration,
    ) -> Result<Effect, Effect> {
        let about = |fault: Fault| {
            let fault = fault.stream(&wanted.stream);
            fault.subscription(wanted.slot.as_deref(), wanted.shard)
        };
        let marked = |fault: Fault| tell(about(fault));
        let stream = self.stream(&wanted.stream, "subscribe", |rights| &rights.subscribe);
        let stream = stream.map_err(marked)?;
        self.shard_named(wanted.shard).map_err(marked)?;
        if wanted.log.is_some() && !self.features.has(Feature::Positions) {
            return Err(marked(unsupported("`log`")));
        }
        let log = wanted.log.as_deref().map(str::parse).transpose();
        let bad_log = "`log` must be a value that the gateway sent, such as \"7.2\"";
        let log = log.map_err(|_| marked(Fault::bad_request(bad_log)))?;
        let default = u32::try_from(stream).unwrap_or(u32::MAX);
        let sub = match &wanted.slot {
            None => default,
            Some(_) if !self.features.has(Feature::Slots) => {
                return Err(marked(unsupported("`slot`")));
            }
            Some(slot) if !is_plain(slot) => {
                let fault =
                    Fault::bad_request("`slot` must be 1 to 64 characters from A-Z a-z 0-9 _ -");
                return Err(marked(fault));
            }
            Some(slot) => self.slot(stream, slot).map_err(marked)?,
        };
        let fault = about(Fault::new(Code::SubscribeFailed, ""));
        self.begin(now, fault)?;
        Ok(Effect::Subscribe(Subscribe {
            stream,
            slot: wanted.slot,
            shard: wanted.shard,
            from: wanted.from,
            log,
            sub,
        }))
    }

    /// Returns the number of the subscription that the browser named `slot`. Named subscriptions are numbered after
    /// the streams, because unnamed subscriptions use their stream's index.
    fn slot(&mut self, stream: usize, slot: &str) -> Result<u32, Fault> {
        let key = (stream, slot.to_owned());
        if let Some(sub) = self.slots.get(&key) {
            return Ok(*sub);
        }
        let taken = self.scope.streams.len() + self.slots.len();
        let limit = SUBSCRIPTIONS_MAX.max(self.scope.streams.len());
        if taken >= limit {
            let message = format!("a session may have at most {limit} subscriptions");
            // A page that follows every shard retries `subscribe_failed`, and would miss a shard without noticing.
            return Err(match self.features.has(Feature::ShardCounts) {
                true => Fault::bad_request(format!("{message}, and each shard takes one")),
                false => Fault::new(Code::SubscribeFailed, message),
            });
        }
        let sub = u32::try_from(taken).unwrap_or(u32::MAX);
        self.slots.insert(key, sub);
        Ok(sub)
    }
}
