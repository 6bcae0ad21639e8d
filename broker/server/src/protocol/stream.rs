//! Dispatches the frames of one authenticated stream, and caches its name lookups.

use std::collections::{HashMap, HashSet};
use std::sync::Arc;

use bytes::Bytes;
use felix_auth::{Action, Principal};
use felix_engine::cache::CacheOp;
use felix_engine::groups::GroupRequest;
use felix_model::{CacheId, StreamId};
use felix_wire::error::{Code, Failure};
use felix_wire::extension::Request as ExtensionRequest;
use felix_wire::frame::Incoming;
use felix_wire::message::PublishWidth;
use felix_wire::negotiate::Peer;
use felix_wire::publish::Names;
use felix_wire::session::{Heard, Refusal, Session};
use tokio_util::sync::CancellationToken;

use super::answers::Answers;
use super::connection::Conn;
use super::extensions::calls::{Caller, Gathered};
use super::extensions::reauth;
use super::forward::Forwarder;
use super::login::{Login, LoginState, Over};
use super::{publish, published};
use crate::limits::{FETCHED_REMEMBERED_MAX, ROUTES_REMEMBERED_MAX};
use crate::logs::cache::CacheHandle;
use crate::logs::leadership::Leadership;
use crate::logs::stream::{StreamHandle, StreamSpec};
use crate::logs::work_queue::shard::Reply;
use crate::operations::group::PendingPoll;
use crate::operations::permissions::check_stream;
use crate::operations::quotas::{TenantUse, User};
use crate::operations::{cache, group};

/// Polls of one stream that are kept in mind before those that were answered are let go.
const POLLS_KEPT_MAX: usize = 16;

/// What one authenticated stream knows.
pub(crate) struct StreamState {
    pub(crate) conn: Arc<Conn>,
    pub(crate) principal: Arc<Principal>,
    /// What the stream rests on, and how it was at the last look.
    pub(crate) login: Arc<Login>,
    /// What its tenant uses.
    pub(crate) used: Arc<TenantUse>,
    seen: u64,
    over: Option<Over>,
    /// Something was refused because of it.
    refused: bool,
    pub(crate) peer: Peer,
    /// `None` on a standalone broker, and for requests that were already forwarded.
    pub(crate) forwarder: Option<Arc<Forwarder>>,
    pub(crate) answers: Arc<Answers>,
    /// Streams this one publishes to, by the names as they stand in its frames.
    routes: HashMap<Bytes, Arc<StreamHandle>>,
    /// The cache this one asked last.
    cache: Option<Arc<CacheHandle>>,
    /// The width that the client computed its shards with.
    width: Option<PublishWidth>,
    /// Streams this one fetches from, by their names.
    fetched: HashMap<Bytes, Arc<StreamHandle>>,
    /// Groups of the Kafka protocol that the principal was seen to have a right to.
    pub(crate) allowed_kafka_groups: HashSet<(Action, String)>,
    /// Fetches that wait end with this stream.
    pub(crate) gone: CancellationToken,
    /// Calls read in this turn and not handed over yet.
    pub(crate) calls: Gathered,
    /// What was asked of groups. With the stream, polls that still wait are taken back.
    pub(crate) polls: Vec<PendingPoll>,
}

impl std::fmt::Debug for StreamState {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("StreamState")
            .field("conn", &self.conn)
            .finish_non_exhaustive()
    }
}

impl Drop for StreamState {
    fn drop(&mut self) {
        self.gone.cancel();
    }
}

