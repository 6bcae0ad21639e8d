//! Tracks one client connection: its logins, subscriptions and quota use.

use std::collections::HashMap;
use std::net::{IpAddr, SocketAddr};
use std::sync::atomic::{AtomicBool, AtomicUsize, Ordering};
use std::sync::{Arc, Weak};

use felix_auth::{CertificateNames, Principal};
use felix_model::{TenantId, TimeMs};
use felix_wire::error::{Code, Failure};
use felix_wire::extension::Expiring;
use felix_wire::message::Message;
use parking_lot::{Mutex, MutexGuard};
use tokio::sync::{Notify, Semaphore};
use tokio_util::sync::CancellationToken;
use tokio_util::task::TaskTracker;

use super::answers::AnswerQueue;
use super::link::{Link, SendStream};
use super::login::{Login, is_same};
use super::service::Service;
use crate::limits::{
    STREAMS_READ_BEFORE_LOGIN, SUBSCRIPTIONS_PER_CONNECTION_MAX, TOKENS_REMEMBERED_MAX,
    UNAUTHENTICATED_STREAMS_MAX,
};
use crate::operations::quotas::{Exceeded, OpenReader, Present, TenantUse, User};
use crate::operations::shared::BrokerContext;
use crate::operations::transactions::abandoned::OpenTransactions;

/// How a client is connected.
pub(crate) enum Transport {
    Direct(Arc<dyn Link>),
    /// Through another broker.
    Tunnel,
    InProcess,
}

/// The state that the streams of one connection share.
pub(crate) struct ClientConnection {
    pub(crate) id: u64,
    pub(crate) remote: SocketAddr,
    pub(super) transport: Transport,
    pub(crate) shared: Arc<BrokerContext>,
    pub(crate) service: Arc<Service>,
    /// The names in the client's certificate, if the broker binds tokens to certificates.
    pub(crate) certificate: Option<CertificateNames>,
    pub(crate) tasks: TaskTracker,
    /// Cancelled by the first login.
    authenticated: CancellationToken,
    /// Is notified when one of the logins is revoked.
    pub(crate) revocations: Notify,
    /// Whether a task is waiting to send this client the shutdown warning (the `goaway` extension).
    will_warn: AtomicBool,
    /// Whether any of its streams was granted an extension. The first stream of our own clients always is.
    pub(super) has_extensions: AtomicBool,
    /// Limits how many unauthenticated streams are read at once.
    pub(crate) unknown: Arc<Semaphore>,
    subscriptions: AtomicUsize,
    identities: Mutex<Identities>,
    pub(super) transactions: Arc<OpenTransactions>,
}

/// The logins and principals of a connection.
#[derive(Debug, Default)]
struct Identities {
    /// Logins by token digest, so that streams with the same token cost one signature check.
    tokens: HashMap<[u8; 32], Arc<Login>>,
    /// All logins of the connection, so that a renewal can find one by its id.
    logins: Vec<Weak<Login>>,
    /// Streams that get a warning before a token of their principal expires.
    listeners: Vec<(Weak<AnswerQueue>, Arc<Principal>)>,
    /// The connection's entries in the connection quotas, one per tenant.
    present: Vec<Present>,
}

impl std::fmt::Debug for ClientConnection {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("Conn")
            .field("id", &self.id)
            .field("remote", &self.remote)
            .finish()
    }
}

impl ClientConnection {
    pub(crate) fn new(
        id: u64,
        remote: SocketAddr,
        transport: Transport,
        certificate: Option<CertificateNames>,
        service: Arc<Service>,
    ) -> Arc<Self> {
        Arc::new(Self {
            id,
            remote,
            transport,
            shared: Arc::clone(&service.shared),
            service,
            certificate,
            tasks: TaskTracker::new(),
            authenticated: CancellationToken::new(),
            revocations: Notify::new(),
            will_warn: AtomicBool::new(false),
            has_extensions: AtomicBool::new(false),
            unknown: Arc::new(Semaphore::new(STREAMS_READ_BEFORE_LOGIN)),
            subscriptions: AtomicUsize::new(0),
            identities: Mutex::default(),
            transactions: Arc::default(),
        })
    }

