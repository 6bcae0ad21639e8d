//! Checks each message against the scope, the user's permissions and the limits, and turns it into effects.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use super::effect::{
    Effect, ReadRequest, Rights, Shape, allowed, fits, plain_key, tell, unsupported,
};
use super::fault::{Code, Fault};
use super::features::{Feature, Features};
use super::message::{Message, Named, Publish};
use super::once::Page;
use super::writes::{Kind, Write, Writes};
use crate::limits::{ASKS_WAITING_MAX, BEGINS_BURST, BEGINS_PER_SECOND, READS_WAITING_MAX};
use crate::scope::buckets::{Buckets, PrincipalRates, Rate, RateExceeded, Rates};
use crate::scope::{Resource, Scope};

mod beginning;

/// A browser that has joined.
#[derive(Debug)]
pub(crate) struct Session {
    pub(crate) scope: Arc<Scope>,
    pub(crate) features: Features,
    pub(crate) principal: Arc<str>,
    pub(crate) rights: Rights,
    pub(crate) writes: Writes,
    /// Identifies the page in idempotency keys. Set only if the page may retry its publishes.
    page: Option<Page>,
    buckets: Buckets,
    /// Rate limiters for the resources that have their own limit. Each is created on the first write to its
    /// resource.
    alias_buckets: BTreeMap<(Kind, usize), Buckets>,
    /// The numbers of named subscriptions, keyed by stream index and slot (the name that the browser chose).
    slots: BTreeMap<(usize, String), u32>,
    /// Rate-limits new subscriptions, new watches and token renewals.
    begins: Buckets,
    asks: usize,
    reads: usize,
    /// Whether a newer token from the page is being checked.
    refreshing: bool,
}

type Outcome = Result<Option<Effect>, Effect>;

/// The rate limit on starting subscriptions, watches and renewals.
const BEGINS: Rates = Rates {
    writes: Some(Rate {
        per_second: BEGINS_PER_SECOND,
        burst: BEGINS_BURST,
    }),
    bytes: None,
};

impl Session {
    pub(crate) fn new(
        scope: Arc<Scope>,
        features: Features,
        principal: Arc<str>,
        rights: Rights,
        page: Option<Page>,
        now: Duration,
    ) -> Self {
        Self {
            page,
            buckets: Buckets::new(scope.limits.session, now),
            scope,
            features,
            principal,
            rights,
            writes: Writes::new(features.has(Feature::IndependentWrites)),
            alias_buckets: BTreeMap::new(),
            slots: BTreeMap::new(),
            begins: Buckets::new(BEGINS, now),
            asks: 0,
            reads: 0,
            refreshing: false,
        }
    }

    pub(crate) fn shape(&self) -> Shape {
        if self.features.has(Feature::Binary) {
            Shape::Binary
        } else if self.features.has(Feature::BinaryEvents) {
            Shape::BinaryEvents
        } else {
            Shape::Text
        }
    }

    /// Whether so many requests are pending that the gateway should pause reading the socket.
    pub(crate) fn is_full(&self) -> bool {
        self.writes.is_full() || self.asks >= ASKS_WAITING_MAX
    }

    /// Records that a query was answered.
    pub(crate) fn answered(&mut self, was_read: bool) {
        self.asks = self.asks.saturating_sub(1);
        if was_read {
            self.reads = self.reads.saturating_sub(1);
        }
    }

    /// Records that the check of the page's newer token has finished.
    pub(crate) fn refreshed(&mut self) {
        self.refreshing = false;
    }

    /// Handles a message. Writes are queued, and everything else is returned as effects.
    pub(crate) fn handle_message(
        &mut self,
        message: Result<Message, Fault>,
        now: Duration,
        principals: &PrincipalRates,
    ) -> Vec<Effect> {
        let message = match message {
            Ok(message) => message,
            Err(fault) => return vec![Effect::Tell(fault)],
        };
        if let Message::SubscribeMany { wanted } = message {
            return self.subscribe_many(wanted, now);
        }
        match self.dispatch(message, now, principals) {
            Ok(effect) => effect.into_iter().collect(),
            Err(refusal) => vec![refusal],
        }
    }