/// The stream a publish names.
#[derive(Clone, Copy, Debug)]
pub(crate) enum Route<'a> {
    /// As it stands in a binary frame, which is also its key among the remembered ones.
    Names(&'a Names),
    /// As JSON has it: tenant, namespace, stream.
    Text(&'a str, &'a str, &'a str),
}

/// Carries out one frame. `true` when the stream ends after its answers.
pub(crate) async fn hear(state: &mut StreamState, session: &Session, frame: Incoming) -> bool {
    match session.hear(frame) {
        Heard::Publish(binary) => {
            let (names, request) = publish::Request::binary(binary);
            publish::publish(state, Route::Names(&names), request).await;
            false
        }
        // Apart, so that a stream that waits for its next frame does not hold room for the largest request.
        Heard::Request(message) => Box::pin(published::answer(state, message)).await,
        Heard::Extension {
            correlation,
            request: ExtensionRequest::PublishRecords(records),
        } => {
            let (names, request) = publish::Request::records(correlation, records);
            publish::publish(state, Route::Names(&names), request).await;
            false
        }
        Heard::Extension {
            correlation,
            request: ExtensionRequest::Call(call),
        } => {
            let caller = Caller::new(&state.answers, correlation);
            match state.refusal() {
                Some(failure) => caller.fail(failure),
                None => state.calls.push(call, caller),
            }
            false
        }
        Heard::Extension {
            correlation,
            request: ExtensionRequest::Renew(renew),
        } => {
            Box::pin(reauth::renew(state, correlation, renew)).await;
            false
        }
        Heard::Refused(refusal) => {
            let ends = refusal.ends;
            state.answers_refusal(refusal);
            ends
        }
        // The session lets `auth` through only once.
        Heard::Auth(..) => true,
    }
}

impl StreamState {
    pub(crate) fn new(
        conn: &Arc<Conn>,
        login: Arc<Login>,
        used: Arc<TenantUse>,
        peer: Peer,
    ) -> Self {
        Self {
            conn: Arc::clone(conn),
            forwarder: conn
                .service
                .dialer
                .as_ref()
                .map(|dialer| Forwarder::new(dialer, &login)),
            principal: login.holder().principal,
            login,
            used,
            // Looked at before the first frame is carried out.
            seen: u64::MAX,
            over: None,
            refused: false,
            answers: Answers::new(&peer),
            peer,
            routes: HashMap::new(),
            cache: None,
            width: None,
            fetched: HashMap::new(),
            allowed_kafka_groups: HashSet::new(),
            gone: CancellationToken::new(),
            calls: Gathered::default(),
            polls: Vec::new(),
        }
    }

    /// Looks at what the stream rests on, and says whether that is over.
    pub(crate) fn looks(&mut self) -> Option<Over> {
        self.look();
        self.over
    }

    /// Looks at what the stream rests on.
    fn look(&mut self) {
        self.seen = self.login.serial();
        match self.login.now() {
            LoginState::For(principal) => {
                if !Arc::ptr_eq(&principal, &self.principal) {
                    // What the earlier token allowed is asked anew.
                    self.routes.clear();
                    self.fetched.clear();
                    self.allowed_kafka_groups.clear();
                    self.principal = principal;
                }
            }
            LoginState::Over(over) => self.over = Some(over),
        }
    }

    /// How what it rests on was at the last look.
    pub(crate) fn seen(&self) -> u64 {
        self.seen
    }

    /// What requests are answered with instead of being carried out.
    pub(crate) fn refusal(&mut self) -> Option<Failure> {
        let over = self.over?;
        self.refused = true;
        Some(over.failure())
    }

    pub(crate) fn has_refused(&self) -> bool {
        self.refused
    }

    /// Who uses what is used in a namespace.
    pub(crate) fn user<'a>(&'a self, namespace: &'a str) -> User<'a> {
        User {
            namespace,
            principal: &self.principal.subject,
        }
    }

    /// Counts a write against everything that bounds its author.
    ///
    /// # Errors
    /// `tenant_quota` or `quota_exceeded`, with when it is worth trying again.
    pub(crate) fn writes(&self, namespace: &str, bytes: u64, records: u64) -> Result<(), Failure> {
        self.used
            .write(self.user(namespace), bytes, records)
            .map_err(|exceeded| self.conn.shared.exceeded(exceeded))
    }

    /// Routes this stream's cache operations.
    pub(crate) fn cache_router(&self) -> cache::Router {
        cache::Router {
            caches: Arc::clone(&self.conn.shared.caches),
            forward: self.forwarder.clone().map(|forwarder| forwarder as _),
        }
    }

    /// Counts a cache operation against the quotas of its author.
    pub(crate) fn admit_to_cache(&self, id: &CacheId, op: &CacheOp) -> Result<(), Failure> {
        cache::admit(&self.used, self.user(id.namespace.as_str()), op)
            .map_err(|exceeded| self.conn.shared.exceeded(exceeded))
    }

    /// As [`Self::writes`], for somebody who waits afterwards: gives for how many milliseconds.
    ///
    /// # Errors
    /// As there, once he is too far ahead.
    pub(crate) fn writes_ahead(
        &self,
        namespace: &str,
        bytes: u64,
        records: u64,
    ) -> Result<u64, Failure> {
        self.used
            .write_ahead(self.user(namespace), bytes, records)
            .map_err(|exceeded| self.conn.shared.exceeded(exceeded))
    }

    pub(crate) fn answers_refusal(&self, refusal: Refusal) {
        let Some(answer) = refusal.answer else { return };
        if refusal.publish {
            self.answers.reserve().fill(answer);
        } else {
            self.answers.push(answer);
        }
    }

    /// The stream a publish goes to, once this principal may publish there.
    pub(crate) async fn route_publish(
        &mut self,
        route: Route<'_>,
    ) -> Result<Arc<StreamHandle>, Failure> {
        let (key, tenant, namespace, stream) = match route {
            Route::Names(names) => {
                if let Some(handle) = self.routes.get(names.raw())
                    && !handle.is_gone()
                {
                    return Ok(Arc::clone(handle));
                }
                (
                    Some(names.raw().clone()),
                    names.tenant(),
                    names.namespace(),
                    names.stream(),
                )
            }
            Route::Text(tenant, namespace, stream) => (None, tenant, namespace, stream),
        };
        let id = self.name(tenant, namespace, stream)?;
        check_stream(&self.principal, Action::StreamPublish, &id)?;
        let handle = self.conn.shared.stream(&id, &self.principal).await?;
        if let Some(key) = key {
            if self.routes.len() >= ROUTES_REMEMBERED_MAX {
                self.routes.clear();
            }
            // A copy, so that the frame it came in is not kept.
            self.routes
                .insert(Bytes::copy_from_slice(&key), Arc::clone(&handle));
        }
        Ok(handle)
    }

    /// The stream a fetch reads, once this principal may read it.
    pub(crate) async fn route_fetch(
        &mut self,
        namespace: &str,
        stream: &str,
    ) -> Result<Arc<StreamHandle>, Failure> {
        // No name has a zero in it.
        let key = Bytes::from([namespace, stream].join("\0"));
        if let Some(handle) = self.fetched.get(&key)
            && !handle.is_gone()
        {
            return Ok(Arc::clone(handle));
        }
        let tenant = self.principal.tenant.clone();
        let id = self.name(tenant.as_str(), namespace, stream)?;
        check_stream(&self.principal, Action::StreamSubscribe, &id)?;
        let handle = self.conn.shared.stream(&id, &self.principal).await?;
        if self.fetched.len() >= FETCHED_REMEMBERED_MAX {
            self.fetched.clear();
        }
        self.fetched.insert(key, Arc::clone(&handle));
        Ok(handle)
    }

    /// A stream's name, once it is well formed and of this stream's tenant.
    pub(crate) fn name(
        &self,
        tenant: &str,
        namespace: &str,
        stream: &str,
    ) -> Result<StreamId, Failure> {
        if tenant != self.principal.tenant.as_str() {
            return Err(Failure::new(
                Code::Forbidden,
                "the request names another tenant than the token",
            ));
        }
        // A malformed name cannot be that of anything.
        StreamId::new(tenant, namespace, stream).map_err(|error| {
            Failure::new(Code::NotFound, error.to_string()).with_reason("bad_name")
        })
    }

    /// A cache's name, once it is well formed and of this stream's tenant.
    pub(crate) fn cache_id(
        &self,
        tenant: &str,
        namespace: &str,
        cache: &str,
    ) -> Result<CacheId, Failure> {
        if let Some(known) = &self.cache {
            let id = &known.spec().id;
            if id.cache == *cache && id.namespace == *namespace && id.tenant == *tenant {
                return Ok(id.clone());
            }
        }
        if tenant != self.principal.tenant.as_str() {
            return Err(Failure::new(
                Code::Forbidden,
                "the request names another tenant than the token",
            ));
        }
        // A malformed name cannot be that of anything.
        CacheId::new(tenant, namespace, cache).map_err(|error| {
            Failure::new(Code::NotFound, error.to_string()).with_reason("bad_name")
        })
    }

    /// A cache in service. The one asked last is at hand.
    pub(crate) async fn cache(&mut self, id: &CacheId) -> Result<Arc<CacheHandle>, Failure> {
        if let Some(known) = &self.cache
            && known.spec().id == *id
            && !known.is_gone()
        {
            return Ok(Arc::clone(known));
        }
        let found = self.conn.shared.cache(id, &self.principal).await?;
        self.cache = Some(Arc::clone(&found));
        Ok(found)
    }

    /// Sends a request to the groups of a shard; see [`group::call`]. A poll that waits ends with this stream.
    pub(crate) async fn call_group(
        &mut self,
        handle: &Arc<StreamHandle>,
        shard: u32,
        ask: GroupRequest,
        reply: impl FnOnce(Leadership) -> Reply,
    ) -> Result<(), Failure> {
        let poll = group::call(
            &self.conn.shared,
            &self.principal,
            (handle, shard),
            ask,
            reply,
        )
        .await?;
        if poll.is_some() && self.polls.len() >= POLLS_KEPT_MAX {
            self.polls.retain(|poll| !poll.is_answered());
        }
        self.polls.extend(poll);
        Ok(())
    }

    /// Remembers the width the client uses from here on.
    pub(crate) fn declare_width(&mut self, width: PublishWidth) {
        self.width = Some(width);
    }

    /// Refuses a keyed publish that was computed for another width than the stream has.
    pub(crate) fn check_width(&self, spec: &StreamSpec) -> Result<(), Failure> {
        let Some(width) = &self.width else {
            return Ok(());
        };
        let same_stream = width.namespace == spec.id.namespace.as_str()
            && width.stream == spec.id.stream.as_str();
        if !same_stream || publish::width_matches(spec, width.shards, width.routing.as_deref()) {
            return Ok(());
        }
        Err(Failure::new(
            Code::StaleWidth,
            format!(
                "the key was routed over {} shards and the stream has {} ({})",
                width.shards, spec.shards, spec.routing
            ),
        ))
    }
}
