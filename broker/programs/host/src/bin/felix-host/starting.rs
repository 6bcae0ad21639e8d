//! Answers on the host's port until the host has started, and looks for the cause if that takes long.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;

use axum::extract::DefaultBodyLimit;
use felix_controlplane_client::self_check;
use felix_meta::health::{HostProblem, ports};
use felix_meta::installation::TCP_PORTS;
use felix_process::clock::system_time;
use tokio::net::TcpStream;
use tokio::sync::watch;
use tokio::task::{JoinSet, spawn_blocking};
use tokio::time::{sleep, timeout};

use crate::address::{Address, port};
use crate::api;
use crate::disk::DiskTest;
use crate::failure::Failure;
use crate::home::Home;
use crate::key_guard::KeyGuard;
use crate::listener;

/// A start that takes longer is examined.
const USUAL_TIME: Duration = Duration::from_secs(3);
/// Only members listen on all ports, so many hosts are tried.
const PEERS_MAX: usize = 32;
/// Tokens stay valid under a smaller difference between clocks.
const CLOCK_OFF_SECONDS_MIN: u64 = 60;

/// Holds the host's port until [`Self::end`].
pub(crate) struct Starting {
    pub(crate) guard: Arc<KeyGuard>,
    disk: Arc<DiskTest>,
    peers: watch::Sender<Vec<Address>>,
    tasks: JoinSet<()>,
}

impl Starting {
    /// Writes nothing, so that a hung disk does not block it.
    pub(crate) async fn begin(home: &Home) -> Result<Self, Failure> {
        let settings = home.settings()?;
        let guard = Arc::new(KeyGuard::new(home, &settings)?);
        // A member saves a new certificate and credential at each start. A broker starts on a full disk.
        let disk = Arc::new(match settings.member {
            Some(_) => DiskTest::with_space(home),
            None => DiskTest::new(home),
        });
        let (peers, known_peers) = watch::channel(Vec::from_iter(settings.sponsor));
        let (causes, known_causes) = watch::channel(Vec::new());
        let problems =
            move || [known_causes.borrow().clone(), vec![HostProblem::Starting]].concat();
        let router = api::self_check_router(problems)
            .merge(guard.router())
            .fallback(|| async { Failure::unavailable("this host is starting; try again") })
            .layer(DefaultBodyLimit::max(api::BODY_BYTES_MAX));
        let mut tasks = JoinSet::new();
        // The start repairs a member's bad certificate, and reports any other failure when it opens the port itself.
        if let Ok(socket) = listener::bind(settings.address.listen(port::HOST)).await
            && let Ok(serving) = listener::serve(socket, home, router)
        {
            tasks.spawn(serving);
        }
        tasks.spawn(examine(
            Arc::clone(&disk),
            settings.address,
            known_peers,
            causes,
        ));
        Ok(Self {
            guard,
            disk,
            peers,
            tasks,
        })
    }

    /// Waits while the disk refuses writes.
    pub(crate) async fn await_disk(&self) {
        while self.disk.problem().await.is_some() {
            sleep(ports::INTERVAL).await;
        }
    }

    /// Names other hosts, on which the network and the clock can be tested.
    pub(crate) fn add_peers(&self, more: Vec<Address>) {
        self.peers.send_modify(|peers| peers.extend(more));
    }

    pub(crate) async fn end(mut self) {
        self.tasks.shutdown().await;
    }
}

/// Keeps `causes` up to date, and logs each new one.
async fn examine(
    disk: Arc<DiskTest>,
    address: Address,
    peers: watch::Receiver<Vec<Address>>,
    causes: watch::Sender<Vec<HostProblem>>,
) {
    sleep(USUAL_TIME).await;
    let own = address.clone();
    if let Ok(false) = spawn_blocking(move || own.is_local()).await {
        tracing::warn!(
            "the host has not started, and {address} is not an address of this machine; unless it is forwarded here, join again with --keep-data and --address"
        );
    }
    loop {
        let peers: Vec<_> = peers.borrow().iter().take(PEERS_MAX).cloned().collect();
        let found = tokio::join!(disk.problem(), closed_ports(&peers), wrong_clock(&peers));
        let found: Vec<_> = <[_; 3]>::from(found).into_iter().flatten().collect();
        let before = causes.send_replace(found.clone());
        for cause in &found {
            if before.iter().all(|it| it.reason() != cause.reason()) {
                tracing::warn!(
                    reason = cause.reason().code(),
                    "the host has not started: {}",
                    cause.sentence()
                );
            }
        }
        sleep(ports::INTERVAL).await;
    }
}

/// Finds the ports that no peer accepts.
async fn closed_ports(peers: &[Address]) -> Option<HostProblem> {
    let first = peers.first()?;
    let mut probes = JoinSet::new();
    for peer in peers {
        for default in TCP_PORTS {
            let connecting = timeout(ports::TIMEOUT, TcpStream::connect(peer.with_port(default)));
            probes.spawn(async move { matches!(connecting.await, Ok(Ok(_))).then_some(default) });
        }
    }
    let open = probes.join_all().await;
    let closed = TCP_PORTS
        .into_iter()
        .filter(|it| !open.contains(&Some(*it)));
    let ports: BTreeSet<_> = closed.map(|default| first.port(default)).collect();
    (!ports.is_empty()).then_some(HostProblem::OutgoingBlocked { ports })
}

/// Finds that the clock disagrees with that of every peer that answers.
async fn wrong_clock(peers: &[Address]) -> Option<HostProblem> {
    let mut readings = JoinSet::new();
    for url in peers.iter().map(|peer| peer.url(port::HOST, "")) {
        readings.spawn(async move {
            let theirs = self_check(&url).await?.now_ms / 1000;
            system_time().as_secs().checked_signed_diff(theirs)
        });
    }
    let differences = readings.join_all().await.into_iter().flatten();
    let seconds_ahead = differences.min_by_key(|it| it.unsigned_abs())?;
    (seconds_ahead.unsigned_abs() >= CLOCK_OFF_SECONDS_MIN)
        .then_some(HostProblem::ClockOff { seconds_ahead })
}