    fn dispatch(
        &mut self,
        message: Message,
        now: Duration,
        principals: &PrincipalRates,
    ) -> Outcome {
        match message {
            Message::Subscribe { wanted } => self.subscribe(wanted, now).map(Some),
            Message::SubscribeMany { .. } => Ok(None),
            Message::CacheWatch { cache: alias } => {
                let cache = self.cache(&alias, "watch", |rights| &rights.watch);
                let cache = cache.map_err(|fault| tell(fault.cache(&alias)))?;
                self.begin(now, Fault::new(Code::WatchFailed, "").cache(&alias))?;
                Ok(Some(Effect::Watch(cache)))
            }
            Message::Throttle { bits_per_second } => self.throttle(bits_per_second),
            Message::Refresh { token } => {
                self.needs(Feature::Refresh, "refresh", None)?;
                if self.refreshing {
                    let message =
                        "an earlier `refresh` is still being checked; wait for its answer";
                    return Err(tell(Fault::bad_request(message)));
                }
                self.begin(now, Fault::new(Code::Unavailable, ""))?;
                self.refreshing = true;
                Ok(Some(Effect::Refresh(token)))
            }
            Message::SignOut => {
                self.needs(Feature::Refresh, "sign_out", None)?;
                Ok(Some(Effect::SignOut))
            }
            Message::Publish(_)
            | Message::CounterAdd { .. }
            | Message::CounterDelete { .. }
            | Message::CachePut { .. }
            | Message::CacheDelete { .. }
            | Message::CachePutIf { .. }
            | Message::CacheDeleteIf { .. } => self.queue_write(message, now, principals),
            Message::CacheGet { .. }
            | Message::CounterList { .. }
            | Message::StateGet { .. }
            | Message::Read { .. }
            | Message::OffsetForTime { .. } => self.start_read(message),
        }
    }