    fn link(&self) -> Option<&Arc<dyn Link>> {
        match &self.transport {
            Transport::Direct(link) => Some(link),
            Transport::Tunnel | Transport::InProcess => None,
        }
    }

    /// The broker's own address on this connection, if known.
    pub(crate) fn local_ip(&self) -> Option<IpAddr> {
        self.link()?.local_ip()
    }

    /// Opens a stream to the client. Returns `None` if the connection is lost, or is a tunnel or in-process.
    pub(crate) async fn open_uni(&self) -> Option<Box<dyn SendStream>> {
        self.link()?.open_uni().await
    }

    /// Resolves when the connection is gone.
    pub(crate) async fn closed(&self) {
        match self.link() {
            Some(link) => link.closed().await,
            None => std::future::pending().await,
        }
    }

    /// Tells the client to use another broker when this one is about to exit.
    pub(crate) fn warn_before_exit(&self) {
        let Some(link) = self.link().cloned() else {
            return;
        };
        if self.will_warn.swap(true, Ordering::Relaxed) {
            return;
        }
        let leaving = self.shared.leaving.clone();
        let catalogue = self.shared.names.follower().clone();
        tokio::spawn(async move {
            tokio::select! {
            () = link.closed() => return,
            () = leaving.cancelled() => {}
            }
            if catalogue.current().cluster().has_one_broker() {
                return;
            }
            let notice = Failure::new(Code::Draining, "the broker is shutting down");
            // A client that misses the warning still sees the connection close.
            if let Some(mut stream) = link.open_uni().await {
                let _ = stream
                    .write_all(&mut [Message::Error(notice).encode()])
                    .await;
            }
        });
    }

    pub(crate) fn is_authenticated(&self) -> bool {
        self.authenticated.is_cancelled()
    }

    /// Resolves once any stream has logged in.
    pub(crate) async fn first_login(&self) {
        self.authenticated.cancelled().await;
    }

    /// The tenant of the newest login that is not revoked.
    pub(crate) fn tenant(&self) -> Option<TenantId> {
        let logins = Vec::from_iter(self.identities().logins.iter().filter_map(Weak::upgrade));
        let mut holders = logins.iter().rev().map(|login| login.holder());
        let valid = holders.find(|holder| self.shared.names.revoked(holder).is_none());
        valid.map(|holder| holder.principal.tenant.clone())
    }

    /// Counts the connection against the quotas of the principal and its tenant, and returns the tenant's usage.
    ///
    /// # Errors
    /// [`Exceeded`] if the principal or the tenant has reached its connection quota.
    pub(crate) fn admit(&self, principal: &Principal) -> Result<Arc<TenantUse>, Exceeded> {
        let mut identities = self.identities();
        let present = &mut identities.present;
        let known = present
            .iter()
            .position(|present| *present.tenant() == principal.tenant);
        let mut entered = match known {
            Some(known) => present.swap_remove(known),
            None => self.shared.used(&principal.tenant).enter()?,
        };
        let spoken = entered.speaks_for(&principal.subject);
        let used = Arc::clone(entered.used());
        // If the principal is refused and the connection is new to this tenant, do not count the connection against the
        // tenant either.
        if spoken.is_ok() || known.is_some() {
            present.push(entered);
        }
        spoken.map(|()| used)
    }

    /// Remembers the login of a verified token, and marks the connection as authenticated.
    pub(crate) fn remember(&self, token: [u8; 32], login: &Arc<Login>) {
        let mut identities = self.identities();
        if !self.is_authenticated() {
            self.unknown
                .add_permits(UNAUTHENTICATED_STREAMS_MAX - STREAMS_READ_BEFORE_LOGIN);
            self.authenticated.cancel();
        }
        if identities.tokens.len() >= TOKENS_REMEMBERED_MAX {
            identities.tokens.clear();
        }
        identities.tokens.insert(token, Arc::clone(login));
        let logins = &mut identities.logins;
        logins.retain(|known| known.strong_count() > 0);
        logins.push(Arc::downgrade(login));
    }

    /// Returns the login of a token that was already verified on this connection.
    pub(crate) fn remembered(&self, token: &[u8; 32]) -> Option<Arc<Login>> {
        self.identities().tokens.get(token).cloned()
    }

