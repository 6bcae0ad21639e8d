//! Tracks the known brokers and the connections to them, and reconnects after a loss.
//!
//! The broker that answered first is the entry broker. Requests go there unless a route or a redirect says otherwise.
//! Configured brokers always stay on the list of brokers to try. Discovered brokers are replaced whenever the client
//! fetches a new list from the cluster. A broker that failed is tried last.

mod discovery;
mod liveness;
mod over;

use std::collections::{BTreeMap, BTreeSet};
use std::future::Future;
use std::pin::Pin;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use felix_connect::Staggered;
use felix_wire::error::{Code, Failure};
use felix_wire::extension::Extension;
use felix_wire::negotiate::Features;
use parking_lot::{Mutex, MutexGuard};
use tokio::sync::watch;
use tokio::time::{Instant, sleep, timeout, timeout_at};

use self::over::{Connected, ConnectionSource};
use crate::address::Address;
use crate::backoff::{self, Backoff};
use crate::candidates::{Candidate, Candidates};
use crate::config::Config;
use crate::error::{Attempt, CallFailed, ConnectFailed};
use crate::flight::{DropGuard, Flight};
use crate::link::{Link, PUBLISHES, PipeLimits};
use crate::publish::Pipe;
use crate::session::{
    AuthenticatedStream, Granted, RequestFailed, is_about_token, open, with_token,
};
use crate::token::TokenUsed;
use crate::transport::{Connection, Dialer, SILENCE_CAUSES};

/// Opens and holds a client's connections. There may be several to each broker, and a `slot` is the index of one.
#[derive(Debug)]
pub(crate) struct Brokers {
    pub(crate) config: Config,
    way: ConnectionSource,
    state: Mutex<BrokersState>,
    is_direct: AtomicBool,
    /// Every address that the cluster has listed as live at some time.
    advertised: watch::Sender<BTreeSet<Address>>,
}

type ConnectResult = Result<Arc<Link>, ConnectFailed>;
type ConnectFuture<'a> = Pin<Box<dyn Future<Output = ConnectResult> + Send + 'a>>;

#[derive(Debug, Default)]
struct BrokersState {
    candidates: Candidates,
    /// Every live connection, by broker address and connection index (slot).
    links: BTreeMap<(Address, usize), Arc<Link>>,
    /// The connections to the default (entry) broker, by connection index (slot).
    entry: BTreeMap<usize, Arc<Link>>,
    seeking: BTreeMap<usize, Flight<ConnectResult>>,
    dialling: BTreeMap<(Address, usize), Flight<ConnectResult>>,
    closed: bool,
}

impl BrokersState {
    fn live_link(&self, broker: &Address, slot: usize) -> Option<Arc<Link>> {
        let link = self.links.get(&(broker.clone(), slot))?;
        link.is_alive().then(|| Arc::clone(link))
    }
}

/// Why a dial failed, and whether to try other brokers.
enum DialFailed {
    /// The token was refused or is missing. Every other broker would refuse the client too.
    Final(ConnectFailed),
    Attempt(Attempt),
}

impl Brokers {
    pub(crate) fn new(config: Config, dialer: Dialer) -> Arc<Self> {
        let candidates = Candidates::given(&config.brokers);
        let state = Mutex::new(BrokersState {
            candidates,
            ..BrokersState::default()
        });
        Arc::new(Self {
            config,
            way: ConnectionSource::Dial(Box::new(dialer)),
            state,
            is_direct: AtomicBool::new(false),
            advertised: watch::Sender::default(),
        })
    }

    /// Returns a connection to the default (entry) broker, retrying as long as the reconnect policy allows.
    pub(crate) async fn entry(self: &Arc<Self>, slot: usize) -> ConnectResult {
        let flight = {
            let mut state = self.lock();
            if state.closed {
                return Err(ConnectFailed::Closed);
            }
            if let Some(link) = state.entry.get(&slot).filter(|link| link.is_alive()) {
                return Ok(Arc::clone(link));
            }
            // A broker that is cut off from its cluster closes connections but still accepts new ones, so try it last.
            if let Some(lost) = state.entry.remove(&slot) {
                state.candidates.put_last(&lost.broker);
            }
            let seek = || Flight::launch(Arc::clone(self).seek(slot));
            state.seeking.entry(slot).or_insert_with(seek).clone()
        };
        flight
            .landed()
            .await
            .unwrap_or(Err(ConnectFailed::NoBroker {
                attempts: Vec::new(),
            }))
    }

