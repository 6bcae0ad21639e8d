//! Holds a session's work in progress: writes, queries, subscriptions and watches. `serve.rs` polls it and
//! talks to the browser.

use std::collections::{BTreeMap, BTreeSet};
use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll, ready};
use std::time::Duration;

use axum::extract::ws::Utf8Bytes;
use felix_auth::Permissions;
use futures_util::stream::{BoxStream, FuturesOrdered, FuturesUnordered, StreamExt as _};

use super::join::{Joined, Permits, ScopePermissions};
use crate::app::App;
use crate::identity::{Granted, Refused, Secret, now};
use crate::session::answer::ServerMessage;
use crate::session::fault::{Code, Fault};
use crate::session::features::Feature;
use crate::session::message::{Hidden, Message};
use crate::session::writes::QueueId;
use crate::session::{Effect, Session, Subscribe};
use crate::sign_in::SessionId;
use crate::upstream::cache_feed::CacheKey;
use crate::upstream::calls::{Beginning, Calls, ReplyFeatures, ReplyFuture};
use crate::upstream::reading::{Reading, Step};
use crate::upstream::stream_feed::StreamKey;
use crate::upstream::watch::{WatchMessages, watch};

/// The limit that a pending request counts against.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum RequestLimit {
    Refresh,
    Ask,
    Read,
}

type PendingReply = Pin<Box<dyn Future<Output = (RequestLimit, String)> + Send>>;

/// The writes of one queue that are on their way to a broker.
#[derive(Default)]
struct InFlight {
    starting: Option<Beginning>,
    running: FuturesOrdered<ReplyFuture>,
}

/// A session and its work in progress.
pub(super) struct Live {
    pub(super) app: App,
    pub(super) session: Session,
    pub(super) granted: Arc<Granted>,
    sign_in: Option<SessionId>,
    permissions: ScopePermissions,
    /// The token's permissions at the last check. The session's per-resource `Rights` were computed from them.
    rights_checked: Arc<Permissions>,
    calls: Calls,
    namespace: String,
    readings: Vec<Reading>,
    /// The numbers of the subscriptions that have not been answered yet.
    unanswered: BTreeSet<u32>,
    /// The subscription to poll first. It rotates, so that a busy stream cannot starve the others.
    turn: usize,
    /// The shard counts of the subscribed streams, by the stream's index.
    shard_counts: BTreeMap<usize, BoxStream<'static, u32>>,
    watches: Vec<(usize, WatchMessages)>,
    in_flight: BTreeMap<QueueId, InFlight>,
    asked: FuturesUnordered<PendingReply>,
    pub(super) throttle: Option<f64>,
    pub(super) places: Permits,
}

impl Live {
    pub(super) fn new(app: App, joined: Joined, permissions: ScopePermissions) -> Self {
        let Joined {
            session,
            granted,
            sign_in,
            client,
            namespace,
            value,
            places,
        } = joined;
        let agreed = ReplyFeatures {
            past_end: session.features.has(Feature::PastEnd),
            versions: session.features.has(Feature::CacheVersions),
        };
        let principal = Arc::clone(&session.principal);
        Self {
            calls: Calls::new(app.clone(), client, value, principal, agreed),
            rights_checked: granted.rights(),
            app,
            session,
            granted,
            sign_in,
            permissions,
            places,
            namespace,
            readings: Vec::new(),
            unanswered: BTreeSet::new(),
            turn: 0,
            shard_counts: BTreeMap::new(),
            watches: Vec::new(),
            in_flight: BTreeMap::new(),
            asked: FuturesUnordered::new(),
            throttle: None,
        }
    }

    /// Handles a message, and returns the replies to send.
    pub(super) fn handle_message(&mut self, message: Result<Message, Fault>) -> Vec<String> {
        let metrics = &self.app.metrics;
        metrics.messages.increment(1);
        let now = self.app.uptime();
        let effects = self
            .session
            .handle_message(message, now, &self.app.principals);
        effects
            .into_iter()
            .filter_map(|effect| self.apply(effect))
            .collect()
    }

    fn apply(&mut self, effect: Effect) -> Option<String> {
        let metrics = &self.app.metrics;
        match effect {
            Effect::Tell(fault) => {
                metrics.messages_bad.increment(1);
                return Some(fault.to_text());
            }
            Effect::Limited(why, fault) => {
                metrics.limited(why);
                metrics.writes_limited.increment(1);
                return Some(fault.to_text());
            }
            Effect::Subscribe(subscribe) => return self.subscribe(subscribe),
            Effect::Ask(request) => {
                let asked = self.calls.ask(request);
                self.asked.push(Box::pin(async move {
                    let reply = asked.await;
                    let limit = if reply.was_read {
                        RequestLimit::Read
                    } else {
                        RequestLimit::Ask
                    };
                    (limit, reply.text)
                }));
            }
            Effect::Watch(place) => return self.watch(place),
            Effect::Throttle(bits) => self.throttle = bits,
            Effect::Refresh(token) => self.refresh(token),
            Effect::SignOut => {
                if let Some(id) = &self.sign_in {
                    self.app.auth.sign_in.end(id);
                }
                self.granted.sign_out();
            }
        }
        None
    }