    /// Forgets a token, so that its next use verifies it again.
    pub(crate) fn forget(&self, token: &[u8; 32]) {
        let forgotten = self.identities().tokens.remove(token);
        drop(forgotten);
    }

    /// Remembers the login under its new token. If the client uses the old token later, it is
    /// verified again.
    pub(super) fn replace(&self, token: [u8; 32], login: &Arc<Login>) {
        let mut identities = self.identities();
        let tokens = &mut identities.tokens;
        tokens.retain(|_, known| !Arc::ptr_eq(known, login));
        tokens.entry(token).or_insert_with(|| Arc::clone(login));
    }

    /// Finds a login of this connection by its id.
    pub(super) fn login(&self, id: u64) -> Option<Arc<Login>> {
        let identities = self.identities();
        let mut logins = identities.logins.iter().filter_map(Weak::upgrade);
        logins.find(|login| login.id == id)
    }

    /// Registers a stream to be warned before its principal's tokens expire. Warnings that were already given are
    /// repeated on this stream.
    pub(crate) fn register_for_expiry_warnings(
        &self,
        answers: &Arc<AnswerQueue>,
        principal: &Arc<Principal>,
    ) {
        let logins: Vec<_> = {
            let mut identities = self.identities();
            identities
                .listeners
                .retain(|(listener, _)| listener.strong_count() > 0);
            let listener = (Arc::downgrade(answers), Arc::clone(principal));
            identities.listeners.push(listener);
            let logins = identities.logins.iter().filter_map(Weak::upgrade);
            logins.collect()
        };
        for login in logins {
            if login.is_expiring() {
                self.warn_expiring(&login, crate::clock::token_now());
            }
        }
    }

    /// Whether any stream or subscription holds the login. The caller's reference and the table of
    /// remembered tokens do not count.
    pub(super) fn is_in_use(&self, login: &Arc<Login>) -> bool {
        let identities = self.identities();
        let mut remembered = identities.tokens.values();
        let remembered = remembered.any(|known| Arc::ptr_eq(known, login));
        Arc::strong_count(login) > 1 + usize::from(remembered)
    }

    /// Warns the client that the login's token is about to expire, if the login is still in use.
    pub(crate) fn warn_expiring(&self, login: &Arc<Login>, now: TimeMs) {
        let holder = login.holder().principal;
        let frame = Expiring {
            left_ms: login.left_ms(now),
        }
        .encode(login.id);
        if !self.is_in_use(login) {
            return;
        }
        for (answers, principal) in &self.identities().listeners {
            if is_same(principal, &holder)
                && let Some(answers) = answers.upgrade()
            {
                answers.push(frame.clone());
            }
        }
    }

    fn identities(&self) -> MutexGuard<'_, Identities> {
        self.identities.lock()
    }

    /// Counts a new subscription against the connection's limit and the quotas.
    ///
    /// # Errors
    /// `limit_exceeded` if the connection has too many subscriptions, or `quota_exceeded`.
    pub(crate) fn open_subscription(
        self: &Arc<Self>,
        used: &Arc<TenantUse>,
        by: User<'_>,
    ) -> Result<OpenSubscription, Failure> {
        let reader = used.open_reader(by);
        let reader = reader.map_err(|exceeded| self.shared.exceeded(exceeded))?;
        self.subscriptions
            .fetch_update(Ordering::Relaxed, Ordering::Relaxed, |open| {
                (open < SUBSCRIPTIONS_PER_CONNECTION_MAX).then_some(open + 1)
            })
            .map_err(|_| {
                Failure::new(
                    Code::LimitExceeded,
                    "this connection has too many subscriptions; close some or open another connection",
                )
                .with_reason("subscriptions")
            })?;
        self.shared.metrics.subscriptions.increment(1.0);
        Ok(OpenSubscription {
            connection: Arc::clone(self),
            _reader: reader,
        })
    }
}

/// Counts a subscription as open until it is dropped.
#[derive(Debug)]
pub(crate) struct OpenSubscription {
    connection: Arc<ClientConnection>,
    _reader: OpenReader,
}

impl Drop for OpenSubscription {
    fn drop(&mut self) {
        self.connection
            .subscriptions
            .fetch_sub(1, Ordering::Relaxed);
        self.connection.shared.metrics.subscriptions.decrement(1.0);
    }
}