    /// Returns an existing live connection to the broker `at`, or to the default (entry) broker if `at` is `None`.
    pub(crate) fn open_link(&self, at: Option<&Address>, slot: usize) -> Option<Arc<Link>> {
        let state = self.lock();
        match at {
            Some(address) => state.live_link(address, slot),
            None => state.entry.get(&slot).filter(|it| it.is_alive()).cloned(),
        }
    }

    /// Connects to the broker `at` for a request. If that fails, uses the default (entry) broker, which may know the
    /// new leader.
    pub(crate) async fn reach(
        self: &Arc<Self>,
        at: Option<Address>,
        slot: usize,
        deadline: Instant,
    ) -> Result<Arc<Link>, CallFailed> {
        if let Some(link) = self.open_link(at.as_ref(), slot) {
            return Ok(link);
        }
        let reach = async {
            match at {
                Some(address) => match self.to(address, slot).await {
                    Err(failed) if failed.is_transient() => self.entry(slot).await,
                    reached => reached,
                },
                None => self.entry(slot).await,
            }
        };
        let reached = Box::pin(timeout_at(deadline, reach)).await;
        Ok(reached.map_err(|_| CallFailed::NotSent {
            why: "no broker answered in time".to_owned(),
        })??)
    }

    /// The protocol features and extensions that the default (entry) broker has enabled for this client.
    pub(crate) async fn granted(self: &Arc<Self>, slot: usize) -> Result<Granted, CallFailed> {
        let deadline = Instant::now() + self.config.request_timeout;
        Ok(self.reach(None, slot, deadline).await?.granted)
    }

    /// Makes the first connection. Every candidate is tried once.
    pub(crate) async fn first(self: &Arc<Self>) -> Result<(), ConnectFailed> {
        let candidates = self.lock().candidates.in_order();
        let link = self.dial_any(candidates, 0).await?;
        let Granted {
            features,
            extensions,
            ..
        } = link.granted;
        // When a shard's leader is unreachable, direct routing needs another broker to forward the request. Only
        // brokers with the `requests` extension can forward every kind of write.
        let may_be_direct = !self.config.forward
            && features.contains(Features::TOPOLOGY | Features::SHARD_OWNERS)
            && extensions.contains(Extension::Requests);
        let mut live = None;
        if may_be_direct {
            let asked = timeout(
                self.config.detour_timeout(),
                self.topology(&link.connection),
            )
            .await;
            live = asked.ok().flatten();
            let is_alone = live.as_ref().is_some_and(|live| live.len() < 2);
            self.is_direct.store(!is_alone, Ordering::Relaxed);
        }
        let Some(live) = live else {
            self.set_entry(0, &link);
            return Ok(());
        };
        let (link, live) = Box::pin(self.confirm_entry(link, live)).await;
        let mut state = self.lock();
        state.candidates.prefer(&link.broker);
        state.candidates.learn(live);
        state.entry.insert(0, link);
        Ok(())
    }

    /// Whether requests go directly to shard leaders. This is decided once, because a change could reorder writes.
    pub(crate) fn is_direct(&self) -> bool {
        self.is_direct.load(Ordering::Relaxed)
    }

    /// Connects to one specific broker, as for a redirect. Tries only once.
    pub(crate) async fn to(self: &Arc<Self>, address: Address, slot: usize) -> ConnectResult {
        let candidate = Candidate {
            address,
            learned: true,
        };
        self.to_candidate(candidate, slot).await
    }

