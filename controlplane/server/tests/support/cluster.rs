//! Three members of a raft ledger, each a process with a directory.

use std::net::{TcpListener, UdpSocket};
use std::path::{Path, PathBuf};

use super::Process;

/// One member's settings, as environment variables.
type Settings = Vec<(&'static str, String)>;

/// Three members.
pub(crate) struct Cluster {
    pub(crate) home: tempfile::TempDir,
    peers: String,
    /// The members' peer addresses.
    pub(crate) binds: Vec<String>,
    /// Each member's extra settings.
    pub(crate) settings: Vec<Settings>,
    running: Vec<Option<Process>>,
    _reservations: Vec<UdpSocket>,
}

impl Cluster {
    /// Chooses addresses and directories. `settings` returns each member's authentication settings.
    pub(crate) fn prepared(settings: impl Fn(usize, &Path) -> Settings) -> Self {
        let (reservations, binds): (Vec<_>, Vec<_>) = (0..3).map(|_| reserve_address()).unzip();
        let peers: Vec<String> = (1..)
            .zip(&binds)
            .map(|(n, bind)| format!("{n}={bind}"))
            .collect();
        let home = tempfile::tempdir().unwrap();
        Self {
            settings: (1..=3)
                .map(|member| settings(member, home.path()))
                .collect(),
            home,
            peers: peers.join(","),
            binds,
            running: vec![None, None, None],
            _reservations: reservations,
        }
    }

    /// Forms a new cluster and waits until it takes writes.
    pub(crate) async fn formed(mut self, http: &reqwest::Client) -> Self {
        for member in 1..=3 {
            self.start(member);
        }
        self.all_ready(http).await;
        self
    }

    pub(crate) fn dir(&self, member: usize) -> PathBuf {
        self.home.path().join(format!("member-{member}"))
    }

    pub(crate) fn start(&mut self, member: usize) {
        let (dir, id) = (self.dir(member), member.to_string());
        let mut settings = vec![
            ("FELIX_CONTROLPLANE_DATA_DIR", dir.to_str().unwrap()),
            ("FELIX_RAFT_NODE_ID", &id),
            ("FELIX_RAFT_PEERS", &self.peers),
            ("FELIX_RAFT_BIND_ADDR", &self.binds[member - 1]),
            // Keep this set on restarts too, because leaving it on must be harmless.
            ("FELIX_RAFT_INITIAL_CLUSTER_STATE", "new"),
        ];
        let own = self.settings[member - 1].iter();
        settings.extend(own.map(|(name, value)| (*name, value.as_str())));
        self.running[member - 1] = Some(Process::start(&settings));
    }

    pub(crate) fn kill(&mut self, member: usize) {
        self.running[member - 1].take().unwrap().kill();
    }

    pub(crate) fn process(&self, member: usize) -> &Process {
        self.running[member - 1].as_ref().unwrap()
    }

    pub(crate) async fn all_ready(&self, http: &reqwest::Client) {
        for process in self.running.iter().flatten() {
            ready(http, process).await;
        }
    }
}

/// Picks a TCP address that stays free while its member is down. The kernel never hands out these ports by itself, and
/// holding the UDP port of the same number keeps other tests off it.
fn reserve_address() -> (UdpSocket, String) {
    let reserve = |port| {
        let address = format!("127.0.0.1:{port}");
        let reservation = UdpSocket::bind(&address).ok()?;
        TcpListener::bind(&address)
            .is_ok()
            .then_some((reservation, address))
    };
    (15_000..20_000).find_map(reserve).unwrap()
}

/// Waits until a process says that it is ready.
pub(crate) async fn ready(http: &reqwest::Client, process: &Process) {
    loop {
        let asked = http
            .get(format!("http://{}/ready", process.metrics))
            .send()
            .await;
        if asked.is_ok_and(|answer| answer.status() == 200) {
            return;
        }
        super::pause().await;
    }
}
