//! The client handle that applications hold.

use std::collections::HashMap;
use std::fmt;
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};

use felix_model::{Namespace, StreamName};
use felix_wire::error::{Code, Failure};
use felix_wire::message::Message;
use felix_wire::negotiate::Features;
use felix_wire::publish::Names;
use parking_lot::Mutex;
use tokio::sync::Semaphore;
use tokio::time::timeout;

use crate::address::Address;
use crate::brokers::Brokers;
use crate::calls::{MessageCall, Routes, Series, Turns};
use crate::config::{BadConfig, Config};
use crate::error::{CallFailed, ConnectFailed, PublishFailed};
use crate::groups::ActiveJobs;
use crate::keyed::CommitSlots;
use crate::limits::{CLOSE_TIMEOUT, GOODBYE_TIMEOUT, JOB_WAITS_MAX};
use crate::line::NearLine;
use crate::publish::OwnProducers;
use crate::queues::OpenQueues;
use crate::token::TokenSource;
use crate::transactions::{Ids, Widths};
use crate::transport::Dialer;

/// A connection to a cluster, for one tenant.
///
/// Cheap to clone. Clones share connections, and dropping the last clone closes them. [`close`](Self::close) first
/// waits for publishes in flight.
#[derive(Clone)]
pub struct Client {
    pub(crate) inner: Arc<Inner>,
    pub(crate) namespace: Namespace,
}

/// The state that all clones of a client share.
#[derive(Debug)]
pub(crate) struct Inner {
    pub(crate) brokers: Arc<Brokers>,
    /// The call channel to the broker in this process, opened by the first call.
    pub(crate) near: tokio::sync::Mutex<Option<Arc<NearLine>>>,
    pub(crate) routes: Arc<Routes>,
    pub(crate) series: Arc<Series>,
    pub(crate) turns: Arc<Turns>,
    pub(crate) numbered_streams: OwnProducers,
    /// The leader that each shard's transaction and queue calls were last redirected to, keyed by stream or cache name and shard.
    /// Transaction coordinators use an empty name.
    pub(crate) redirects: Mutex<HashMap<(Names, u32), Address>>,
    pub(crate) commit_slots: CommitSlots,
    pub(crate) active_jobs: ActiveJobs,
    /// The room for calls that wait for a job's end.
    pub(crate) job_waits: Arc<Semaphore>,
    pub(crate) queues: OpenQueues,
    pub(crate) transactional_ids: Ids,
    pub(crate) widths: Widths,
    /// Becomes true when the client closes. Each lock keeps a receiver until it is released, and each queue until its
    /// jobs are added.
    pub(crate) closing: tokio::sync::watch::Sender<bool>,
    slots: AtomicUsize,
}

impl Client {
    pub(crate) async fn connect(config: Config, dialer: Dialer) -> Result<Self, ConnectFailed> {
        let namespace = config.namespace.clone();
        let brokers = Brokers::new(config, dialer);
        // If the broker is in this process, do not connect yet. The first call then checks the token.
        if brokers.config.near.is_none() {
            brokers.first().await?;
            // A client with a fixed token is short-lived, so it needs no discovery.
            if !brokers.config.token.is_fixed() {
                tokio::spawn(Brokers::discover(Arc::downgrade(&brokers)));
            }
        }
        Ok(Self {
            inner: Arc::new(Inner::new(brokers)),
            namespace,
        })
    }

    /// Returns a client that shares this one's connections but authenticates with tokens from `source`. Brokers
    /// authorise each stream by its own token, so a gateway can serve many users over few connections. The new client's
    /// publishes and cache calls are [forwarded](crate::Builder::forward). Closing or dropping it ends its own streams
    /// and leaves the connections open.
    ///
    /// # Errors
    /// [`ConnectFailed`] when the broker does not accept the token, or cannot be reached.
    pub async fn with_token(&self, source: TokenSource) -> Result<Self, ConnectFailed> {
        let brokers = Brokers::over(&self.inner.brokers, source);
        brokers.first().await?;
        Ok(Self {
            inner: Arc::new(Inner::new(brokers)),
            namespace: self.namespace.clone(),
        })
    }

