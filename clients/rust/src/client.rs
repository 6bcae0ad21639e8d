//! The client: what a program holds.

use std::fmt;
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};

use felix_model::{Namespace, StreamName};
use felix_wire::error::{Code, Failure};
use felix_wire::message::Message;
use felix_wire::negotiate::Features;
use felix_wire::publish::Names;
use tokio::time::timeout;

use crate::brokers::Brokers;
use crate::calls::{MessageCall, Routes};
use crate::config::{BadConfig, Config};
use crate::error::{CallFailed, ConnectFailed, PublishFailed};
use crate::limits::{CLOSE_TIMEOUT, GOODBYE_TIMEOUT};
use crate::line::Line;
use crate::token::TokenSource;
use crate::transport::Dialer;

/// A connection to a cluster, in the name of one tenant.
///
/// Cheap to clone; clones share connections, and the last one to go closes them. [`close`](Self::close) first
/// waits for what is in flight.
#[derive(Clone)]
pub struct Client {
    pub(crate) inner: Arc<Inner>,
    pub(crate) namespace: Namespace,
}

/// What all handles of one client share.
#[derive(Debug)]
pub(crate) struct Inner {
    pub(crate) brokers: Arc<Brokers>,
    /// The line to the broker in this process, once there was one to send.
    pub(crate) near: tokio::sync::Mutex<Option<Line>>,
    pub(crate) routes: Routes,
    slots: AtomicUsize,
}

impl Client {
    pub(crate) async fn connect(config: Config, dialer: Dialer) -> Result<Self, ConnectFailed> {
        let namespace = config.namespace.clone();
        let brokers = Brokers::new(config, dialer);
        // With a broker in this process, the first call checks the token.
        if brokers.config.near.is_none() {
            brokers.first().await?;
            // A client with one token for good does not live long.
            if !brokers.config.token.is_fixed() {
                tokio::spawn(Brokers::discover(Arc::downgrade(&brokers)));
            }
        }
        Ok(Self {
            inner: Arc::new(Inner::new(brokers)),
            namespace,
        })
    }

    /// The same client for somebody else: it shares this one's connections, and what it asks is asked with tokens of
    /// `source`. This is for gateways: a broker judges each stream by its own token, so many people can be served over
    /// few connections. Its publishes and cache calls are [forwarded](crate::Builder::forward).
    /// Closing or dropping it ends what is its own and no connection.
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

    /// The same client for names in another namespace.
    ///
    /// # Errors
    /// When no namespace can have this name.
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

    /// The entry broker at this moment, `host:port`; `None` while there is no connection.
    #[must_use]
    pub fn broker(&self) -> Option<String> {
        self.inner
            .brokers
            .current()
            .map(|address| address.to_string())
    }

    /// Waits until every publish in flight is answered (30 s at most), and closes all connections. Whatever is
    /// asked of the client afterwards fails; subscriptions end.
    pub async fn close(&self) {
        let drained = async {
            for pipe in self.inner.brokers.pipes() {
                pipe.finish().await;
            }
        };
        if timeout(CLOSE_TIMEOUT, drained).await.is_err() {
            tracing::warn!("closing with publishes that are not answered");
        }
        self.inner.brokers.close();
        let _ = timeout(GOODBYE_TIMEOUT, self.inner.brokers.said_goodbye()).await;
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

    /// The full name of a stream or cache to ask about. An invalid name is not found.
    pub(crate) fn named(&self, name: &str) -> Result<Names, CallFailed> {
        self.target(name).map_err(|why| {
            let failure = Failure::new(Code::NotFound, format!("no such stream: {why}"));
            CallFailed::Refused(failure.with_retry(felix_wire::Retry::Fatal).into())
        })
    }

    /// Sends a message that may be repeated to a broker with these features, and returns its answer.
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
            routes: Routes::new(Arc::clone(&brokers)),
            brokers,
            near: tokio::sync::Mutex::default(),
            slots: AtomicUsize::new(0),
        }
    }

    /// Which of several connections the next publisher or subscription uses.
    pub(crate) fn next_slot(&self) -> usize {
        self.slots.fetch_add(1, Ordering::Relaxed) % self.brokers.config.connections
    }
}

impl Drop for Inner {
    fn drop(&mut self) {
        self.brokers.close();
    }
}