    /// Like [`Self::to`]. The future is boxed because it is recursive: a client that borrows connections calls this
    /// method on the client that owns them.
    fn to_candidate(self: &Arc<Self>, candidate: Candidate, slot: usize) -> ConnectFuture<'_> {
        Box::pin(async move {
            let key = (candidate.address.clone(), slot);
            let flight = {
                let mut state = self.lock();
                if state.closed {
                    return Err(ConnectFailed::Closed);
                }
                if let Some(link) = state.live_link(&candidate.address, slot) {
                    return Ok(link);
                }
                let dial = || Flight::launch(Arc::clone(self).dial_once(candidate, slot));
                state.dialling.entry(key).or_insert_with(dial).clone()
            };
            let none = || ConnectFailed::NoBroker {
                attempts: Vec::new(),
            };
            flight.landed().await.unwrap_or_else(|| Err(none()))
        })
    }

    async fn dial_once(self: Arc<Self>, candidate: Candidate, slot: usize) -> ConnectResult {
        let key = (candidate.address.clone(), slot);
        let _landed = DropGuard(|| drop(self.lock().dialling.remove(&key)));
        let address = &candidate.address;
        // Stop dialling if the cluster marks the broker down. The target may be dead, because brokers keep redirecting
        // to a leader for a moment after it dies.
        let dialled = tokio::select! {
            dialled = self.dial(&candidate, slot) => dialled,
            () = self.until_marked_down(address, slot) => {
                Err(attempt(address, "the broker is down".to_owned()))
            }
        };
        let link = dialled.map_err(|failed| match failed {
            DialFailed::Final(failed) => failed,
            DialFailed::Attempt(attempt) => ConnectFailed::from_attempts(vec![attempt]),
        })?;
        if !self.advertised.borrow().contains(address) {
            self.learn(&link);
        }
        Ok(link)
    }

    /// The publish stream to the default (entry) broker.
    pub(crate) async fn pipe(self: &Arc<Self>, slot: usize) -> Result<Pipe, ConnectFailed> {
        let started = Instant::now();
        let mut backoff = Backoff::new(self.config.reconnect);
        loop {
            let link = self.entry(slot).await?;
            let attempt = match self.pipe_on(&link).await {
                Ok(pipe) => return Ok(pipe),
                Err(DialFailed::Final(failed)) => return Err(failed),
                Err(DialFailed::Attempt(attempt)) => attempt,
            };
            let wait = backoff.next(started.elapsed(), Duration::ZERO, backoff::random());
            let Some(wait) = wait else {
                return Err(ConnectFailed::from_attempts(vec![attempt]));
            };
            sleep(wait).await;
        }
    }

    /// The publish stream to one broker, if it can be opened.
    pub(crate) async fn pipe_to(&self, link: &Link) -> Option<Pipe> {
        self.pipe_on(link).await.ok()
    }

    async fn pipe_on(&self, link: &Link) -> Result<Pipe, DialFailed> {
        if let Some(pipe) = link.open_pipe() {
            return Ok(pipe);
        }
        let Config { token, tenant, .. } = &self.config;
        let opened = with_token(token, |key| link.pipe(tenant.as_str(), key)).await;
        opened.map_err(|error| failed_at(&link.broker, error))
    }

    async fn seek(self: Arc<Self>, slot: usize) -> ConnectResult {
        let _landed = DropGuard(|| drop(self.lock().seeking.remove(&slot)));
        let started = Instant::now();
        let mut backoff = Backoff::new(self.config.reconnect);
        loop {
            if self.lock().closed {
                return Err(ConnectFailed::Closed);
            }
            if let Some(file) = &self.config.brokers_file {
                let brokers = file.current().brokers;
                let brokers = brokers.iter().filter_map(|it| it.parse().ok());
                self.lock().candidates.add(brokers, false);
            }
            let candidates = self.lock().candidates.in_order();
            let failed = match self.dial_any(candidates, slot).await {
                Ok(link) => {
                    self.set_entry(slot, &link);
                    return Ok(link);
                }
                Err(failed) if failed.is_transient() => failed,
                Err(failed) => return Err(failed),
            };
            let wait = backoff.next(started.elapsed(), Duration::ZERO, backoff::random());
            let Some(wait) = wait else { return Err(failed) };
            tracing::info!(%failed, wait_ms = wait.as_millis(), "no broker answered; trying again");
            sleep(wait).await;
        }
    }

    /// Tries every candidate once. Each dial starts shortly after the previous one, or as soon as that one fails.
    async fn dial_any(self: &Arc<Self>, candidates: Vec<Candidate>, slot: usize) -> ConnectResult {
        let dial = |candidate: Candidate| {
            let this = Arc::clone(self);
            async move {
                let made = this.dial(&candidate, slot).await;
                (candidate.address, made)
            }
        };
        let mut dials = Staggered::new(candidates.into_iter().map(dial));
        let mut attempts = Vec::new();
        while let Some(dialled) = dials.next().await {
            match dialled {
                Ok((address, Ok(link))) => {
                    self.lock().candidates.prefer(&address);
                    return Ok(link);
                }
                Ok((_, Err(DialFailed::Final(failed)))) => return Err(failed),
                Ok((address, Err(DialFailed::Attempt(attempt)))) => {
                    self.lock().candidates.put_last(&address);
                    attempts.push(attempt);
                }
                Err(error) => tracing::error!(%error, "a connection attempt panicked"),
            }
        }
        Err(ConnectFailed::from_attempts(attempts))
    }

    async fn dial(
        self: &Arc<Self>,
        candidate: &Candidate,
        slot: usize,
    ) -> Result<Arc<Link>, DialFailed> {
        if let Some(link) = self.lock().live_link(&candidate.address, slot) {
            return Ok(link);
        }
        let dialled = timeout(self.config.connect_timeout, self.connect(candidate, slot)).await;
        let connected = dialled.unwrap_or_else(|_| {
            let limit = self.config.connect_timeout.as_secs_f64();
            Err(DialFailed::Attempt(Attempt {
                broker: candidate.address.to_string(),
                why: format!("timed out after {limit} s; {SILENCE_CAUSES}"),
                certificate: None,
                is_silent: true,
                reason: None,
            }))
        })?;
        let link = Arc::new(self.link(candidate.address.clone(), connected));
        let mut state = self.lock();
        if state.closed {
            return Err(DialFailed::Final(ConnectFailed::Closed));
        }
        // Keep an existing live connection. Replacing it would close it, and its writes in flight would have an unknown
        // outcome.
        if let Some(earlier) = state.live_link(&candidate.address, slot) {
            return Ok(earlier);
        }
        if matches!(self.way, ConnectionSource::Dial(_)) {
            self.monitor(&link, slot);
        }
        state.links.retain(|_, link| link.is_alive());
        state
            .links
            .insert((candidate.address.clone(), slot), Arc::clone(&link));
        Ok(link)
    }

    fn limits(&self) -> PipeLimits {
        PipeLimits {
            inflight_bytes: self.config.inflight_bytes,
            timeout: self.config.request_timeout,
        }
    }

    async fn connect(&self, candidate: &Candidate, slot: usize) -> Result<Connected, DialFailed> {
        let dialer = match &self.way {
            ConnectionSource::Dial(dialer) => dialer,
            ConnectionSource::Over(carrier) => return self.attach(carrier, candidate, slot).await,
        };
        let address = &candidate.address;
        let name = address.server_name(self.config.server_name.as_deref(), candidate.learned);
        // A configured broker may be the only one that the client can reach, for example through a tunnel. Pass its
        // connection to the dialer. If that connection uses TCP, the dialer can relay through it to the other brokers.
        let given = &self.config.brokers;
        let via = given
            .iter()
            .find_map(|given| self.open_link(Some(given), 0));
        let via = via.filter(|_| !given.contains(address));
        let dialled = dialer
            .dial(address, &name, via.map(|link| link.connection.clone()))
            .await;
        let connection = dialled.map_err(|error| {
            DialFailed::Attempt(Attempt {
                broker: address.to_string(),
                why: error.to_string(),
                certificate: error.certificate(),
                is_silent: error.is_silent(),
                reason: None,
            })
        })?;
        let authenticated = self.authenticate(address, &connection).await;
        let (opened, key) = authenticated.map_err(|failed| failed.explained(&connection))?;
        Ok(Connected {
            connection,
            carrier: None,
            opened,
            key,
        })
    }

    async fn authenticate(
        &self,
        address: &Address,
        connection: &Connection,
    ) -> Result<(AuthenticatedStream, TokenUsed), DialFailed> {
        let opened = with_token(&self.config.token, |key| async move {
            let auth = PUBLISHES.auth(self.config.tenant.as_str(), &key.token);
            Ok((open(connection, auth).await?, key))
        });
        opened.await.map_err(|error| failed_at(address, error))
    }

    fn set_entry(self: &Arc<Self>, slot: usize, link: &Arc<Link>) {
        tracing::debug!(broker = %link.broker, slot, "connected");
        self.lock().entry.insert(slot, Arc::clone(link));
        if slot == 0 {
            self.learn(link);
        }
    }

    /// Asks the broker for the list of live brokers, in the background. A failure is ignored.
    fn learn(self: &Arc<Self>, link: &Arc<Link>) {
        if link.granted.features.contains(Features::TOPOLOGY) {
            let this = Arc::clone(self);
            let link = Arc::clone(link);
            tokio::spawn(async move {
                if let Some(live) = this.topology(&link.connection).await {
                    this.lock().candidates.learn(live);
                }
            });
        }
    }

    /// Every open publish stream.
    pub(crate) fn pipes(&self) -> Vec<Pipe> {
        self.lock()
            .links
            .values()
            .filter_map(|link| link.open_pipe())
            .collect()
    }

    /// Closes every connection and refuses new requests.
    pub(crate) fn close(&self) {
        let links = {
            let mut state = self.lock();
            state.closed = true;
            state.entry.clear();
            std::mem::take(&mut state.links)
        };
        for link in links.values() {
            link.close();
        }
    }

    pub(crate) async fn wait_closed(&self) {
        // Borrowed connections stay open, so there is nothing to wait for.
        if let ConnectionSource::Dial(dialer) = &self.way {
            dialer.drained().await;
        }
    }

    /// The address of the broker that requests go to by default (the entry broker), if its connection is alive.
    pub(crate) fn current(&self) -> Option<Address> {
        Some(self.open_link(None, 0)?.broker.clone())
    }

    /// The id of the current connection to the default (entry) broker. It changes with every reconnection.
    pub(crate) fn current_connection(&self) -> Option<usize> {
        Some(self.open_link(None, 0)?.connection.id())
    }

    fn lock(&self) -> MutexGuard<'_, BrokersState> {
        self.state.lock()
    }
}