    /// Starts a subscription. If it replaces a subscription that has not been answered yet, returns an error reply
    /// for the old one, so that every request gets exactly one reply.
    fn subscribe(&mut self, subscribe: Subscribe) -> Option<String> {
        let sub = subscribe.sub;
        let replaced = self
            .readings
            .extract_if(.., |reading| reading.subscribe.sub == sub)
            .last();
        let answer = match self.unanswered.insert(sub) {
            true => None,
            false => replaced.map(|reading| {
                let message = "a newer subscription replaced this one";
                let fault = Fault::new(Code::SubscribeFailed, message);
                self.about(fault, &reading.subscribe).to_text()
            }),
        };
        let key = StreamKey {
            namespace: self.namespace.clone(),
            stream: subscribe.stream,
            name: self.calls.stream_name(subscribe.stream),
            shard: subscribe.shard.unwrap_or(0),
            log: subscribe.log,
        };
        let client = self.calls.client().clone();
        if subscribe.slot.is_none() && self.session.features.has(Feature::ShardCounts) {
            let (namespace, name) = (key.namespace.clone(), key.name.clone());
            let counts = self
                .app
                .shard_counts
                .follow(client.clone(), namespace, name);
            self.shard_counts.insert(subscribe.stream, counts);
        }
        let feeds = Arc::clone(&self.app.feeds);
        self.readings
            .push(Reading::new(subscribe, key, client, feeds));
        answer
    }

    /// Adds a subscription's stream, slot and shard to an error, so that the browser can tell which subscription
    /// failed.
    pub(super) fn about(&self, fault: Fault, subscribe: &Subscribe) -> Fault {
        fault
            .stream(self.stream_alias(subscribe.stream))
            .subscription(subscribe.slot.as_deref(), subscribe.shard)
    }

    fn watch(&mut self, place: usize) -> Option<String> {
        let alias = self.cache_alias(place);
        self.watches.retain(|(other, _)| *other != place);
        match self.calls.cache(place) {
            Ok(cache) => {
                let key = CacheKey {
                    namespace: self.namespace.clone(),
                    alias,
                    name: self.calls.cache_name(place),
                };
                let watches = Arc::clone(&self.app.watches);
                self.watches.push((place, watch(key, cache, watches)));
                None
            }
            Err(failed) => {
                let fault = Fault::new(Code::WatchFailed, failed.to_string());
                Some(fault.cache(&alias).to_text())
            }
        }
    }

    fn refresh(&self, token: Hidden) {
        let app = self.app.clone();
        let granted = Arc::clone(&self.granted);
        self.asked.push(Box::pin(async move {
            let renewed = granted
                .renew_with(&app.auth.identity, Secret::new(token.0))
                .await;
            let text = match renewed {
                Ok(until) => {
                    let expires_in_ms = until.0.saturating_sub(now().0);
                    ServerMessage::Refreshed { expires_in_ms }.to_text()
                }
                // A temporary failure does not sign the user out, and the page may retry.
                Err(refused) => {
                    let code = match refused {
                        Refused::Unavailable(_) => Code::Unavailable,
                        Refused::SignedOut(_) | Refused::Forbidden(_) => Code::SignedOut,
                    };
                    Fault::new(code, refused.to_string()).to_text()
                }
            };
            (RequestLimit::Refresh, text)
        }));
    }

    /// Polls for the next finished write. Yields `None` if that write needs no reply.
    pub(super) fn poll_write(&mut self, cx: &mut Context<'_>) -> Poll<Option<String>> {
        for (id, queue) in self.session.writes.queues() {
            let InFlight { starting, running } = self.in_flight.entry(*id).or_default();
            loop {
                if starting.is_none()
                    && let Some(write) = queue.next()
                {
                    self.app.metrics.writes.increment(1);
                    *starting = Some(self.calls.begin(write));
                }
                let polled = starting.as_mut().map(|write| write.as_mut().poll(cx));
                let Some(Poll::Ready(answering)) = polled else {
                    break;
                };
                *starting = None;
                running.push_back(answering);
            }
            if let Poll::Ready(Some(answer)) = running.poll_next_unpin(cx) {
                queue.answered();
                return Poll::Ready(answer);
            }
        }
        Poll::Pending
    }