    /// Returns a clone of this client that uses another namespace.
    ///
    /// # Errors
    /// When the namespace name is invalid.
    pub fn in_namespace(&self, namespace: &str) -> Result<Self, BadConfig> {
        let namespace = Namespace::new(namespace).map_err(|why| BadConfig::Name {
            what: "namespace",
            name: namespace.to_owned(),
            why: why.to_string(),
        })?;
        Ok(Self {
            inner: Arc::clone(&self.inner),
            namespace,
        })
    }

    /// The `host:port` of the broker that requests go to by default, or `None` while there is no connection.
    #[must_use]
    pub fn broker(&self) -> Option<String> {
        self.inner
            .brokers
            .current()
            .map(|address| address.to_string())
    }

    /// Waits up to 30 s for publishes and adds in flight and for the release of locks, then closes all connections.
    /// Subscriptions end, and later requests fail.
    pub async fn close(&self) {
        let drained = async {
            for pipe in self.inner.brokers.pipes() {
                pipe.finish().await;
            }
            self.inner.closing.send_replace(true);
            self.inner.closing.closed().await;
        };
        if timeout(CLOSE_TIMEOUT, drained).await.is_err() {
            tracing::warn!("closing the client although some requests are still unanswered");
        }
        self.inner.brokers.close();
        let _ = timeout(GOODBYE_TIMEOUT, self.inner.brokers.wait_closed()).await;
    }

    /// The full name of a stream to publish to.
    pub(crate) fn target(&self, stream: &str) -> Result<Names, PublishFailed> {
        StreamName::new(stream).map_err(|why| PublishFailed::Malformed {
            what: "the stream's name",
            why: why.to_string(),
        })?;
        let tenant = self.inner.brokers.config.tenant.as_str();
        Ok(Names::new(tenant, self.namespace.as_str(), stream)?)
    }

    /// The full name of a stream or cache for a call. An invalid name gives `not_found`.
    pub(crate) fn named(&self, name: &str) -> Result<Names, CallFailed> {
        self.target(name).map_err(|why| {
            let failure = Failure::new(Code::NotFound, format!("no such stream or cache: {why}"));
            CallFailed::Refused(failure.with_retry(felix_wire::Retry::Fatal).into())
        })
    }

    /// Sends a message that is safe to retry, and returns its answer. The broker must have `features`.
    pub(crate) async fn query(
        &self,
        request: impl Into<Message>,
        features: Features,
        name: &'static str,
    ) -> Result<Message, CallFailed> {
        let call = MessageCall::new(&self.inner.brokers, request);
        call.needs(features, name).answer().await
    }
}

impl fmt::Debug for Client {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Client")
            .field("tenant", &self.inner.brokers.config.tenant)
            .field("namespace", &self.namespace)
            .field("broker", &self.broker())
            .finish()
    }
}

impl Inner {
    fn new(brokers: Arc<Brokers>) -> Self {
        Self {
            routes: Arc::new(Routes::new(Arc::clone(&brokers))),
            series: Series::new(&brokers),
            turns: Arc::default(),
            numbered_streams: OwnProducers::default(),
            brokers,
            near: tokio::sync::Mutex::default(),
            redirects: Mutex::default(),
            commit_slots: CommitSlots::default(),
            active_jobs: ActiveJobs::default(),
            queues: OpenQueues::default(),
            job_waits: Arc::new(Semaphore::new(JOB_WAITS_MAX)),
            transactional_ids: Ids::default(),
            widths: Widths::default(),
            closing: tokio::sync::watch::Sender::new(false),
            slots: AtomicUsize::new(0),
        }
    }

    /// Picks the connection index (slot) for the next publisher or subscription.
    pub(crate) fn next_slot(&self) -> usize {
        self.slots.fetch_add(1, Ordering::Relaxed) % self.brokers.config.connections
    }
}

impl Drop for Inner {
    fn drop(&mut self) {
        self.brokers.close();
    }
}