impl DialFailed {
    /// If the broker closed the connection, adds its reason to this error. The broker checks a client certificate after
    /// the client considers the handshake complete, so a rejection only shows on the first read from a stream.
    fn explained(self, connection: &Connection) -> Self {
        match self {
            Self::Attempt(attempt) => Self::Attempt(Attempt {
                certificate: connection.certificate_refused(),
                ..attempt
            }),
            failed @ Self::Final(_) => failed,
        }
    }
}

fn attempt(address: &Address, why: String) -> DialFailed {
    DialFailed::Attempt(Attempt {
        broker: address.to_string(),
        why,
        certificate: None,
        is_silent: false,
        reason: None,
    })
}

fn failed_at(address: &Address, error: RequestFailed) -> DialFailed {
    match error {
        RequestFailed::AuthRefused(failure) if is_about_token(&failure) => {
            DialFailed::Final(ConnectFailed::Refused(failure.into()))
        }
        RequestFailed::AuthRefused(failure) => DialFailed::Attempt(Attempt {
            broker: address.to_string(),
            why: failure.to_string(),
            certificate: None,
            is_silent: false,
            reason: failure.reason().map(str::to_owned),
        }),
        RequestFailed::SameToken(_) => {
            let failure = Failure::new(Code::Unauthenticated, "the token was refused");
            DialFailed::Final(ConnectFailed::Refused(failure.into()))
        }
        RequestFailed::TooLarge(failure) => attempt(address, failure.message),
        RequestFailed::NoToken(failed) => DialFailed::Final(failed.into()),
        RequestFailed::Lost { why, .. } => attempt(address, why),
        RequestFailed::Protocol { what } => attempt(address, what),
    }
}