    /// Polls for the next answer to a query.
    pub(super) fn poll_asked(&mut self, cx: &mut Context<'_>) -> Poll<String> {
        if self.asked.is_empty() {
            return Poll::Pending;
        }
        match ready!(self.asked.poll_next_unpin(cx)) {
            Some((counted, text)) => {
                match counted {
                    RequestLimit::Refresh => self.session.refreshed(),
                    RequestLimit::Ask | RequestLimit::Read => {
                        self.session.answered(counted == RequestLimit::Read);
                    }
                }
                Poll::Ready(text)
            }
            None => Poll::Pending,
        }
    }

    /// Polls the subscriptions round-robin, and returns the first [`Step`] that is ready.
    pub(super) fn poll_reading(&mut self, cx: &mut Context<'_>) -> Poll<(Subscribe, Step)> {
        let count = self.readings.len();
        for offset in 0..count {
            let place = (self.turn + offset) % count;
            let Some(reading) = self.readings.get_mut(place) else {
                continue;
            };
            if let Poll::Ready(step) = reading.poll_step(cx, &self.app.metrics) {
                let subscribe = reading.subscribe.clone();
                self.unanswered.remove(&subscribe.sub);
                self.turn = place + 1;
                if reading.is_over() {
                    self.readings.swap_remove(place);
                }
                return Poll::Ready((subscribe, step));
            }
        }
        Poll::Pending
    }

    /// Polls for the next message about a stream's number of shards.
    pub(super) fn poll_shard_count(&mut self, cx: &mut Context<'_>) -> Poll<String> {
        for (&place, counts) in &mut self.shard_counts {
            if let Poll::Ready(Some(shards)) = counts.poll_next_unpin(cx) {
                let stream = self.stream_alias(place).to_owned();
                return Poll::Ready(ServerMessage::Shards { stream, shards }.to_text());
            }
        }
        Poll::Pending
    }

    /// Polls the cache watches for the next message to send.
    pub(super) fn poll_watch(&mut self, cx: &mut Context<'_>) -> Poll<Utf8Bytes> {
        let mut place = 0;
        while let Some((_, watching)) = self.watches.get_mut(place) {
            match watching.as_mut().poll_next(cx) {
                Poll::Ready(Some(text)) => return Poll::Ready(text),
                Poll::Ready(None) => drop(self.watches.swap_remove(place)),
                Poll::Pending => place += 1,
            }
        }
        Poll::Pending
    }

    /// If the user's permissions have changed, ends the subscriptions and watches that are no longer allowed.
    pub(super) fn recheck_rights(&mut self) -> Vec<String> {
        let rights = self.granted.rights();
        if Arc::ptr_eq(&rights, &self.rights_checked) {
            return Vec::new();
        }
        self.rights_checked = rights;
        self.session.rights = self.permissions.rights(&self.granted);
        let allowed = &self.session.rights;
        self.shard_counts
            .retain(|place, _| allowed.subscribe.get(*place) == Some(&true));
        let mut texts = Vec::new();
        let scope = &self.app.scope;
        let may =
            |reading: &Reading| allowed.subscribe.get(reading.subscribe.stream) == Some(&true);
        let over: Vec<Reading> = self.readings.extract_if(.., |one| !may(one)).collect();
        for Reading { subscribe, .. } in over {
            let code = match self.unanswered.remove(&subscribe.sub) {
                true => Code::SubscribeFailed,
                false => Code::SubscriptionEnded,
            };
            let fault = Fault::new(code, "no longer allowed");
            texts.push(self.about(fault, &subscribe).to_text());
        }
        self.watches.retain(|(place, _)| {
            let may = allowed.watch.get(*place) == Some(&true);
            if !may {
                let alias = scope
                    .caches
                    .get(*place)
                    .map_or("", |one| &one.resource.alias);
                let fault = Fault::new(Code::WatchFailed, "no longer allowed");
                texts.push(fault.cache(alias).to_text());
            }
            may
        });
        texts
    }

    pub(super) fn stream_alias(&self, place: usize) -> &str {
        let stream = self.app.scope.streams.get(place);
        stream.map_or("", |one| &one.resource.alias)
    }

    fn cache_alias(&self, place: usize) -> String {
        let cache = self.app.scope.caches.get(place);
        cache.map_or_else(String::new, |one| one.resource.alias.clone())
    }

    /// Drops all work except the pending writes, and waits up to `most` for their answers.
    pub(super) async fn finish(mut self, most: Duration) {
        self.readings.clear();
        self.shard_counts.clear();
        self.watches.clear();
        self.asked.clear();
        let finished = async {
            while !self.session.writes.is_empty() {
                std::future::poll_fn(|cx| self.poll_write(cx)).await;
            }
        };
        if tokio::time::timeout(most, finished).await.is_err() {
            tracing::warn!("a disconnected browser's writes were not answered in time");
        }
    }
}