    #[expect(
        clippy::wildcard_enum_match_arm,
        reason = "`dispatch` passes only writes to this function"
    )]
    fn queue_write(
        &mut self,
        message: Message,
        now: Duration,
        principals: &PrincipalRates,
    ) -> Outcome {
        match message {
            Message::Publish(publish) => self.publish(publish, now, principals),
            Message::CounterAdd {
                counter,
                key,
                delta,
                ttl_ms,
                id,
            } => {
                let counter = self.counter(&counter, "add", &self.rights.add, id)?;
                let ttl_ms = self.counter_ttl(counter, ttl_ms, id)?;
                plain_key(&key).map_err(|fault| tell(fault.id(Some(id))))?;
                let fault = Fault::new(Code::CounterFailed, "").id(Some(id));
                self.charge(Kind::Counter, counter, 0, fault, now, principals)?;
                self.writes.push(Write::Add {
                    counter,
                    key,
                    delta,
                    ttl_ms,
                    id,
                });
                Ok(None)
            }
            Message::CounterDelete { counter, key, id } => {
                self.needs(Feature::Counters, "counter_delete", Some(id))?;
                let counter = self.counter(&counter, "delete", &self.rights.delete, id)?;
                plain_key(&key).map_err(|fault| tell(fault.id(Some(id))))?;
                let fault = Fault::new(Code::CounterFailed, "").id(Some(id));
                self.charge(Kind::Counter, counter, 0, fault, now, principals)?;
                self.writes.push(Write::DeleteCounter { counter, key, id });
                Ok(None)
            }
            Message::CachePut {
                cache,
                key,
                payload,
                id,
            } => {
                let id = id.filter(|_| self.features.has(Feature::CacheAcks));
                let cache =
                    self.admit_cache_write(&cache, &key, payload.len(), id, now, principals)?;
                self.writes.push(Write::Put {
                    cache,
                    key,
                    payload,
                    id,
                });
                Ok(None)
            }
            Message::CacheDelete { cache, key, id } => {
                let id = id.filter(|_| self.features.has(Feature::CacheAcks));
                let cache = self.admit_cache_write(&cache, &key, 0, id, now, principals)?;
                self.writes.push(Write::Delete { cache, key, id });
                Ok(None)
            }
            Message::CachePutIf {
                cache: alias,
                key,
                payload,
                condition,
                id,
            } => {
                self.needs(Feature::CacheVersions, "cache_put_if", Some(id))?;
                let cache =
                    self.admit_cache_write(&alias, &key, payload.len(), Some(id), now, principals)?;
                self.writes.push(Write::PutIf {
                    cache,
                    key,
                    payload,
                    condition,
                    id,
                });
                Ok(None)
            }
            Message::CacheDeleteIf {
                cache: alias,
                key,
                version,
                id,
            } => {
                self.needs(Feature::CacheVersions, "cache_delete_if", Some(id))?;
                let cache = self.admit_cache_write(&alias, &key, 0, Some(id), now, principals)?;
                self.writes.push(Write::DeleteIf {
                    cache,
                    key,
                    version,
                    id,
                });
                Ok(None)
            }
            _ => Ok(None),
        }
    }

    #[expect(
        clippy::wildcard_enum_match_arm,
        reason = "`dispatch` passes only reads to this function"
    )]
    fn start_read(&mut self, message: Message) -> Outcome {
        match message {
            Message::CacheGet {
                cache: alias,
                key,
                id,
            } => {
                let cache = self.cache(&alias, "read", |rights| &rights.read);
                let cache = cache.and_then(|cache| plain_key(&key).map(|()| cache));
                let cache = cache.map_err(|fault| tell(fault.cache(&alias).id(Some(id))))?;
                self.ask(ReadRequest::CacheGet { cache, key, id })
            }
            Message::CounterList {
                counter,
                prefix,
                after,
                limit,
                id,
            } => {
                self.needs(Feature::Counters, "counter_list", Some(id))?;
                let counter = self.counter(&counter, "list", &self.rights.list, id)?;
                self.read(
                    ReadRequest::CounterList {
                        counter,
                        prefix,
                        after,
                        limit,
                        id,
                    },
                    id,
                )
            }
            Message::StateGet {
                stream,
                key,
                entity,
                shard,
                id,
            } => {
                self.needs(Feature::State, "state_get", Some(id))?;
                let stream = self.readable(&stream, shard, id)?;
                let printable = key.bytes().all(|byte| byte.is_ascii_graphic());
                if !(1..=256).contains(&key.len()) || !printable {
                    let fault = Fault::bad_request("`key` must be 1 to 256 printable characters");
                    return Err(tell(fault.id(Some(id))));
                }
                if shard.is_some() && !entity.is_empty() {
                    let fault = Fault::bad_request("set either `entity` or `shard`, not both");
                    return Err(tell(fault.id(Some(id))));
                }
                self.ask(ReadRequest::StateGet {
                    stream,
                    key,
                    entity,
                    shard,
                    id,
                })
            }
            Message::Read {
                stream,
                from,
                end,
                most,
                shard,
                id,
            } => {
                self.needs(Feature::Read, "read", Some(id))?;
                let stream = self.readable(&stream, shard, id)?;
                let shard = self.shard_to_read(shard);
                self.read(
                    ReadRequest::Read {
                        stream,
                        from,
                        end,
                        most,
                        shard,
                        id,
                    },
                    id,
                )
            }
            Message::OffsetForTime {
                stream,
                at_us,
                shard,
                id,
            } => {
                self.needs(Feature::Time, "offset_for_time", Some(id))?;
                let stream = self.readable(&stream, shard, id)?;
                let shard = self.shard_to_read(shard);
                self.read(
                    ReadRequest::OffsetForTime {
                        stream,
                        at_us,
                        shard,
                        id,
                    },
                    id,
                )
            }
            _ => Ok(None),
        }
    }

    fn publish(&mut self, publish: Publish, now: Duration, principals: &PrincipalRates) -> Outcome {
        let Publish {
            stream,
            payload,
            ack,
            id,
            seq,
        } = publish;
        let place = match &stream {
            Named::Alias(alias) => self.stream(alias, "publish", |rights| &rights.publish),
            Named::Number(_) if !self.features.has(Feature::Binary) => {
                Err(unsupported("a binary publish"))
            }
            Named::Number(number) => self.stream_numbered(*number),
        };
        let stream = place.map_err(|fault| tell(fault.id(Some(id))))?;
        let most = self
            .scope
            .streams
            .get(stream)
            .map_or(0, |one| one.payload_bytes_max);
        fits(payload.len(), most).map_err(|refusal| refusal.with(|fault| fault.id(Some(id))))?;
        let fault = Fault::new(Code::PublishFailed, "").id(Some(id));
        self.charge(Kind::Stream, stream, payload.len(), fault, now, principals)?;
        self.writes.push(Write::Publish {
            stream,
            payload,
            ack,
            id,
            once: self.page.zip(seq).map(|(page, seq)| page.once(seq)),
        });
        Ok(None)
    }

    fn stream_numbered(&self, number: u32) -> Result<usize, Fault> {
        let place = usize::try_from(number).unwrap_or(usize::MAX);
        let Some(stream) = self.scope.streams.get(place) else {
            return Err(Fault::bad_request(format!(
                "there is no stream {number} in `hello.streams`"
            )));
        };
        self.stream(&stream.resource.alias, "publish", |rights| &rights.publish)
    }

    fn throttle(&self, bits_per_second: Option<f64>) -> Outcome {
        if !self.scope.allow_throttle {
            return Err(tell(unsupported("`throttle`")));
        }
        match bits_per_second {
            Some(bits) if !bits.is_finite() || bits < 1.0 => Err(tell(Fault::bad_request(
                "`bits_per_second` must be at least 1, or null",
            ))),
            bits => Ok(Some(Effect::Throttle(bits))),
        }
    }

    fn ask(&mut self, request: ReadRequest) -> Outcome {
        self.asks += 1;
        Ok(Some(Effect::Ask(request)))
    }

    fn read(&mut self, request: ReadRequest, id: u64) -> Outcome {
        if self.reads >= READS_WAITING_MAX {
            let message = format!(
                "{READS_WAITING_MAX} reads are already waiting; try again when one is answered"
            );
            return Err(tell(Fault::new(Code::ReadFailed, message).id(Some(id))));
        }
        self.reads += 1;
        self.ask(request)
    }

    fn readable(&self, alias: &str, shard: Option<u32>, id: u64) -> Result<usize, Effect> {
        let stream = self.stream(alias, "subscribe", |rights| &rights.subscribe);
        let stream = stream.and_then(|stream| self.shard_named(shard).map(|()| stream));
        stream.map_err(|fault| tell(fault.stream(alias).id(Some(id))))
    }

    /// Pages without `shard_counts` rely on an absent `shard` meaning shard 0.
    fn shard_to_read(&self, named: Option<u32>) -> Option<u32> {
        match named {
            None if !self.features.has(Feature::ShardCounts) => Some(0),
            _ => named,
        }
    }

    fn shard_named(&self, shard: Option<u32>) -> Result<(), Fault> {
        match shard {
            Some(_) if !self.features.has(Feature::Shards) => Err(unsupported("`shard`")),
            _ => Ok(()),
        }
    }

    fn needs(&self, feature: Feature, what: &str, id: Option<u64>) -> Result<(), Effect> {
        if self.features.has(feature) {
            return Ok(());
        }
        Err(tell(unsupported(what).id(id)))
    }

    /// Checks a write to a cache, counts it against the limits, and returns the cache's index.
    fn admit_cache_write(
        &mut self,
        alias: &str,
        key: &str,
        bytes: usize,
        id: Option<u64>,
        now: Duration,
        principals: &PrincipalRates,
    ) -> Result<usize, Effect> {
        let marked = |fault: Fault| fault.cache(alias).id(id);
        let cache = self.cache_to_write(alias, key, bytes);
        let cache = cache.map_err(|refusal| refusal.with(marked))?;
        let fault = marked(Fault::new(Code::CacheFailed, ""));
        self.charge(Kind::Cache, cache, bytes, fault, now, principals)?;
        Ok(cache)
    }

    fn cache_to_write(&self, alias: &str, key: &str, bytes: usize) -> Result<usize, Effect> {
        let cache = self
            .cache(alias, "write", |rights| &rights.write)
            .map_err(tell)?;
        plain_key(key).map_err(tell)?;
        let most = self
            .scope
            .caches
            .get(cache)
            .map_or(0, |one| one.payload_bytes_max);
        fits(bytes, most)?;
        Ok(cache)
    }

    fn stream(
        &self,
        alias: &str,
        action: &str,
        list: fn(&Rights) -> &Vec<bool>,
    ) -> Result<usize, Fault> {
        let place = self.scope.stream(alias);
        allowed(place, list(&self.rights), "stream", alias, action)
    }

    fn cache(
        &self,
        alias: &str,
        action: &str,
        list: fn(&Rights) -> &Vec<bool>,
    ) -> Result<usize, Fault> {
        let place = self.scope.cache(alias);
        allowed(place, list(&self.rights), "cache", alias, action)
    }

    fn counter(
        &self,
        alias: &str,
        action: &str,
        rights: &[bool],
        id: u64,
    ) -> Result<usize, Effect> {
        let place = allowed(self.scope.counter(alias), rights, "counter", alias, action);
        place.map_err(|fault| tell(fault.id(Some(id))))
    }

    /// The TTL of an add. A page may not replace the one in the scope file.
    fn counter_ttl(
        &self,
        place: usize,
        asked: Option<u64>,
        id: u64,
    ) -> Result<Option<u64>, Effect> {
        let fixed = self.scope.counters.get(place).and_then(|it| it.ttl_ms);
        let Some(asked) = asked else {
            return Ok(fixed);
        };
        self.needs(Feature::Counters, "`ttl_ms`", Some(id))?;
        let problem = match (fixed, asked) {
            (Some(_), _) => "the scope file sets this counter's TTL; leave out `ttl_ms`",
            (None, 0) => "`ttl_ms` must be at least 1",
            (None, _) => return Ok(Some(asked)),
        };
        Err(tell(Fault::bad_request(problem).id(Some(id))))
    }

    /// Counts a write against every limit that applies. If a limit refuses the write, returns `fault` with its
    /// message filled in.
    fn charge(
        &mut self,
        kind: Kind,
        place: usize,
        bytes: usize,
        fault: Fault,
        now: Duration,
        principals: &PrincipalRates,
    ) -> Result<(), Effect> {
        if !self.writes.has_room_for(kind, place) {
            let message =
                "too many earlier writes to this resource are unanswered; try again later";
            let message = message.to_owned();
            return Err(tell(Fault { message, ..fault }));
        }
        let rate = self
            .resource(kind, place)
            .map(|one| one.rate)
            .unwrap_or_default();
        let mut none = Buckets::default();
        let alias = match rate.writes {
            Some(_) => {
                let fresh = || Buckets::new(rate, now);
                self.alias_buckets
                    .entry((kind, place))
                    .or_insert_with(fresh)
            }
            None => &mut none,
        };
        let charged = principals.charge(&self.principal, now, bytes, [&mut self.buckets, alias]);
        charged.map_err(|over| Effect::Limited(over.why, self.over(over, fault)))
    }

    fn over(&self, over: RateExceeded, mut fault: Fault) -> Fault {
        fault.message = format!(
            "rate limit reached; try again in {} ms",
            over.wait.as_millis()
        );
        if self.features.has(Feature::RateLimited) {
            fault.code = Code::RateLimited;
            fault = fault.retry_after(over.wait);
        }
        fault
    }

    fn resource(&self, kind: Kind, place: usize) -> Option<&Resource> {
        match kind {
            Kind::Stream => self.scope.streams.get(place).map(|one| &one.resource),
            Kind::Cache => self.scope.caches.get(place).map(|one| &one.resource),
            Kind::Counter => self.scope.counters.get(place).map(|one| &one.resource),
        }
    }
}

#[cfg(test)]
#[path = "state_tests.rs"]
mod tests;
